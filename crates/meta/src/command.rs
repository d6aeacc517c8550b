//! Commands to the catalogue.
//!
//! They are stored in the Raft log and sent between nodes: variants and fields
//! are appended, never reordered or removed.

use crate::{
    DiskSpec, FeatureLevel, FillLimits, Fullness, LabelReport, NodeSpec, PlacementRules,
    Precondition, ReplicaMember, SchedulingState, SecurityChange, SnapshotChange, TagOwner, Tags,
    VolumeChange, VolumeName, VolumeSummary,
};
use holdfast_types::reservations::{InitiatorNexus, ReservationChange};
use holdfast_types::{
    AttachmentNo, ClusterId, DiskId, Epoch, Generation, HistoryId, NodeId, ReplicaId, VolumeId,
};
use serde::{Deserialize, Serialize};

/// A change asked of the catalogue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Names the cluster: the first command of all.
    InitCluster {
        /// Its id.
        cluster: ClusterId,
    },
    /// Adds a node, or says what it is called and where it is found now.
    ///
    /// A node that advertises the address of another one has taken its place:
    /// when both have one name, the older is renamed (see [`Catalogue::apply`]).
    ///
    /// [`Catalogue::apply`]: crate::Catalogue::apply
    PutNode(NodeSpec),
    /// Takes a node and its disks out of the catalogue. It must hold no member of a replica
    /// set and no attachment.
    RemoveNode {
        /// The node to remove.
        node: NodeId,
        /// Also when it holds learners, or replicas of deleted volumes that it has not confirmed
        /// gone: they are given up, for a node that does not come back.
        force: bool,
    },
    /// Adds a disk of a known node, or says its path and capacity anew.
    PutDisk(DiskSpec),
    /// Takes a disk that holds no member of a replica set out of the catalogue. Learners and
    /// replicas of deleted volumes on it are given up.
    RemoveDisk {
        /// The disk to remove.
        disk: DiskId,
    },
    /// Adds a volume with its first replica set, at generation 1 and epoch 0.
    CreateVolume {
        /// Its id, chosen by the proposer so that applying stays deterministic.
        volume: VolumeId,
        /// Its name.
        name: VolumeName,
        /// Size in bytes; a multiple of 4096.
        size_bytes: u64,
        /// 512 or 4096.
        logical_block_bytes: u32,
        /// Its first history.
        history: HistoryId,
        /// Its first members, as many as `replicas`, each on a node of its own.
        members: Vec<ReplicaMember>,
        /// How many replicas are wanted: 1 to 7.
        replicas: u8,
        /// The engine lets the set shrink no further, but by members with a damaged log; 1 to
        /// `replicas`.
        min_replicas: u8,
    },
    /// Gives up a volume that is not attached. It stays as [`LifecyclePhase::Deleting`] until
    /// each replica is confirmed gone; its name is free at once.
    ///
    /// [`LifecyclePhase::Deleting`]: crate::LifecyclePhase::Deleting
    DeleteVolume {
        /// The volume to delete.
        volume: VolumeId,
    },
    /// The replica exists on its disk.
    ReplicaReady {
        /// Of which volume.
        volume: VolumeId,
        /// The replica that was created.
        replica: ReplicaId,
    },
    /// The replica of a deleted volume does not exist on its disk (any more).
    ReplicaGone {
        /// Of which volume.
        volume: VolumeId,
        /// The replica that was deleted.
        replica: ReplicaId,
    },
    /// The volume shall be served by `node`, whoever served it before.
    Attach {
        /// The volume to attach.
        volume: VolumeId,
        /// The node to attach it to.
        node: NodeId,
        /// Whether writes are refused.
        read_only: bool,
    },
    /// The volume shall not be served.
    Detach {
        /// The volume to detach.
        volume: VolumeId,
    },
    /// Gives the right to write to the engine on `node`, where the volume must be attached.
    GrantEpoch {
        /// Of which volume.
        volume: VolumeId,
        /// To the engine on which node.
        node: NodeId,
        /// The epoch that the proposer believes to be in force.
        expected: Epoch,
    },
    /// Changes who counts for a volume's quorums, by one member, or by swapping two on the same node. Members that
    /// no longer count become learners. How small the set may get is the engine's to judge.
    ChangeSet {
        /// Of which volume.
        volume: VolumeId,
        /// The proposing engine's epoch.
        epoch: Epoch,
        /// The generation that the proposer believes to be in force.
        generation: Generation,
        /// The new members, out of the members and learners.
        members: Vec<ReplicaId>,
    },
    /// Grows a volume.
    Resize {
        /// The volume to grow.
        volume: VolumeId,
        /// Its new size in bytes; a multiple of 4096, not below the present one.
        size_bytes: u64,
    },
    /// Adds a replica to a volume, as a learner that is yet to be created.
    AddReplica {
        /// To which volume.
        volume: VolumeId,
        /// The generation of its set that the proposer believes to be in force.
        generation: Generation,
        /// Which, and where.
        member: ReplicaMember,
    },
    /// Takes a learner out of a volume. It is known as [`DroppedReplica`](crate::DroppedReplica) until it is
    /// confirmed gone by [`Self::ReplicaGone`].
    DropReplica {
        /// Out of which volume.
        volume: VolumeId,
        /// The generation of its set that the proposer believes to be in force.
        generation: Generation,
        /// The replica to drop.
        replica: ReplicaId,
    },
    /// Has a detached volume served for no client, so that its set can be made whole; or not any
    /// more. Ends when it is attached.
    MaintenanceAttach {
        /// The detached volume to repair.
        volume: VolumeId,
        /// The epoch that the proposer believes to be in force.
        epoch: Epoch,
        /// The node that runs the engine during the repair. `None` ends the maintenance attachment.
        node: Option<NodeId>,
    },
    /// Says what a node is used for.
    SetSchedulingState {
        /// The node whose scheduling state changes.
        node: NodeId,
        /// For what.
        state: SchedulingState,
    },
    /// Says how many replicas are wanted.
    SetReplicas {
        /// Of which volume.
        volume: VolumeId,
        /// How many: 1 to 7.
        replicas: u8,
        /// The engine lets the set shrink no further; 1 to `replicas`.
        min_replicas: u8,
    },
    /// The engine of an attached volume shall go to another node, while clients stay connected; to the
    /// node where it is: it shall stay.
    MoveEngine {
        /// Of which volume.
        volume: VolumeId,
        /// Where to.
        to: NodeId,
    },
    /// The engine that shall go to `to` has let go. The volume is attached there now, and the node
    /// that it leaves relays it.
    HandOver {
        /// Of which volume.
        volume: VolumeId,
        /// That engine's epoch.
        epoch: Epoch,
        /// Where the next one is to be.
        to: NodeId,
    },
    /// A node serves an attached volume by passing I/O on to its engine; or not any more. Ends when
    /// the volume is attached anew, or detached.
    Relay {
        /// The relayed volume.
        volume: VolumeId,
        /// The node that starts or stops relaying.
        node: NodeId,
        /// Whether it does.
        relays: bool,
    },
    /// Has a volume go on from one replica, as data that only others had is declared lost. These are
    /// known as [`DroppedReplica`](crate::DroppedReplica) until they are confirmed gone.
    RecoverVolume {
        /// The volume to recover.
        volume: VolumeId,
        /// The epoch that the proposer believes to be in force.
        epoch: Epoch,
        /// The generation of its set that the proposer believes to be in force.
        generation: Generation,
        /// A member or learner, which is the only member from now on.
        replica: ReplicaId,
        /// The volume's history from now on, chosen by the proposer.
        history: HistoryId,
    },
    /// A disk whose node is gone is on another one now, and its replicas with it.
    MoveDisk {
        /// The disk as it is there.
        disk: DiskSpec,
        /// The node that the proposer believes to have it.
        from: NodeId,
    },
    /// An initiator changes the persistent reservations of a volume.
    Reserve {
        /// Of which volume.
        volume: VolumeId,
        /// Who, and at which port.
        by: InitiatorNexus,
        /// The requested change to the reservations.
        change: ReservationChange,
    },
    /// The engine of a volume lets nobody do what reservations took away up to this point.
    Enforce {
        /// Which volume.
        volume: VolumeId,
        /// That engine's epoch.
        epoch: Epoch,
        /// The point: [`Reservations::fence`](holdfast_types::reservations::Reservations::fence).
        fence: u64,
    },
    /// Says what the replicas on a disk remember, to a catalogue that was brought back and may be
    /// older than they are ([`UnconfirmedVolume`](crate::UnconfirmedVolume)). A disk that it does not know is that node's from now on.
    ReportReplicas {
        /// The disk.
        disk: DiskSpec,
        /// Its replicas of volumes in doubt.
        replicas: Vec<LabelReport>,
    },
    /// Takes in a volume that only its replicas know, because people say that it was not deleted. It is
    /// in doubt.
    Adopt {
        /// The replica that remembers most.
        report: Box<LabelReport>,
        /// Where that is.
        member: ReplicaMember,
        /// Where this group's epochs begin, above all that were granted before.
        floor: Epoch,
    },
    /// Says what a node or disk carries by the settings of its node.
    DeclareTags {
        /// The node or disk that has the tags.
        owner: TagOwner,
        /// All that stand there.
        tags: Tags,
    },
    /// Gives a node or disk tags beside those of its node's settings, and takes some away.
    ChangeTags {
        /// The node or disk whose tags change.
        owner: TagOwner,
        /// New ones.
        add: Tags,
        /// Not any more.
        remove: Tags,
    },
    /// As [`Self::CreateVolume`], with rules for where the replicas are.
    CreateWithPlacement {
        /// The volume. What it becomes only later (epoch, attachment, learners) is taken as of a new one.
        volume: Box<VolumeSummary>,
        /// Its rules.
        rules: PlacementRules,
    },
    /// Says where the replicas of a volume may be. Those that are elsewhere move.
    SetPlacementRules {
        /// Of which volume.
        volume: VolumeId,
        /// The rules.
        rules: PlacementRules,
    },
    /// Another replica shall take the place of this one, which stays until that is whole; to the disk
    /// where it is: it shall stay.
    MoveReplica {
        /// Of which volume.
        volume: VolumeId,
        /// The generation of its set that the proposer believes to be in force.
        generation: Generation,
        /// The replica to move.
        replica: ReplicaId,
        /// Where to.
        to: DiskId,
    },
    /// Says how full a disk may get; none: as the settings say.
    SetFillLimits {
        /// The disk that the limits apply to.
        disk: DiskId,
        /// Its own limits.
        limits: Option<FillLimits>,
    },
    /// A disk was found to be so full.
    NoteFullness {
        /// The disk that was measured.
        disk: DiskId,
        /// How full.
        fullness: Fullness,
    },
    /// Disks are to be evened out now, and closely; or that is done.
    Rebalance {
        /// With the replicas of this volume, or of all.
        volume: Option<VolumeId>,
        /// Whether it is still to be done.
        wanted: bool,
    },
    /// As [`Self::Attach`], and attachments are counted from now on ([`AttachmentGeneration`](crate::AttachmentGeneration)).
    AttachNumbered {
        /// The volume to attach.
        volume: VolumeId,
        /// The node to attach it to.
        node: NodeId,
        /// Whether writes are refused.
        read_only: bool,
    },
    /// Changes a volume if it is as the proposer expects, or if that is done already.
    Change {
        /// The volume to change.
        volume: VolumeId,
        /// What it has to be like.
        expected: Precondition,
        /// The change to make if the precondition holds.
        change: VolumeChange,
    },
    /// Says whether a volume is to have a replica on the node that uses it.
    KeepLocal {
        /// The volume that the setting applies to.
        volume: VolumeId,
        /// Whether to keep a replica on the node that uses the volume.
        local: bool,
    },
    /// Changes who is let in, or the key of a volume.
    Security(SecurityChange),
    /// Starts or cancels the drain of a disk. A draining disk gets no new replicas, and its replicas move.
    DrainDisk {
        /// The disk.
        disk: DiskId,
        /// `false` cancels the drain.
        draining: bool,
    },
    /// Adds a learner on a node that already has a replica of the volume, and marks that replica as moving
    /// to the learner's disk.
    MoveWithinNode {
        /// The volume.
        volume: VolumeId,
        /// The generation of its set that the proposer believes to be in force.
        generation: Generation,
        /// The new replica.
        member: ReplicaMember,
    },
    /// Raises the feature level, and never lowers it. The leader writes this command after every
    /// node has confirmed its support.
    RaiseFeatureLevel {
        /// The new level.
        level: FeatureLevel,
    },
    /// Makes a node a reader: it relays an attached volume and refuses its clients' writes.
    /// [`Self::Relay`] for that node ends this, and so does the end of the attachment.
    AttachReader {
        /// The attached volume.
        volume: VolumeId,
        /// A node that neither holds nor shares the attachment.
        node: NodeId,
        /// The attachment number that the proposer believes to be current.
        attachment: AttachmentNo,
    },
    /// Creates a volume that has fewer members than replicas. The repair controller adds the others.
    CreateDegraded {
        /// The volume. Its epoch, attachment, phase and learners are ignored.
        volume: Box<VolumeSummary>,
        /// Where its replicas may be.
        rules: PlacementRules,
        /// Its wrapped key, if it is encrypted.
        wrapped: Option<String>,
    },
    /// Changes snapshots, clones or schedules.
    Snapshot(SnapshotChange),
    /// Sets and removes labels of a volume.
    LabelVolume {
        /// The volume.
        volume: VolumeId,
        /// The new value of each key, or `None` to remove it. Other labels stay.
        changes: std::collections::BTreeMap<String, Option<String>>,
    },
    /// Changes backup targets, backups, protection, restores or standbys.
    Backup(crate::BackupChange),
    /// Replaces the limits and the weight of a volume.
    SetQos {
        /// The volume.
        volume: VolumeId,
        /// The new settings.
        qos: holdfast_types::Qos,
    },
}
