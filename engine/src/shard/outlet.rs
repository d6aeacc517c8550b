//! The shard core's I/O trait (`Outlet`), through which it reaches disks, connections and the
//! metadata group, and its observation hooks (`Witness`).

use super::{MemberSpec, PlaceNo, SeatNo};
use crate::core::{Command, EngineCore, Event, MemberId, StopReason};
use holdfast_io::{DiskError, IoQueue};
use holdfast_replica::{self as replica, ConnId, PullId, ReadError, Shelf, Tag};
use holdfast_types::{BlockNo, Generation, ReplicaId, VolumeId};
use holdfast_wire::{
    FromReplica, Record, ToReplica,
    catchup::{Answer, Question, Source},
};

/// Hooks that observe the traffic between disk stores and engines, for checking invariants. The
/// production runtime keeps the empty defaults.
pub trait Witness {
    /// Called for each disk store event before it is routed.
    fn shelf_says(&mut self, _place: PlaceNo, _shelf: &Shelf, _event: &replica::Event) {}

    /// Called before an engine receives an event, except for the time, leases and local credits
    /// that it receives at every turn.
    fn engine_hears(&mut self, _engine: &EngineCore, _event: &Event) {}

    /// Called with an engine's commands before they are executed.
    fn engine_wants(&mut self, _engine: &EngineCore, _commands: &[Command]) {}
}

/// An observer that does nothing.
pub struct Nobody;

impl Witness for Nobody {}

/// Performs I/O for the shard core. An implementation must not call back into the shard. It
/// delivers results after the turn has ended.
pub trait Outlet: Witness {
    /// Submits the queued operations to the disk at `place` as one batch, and empties the queue.
    fn submit(&mut self, place: PlaceNo, queue: &mut IoQueue);
    /// Sends the messages that streams have buffered.
    fn send_gathered(&mut self) {}

    /// Returns [`holdfast_io::Disk::room`] for the disk at `place`.
    fn room(&mut self, place: PlaceNo) -> Option<u64>;

    /// Sends a message to a remote member on its open stream. For an append, it may return the
    /// emptied record list for reuse.
    fn send_to_member(
        &mut self,
        seat: SeatNo,
        member: MemberId,
        message: ToReplica,
    ) -> Option<Vec<Record>>;

    /// Closes the stream to a member for the reason `why`. [`super::ShardCore::member_down`] must
    /// follow.
    fn cut(&mut self, seat: SeatNo, member: MemberId, why: String);

    /// Sends a message to a remote engine on its stream.
    fn send_to_engine(&mut self, conn: ConnId, message: FromReplica);

    /// Sends an answer to a replica that is catching up from this node.
    fn answer(&mut self, conn: ConnId, answer: Answer);

    /// Closes an inbound connection after its queued messages are sent.
    fn close(&mut self, conn: ConnId, reason: String);

    /// Hands back an emptied record list for decoding the next append on an inbound connection.
    fn recycle(&mut self, conn: ConnId, records: Vec<Record>);

    /// Connects to a catch-up source. [`super::Arrival::SourceUp`] or
    /// [`super::Arrival::SourceDown`] must follow.
    fn connect(&mut self, pull: PullId, volume: VolumeId, source: Source);

    /// Sends a request to a catch-up source.
    fn ask(&mut self, pull: PullId, question: Question);

    /// Closes the connection to a catch-up source, or cancels the attempt to open it.
    fn hang_up(&mut self, pull: PullId);

    /// Asks the metadata group to replace the replica set of this generation, retrying until the
    /// outcome is known. [`super::ShardCore::set_answered`] must follow.
    fn propose_set(&mut self, seat: SeatNo, generation: Generation, members: Vec<ReplicaId>);

    /// Closes the stream to a member that was removed from the volume. No further message from it
    /// may reach the shard.
    fn dropped(&mut self, seat: SeatNo, member: MemberId);

    /// Reports that a corrupt block is being repaired.
    fn mends(&mut self, seat: SeatNo, block: BlockNo);

    /// See [`Command::Forged`].
    fn forged(&mut self, volume: VolumeId, member: Option<MemberSpec>, block: BlockNo);

    /// The volume is served from now on.
    fn serving(&mut self, seat: SeatNo, engine: &EngineCore);

    /// Reports that the volume's committed size has changed.
    fn resized(&mut self, seat: SeatNo);

    /// Reports that the engine has stopped. The volume stays on the shard until
    /// [`super::ShardCore::retire`].
    fn stopped(&mut self, seat: SeatNo, engine: &EngineCore, reason: StopReason);

    /// Delivers the result of a control plane call to a disk store, identified by its tag.
    fn called(&mut self, tag: Tag, answer: replica::Event);

    /// A disk has failed; its replicas are lost to their volumes.
    fn disk_failed(&mut self, place: PlaceNo, error: &DiskError);

    /// Reports that a local engine's read failed on a disk.
    fn read_failed(&mut self, place: PlaceNo, volume: VolumeId, error: &ReadError);
}
