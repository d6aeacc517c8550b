//! Pins the bytes of every query and response. A released line of the file must never change.

use super::{
    encoding::{decode_response, encode_query, encode_response},
    released::{ReleasedReport, ReleasedVitals},
    *,
};
use bytes::Buf;
use holdfast_engine::runtime::{SnapshotAction, SnapshotError, SnapshotPoint};
use holdfast_local::space::SpaceReport;
use holdfast_meta::LabelReport;
use holdfast_types::{
    BlockNo, DiskId, Epoch, Generation, HistoryId, Lsn, ReplicaId, SlotNo, SnapshotId, VolumeId,
};
use holdfast_wire::snapshot::{SnapshotReply, SnapshotReport, SnapshotRequest};

const VOLUME: VolumeId = VolumeId::from_u128(0x11);
const REPLICA: ReplicaId = ReplicaId::from_u128(0x22);
const DISK: DiskId = DiskId::from_u128(0x33);
const HISTORY: HistoryId = HistoryId::from_u128(0x44);
const PEER: NodeId = NodeId::from_u128(0x77);
const SNAPSHOT: SnapshotId = SnapshotId::from_u128(0x66);

fn queries() -> Vec<PeerQuery> {
    let (volume, replica) = (VOLUME, REPLICA);
    vec![
        PeerQuery::Report,
        PeerQuery::Hold { stripe: volume.first_stripe(), replica, elapsed_ms: 1 },
        PeerQuery::Release { stripe: volume.first_stripe(), replica },
        PeerQuery::Digest {
            stripe: volume.first_stripe(),
            replica,
            at: Lsn::new(1),
            from: SlotNo::new(2),
            count: 3,
        },
        PeerQuery::Usage { volume },
        PeerQuery::Scrub { stripe: volume.first_stripe(), begin: true },
        PeerQuery::Events { since_ms: 1 },
        PeerQuery::RebuildProgress { stripe: volume.first_stripe() },
        PeerQuery::SurvivingState { stripe: volume.first_stripe(), replica },
        PeerQuery::MetadataFault,
        PeerQuery::Portal,
        PeerQuery::Orphans,
        PeerQuery::Space,
        PeerQuery::CatchUp,
        PeerQuery::Exposure,
        PeerQuery::Audit { since_ms: 1 },
        PeerQuery::CanUnwrapKey { volume, wrapped: "a".into() },
        PeerQuery::Clock,
        PeerQuery::RemoveDisk { drive: DISK.drive() },
    ]
}

fn snapshot_queries() -> Vec<SnapshotQuery> {
    let (id, replica, from, block) = (SNAPSHOT, REPLICA, SlotNo::new(2), BlockNo::new(3));
    let actions = [
        SnapshotAction::Create { id, label: vec![1], paused: true },
        SnapshotAction::Delete { id },
        SnapshotAction::Revert { id, serial: 1 },
        SnapshotAction::Pause { id, for_ms: 1 },
        SnapshotAction::Resume { id },
    ];
    let requests = [
        SnapshotRequest::Changes { base: None, target: id, from },
        SnapshotRequest::Usage { snapshot: id },
        SnapshotRequest::ReadBlock { snapshot: id, block },
        SnapshotRequest::RepairBlock { snapshot: id, block, data: vec![1] },
    ];
    let mut queries = vec![
        SnapshotQuery::List { replica },
        SnapshotQuery::HasRoom { replica },
        SnapshotQuery::Digest { replica, snapshot: id, above: Lsn::new(1), from, count: 3 },
    ];
    queries.extend(actions.map(|action| SnapshotQuery::Action { epoch: Epoch::new(2), action }));
    queries.extend(requests.map(|request| SnapshotQuery::Request { replica, request }));
    queries
}

