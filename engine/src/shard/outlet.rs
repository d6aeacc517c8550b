//! What a shard's turn needs others for: disks, connections, the metadata group; and who
//! may look on.

use super::{MemberSpec, PlaceNo, SeatNo};
use crate::core::{Command, EngineCore, Event, MemberId, StopReason};
use holdfast_io::{DiskError, IoQueue};
use holdfast_replica::{self as replica, ConnId, PullId, ReadError, Shelf, Tag};
use holdfast_types::{BlockNo, Generation, ReplicaId, VolumeId};
use holdfast_wire::{
    FromReplica, Record, ToReplica,
    catchup::{Answer, Question, Source},
};

/// Sees what passes between shelves and engines. Whoever only runs a shard leaves all of it empty.
pub trait Witness {
    /// A shelf says something; nobody else has heard it yet.
    fn shelf_says(&mut self, _place: PlaceNo, _shelf: &Shelf, _event: &replica::Event) {}

    /// An engine is about to be told something, other than the time, and what it may count on of
    /// leases and of the disk here, which it is told at each turn.
    fn engine_hears(&mut self, _engine: &EngineCore, _event: &Event) {}

    /// What an engine wants; nothing of it is carried out yet.
    fn engine_wants(&mut self, _engine: &EngineCore, _commands: &[Command]) {}
}

/// Sees nothing.
pub struct Nobody;

impl Witness for Nobody {}

/// Carries out what a shard wants. Nothing here may call the shard: what comes of it is said when
/// the turn is over.
pub trait Outlet: Witness {
    /// Starts operations on the disk in that place, all together, and empties the queue.
    fn submit(&mut self, place: PlaceNo, queue: &mut IoQueue);
    /// Streams that gather what they are given send it now.
    fn send_gathered(&mut self) {}

    /// What [`holdfast_io::Disk::room`] says of the disk in that place.
    fn room(&mut self, place: PlaceNo) -> Option<u64>;

    /// To a member on another node, on the stream that was said to be open. Records that are
    /// sent leave an emptied list, if there is one to be used again.
    fn send_to_member(
        &mut self,
        seat: SeatNo,
        member: MemberId,
        message: ToReplica,
    ) -> Option<Vec<Record>>;

    /// Ends the stream to a member, for this reason; [`super::ShardCore::member_down`] follows.
    fn cut(&mut self, seat: SeatNo, member: MemberId, why: String);

    /// To an engine elsewhere, on its stream.
    fn send_to_engine(&mut self, conn: ConnId, message: FromReplica);

    /// To a replica that catches up from here.
    fn answer(&mut self, conn: ConnId, answer: Answer);

    /// Closes an inbound connection when all that was said before is sent.
    fn close(&mut self, conn: ConnId, reason: String);

    /// An emptied list of records, for the next append on an inbound connection.
    fn recycle(&mut self, conn: ConnId, records: Vec<Record>);

    /// Connects to a source, to catch up; [`super::Arrival::SourceUp`] or
    /// [`super::Arrival::SourceDown`] follows.
    fn connect(&mut self, pull: PullId, volume: VolumeId, source: Source);

    /// To a source.
    fn ask(&mut self, pull: PullId, question: Question);

    /// Closes the connection to a source, or stops opening it.
    fn hang_up(&mut self, pull: PullId);

    /// Asks the metadata group for another replica set in place of the one of this generation,
    /// until the answer is known; [`super::ShardCore::set_answered`] follows.
    fn propose_set(&mut self, seat: SeatNo, generation: Generation, members: Vec<ReplicaId>);

    /// A member is no part of the volume any more: the stream to it ends, and nothing more of it may
    /// reach the shard.
    fn dropped(&mut self, seat: SeatNo, member: MemberId);

    /// A member had a bad copy of this block, which is being written anew.
    fn mends(&mut self, seat: SeatNo, block: BlockNo);

    /// See [`Command::Forged`].
    fn forged(&mut self, volume: VolumeId, member: Option<MemberSpec>, block: BlockNo);

    /// The volume is served from now on.
    fn serving(&mut self, seat: SeatNo, engine: &EngineCore);

    /// The volume's committed size is another one.
    fn resized(&mut self, seat: SeatNo);

    /// The engine has stopped. Its seat is kept until [`super::ShardCore::retire`].
    fn stopped(&mut self, seat: SeatNo, engine: &EngineCore, reason: StopReason);

    /// The answer to a call of whoever runs the shard, by the call's tag.
    fn called(&mut self, tag: Tag, answer: replica::Event);

    /// A disk has failed; its replicas are lost to their volumes.
    fn disk_failed(&mut self, place: PlaceNo, error: &DiskError);

    /// A read of the engine here has failed on a disk.
    fn read_failed(&mut self, place: PlaceNo, volume: VolumeId, error: &ReadError);
}
