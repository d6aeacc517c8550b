//! A frame of every kind. The fuzz target includes this file too, with blocks of its own.

use super::wire::{catchup::*, peer::*, snapshot::*, *};
use super::{LARGE, blocks};
use holdfast_io::Buf;
use holdfast_types::{
    BLOCK_BYTES, BlockNo, BlockRange, ClusterId, Epoch, EpochSpan, Generation, HistoryId, Lsn,
    NodeId, ReplicaId, SlotNo, StripeId, block_crc,
};

fn crcs(data: &[u8]) -> BlockCrcs {
    data.chunks_exact(BLOCK_BYTES).map(block_crc).collect()
}

pub(super) fn write(lsn: u64, start: u64, count: usize) -> Record {
    let data = blocks(lsn as u8, count);
    let range = BlockRange::new(BlockNo::new(start), count as u64);
    let op = RecordOp::Write { range, crcs: crcs(&data), data };
    Record { lsn: Lsn::new(lsn), epoch: Epoch::new(3), op }
}

pub(super) fn append(records: Vec<Record>) -> Frame {
    Frame::ToReplica(ToReplica::Append(Append {
        stripe: StripeId::from_u128(1),
        history: HistoryId::from_u128(2),
        epoch: Epoch::new(3),
        generation: Generation::new(4),
        session: StreamSession(5),
        prev_epoch: Epoch::new(2),
        prev_lsn: Lsn::new(6),
        records,
        commit_lsn: Lsn::new(5),
    }))
}

fn range() -> BlockRange {
    BlockRange::new(BlockNo::new(77), 9)
}

pub(super) fn promise() -> Promise {
    Promise {
        stripe: StripeId::from_u128(1),
        epoch: Epoch::new(9),
        last_epoch: Epoch::new(8),
        last_lsn: Lsn::new(1000),
        epochs: vec![
            EpochSpan { epoch: Epoch::new(1), first: Lsn::new(1) },
            EpochSpan { epoch: Epoch::new(8), first: Lsn::new(500) },
        ],
        applied_lsn: Lsn::new(900),
        fetched_lsn: Lsn::new(10),
        blocks: 1 << 20,
        lease_owed_ms: 250,
        suspect: false,
    }
}