fn snapshot_responses() -> Vec<SnapshotResponse> {
    use SnapshotError::{
        Busy, Ended, InUse, LabelTooLong, NoEngine, NotPaused, OtherEpoch, Stopped, Superseded,
    };
    let (id, history, lsn, slot) = (SNAPSHOT, HISTORY, Lsn::new(1), SlotNo::new(1));
    let report =
        SnapshotReport { id, lsn, history, blocks: 2, label: vec![3], parent: None, applied: true };
    let other_epoch = OtherEpoch(Epoch::new(1));
    let errors =
        [NoEngine, other_epoch, Stopped, Ended, NotPaused, InUse, Superseded, Busy, LabelTooLong];
    let replies = [
        SnapshotReply::Changes { runs: vec![(slot, 2)], next: Some(slot) },
        SnapshotReply::Usage(1),
        SnapshotReply::Block(vec![1]),
        SnapshotReply::Repaired,
    ];
    let mut responses = vec![
        SnapshotResponse::Action(Ok(SnapshotPoint { history, lsn, blocks: 2 })),
        SnapshotResponse::List(vec![report]),
        SnapshotResponse::HasRoom(true),
        SnapshotResponse::Digest(Vec::new()),
        SnapshotResponse::NoSnapshot,
        SnapshotResponse::Corrupt(1),
    ];
    responses.extend(errors.map(|error| SnapshotResponse::Action(Err(error))));
    responses.extend(replies.map(SnapshotResponse::Reply));
    responses
}

fn replica_report() -> ReplicaReport {
    let [last, commit, applied, fetched] = [2, 3, 4, 5].map(Lsn::new);
    let (volume, replica, disk) = (VOLUME, REPLICA, DISK);
    ReplicaReport {
        stripe: volume.first_stripe(),
        replica,
        disk,
        blocks: 1,
        last,
        commit,
        applied,
        fetched,
        suspect: true,
    }
}

pub(super) fn node_report() -> ReleasedReport {
    let disk = DiskReport {
        disk: DISK,
        path: "b".into(),
        capacity_bytes: 1,
        backend: "c".into(),
        free_bytes: 2,
        wal_free_bytes: 3,
        failure: Some("d".into()),
        recovery: RecoveryReport {
            records: 4,
            wal_bytes: 5,
            took_ms: 6,
            end: "e".into(),
            suspect: true,
        },
    };
    let node = NodeId::from_u128(0x55);
    let engine = EngineReport {
        stripe: VOLUME.first_stripe(),
        state: "f".to_owned().into(),
        serving: true,
        epoch: Epoch::new(1),
        generation: Generation::new(2),
        commit: Lsn::new(3),
        last: Lsn::new(4),
        size_bytes: 5,
        read_only: false,
        sessions: 6,
        in_flight: 7,
        counters: IoCounters {
            reads: 8,
            read_bytes: 9,
            writes: 10,
            write_bytes: 11,
            discards: 12,
            flushes: 13,
            errors: 14,
        },
        members: vec![MemberReport {
            replica: REPLICA,
            node,
            state: "g".to_owned().into(),
            matched: Lsn::new(15),
        }],
    };
    ReleasedReport {
        version: "a".into(),
        disks: vec![disk],
        engines: vec![engine],
        replicas: vec![replica_report()],
        waiting: vec![(VOLUME.first_stripe(), "h".into())],
    }
}

