use super::*;
use holdfast_meta::{
    Catalogue, CloneOrigin, Command, DiskSpec, Incarnation, NodeSpec, Rejected,
    ReplicaMember as Copy, SnapshotChange, SnapshotLabel, SnapshotPart, Volume,
};
use holdfast_replica::VolumeReport;
use holdfast_types::{
    ClusterId, DiskId, Epoch, HistoryId, Lsn, NodeId, ReplicaId, SnapshotId, VolumeId,
};
use std::sync::Arc;

const VOLUME: VolumeId = VolumeId::from_u128(1);

fn copy(n: u128) -> Copy {
    let (replica, node) = (ReplicaId::from_u128(0x300 + n), NodeId::from_u128(0x100 + n));
    Copy { replica, node, disk: DiskId::from_u128(0x200 + n), ready: true }
}

/// Returns a catalogue with a volume on three nodes. The first serves it in epoch 1, and has its
/// only voter.
fn single_voter() -> Catalogue {
    let mut catalogue = Catalogue::default();
    let mut apply = |command| catalogue.apply(&command).unwrap();
    for n in 1..=3 {
        let Copy { node: id, disk, .. } = copy(n);
        let text = |what: &str| format!("{what}{n}");
        apply(Command::PutNode(NodeSpec {
            id,
            name: text("n"),
            zone: String::new(),
            peer: text("h:"),
            api: String::new(),
            nbd: String::new(),
        }));
        apply(Command::PutDisk(DiskSpec {
            id: disk,
            node: id,
            path: text("/d"),
            capacity_bytes: 1 << 40,
        }));
    }
    apply(Command::create(holdfast_meta::NewVolume {
        id: VOLUME,
        name: "demo".parse().unwrap(),
        size_bytes: 1 << 30,
        logical_block_bytes: 512,
        history: HistoryId::from_u128(9),
        members: (1..=3).map(copy).collect(),
        replicas: 3,
        min_replicas: 1,
    }));
    apply(Command::attach(VOLUME, copy(1).node));
    apply(Command::GrantEpoch { volume: VOLUME, node: copy(1).node, expected: Epoch::ZERO });
    for members in [vec![1, 2], vec![1]] {
        let command = change(&catalogue, &members);
        catalogue.apply(&command).unwrap();
    }
    catalogue
}

fn volume(catalogue: &Catalogue) -> Volume {
    catalogue.volume(VOLUME).unwrap().clone()
}

/// Returns the command with which the current engine would propose `members`.
fn change(catalogue: &Catalogue, members: &[u128]) -> Command {
    let now = volume(catalogue);
    Command::ChangeSet {
        stripe: VOLUME.first_stripe(),
        epoch: now.epoch,
        generation: now.stripes[0].set.generation,
        members: members.iter().map(|n| copy(*n).replica).collect(),
    }
}

fn report(volume: &Volume) -> VolumeReport {
    VolumeReport {
        stripe: VOLUME.first_stripe(),
        replica: copy(1).replica,
        history: volume.stripes[0].history,
        blocks: 1,
        promised: Epoch::ZERO,
        last_lsn: Lsn::ZERO,
        durable_lsn: Lsn::ZERO,
        commit_lsn: Lsn::ZERO,
        applied_lsn: Lsn::ZERO,
        fetched_lsn: Lsn::ZERO,
        epochs: Vec::new(),
        suspect: false,
        map_lost: false,
        floored: true,
        heard: Epoch::ZERO,
        replica_label: Arc::default(),
        encrypted: false,
    }
}

/// The command with which node `n` seals its damaged replica, which has heard of epoch `heard`.
fn seal(catalogue: &Catalogue, n: u128, heard: u64) -> Option<Command> {
    let volume = volume(catalogue);
    let (replica, heard) = (copy(n).replica, Epoch::new(heard));
    let held = VolumeReport { replica, suspect: true, heard, ..report(&volume) };
    let disk = LocalDisk::Open { failed: false, held: Some(&held) };
    match replica_action(catalogue, volume.lowest_stripe(), &copy(n), disk)? {
        ReplicaAction::Seal(command) => Some(command),
        other => panic!("{other:?}"),
    }
}

/// Two replicas are damaged. The engine has not noticed the second, and proposes it as a voter.
#[test]
fn only_a_seal_of_the_latest_generation_voids_the_engines_proposal() {
    let mut catalogue = single_voter();
    let stale = seal(&catalogue, 3, 1).unwrap();
    catalogue.apply(&seal(&catalogue, 2, 1).unwrap()).unwrap();
    let late = change(&catalogue, &[1, 3]);

    // The stale seal passes as a retry of the first one, which is why it needs a read barrier.
    let mut fooled = catalogue.clone();
    fooled.apply(&stale).unwrap();
    fooled.apply(&late).unwrap();
    assert!(ReplicaAction::Seal(stale).needs_read_barrier());

    catalogue.apply(&seal(&catalogue, 3, 1).unwrap()).unwrap();
    let refused = catalogue.apply(&late);
    assert!(matches!(refused, Err(Rejected::GenerationMoved { .. })), "{refused:?}");
}

#[test]
fn a_replica_is_sealed_only_as_a_learner_that_the_current_engine_has_fenced() {
    let mut catalogue = single_voter();
    assert_eq!(seal(&catalogue, 1, 1), None, "a voter must not be sealed");
    assert_eq!(seal(&catalogue, 2, 0), None, "no engine has fenced the replica");
    let again = Command::GrantEpoch { volume: VOLUME, node: copy(1).node, expected: Epoch::new(1) };
    catalogue.apply(&again).unwrap();
    assert_eq!(seal(&catalogue, 2, 1), None, "only an older engine has fenced the replica");
}

