//! The life cycle of a replica that the catalogue places on this node.

use holdfast_meta::{
    Catalogue, Command, LifecyclePhase, ReplicaMember, ReplicaSet, Stripe, StripeRef,
};
use holdfast_replica::{NewVolume, VolumeReport};
use holdfast_types::{BLOCK_BYTES, Epoch, HistoryId, ReplicaId, SnapshotId};

/// What the node finds on the disk that the catalogue names for a replica.
#[derive(Clone, Copy, Debug)]
pub enum LocalDisk<'a> {
    /// The node has not opened that disk.
    Absent,
    /// The disk is open.
    Open {
        /// The disk has failed since it was opened.
        failed: bool,
        /// The disk's replica of the volume, which may be an earlier one that is not deleted yet.
        held: Option<&'a VolumeReport>,
    },
}

impl<'a> LocalDisk<'a> {
    /// The report of `replica`, if the disk holds it.
    #[must_use]
    pub fn report(self, replica: ReplicaId) -> Option<&'a VolumeReport> {
        match self {
            Self::Open { held, .. } => held.filter(|held| held.replica == replica),
            Self::Absent => None,
        }
    }
}

/// The next step for a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaAction {
    /// Create the replica, and propose `ReplicaReady` once it is durable (I8).
    Create(NewVolume),
    /// Like [`Self::Create`], for a first member of a clone, which must never be created blank.
    CreateClone {
        /// The replica to create.
        new: NewVolume,
        /// The snapshot on the same disk that the clone starts from.
        origin: SnapshotId,
        /// Whether the clone is the view of that snapshot.
        read_only: bool,
    },
    /// Delete the replica, and then propose `ReplicaGone`.
    Delete,
    /// Delete the replica although its log is damaged.
    Discard,
    /// Propose this command.
    Propose(Command),
    /// Start the history that `volume recover` has assigned to this replica.
    BeginHistory {
        /// The volume's current epoch.
        epoch: Epoch,
        /// The new history.
        history: HistoryId,
    },
    /// Propose this command, which keeps the replica set but advances its generation. That voids
    /// every change that the engine proposed before it learned that this replica's log is damaged.
    /// Then reset the replica if [`may_reset`] allows it.
    Seal(Command),
}

impl ReplicaAction {
    /// Whether the action is only safe if it follows from the latest catalogue. The caller then
    /// passes a read barrier and decides again, with the replica's report from before the barrier.
    ///
    /// With a stale catalogue, a blank replica could vote in place of a lost one, a replica could
    /// return to an earlier history, or a seal could be mistaken for the retry of another node's
    /// seal.
    #[must_use]
    pub fn needs_read_barrier(&self) -> bool {
        matches!(
            self,
            Self::Create(_) | Self::CreateClone { .. } | Self::BeginHistory { .. } | Self::Seal(_)
        )
    }
}

/// A condition of a replica that the operator should hear about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicaFault {
    /// The replica was created, but is not on its disk. It is never created again under its id,
    /// because it would answer for data that it does not have.
    Missing,
    /// A page of the block map is damaged, so the replica is replaced.
    DamagedMap,
    /// The log is damaged, so the replica leaves the replica set and catches up again.
    DamagedLog,
}

/// What is wrong with `member`, if anything.
#[must_use]
pub fn replica_fault(
    stripe: StripeRef<'_>,
    member: &ReplicaMember,
    disk: LocalDisk<'_>,
) -> Option<ReplicaFault> {
    if stripe.volume.phase != LifecyclePhase::Active || !member.ready {
        return None;
    }
    match disk.report(member.replica) {
        None => Some(ReplicaFault::Missing),
        Some(held) if needs_new_history(stripe, held) => None,
        Some(held) if held.map_lost => Some(ReplicaFault::DamagedMap),
        Some(held) => held.suspect.then_some(ReplicaFault::DamagedLog),
    }
}