fn responses() -> Vec<PeerResponse> {
    let end = |epoch, lsn| LogEnd { epoch: Epoch::new(epoch), lsn: Lsn::new(lsn) };
    let client = ClientReport { machine: "a".into(), connected_s: 1, connections: 2 };
    let label = LabelReport {
        stripe: VOLUME.first_stripe(),
        replica: REPLICA,
        history: HISTORY,
        promised: Epoch::new(1),
        blocks: 2,
        replica_label: None,
    };
    vec![
        PeerResponse::Report(Box::new(node_report())),
        PeerResponse::Held(replica_report()),
        PeerResponse::Done,
        PeerResponse::Digest(vec![SlotChecksums { slot: SlotNo::new(1), mask: 2, crcs: vec![3] }]),
        PeerResponse::Corrupt(1),
        PeerResponse::Failed("a".into()),
        PeerResponse::Usage(UsageReport { clients: vec![client], notes: vec!["b".into()] }),
        PeerResponse::Scrub(ScrubRecord {
            at_s: 1,
            blocks: 2,
            repaired: 3,
            different: 4,
            percent: Some(5),
        }),
        PeerResponse::Events(vec![LocalEvent { number: 1, at_ms: 2, what: "a".into() }]),
        PeerResponse::RebuildProgress(Some(RebuildReport {
            work_done: 1,
            work_total: 2,
            bytes: 3,
            elapsed_ms: 4,
        })),
        PeerResponse::SurvivingState(SurvivingState {
            history: HISTORY,
            last: end(1, 2),
            recoverable: end(3, 4),
            commit: Lsn::new(5),
            damaged: true,
            mixed: false,
        }),
        PeerResponse::MetadataFault(Some("a".into())),
        PeerResponse::Portal("a".into()),
        PeerResponse::Space(vec![SpaceReport {
            disk: DISK,
            used_bytes: 1,
            free_bytes: 2,
            replicas: vec![(REPLICA, 3)],
        }]),
        PeerResponse::Orphans(vec![OrphanReplica { disk: DISK, label }]),
        PeerResponse::Exposure(vec!["a".into()]),
        PeerResponse::Audit(vec![AuditRecord {
            at: "a".into(),
            at_ms: 1,
            node: "b".into(),
            number: 2,
            who: "c".into(),
            from: "d".into(),
            what: "e".into(),
            outcome: "f".into(),
        }]),
        PeerResponse::Clock(1),
    ]
}

fn diagnostics_queries() -> [DiagnosticsQuery; 7] {
    let probe = DiagnosticsQuery::Probe { volumes: vec![VOLUME], peers: vec![PEER] };
    [
        DiagnosticsQuery::Load,
        DiagnosticsQuery::Exceptions,
        probe,
        DiagnosticsQuery::Throttled(VOLUME),
        DiagnosticsQuery::Vitals,
        DiagnosticsQuery::History { known_ms: 7 },
        DiagnosticsQuery::MapCaches,
    ]
}

fn diagnostics_responses() -> [DiagnosticsResponse; 7] {
    let (volume, disk) = (VOLUME, DISK);
    let (cpu, work) = (CpuTime { run_us: 1, wait_us: 2 }, DiskWork { operations: 3, took_us: 4 });
    let io = IoSample {
        reads: 1,
        read_bytes: 2,
        read_us: 3,
        writes: 4,
        write_bytes: 5,
        write_us: 6,
        errors: 7,
    };
    let progress = RebuildReport { work_done: 1, work_total: 2, bytes: 3, elapsed_ms: 4 };
    let load = LoadSample {
        interval_us: 9,
        shards: vec![ShardSample { cpu: Some(cpu), engines: 3, disks: 4 }],
        volumes: vec![VolumeSample { stripe: volume.first_stripe(), shard: 1, io, in_flight: 8 }],
        disks: vec![DiskSample {
            drive: disk.drive(),
            shard: 1,
            failure: Some("a".into()),
            work,
            in_flight: 5,
            space: Some((6, 7)),
            log_percent: 8,
            trend: Some(Trend { bytes_per_day: -1, window_s: 2 }),
        }],
        rebuilds: vec![RebuildSample {
            stripe: volume.first_stripe(),
            source: Some(PEER),
            progress,
        }],
    };
    let exceptions = Exceptions {
        disks: vec![(disk, true)],
        absent: vec![REPLICA],
        suspect: Vec::new(),
        lagging: vec![(REPLICA, "a".into())],
        not_serving: vec![volume.first_stripe()],
    };
    let member = MemberTrace {
        node: PEER,
        drive: disk.drive(),
        ack_us: Some(1),
        backlog_percent: 2,
        log_wait_percent: 3,
    };
    let throttled = super::ThrottledSample { limit_us: 4, share_us: 5 };
    let probe = ProbeReport {
        window_us: 9,
        shard: Some(1),
        cpu: Some(cpu),
        loop_delay_us: 8,
        disks: vec![(disk.drive(), vec![work])],
        volumes: vec![VolumeTrace {
            volume,
            io,
            in_flight_min: 8,
            sessions: 9,
            members: vec![member],
            throttled,
        }],
        round_trips: vec![(PEER, 1)],
        reachable: vec![PEER],
        unreachable: vec![(PEER, "a".into())],
        connection_limit: Some((1, "b".into())),
    };
    let vitals = ReleasedVitals {
        reachable: vec![PEER],
        unreachable: vec![(PEER, "a".into())],
        seeds: vec!["b".into()],
        connection_limit: Some((1, "c".into())),
        busy_disks: vec![(disk.drive(), 2)],
        rebuild_marks: vec![(VOLUME.first_stripe(), 3)],
    };
    let onset = super::Onset {
        since_ms: 2,
        announced: Some((super::Subject::Disk(disk.drive()), "b".into())),
    };
    let task = super::Task { state: "d".into(), mark: 3, progressed_ms: 4, total: 5 };
    let history = super::HealthHistory {
        at_ms: 1,
        onsets: [("a".into(), onset)].into(),
        tasks: [((super::Subject::Target("c".into()), super::TaskKind::Upgrade), task)].into(),
    };
    [
        DiagnosticsResponse::Load(load),
        DiagnosticsResponse::Exceptions(exceptions),
        DiagnosticsResponse::Probe(probe),
        DiagnosticsResponse::Throttled(Some(throttled)),
        DiagnosticsResponse::Vitals(vitals),
        DiagnosticsResponse::History(Some(history)),
        DiagnosticsResponse::MapCaches(vec![MapCacheSample {
            drive: disk.drive(),
            limit_bytes: 1,
            used_bytes: 2,
            map_bytes: 3,
            hits: 4,
            misses: 5,
        }]),
    ]
}