#[test]
fn a_replica_that_was_ready_is_never_created_again() {
    let catalogue = single_voter();
    let (volume, empty) = (volume(&catalogue), LocalDisk::Open { failed: false, held: None });
    assert_eq!(replica_action(&catalogue, volume.lowest_stripe(), &copy(1), empty), None);
    assert_eq!(replica_fault(volume.lowest_stripe(), &copy(1), empty), Some(ReplicaFault::Missing));
    let new = replica_action(
        &catalogue,
        volume.lowest_stripe(),
        &Copy { ready: false, ..copy(1) },
        empty,
    )
    .unwrap();
    assert!(matches!(new, ReplicaAction::Create(_)) && new.needs_read_barrier(), "{new:?}");
}

#[test]
fn a_label_is_replaced_only_by_a_newer_one() {
    let mut catalogue = single_voter();
    catalogue.apply(&Command::InitCluster { cluster: ClusterId::from_u128(1) }).unwrap();
    let volume = volume(&catalogue);
    let action =
        |held: &VolumeReport, at| label_action(&catalogue, volume.lowest_stripe(), held, at);
    let mut held = report(&volume);
    let Some(LabelAction::Write(mut label)) = action(&held, Incarnation::FIRST) else { panic!() };
    assert_eq!(label.set.members[0], copy(1));
    held.replica_label = label.to_bytes().into();
    assert_eq!(action(&held, Incarnation::FIRST), None);
    assert_eq!(label_report(&held).replica_label.as_ref(), Some(&label));

    label.set.generation = label.set.generation.next();
    held.replica_label = label.to_bytes().into();
    assert_eq!(action(&held, Incarnation::FIRST), None, "this node's catalogue lags");
    assert!(action(&held, Incarnation(1)).is_some(), "the catalogue was restored since");
}

fn change_snapshots(catalogue: &mut Catalogue, change: SnapshotChange) {
    catalogue.apply(&Command::Snapshot(change)).unwrap();
}

/// Adds a ready snapshot with the id `n`.
fn snapshot(catalogue: &mut Catalogue, n: u128) -> SnapshotId {
    let id = SnapshotId::from_u128(n);
    let label = SnapshotLabel { name: format!("s{n}").parse().ok(), ..SnapshotLabel::default() };
    let parts = vec![SnapshotPart { id, volume: VOLUME, engine: copy(1).node }];
    change_snapshots(catalogue, SnapshotChange::Begin { label, parts });
    change_snapshots(catalogue, SnapshotChange::Finish(vec![(id, Lsn::new(n as u64))]));
    id
}

#[test]
fn only_the_current_engine_deletes_and_only_one_without_clients_reverts() {
    let mut catalogue = single_voter();
    let (kept, deleted) = (snapshot(&mut catalogue, 1), snapshot(&mut catalogue, 2));
    let clients = AttachMode::Clients { read_only: false, attachment: Default::default() };
    let work = |catalogue: &Catalogue, epoch, access| {
        snapshot_work(catalogue, VOLUME, Epoch::new(epoch), access)
    };
    catalogue.apply(&Command::Detach { volume: VOLUME }).unwrap();
    change_snapshots(&mut catalogue, SnapshotChange::Delete(vec![deleted]));
    change_snapshots(
        &mut catalogue,
        SnapshotChange::Revert { snapshot: kept, engine: copy(1).node },
    );
    assert_eq!(work(&catalogue, 0, clients), None);
    assert_eq!(work(&catalogue, 1, clients), Some(SnapshotWork::Delete(vec![deleted])));
    change_snapshots(&mut catalogue, SnapshotChange::Forget(vec![deleted]));
    assert_eq!(work(&catalogue, 1, clients), None);
    assert_eq!(work(&catalogue, 1, AttachMode::Maintenance), Some(SnapshotWork::Revert(kept)));
}

#[test]
fn a_check_removes_lost_snapshots_and_keeps_one_whose_label_is_unreadable() {
    let mut catalogue = single_voter();
    snapshot(&mut catalogue, 1);
    change_snapshots(&mut catalogue, SnapshotChange::RequestCheck(VOLUME));
    let held = holdfast_wire::snapshot::SnapshotReport {
        id: SnapshotId::from_u128(2),
        lsn: Lsn::new(5),
        history: volume(&catalogue).stripes[0].history,
        blocks: 1,
        label: vec![255],
        parent: None,
        applied: true,
    };
    for command in check_commands(
        &catalogue.clone(),
        VOLUME.first_stripe(),
        Epoch::new(1),
        std::slice::from_ref(&held),
    ) {
        catalogue.apply(&command).unwrap();
    }
    let listed = catalogue.snapshots_of(VOLUME).map(|it| (it.id, it.lsn(), it.is_listed()));
    assert!(listed.eq([(held.id, Some(held.lsn), true)]));
    assert!(!volume(&catalogue).snapshots_unchecked);
}

#[test]
fn a_first_member_of_a_clone_is_never_created_blank() {
    let catalogue = single_voter();
    let (mut clone, origin) = (volume(&catalogue), SnapshotId::from_u128(1));
    let volume_name = clone.name.clone();
    clone.origin = Some(CloneOrigin {
        snapshot: origin,
        name: None,
        volume: VOLUME,
        volume_name,
        size_bytes: 8192,
    });
    let action = |n| {
        let disk = LocalDisk::Open { failed: false, held: None };
        replica_action(&catalogue, clone.lowest_stripe(), &Copy { ready: false, ..copy(n) }, disk)
            .unwrap()
    };
    assert!(
        matches!(action(1), ReplicaAction::CreateClone { new, origin: from, .. } if from == origin && new.blocks == 2)
    );
    assert!(matches!(action(2), ReplicaAction::Create(new) if new.blocks == 0));
}