/// Returns messages of every kind, with and without their optional parts.
pub(super) fn samples() -> Vec<Frame> {
    use FromReplica as From;
    use ToReplica as To;
    let (tag, epoch, at) = (StreamTag(40), Epoch::new(3), Lsn::new(99));
    let lsn = Lsn::new;
    let mut all = vec![
        Frame::Hello(Hello {
            version: 1,
            cluster: Some(ClusterId::from_u128(1)),
            from: NodeId::from_u128(2),
            to: None,
            purpose: HelloPurpose::Stream {
                stripe: StripeId::from_u128(3),
                replica: ReplicaId::from_u128(4),
            },
        }),
        Frame::Welcome(Welcome::Accepted { node: NodeId::from_u128(1) }),
        Frame::Welcome(Welcome::Refused { reason: "no".to_owned() }),
        Frame::Meta(vec![1, 2, 3]),
        Frame::Meta(Vec::new()),
        Frame::Renew(LeaseRenewal { seq: 1, confirmed: vec![(StripeId::from_u128(1), epoch)] }),
        Frame::Grant(LeaseGrant {
            seq: 1,
            lease_ms: 1000,
            fenced: vec![(StripeId::from_u128(1), epoch)],
        }),
        append(Vec::new()),
        append(vec![write(7, 0, 1)]),
        append(vec![
            write(7, 10, 2),
            Record { lsn: lsn(8), epoch, op: RecordOp::EpochStart },
            Record { lsn: lsn(9), epoch, op: RecordOp::Discard { range: range() } },
            write(10, 1 << 40, LARGE),
            Record { lsn: lsn(11), epoch, op: RecordOp::Resize { blocks: 1 << 30 } },
            write(12, 5, 3),
        ]),
    ];
    let stripe = StripeId::from_u128(1);
    let fence = Fence {
        stripe,
        history: HistoryId::from_u128(2),
        epoch,
        node: NodeId::from_u128(7),
        encrypted: false,
    };
    let catch_up = CatchUp {
        session: StreamSession(5),
        epoch,
        settle: at,
        sources: vec![CatchUpSource {
            node: NodeId::from_u128(1),
            replica: ReplicaId::from_u128(2),
        }],
    };
    let to = [
        To::Fence(fence, StreamSession(5)),
        To::Truncate(Truncate { stripe, epoch, last: at }),
        To::Commit(at),
        To::Read { tag, epoch, at, range: range() },
        To::Status { tag, epoch, at, range: range() },
        To::Reserve { tag, range: range() },
        To::Unreserve { tag, range: range() },
        To::CatchUp(catch_up),
        To::Release(epoch),
    ];
    all.extend(to.map(Frame::ToReplica));
    let data = blocks(9, 3);
    let segments = || [data.slice(0..4096), Buf::zeroes(8192), data.slice(4096..12288)];
    let from = [
        From::Promised(Ok(promise())),
        From::Promised(Err(Refusal::Unknown)),
        From::Truncated(Ok(())),
        From::Truncated(Err(Refusal::DiskFailed)),
        From::Ack(Ack { stripe, epoch, session: StreamSession(5), durable_lsn: at }),
        From::Refused(StreamSession(5), Refusal::Mismatch { last: at, last_epoch: epoch }),
        From::ReadDone { tag, result: Ok(segments().into_iter().collect()) },
        From::ReadDone { tag, result: Ok([blocks(1, LARGE + 6)].into_iter().collect()) },
        From::ReadDone { tag, result: Err(ReadFailure::Corrupt { block: 4 }) },
        From::StatusDone { tag, result: Ok(vec![(4, true), (5, false)]) },
        From::StatusDone { tag, result: Err(ReadFailure::Disk("bad".to_owned())) },
        From::Reserved { tag, granted: true },
        From::Credits { as_of: at, slots: 5, wal_bytes: u64::MAX },
        From::CaughtUp(StreamSession(5), Ok(at)),
        From::CaughtUp(StreamSession(5), Err(CatchUpError::NoSource("all down".to_owned()))),
    ];
    all.extend(from.map(Frame::FromReplica));
    all.extend([
        Frame::Question(CatchUpRequest::Open { above: at, settle: lsn(100) }),
        Frame::Question(CatchUpRequest::Slots { from: SlotNo::new(3), above: at }),
        Frame::Question(CatchUpRequest::Records { from: at }),
    ]);
    let slot = |slot, mask: u16, data: &[Buf]| SlotCopy {
        slot: SlotNo::new(slot),
        lsn: at,
        mask,
        kept: 0,
        crcs: data.iter().flat_map(|piece| crcs(piece).to_vec()).collect(),
        data: data.iter().cloned().collect(),
    };
    let opened = SourceState {
        applied: at,
        applied_epoch: epoch,
        epochs: promise().epochs,
        blocks: 1 << 20,
        commit: lsn(100),
        maps: Default::default(),
    };
    let id = holdfast_types::SnapshotId::from_u128(6);
    let history = holdfast_types::HistoryId::from_u128(7);
    let frozen = vec![FrozenMap {
        id,
        stripe,
        history,
        lsn: at,
        since: Lsn::ZERO,
        blocks: 9,
        parent: None,
        label: Some(vec![1]),
    }];
    let with_maps = SourceState {
        maps: SourceMaps { since: at, parent: Some(0), frozen, reverts: Vec::new() }.into(),
        ..opened.clone()
    };
    let reverts = vec![Revert { at, to: lsn(2), since: lsn(1) }];
    let with_reverts = SourceState {
        maps: SourceMaps { since: at, reverts, ..SourceMaps::default() }.into(),
        ..opened.clone()
    };
    let ops = [
        SnapshotOp::Create { id, label: [1, 2].into() },
        SnapshotOp::Revert { id },
        SnapshotOp::Delete { id },
    ];
    let records = (7..)
        .zip(ops)
        .map(|(at, op)| Record { lsn: lsn(at), epoch, op: RecordOp::Snapshot(op) })
        .collect();
    all.extend([
        Frame::Question(CatchUpRequest::MapSlots {
            map: SourceMap::Frozen(id),
            from: SlotNo::new(3),
            above: at,
        }),
        Frame::Answer(CatchUpResponse::Opened(with_maps)),
        Frame::Answer(CatchUpResponse::Records { records, prev_epoch: epoch, commit: at }),
    ]);
    let slots = vec![
        slot(1, 0, &[]),
        slot(2, 0x8001, &[blocks(1, 1), blocks(2, 1)]),
        slot(9, 0xffff, &[blocks(3, 16)]),
    ];
    let answers = [
        CatchUpResponse::Opened(opened),
        CatchUpResponse::Slots { slots, next: Some(SlotNo::new(10)), applied: at },
        CatchUpResponse::Slots { slots: Vec::new(), next: None, applied: at },
        CatchUpResponse::Records {
            records: vec![write(7, 1, 2), write(8, 1, 1)],
            prev_epoch: epoch,
            commit: at,
        },
        CatchUpResponse::Records { records: Vec::new(), prev_epoch: Epoch::ZERO, commit: at },
        CatchUpResponse::Failed("gone".to_owned()),
    ];
    all.extend(answers.map(Frame::Answer));
    all.extend(encrypted(fence));
    let load = ClientLoad {
        weight: 300,
        depth: 12_800,
        slowdown_percent: 140,
        has_background: true,
        wants_report: false,
    };
    let share = DiskShare { depth: Some(800), background_bytes_per_s: Some(16 << 20), drive: None };
    all.push(Frame::ToReplica(ToReplica::Load(load)));
    all.push(Frame::FromReplica(FromReplica::Share(share)));
    all.push(Frame::Answer(CatchUpResponse::Opened(with_reverts)));
    let most = Throughput { requests_per_s: u64::MAX, bytes_per_s: u64::MAX };
    let drive = DriveReport {
        service_us: 333,
        read_delay_us: 21_000,
        paced_percent: 80,
        volumes: 8,
        recent: Throughput { requests_per_s: 3000, bytes_per_s: 125_000_000 },
        peak: most,
    };
    all.push(Frame::ToReplica(ToReplica::Load(ClientLoad { wants_report: true, ..load })));
    all.push(Frame::FromReplica(FromReplica::Share(DiskShare { drive: Some(drive), ..share })));
    all
}