#[test]
fn the_bytes_of_queries_and_responses_are_pinned() {
    let mut text = String::new();
    let about_snapshots = |query| PeerQuery::Snapshot { stripe: VOLUME.first_stripe(), query };
    let all = queries().into_iter().chain(snapshot_queries().into_iter().map(about_snapshots));
    let all = all.chain(diagnostics_queries().map(PeerQuery::Diagnostics));
    let request = SnapshotRequest::ChangedBlocks {
        base: SNAPSHOT,
        target: SNAPSHOT,
        slots: vec![SlotNo::new(2)],
    };
    let changed_blocks = about_snapshots(SnapshotQuery::Request { replica: REPLICA, request });
    for query in all.chain([
        PeerQuery::Portals,
        changed_blocks,
        PeerQuery::Diagnostics(DiagnosticsQuery::VitalsAndFiles),
        PeerQuery::ReadView { view: VOLUME, read: super::ViewRead::Allocated(1..2) },
        PeerQuery::ReadView { view: VOLUME, read: super::ViewRead::Data { offset: 1, len: 2 } },
        PeerQuery::RefreshReservations { volume: VOLUME },
    ]) {
        let mut request = encode_query(&query);
        let bytes = request.copy_to_bytes(request.remaining());
        text += &format!("query level {} {}\n", query.minimum_level(), hex::encode(bytes));
    }
    let snapshots = snapshot_responses().into_iter().map(PeerResponse::Snapshot);
    let diagnostics = diagnostics_responses().map(PeerResponse::Diagnostics);
    let portals = PeerResponse::Portals { iscsi: "a".into(), nvme: "b".into() };
    let files = DiagnosticsResponse::VitalsAndFiles(
        ReleasedVitals::default(),
        vec![("a".into(), "b".into())],
    );
    let masks =
        PeerResponse::Snapshot(SnapshotResponse::Reply(SnapshotReply::ChangedBlocks(vec![5])));
    for response in responses().into_iter().chain(snapshots).chain(diagnostics).chain([
        portals,
        masks,
        PeerResponse::Diagnostics(files),
        PeerResponse::Ranges(vec![1..2, 3..4]),
        PeerResponse::Data(vec![1, 2]),
    ]) {
        let bytes = encode_response(&response);
        if !matches!(response, PeerResponse::Failed(_)) {
            assert_eq!(decode_response(&bytes), Ok(response));
        }
        text += &format!("response {}\n", hex::encode(bytes));
    }
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/golden/queries.hex");
    assert_eq!(
        text,
        std::fs::read_to_string(golden).unwrap(),
        "released lines must not change; only append new ones:\n{text}"
    );
}
