//! The shard core's I/O trait (`ShardIo`), through which it reaches disks, connections and the
//! metadata group, and its observation hooks (`ShardObserver`).

use super::{AttachedVolumeNo, DiskIndex, MemberSpec};
use crate::core::{
    EngineCommand, EngineCore, EngineEvent, MemberId, SnapshotError, SnapshotPoint, StopReason,
};
use holdfast_io::{DiskError, IoQueue};
use holdfast_replica::{self as replica, ConnId, DiskStore, PullId, ReadError, Tag};
use holdfast_types::{BlockNo, Generation, ReplicaId, StripeId};
use holdfast_wire::{
    FromReplica, Record, ToReplica,
    catchup::{CatchUpRequest, CatchUpResponse, CatchUpSource},
};

/// Hooks that observe the traffic between disk stores and engines, for checking invariants. The
/// production runtime keeps the empty defaults.
pub trait ShardObserver {
    /// Called for each disk store event before it is routed.
    fn on_disk_store_event(
        &mut self,
        _disk_index: DiskIndex,
        _disk_store: &DiskStore,
        _event: &replica::Event,
    ) {
    }

    /// Called before an engine receives an event, except for the time, leases and local credits
    /// that it receives at every turn.
    fn on_engine_event(&mut self, _engine: &EngineCore, _event: &EngineEvent) {}

    /// Called with an engine's commands before they are executed.
    fn on_engine_commands(&mut self, _engine: &EngineCore, _commands: &[EngineCommand]) {}
}

/// An observer that does nothing.
pub struct NoopObserver;

impl ShardObserver for NoopObserver {}

/// Performs I/O for the shard core. An implementation must not call back into the shard. It
/// delivers results after the turn has ended.
pub trait ShardIo: ShardObserver {
    /// Submits the queued operations to a disk as one batch, and empties the queue.
    fn submit(&mut self, disk_index: DiskIndex, queue: &mut IoQueue);
    /// Sends the messages that streams have buffered.
    fn flush_streams(&mut self) {}

    /// Returns [`holdfast_io::Disk::in_flight`] for the disk at `disk_index`.
    fn in_flight(&mut self, disk_index: DiskIndex) -> usize;

    /// Returns [`holdfast_io::Disk::free_space`] for the disk at `disk_index`.
    fn free_space(&mut self, disk_index: DiskIndex) -> Option<u64>;

    /// Sends a message to a remote member on its open stream. For an append, it may return the
    /// emptied record list for reuse.
    fn send_to_member(
        &mut self,
        attached_volume: AttachedVolumeNo,
        member: MemberId,
        message: ToReplica,
    ) -> Option<Vec<Record>>;

    /// Closes the stream to a member for the reason `why`. [`super::ShardCore::member_down`] must
    /// follow.
    fn close_member_stream(
        &mut self,
        attached_volume: AttachedVolumeNo,
        member: MemberId,
        why: String,
    );

    /// Sends a message to a remote engine on its stream.
    fn send_to_engine(&mut self, conn: ConnId, message: FromReplica);

    /// Sends an answer to a replica that is catching up from this node.
    fn send_catch_up_answer(&mut self, conn: ConnId, answer: CatchUpResponse);

    /// Closes an inbound connection after its queued messages are sent.
    fn close(&mut self, conn: ConnId, reason: String);

    /// Hands back an emptied record list for decoding the next append on an inbound connection.
    fn recycle(&mut self, conn: ConnId, records: Vec<Record>);

    /// Connects to a catch-up source. [`super::ServerInput::SourceUp`] or
    /// [`super::ServerInput::SourceDown`] must follow.
    fn connect(&mut self, pull: PullId, stripe: StripeId, source: CatchUpSource);

    /// Sends a request to a catch-up source.
    fn send_to_source(&mut self, pull: PullId, question: CatchUpRequest);

    /// Closes the connection to a catch-up source, or cancels the attempt to open it.
    fn disconnect_source(&mut self, pull: PullId);

    /// Asks the metadata group to replace the replica set of this generation, retrying until the
    /// outcome is known. [`super::ShardCore::set_answered`] must follow.
    fn propose_set(
        &mut self,
        attached_volume: AttachedVolumeNo,
        generation: Generation,
        members: Vec<ReplicaId>,
    );

    /// Closes the stream to a member that was removed from the volume. No further message from it
    /// may reach the shard.
    fn dropped(&mut self, attached_volume: AttachedVolumeNo, member: MemberId);

    /// Reports that a corrupt block is being repaired.
    fn repairing(&mut self, attached_volume: AttachedVolumeNo, block: BlockNo);

    /// See [`EngineCommand::Forged`].
    fn forged(&mut self, stripe: StripeId, member: Option<MemberSpec>, block: BlockNo);

    /// Reports that the engine has started serving the volume.
    fn serving(&mut self, attached_volume: AttachedVolumeNo, engine: &EngineCore);

    /// Reports that the volume's committed size has changed.
    fn resized(&mut self, attached_volume: AttachedVolumeNo);

    /// Reports that the engine has stopped. The volume stays on the shard until
    /// [`super::ShardCore::retire`].
    fn stopped(
        &mut self,
        attached_volume: AttachedVolumeNo,
        engine: &EngineCore,
        reason: StopReason,
    );

    /// Delivers the result of a control plane call to a disk store, identified by its tag.
    fn call_completed(&mut self, tag: Tag, answer: replica::Event);

    /// Delivers the result of [`super::ShardCore::snapshot_action`].
    fn snapshot_done(&mut self, tag: Tag, result: Result<SnapshotPoint, SnapshotError>);

    /// Reports that a disk has failed, so its replicas are lost to their volumes.
    fn disk_failed(&mut self, disk_index: DiskIndex, error: &DiskError);

    /// Reports that a local engine's read failed on a disk.
    fn read_failed(&mut self, disk_index: DiskIndex, stripe: StripeId, error: &ReadError);
}