/// The next step for `member`, or `None` if it needs none or has to wait.
#[must_use]
pub fn replica_action(
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    member: &ReplicaMember,
    disk: LocalDisk<'_>,
) -> Option<ReplicaAction> {
    let LocalDisk::Open { failed, held } = disk else { return None };
    // Leave an unconfirmed volume alone, because its record comes from a backup and may be
    // outdated.
    if catalogue.unconfirmed_stripe(stripe.id).is_some() {
        return None;
    }
    let (id, replica) = (stripe.id, member.replica);
    match (stripe.volume.phase, disk.report(replica)) {
        (LifecyclePhase::Deleting, Some(own)) if own.suspect => Some(ReplicaAction::Discard),
        (LifecyclePhase::Deleting, Some(_)) => Some(ReplicaAction::Delete),
        (LifecyclePhase::Deleting, None) => {
            Some(ReplicaAction::Propose(Command::ReplicaGone { stripe: id, replica }))
        }
        (LifecyclePhase::Active, own) if member.ready => repair(catalogue, stripe, own?),
        (LifecyclePhase::Active, _) if failed => None,
        (LifecyclePhase::Active, Some(_)) => {
            Some(ReplicaAction::Propose(Command::ReplicaReady { stripe: id, replica }))
        }
        // Wait until the volume's retired replica has been deleted from this disk.
        (LifecyclePhase::Active, None) if held.is_some() => None,
        (LifecyclePhase::Active, None) => Some(create(stripe, replica)),
    }
}

fn create(stripe: StripeRef<'_>, replica: ReplicaId) -> ReplicaAction {
    let new = NewVolume {
        stripe: stripe.id,
        replica,
        history: stripe.history,
        // The replica learns its size from the log, which may not have reached the catalogue's
        // size.
        blocks: 0,
        encrypted: stripe.volume.wrapped_key.is_some(),
    };
    // Only voters are cloned from a local snapshot. A learner starts blank and receives the
    // origin's data by catch-up, so it can be on any disk.
    match stripe.origin().filter(|_| !is_learner(&stripe.set, replica)) {
        Some(origin) => ReplicaAction::CreateClone {
            new: NewVolume { blocks: origin.size_bytes / BLOCK_BYTES as u64, ..new },
            origin: origin.snapshot,
            read_only: stripe.volume.name.is_snapshot_view(),
        },
        None => ReplicaAction::Create(new),
    }
}

/// Whether a sealed replica may discard its damaged log, given the epoch and the replica set that
/// the seal returned. `held` is its report from before the seal.
#[must_use]
pub fn may_reset(epoch: Epoch, set: &ReplicaSet, held: &VolumeReport) -> bool {
    held.heard >= epoch && is_learner(set, held.replica)
}

fn repair(
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    held: &VolumeReport,
) -> Option<ReplicaAction> {
    let Stripe { id, history, ref set, .. } = *stripe;
    let epoch = stripe.volume.epoch;
    // A replica that may have forgotten which epochs it promised must first learn an upper bound
    // for them (`floored`).
    if needs_new_history(stripe, held) {
        held.floored.then_some(ReplicaAction::BeginHistory { epoch, history })
    } else if held.map_lost {
        replace(catalogue, stripe, held.replica).map(ReplicaAction::Propose)
    } else if held.suspect && held.floored && may_reset(epoch, set, held) {
        let members = set.members.iter().map(|member| member.replica).collect();
        let generation = set.generation;
        Some(ReplicaAction::Seal(Command::ChangeSet { stripe: id, epoch, generation, members }))
    } else {
        None
    }
}

/// Drops a replica once an engine has removed it from the voters, and starts an engine if there is
/// none.
fn replace(catalogue: &Catalogue, stripe: StripeRef<'_>, replica: ReplicaId) -> Option<Command> {
    let (Stripe { id, set, .. }, volume) = (stripe.get(), stripe.volume);
    if is_learner(set, replica) {
        return Some(Command::DropReplica { stripe: *id, generation: set.generation, replica });
    }
    let node = Some(set.members.iter().find(|other| other.replica != replica)?.node);
    let has_no_engine = catalogue.engine_node(volume).is_none();
    has_no_engine.then_some(Command::MaintenanceAttach {
        volume: volume.id,
        epoch: volume.epoch,
        node,
    })
}

/// Whether `held` is the survivor that `volume recover` chose, and has yet to begin the new
/// history. It stays the only voter until then.
fn needs_new_history(stripe: StripeRef<'_>, held: &VolumeReport) -> bool {
    let is_only = matches!(stripe.set.members.as_slice(), [only] if only.replica == held.replica);
    is_only && held.history != stripe.history
}

fn is_learner(set: &ReplicaSet, replica: ReplicaId) -> bool {
    set.learners.iter().any(|learner| learner.replica == replica)
}