/// Builds authentication metadata from one fill byte per block. Zero produces a hole.
pub(super) fn auths(fills: &[u8]) -> BlockAuths {
    fills.iter().map(|fill| BlockAuth([*fill; BLOCK_AUTH_BYTES])).collect()
}

pub(super) fn read_done(data: Vec<Buf>, auths: BlockAuths) -> Frame {
    let result = Ok(ReadSegments { data: data.into(), auth: auths });
    Frame::FromReplica(FromReplica::ReadDone { tag: StreamTag(40), result })
}

fn encrypted(fence: Fence) -> Vec<Frame> {
    let (epoch, at, data) = (Epoch::new(3), Lsn::new(99), blocks(1, 2));
    let crcs = crcs(&data).with_auth(auths(&[1, 2]));
    let two = BlockRange::new(BlockNo::new(5), 2);
    let op = RecordOp::Write { range: two, data: data.clone(), crcs: crcs.clone() };
    let slot = |mask, crcs, data: Vec<Buf>| SlotCopy {
        slot: SlotNo::new(u64::from(mask)),
        kept: 0,
        lsn: at,
        mask,
        crcs,
        data: data.into(),
    };
    let slots = vec![slot(0, BlockCrcs::new(), Vec::new()), slot(0x8001, crcs, vec![data.clone()])];
    vec![
        Frame::ToReplica(ToReplica::Fence(Fence { encrypted: true, ..fence }, StreamSession(5))),
        Frame::ToReplica(ToReplica::ReadAuth { tag: StreamTag(40), epoch, at, range: range() }),
        append(vec![Record { lsn: Lsn::new(7), epoch, op }]),
        read_done(vec![Buf::zeroes(BLOCK_BYTES), data], auths(&[0, 1, 2])),
        read_done(Vec::new(), auths(&[3, 0, 0, 4])),
        Frame::Answer(CatchUpResponse::Slots { slots, next: None, applied: at }),
    ]
}
