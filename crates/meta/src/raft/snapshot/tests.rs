//! Each version against its golden file.

mod tagged;

use super::*;
use crate::raft::LeaderId;
use crate::raft::{Entry, LogId, Proposal, RaftId, RequestId, repr::EntryRepr};
use crate::{
    Access, Command, Creation, DiskSpec, FillLimits, Fullness, NodeSpec, PlacementRules,
    Precondition, ReplicaMember, ReplicaSet, TagOwner, VolumeSource, VolumeSummary, ZonePolicy,
};
use holdfast_types::{
    AttachmentNo, ClusterId, DiskId, Epoch, Generation, HistoryId, NodeId, ReplicaId, VolumeId,
    codec,
};
use openraft::{BasicNode, EntryPayload};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// One command of each kind.
fn commands() -> Vec<Command> {
    let volume = VolumeId::from_u128(0x11);
    let (node, disk) = (NodeId::from_u128(0x44), DiskId::from_u128(0x55));
    let replica = ReplicaId::from_u128(0x33);
    let second = ReplicaMember {
        replica: ReplicaId::from_u128(0x34),
        node: NodeId::from_u128(0x45),
        disk: DiskId::from_u128(0x56),
        ready: true,
    };
    let member = ReplicaMember { replica, node, disk, ready: false };
    let put = |id: NodeId, name: &str, peer: &str| {
        let [name, zone, peer, api, nbd] = [name, "z", peer, "h:3", "h:4"].map(str::to_owned);
        Command::PutNode(NodeSpec { id, name, zone, peer, api, nbd })
    };
    let disk_of = |node: NodeId, id: DiskId| {
        Command::PutDisk(DiskSpec { id, node, path: "/d".to_owned(), capacity_bytes: 1 << 40 })
    };
    let create = |id: VolumeId, name: &str, members: Vec<ReplicaMember>| {
        Command::create(crate::NewVolume {
            id,
            name: name.parse().unwrap(),
            size_bytes: 1 << 30,
            logical_block_bytes: 512,
            history: HistoryId::from_u128(0x22),
            replicas: members.len() as u8,
            members,
            min_replicas: 1,
        })
    };
    let other = ReplicaMember { replica: ReplicaId::from_u128(0x35), ..member };
    vec![
        Command::InitCluster { cluster: ClusterId::from_u128(0x66) },
        put(node, "a", "h:1"),
        put(second.node, "b", "h:2"),
        put(NodeId::from_u128(0x46), "b", "h:9"),
        disk_of(node, disk),
        disk_of(second.node, second.disk),
        disk_of(NodeId::from_u128(0x99), DiskId::from_u128(0x57)),
        create(volume, "demo", vec![member, second]),
        create(VolumeId::from_u128(0x12), "gone", vec![other]),
        Command::DeleteVolume { volume: VolumeId::from_u128(0x12) },
        Command::ReplicaGone {
            stripe: VolumeId::from_u128(0x12).first_stripe(),
            replica: other.replica,
        },
        Command::ReplicaReady { stripe: volume.first_stripe(), replica },
        Command::Attach { volume, node, access: Access::Unnumbered { read_only: true } },
        Command::GrantEpoch { volume, node, expected: Epoch::ZERO },
        Command::ChangeSet {
            stripe: volume.first_stripe(),
            epoch: Epoch::new(1),
            generation: Generation::new(1),
            members: vec![replica],
        },
        Command::Resize { volume, size_bytes: 2 << 30 },
        Command::Resize { volume, size_bytes: 4096 },
        Command::RemoveDisk { drive: second.disk.drive() },
        Command::RemoveNode { node: second.node, force: true },
        Command::RemoveNode { node, force: false },
        Command::Detach { volume: VolumeId::from_u128(0x12) },
    ]
}

fn entries() -> Vec<Entry> {
    let leader_id = LeaderId { term: 3, node_id: RaftId::from(0x44) };
    let ids = BTreeSet::from([RaftId::from(0x44), RaftId::from(0x45)]);
    let address = |(id, addr): (u64, &str)| (RaftId::from(id), BasicNode::new(addr));
    let nodes = BTreeMap::from([(0x44, "h:1"), (0x45, "h:2"), (0x46, "h:9")].map(address));
    let mut payloads = vec![
        EntryPayload::Membership(crate::raft::membership(vec![ids], nodes)),
        EntryPayload::Blank,
    ];
    payloads.extend(commands().into_iter().enumerate().map(|(i, command)| {
        EntryPayload::Normal(Proposal { request: RequestId(i as u128), since: 1, command })
    }));
    let entry =
        |(index, payload)| Entry { log_id: LogId { leader_id, index: index as u64 }, payload };
    payloads.into_iter().enumerate().map(entry).collect()
}

fn sample() -> ReplicatedState {
    let mut state = ReplicatedState::default();
    for entry in entries() {
        state.apply(entry);
    }
    state
}

fn unhex(golden: &str) -> Vec<u8> {
    let hex: String = golden.split_whitespace().collect();
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn check_golden(name: &str, golden: &str, bytes: &[u8]) {
    let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
    let lines: Vec<_> = hex.as_bytes().chunks(96).map(|c| str::from_utf8(c).unwrap()).collect();
    let text = lines.join("\n") + "\n";
    assert_eq!(text, golden, "{name}: if this is meant, raise the version:\n{text}");
}

fn check_commands(commands: &impl serde::Serialize, golden: &str) {
    check_golden("commands", golden, &codec::encode(commands));
}

/// For commands whose released form has fields that are ignored, and so are not written again.
fn check_commands_are_read(commands: &[Command], golden: &str) {
    assert_eq!(codec::decode::<Vec<Command>, { 1 << 20 }>(&unhex(golden)).unwrap(), commands);
}

fn check_state(state: &ReplicatedState, version: u8, golden: &str) {
    let bytes = encode(state);
    assert_eq!(bytes[8], version);
    check_golden("snapshot", golden, &bytes);
    assert_eq!(decode(&bytes).unwrap().catalogue, state.catalogue);
}

/// Returns the sample state after further commands.
fn after(commands: &[Command]) -> ReplicatedState {
    let mut state = sample();
    for command in commands {
        Arc::make_mut(&mut state.catalogue).apply(command).unwrap();
    }
    state
}

fn put_third(id: NodeId) -> Command {
    let [name, zone, peer, api, nbd] = ["c", "", "h:5", "", ""].map(str::to_owned);
    Command::PutNode(NodeSpec { id, name, zone, peer, api, nbd })
}

#[test]
fn the_snapshot_encoding_is_pinned() {
    let bytes = encode(&sample());
    check_golden("snapshot", include_str!("../../../golden/catalogue-v2.hex"), &bytes);
    assert_eq!(encode(&decode(&bytes).unwrap()), bytes);
    let back = decode(&bytes).unwrap();
    assert_eq!(back.catalogue, sample().catalogue);
    assert_eq!((back.last, back.membership), (sample().last, sample().membership));
}

/// One of each repair command, whose state version 3 added.
fn caring() -> Vec<Command> {
    let volume = VolumeId::from_u128(0x11);
    let (node, disk) = (NodeId::from_u128(0x47), DiskId::from_u128(0x58));
    let add = |replica: u128, generation: u64| Command::AddReplica {
        stripe: volume.first_stripe(),
        generation: Generation::new(generation),
        member: ReplicaMember { replica: ReplicaId::from_u128(replica), node, disk, ready: false },
    };
    let generation = Generation::new(3);
    vec![
        put_third(node),
        Command::PutDisk(DiskSpec { id: disk, node, path: "/e".to_owned(), capacity_bytes: 9 }),
        add(0x70, 2),
        Command::DropReplica {
            stripe: volume.first_stripe(),
            generation,
            replica: ReplicaId::from_u128(0x70),
        },
        add(0x71, 4),
        Command::Detach { volume },
        Command::MaintenanceAttach { volume, epoch: Epoch::new(1), node: Some(node) },
        Command::SetSchedulingState { node, state: crate::SchedulingState::Draining },
        Command::SetReplicas { volume, replicas: 2, min_replicas: 2 },
    ]
}

#[test]
fn repair_state_is_stored_in_version_3() {
    let mut state = sample();
    let leader_id = LeaderId { term: 3, node_id: RaftId::from(0x44) };
    for (index, command) in (100..).zip(caring()) {
        let proposal = Proposal { request: RequestId(index), since: 99, command };
        let payload = EntryPayload::Normal(proposal);
        let log_id = LogId { leader_id, index: index as u64 };
        let applied = state.apply(Entry { log_id, payload });
        assert!(matches!(applied, crate::raft::ApplyResult::Done(Ok(_))), "{applied:?}");
    }
    let bytes = encode(&state);
    assert_eq!(bytes[8], 3);
    check_golden("snapshot", include_str!("../../../golden/catalogue-v3.hex"), &bytes);
    let back = decode(&bytes).unwrap();
    assert_eq!(back.catalogue, state.catalogue);
    assert_eq!(encode(&back), bytes);
    check_commands(&caring(), include_str!("../../../golden/care-v1.hex"));
}

#[test]
fn relays_are_stored_in_version_4() {
    let (volume, node) = (VolumeId::from_u128(0x11), NodeId::from_u128(0x47));
    let commands = [
        put_third(node),
        Command::Relay { volume, node, relays: true },
        Command::MoveEngine { volume, to: node },
    ];
    let state = after(&commands);
    check_state(&state, 4, include_str!("../../../golden/catalogue-v4.hex"));
    let last = Command::HandOver { volume, epoch: Epoch::new(1), to: node };
    check_commands(&(commands, last), include_str!("../../../golden/routes-v1.hex"));
}

/// One of each placement command.
fn placing() -> Vec<Command> {
    let volume = VolumeId::from_u128(0x11);
    let (node, disk) = (NodeId::from_u128(0x47), DiskId::from_u128(0x58));
    let tags = |words: &[&str]| words.iter().map(|word| word.parse().unwrap()).collect();
    let rules = PlacementRules { tags: tags(&["ssd"]), zones: ZonePolicy::Hard };
    let new = sample().catalogue.volume(volume).unwrap().summary();
    let copy = ReplicaMember { replica: ReplicaId::from_u128(0x70), node, disk, ready: false };
    let set = ReplicaSet { members: vec![copy], ..new.set.clone() };
    let (id, named) = (VolumeId::from_u128(0x13), "placed".parse().unwrap());
    let new = VolumeSummary { id: id.first_stripe(), name: named, set, replicas: 1, ..new }.into();
    let replica = ReplicaId::from_u128(0x33);
    vec![
        put_third(node),
        Command::PutDisk(DiskSpec { id: disk, node, path: "/e".to_owned(), capacity_bytes: 9 }),
        Command::DeclareTags { owner: TagOwner::Node(node), tags: tags(&["rack"]) },
        Command::ChangeTags {
            owner: TagOwner::Disk(disk.drive()),
            add: tags(&["ssd", "fast"]),
            remove: tags(&["fast"]),
        },
        Command::CreateVolume(Box::new(Creation {
            volume: new,
            rules: rules.clone(),
            wrapped_key: None,
            degraded: false,
            further: Vec::new(),
            source: VolumeSource::Empty,
            settings: Vec::new(),
        })),
        Command::SetPlacementRules { volume, rules },
        Command::MoveReplica {
            stripe: volume.first_stripe(),
            generation: Generation::new(2),
            replica,
            to: disk,
        },
        Command::SetFillLimits {
            drive: disk.drive(),
            limits: Some(FillLimits { nearly_full: 70, full: 80 }),
        },
        Command::NoteFullness { disk, fullness: Fullness::Nearly },
        Command::Rebalance { volume: Some(volume), wanted: true },
    ]
}

#[test]
fn placement_state_is_stored_in_version_7() {
    let state = after(&placing());
    check_state(&state, 7, include_str!("../../../golden/catalogue-v7.hex"));
    check_commands_are_read(&placing(), include_str!("../../../golden/places-v1.hex"));
}

#[test]
fn attachment_numbers_are_stored_in_version_8() {
    let (volume, node) = (VolumeId::from_u128(0x11), NodeId::from_u128(0x44));
    let take = Command::Attach { volume, node, access: Access::Exclusive { read_only: false } };
    let mut state = sample();
    Arc::make_mut(&mut state.catalogue).apply(&take).unwrap();
    check_state(&state, 8, include_str!("../../../golden/catalogue-v8.hex"));
    check_commands(&[take], include_str!("../../../golden/tenures-v1.hex"));
}

#[test]
fn shared_attachments_are_stored_in_version_9() {
    let (volume, node) = (VolumeId::from_u128(0x11), NodeId::from_u128(0x44));
    let change = |command: Command| command.only_if(volume, Precondition::default());
    let commands = [
        change(Command::Release { volume, node }),
        change(Command::Attach { volume, node, access: Access::Shared { read_only: true } }),
        Command::KeepLocal { volume, local: true },
    ];
    let state = after(&commands);
    check_state(&state, 9, include_str!("../../../golden/catalogue-v9.hex"));
    check_commands(&commands, include_str!("../../../golden/uses-v1.hex"));
}

#[test]
fn security_state_is_stored_in_version_10() {
    use crate::SecurityChange as Change;
    use holdfast_trust::{Authority, Fingerprint, Grant, Right, RotationStep, TrustStoreChange};
    let (node, volume) = (NodeId::from_u128(0x44), VolumeId::from_u128(0x13));
    let hash = |byte| Fingerprint([byte; 32]);
    let renew = |from, key| {
        let authority = Authority { key, root: vec![1], bridge: vec![2] };
        Change::TrustStore(TrustStoreChange::Renew { from, authority, maker: node })
    };
    let advance = |step| {
        Change::TrustStore(TrustStoreChange::Advance {
            authority: hash(1),
            node,
            key: hash(2),
            step,
        })
    };
    let grant = |(at, right)| {
        Change::Grant(
            format!("g{at}"),
            Grant { proof: hash(at), right, made_s: 1, until_s: 2, generation: 1 },
        )
    };
    let open = Right::Open { volumes: [volume].into(), read_only: true };
    let rights =
        [Right::Join, Right::Admin, Right::Operator, Right::Viewer, Right::User(volume), open];
    let mut state = sample();
    let catalogue = Arc::make_mut(&mut state.catalogue);
    let mut new = catalogue.volumes().next().unwrap().summary();
    (new.id, new.name, new.replicas) = (volume.first_stripe(), "sealed".parse().unwrap(), 1);
    new.set.members[0].replica = ReplicaId::from_u128(0x70);
    let joins = NodeSpec {
        id: NodeId::from_u128(0x47),
        name: "c".to_owned(),
        ..catalogue.node(node).unwrap().spec()
    };
    let mut changes = vec![renew(0, hash(1))];
    changes.extend(
        [RotationStep::Listed, RotationStep::Ready, RotationStep::Showing, RotationStep::Moved]
            .map(advance),
    );
    changes.extend((10..).zip(rights).map(grant));
    changes.extend([
        Change::Revoke("g10".to_owned()),
        Change::Enrol(joins, hash(3)),
        Change::TrustStore(TrustStoreChange::RemoveNode(NodeId::from_u128(0x45))),
        renew(1, hash(4)),
    ]);
    let mut commands: Vec<_> = changes.into_iter().map(Command::Security).collect();
    let (rules, wrapped_key) = (PlacementRules::default(), Some("a".to_owned()));
    commands.extend([
        Command::CreateVolume(Box::new(Creation {
            volume: new.into(),
            rules,
            wrapped_key,
            degraded: false,
            further: Vec::new(),
            source: VolumeSource::Empty,
            settings: Vec::new(),
        })),
        Command::Security(Change::Rewrap { volume, old: "a".to_owned(), new: "b".to_owned() }),
    ]);
    for command in &commands {
        catalogue.apply(command).unwrap();
    }
    assert_eq!(catalogue.wrapped_key(volume), Some("b"));
    check_state(&state, 10, include_str!("../../../golden/catalogue-v10.hex"));
    check_commands_are_read(&commands, include_str!("../../../golden/security-v1.hex"));
}

#[test]
fn the_encoding_of_preconditions_is_pinned() {
    let (volume, node) = (VolumeId::from_u128(0x11), NodeId::from_u128(0x44));
    let every = Precondition {
        free: true,
        node: Some(node),
        attachment: Some(AttachmentNo::new(1)),
        epoch: Some(Epoch::new(2)),
    };
    let change = |command: Command| command.only_if(volume, every);
    let commands = codec::encode(&[
        change(Command::Attach { volume, node, access: Access::Exclusive { read_only: true } }),
        change(Command::Detach { volume }),
        change(Command::DeleteVolume { volume }),
        change(Command::Resize { volume, size_bytes: 4096 }),
    ]);
    check_golden("commands", include_str!("../../../golden/expected-v1.hex"), &commands);
}

#[test]
fn reservations_are_stored_in_version_5() {
    use holdfast_types::reservations::{InitiatorNexus, ReservationChange, ReservationType};
    let volume = VolumeId::from_u128(0x11);
    let by = |name: &str| InitiatorNexus { initiator: name.to_owned(), isid: [1; 6], port: 2 };
    let ask =
        |name: &str, change: ReservationChange| Command::Reserve { volume, by: by(name), change };
    let register = |key: u64| ReservationChange::Register {
        key: None,
        new: key,
        ports: vec![],
        persists: true,
    };
    let kind = ReservationType::WriteExclusiveRegistrants;
    let commands = [
        ask("iqn.a", register(1)),
        ask("iqn.b", register(2)),
        ask("iqn.c", register(3)),
        ask("iqn.a", ReservationChange::Reserve { key: 1, kind }),
        ask("iqn.b", ReservationChange::Preempt { key: 2, victim: 3, kind }),
        Command::Enforce { volume, epoch: Epoch::new(1), fence: 2 },
    ];
    let state = after(&commands);
    check_state(&state, 5, include_str!("../../../golden/catalogue-v5.hex"));
    let others = [
        ask("iqn.a", ReservationChange::Release { key: 1, kind }),
        ask("iqn.a", ReservationChange::Clear { key: 1 }),
    ];
    check_commands(&(commands, others), include_str!("../../../golden/claims-v1.hex"));
}

#[test]
fn the_encoding_of_recovery_commands_is_pinned() {
    let recover = Command::RecoverVolume {
        stripe: VolumeId::from_u128(0x11).first_stripe(),
        epoch: Epoch::new(2),
        generation: Generation::new(3),
        replica: ReplicaId::from_u128(0x70),
        history: HistoryId::from_u128(0x99),
    };
    let (id, node) = (DiskId::from_u128(0x58), NodeId::from_u128(0x47));
    let disk = DiskSpec { id, node, path: "/e".to_owned(), capacity_bytes: 9 };
    let bring = Command::MoveDisk { disk, from: NodeId::from_u128(0x48) };
    let bytes = codec::encode(&[recover, bring]);
    check_golden("commands", include_str!("../../../golden/recover-v1.hex"), &bytes);
}

#[test]
fn unconfirmed_volumes_are_stored_in_version_6() {
    let mut state = sample();
    Arc::make_mut(&mut state.catalogue).mark_all_unconfirmed(crate::Incarnation(7));
    let volume = state.catalogue.volume(VolumeId::from_u128(0x11)).unwrap().clone();
    let replica_label =
        crate::ReplicaLabel::of(&state.catalogue, volume.lowest_stripe(), crate::Incarnation(6));
    let replica = ReplicaId::from_u128(0x33);
    let reminder = crate::LabelReport {
        stripe: volume.id.first_stripe(),
        replica,
        history: volume.stripes[0].history,
        promised: Epoch::new(5),
        blocks: 8,
        replica_label,
    };
    let (node, id) = (NodeId::from_u128(0x44), DiskId::from_u128(0x55));
    let disk = DiskSpec { id, node, path: "/d".to_owned(), capacity_bytes: 1 << 40 };
    let member = ReplicaMember { replica, node, disk: id, ready: true };
    let adopt = Command::Adopt { report: Box::new(reminder.clone()), member, floor: Epoch::new(9) };
    let remind = Command::ReportReplicas { disk, replicas: vec![reminder] };
    Arc::make_mut(&mut state.catalogue).apply(&remind).unwrap();
    Arc::make_mut(&mut state.catalogue).mark_all_unconfirmed(crate::Incarnation(7));
    check_state(&state, 6, include_str!("../../../golden/catalogue-v6.hex"));
    check_commands(&[remind, adopt], include_str!("../../../golden/remind-v1.hex"));
}

#[test]
fn draining_disks_are_stored_last() {
    let (node, disk) = (NodeId::from_u128(0x44), DiskId::from_u128(0x58));
    let member = ReplicaMember { replica: ReplicaId::from_u128(0x70), node, disk, ready: false };
    let (volume, generation) = (VolumeId::from_u128(0x11), Generation::new(2));
    let commands = [
        Command::PutDisk(DiskSpec { id: disk, node, path: "/e".to_owned(), capacity_bytes: 9 }),
        Command::DrainDisk { drive: DiskId::from_u128(0x55).drive(), draining: true },
        Command::MoveWithinNode { stripe: volume.first_stripe(), generation, member },
    ];
    let state = after(&commands);
    // A drain implies level 3, so version 11 is read but no longer written.
    let bytes = unhex(include_str!("../../../golden/catalogue-v11.hex"));
    assert_eq!(bytes[8], 11);
    assert_eq!(decode(&bytes).unwrap().catalogue, state.catalogue);
    assert_eq!(encode(&state)[8], 12);
    check_commands(&commands, include_str!("../../../golden/drains-v1.hex"));
}

#[test]
fn the_log_entry_encoding_is_pinned() {
    let forms: Vec<EntryRepr> = entries().into_iter().map(Into::into).collect();
    let bytes = codec::encode(&forms);
    check_golden("entries", include_str!("../../../golden/entries-v1.hex"), &bytes);
    let back: Vec<EntryRepr> = codec::decode::<_, 65536>(&bytes).unwrap();
    assert_eq!(back, forms);
    let entries: Vec<Entry> = back.into_iter().map(Into::into).collect();
    assert_eq!(entries.into_iter().map(EntryRepr::from).collect::<Vec<_>>(), forms);
}

#[test]
fn every_bit_flip_and_truncation_is_refused() {
    let good = encode(&sample());
    for bit in 0..good.len() * 8 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(decode(&bad).is_err(), "bit {bit}");
    }
    for len in 0..good.len() {
        assert!(decode(&good[..len]).is_err(), "{len} bytes");
    }
}

#[test]
fn an_unsupported_version_is_reported_with_its_number() {
    let mut newer = encode(&sample());
    newer[8] = 13;
    assert_eq!(decode(&newer).unwrap_err(), DecodeError::Newer { found: 13 });
    let old = unhex(include_str!("../../../golden/catalogue-v1.hex"));
    let error = decode(&old).unwrap_err();
    assert_eq!(error, DecodeError::Older { found: 1 });
    assert!(error.to_string().contains("older than 2"), "{error}");
}
