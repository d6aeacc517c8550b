//! Attaches and detaches volumes, and passes calls and stream events to their engines.

use super::{Desk, Now, SeatNo, ShardCore, Witness, seat::Seat, seats::SEATS_MAX};
use crate::{
    cipher::{Encryption, Salt},
    core::{EngineCore, Event, MemberId},
    error::AttachError,
};
use holdfast_types::{BlockNo, DiskId, Epoch, Generation, HistoryId, NodeId, ReplicaId, VolumeId};
use holdfast_wire::FromReplica;
use std::{rc::Rc, time::Instant};

/// Describes one replica of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberSpec {
    /// The replica's identifier.
    pub replica: ReplicaId,
    /// Its node.
    pub node: NodeId,
    /// The disk that it is on.
    pub disk: DiskId,
    /// Whether it counts for quorums; a learner only receives the log.
    pub voter: bool,
    /// The replica is healthy but is to be replaced.
    pub leaving: bool,
}

/// The volume's replicas, and how many there should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// Generation of the replica set.
    pub generation: Generation,
    /// The members of the set and its learners; at most one voter on a node, and
    /// those of this node on disks of this shard.
    pub members: Vec<MemberSpec>,
    /// How many members the set should have.
    pub wanted: u8,
    /// The minimum size of the set. The engine goes below it only to remove a member with a damaged
    /// log.
    pub least: u8,
}

/// The volume to attach, with the epoch that authorizes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachVolume {
    /// The volume.
    pub volume: VolumeId,
    /// The volume's history.
    pub history: HistoryId,
    /// The epoch that was granted for this attach: higher than every one before.
    pub epoch: Epoch,
    /// Size in blocks of 4096 bytes.
    pub size_blocks: u64,
    /// The logical block size in bytes: 512 or 4096.
    pub logical_block_bytes: u32,
    /// Refuse writes.
    pub read_only: bool,
    /// The encryption mode. It must match what the replicas were created with.
    pub encryption: Encryption,
    /// Its replicas.
    pub replicas: Replicas,
}

impl ShardCore {
    /// Starts an engine for a volume. The caller must keep streams open to the members that
    /// [`Self::remotes`] returns.
    ///
    /// # Errors
    ///
    /// Fails if the volume is already attached, the shard is full, the member list is invalid, or
    /// the only voter is a local replica that is missing.
    pub fn attach(
        &mut self,
        attach: AttachVolume,
        salt: Salt,
        now: Now,
        witness: &mut impl Witness,
    ) -> Result<SeatNo, AttachError> {
        let (volume, blocks) = (attach.volume, attach.size_blocks);
        if self.seats.find(volume).is_some() {
            return Err(AttachError::Attached(volume));
        }
        let Some(no) = self.seats.free_no() else {
            return Err(AttachError::TooMany(SEATS_MAX));
        };
        let seat = Seat::new(attach, salt, no, self.means(), now, witness)
            .map_err(|why| AttachError::Members { volume, why })?;
        self.check_only_copy(&seat, blocks)?;
        self.seats.insert(seat);
        self.find_copies();
        Ok(no)
    }

    /// Fails immediately if the only voter is a local replica that is missing, since waiting cannot
    /// help.
    fn check_only_copy(&self, seat: &Seat, blocks: u64) -> Result<(), AttachError> {
        let voter = seat.local_specs().find(|spec| spec.voter);
        let Some(spec) = voter.filter(|_| seat.is_alone()) else { return Ok(()) };
        if self.places.find(spec.disk).is_none() {
            return Err(AttachError::NoDisk(spec.disk));
        }
        let volume = seat.desk.volume();
        match self.places.holding(volume, spec.replica) {
            Some(_) => Ok(()),
            None => Err(AttachError::NoReplica { volume, replica: spec.replica, blocks }),
        }
    }

    /// Updates a volume's replica list and target. An older generation than the shard knows is
    /// ignored. Returns the new remote members, to which the caller must keep streams open.
    pub fn set_replicas(
        &mut self,
        seat: SeatNo,
        replicas: &Replicas,
    ) -> Vec<(MemberId, MemberSpec)> {
        let Some(seat) = self.seats.get_mut(seat) else { return Vec::new() };
        let joined = seat.follow(replicas, self.node);
        self.find_copies();
        joined
    }

    /// Makes an engine finish its submitted requests, until `deadline` at the latest, and stop.
    pub fn detach(&mut self, seat: SeatNo, deadline: Instant) {
        self.tell(seat, Event::Detach { deadline });
    }

    /// Queues the repair of a block of which a member has a corrupt copy.
    pub fn mend(&mut self, seat: SeatNo, block: BlockNo) {
        self.tell(seat, Event::Damaged { block });
    }

    /// Grows a volume to `blocks` blocks.
    pub fn resize(&mut self, seat: SeatNo, blocks: u64) {
        self.tell(seat, Event::Resize { blocks });
    }

    fn tell(&mut self, seat: SeatNo, event: Event) {
        if let Some(seat) = self.seats.get(seat) {
            seat.desk.tell(event);
        }
    }

    /// Closes a volume's sessions without answering their requests in flight.
    pub fn close_sessions(&mut self, seat: SeatNo) {
        if let Some(seat) = self.seats.get(seat) {
            seat.desk.close_sessions();
        }
    }

    /// Removes an engine, whether or not it has stopped.
    pub fn retire(&mut self, seat: SeatNo) {
        if let Some(seat) = self.seats.remove(seat) {
            seat.desk.retire();
        }
    }

    /// The volumes that have an engine here.
    pub fn volumes(&self) -> impl Iterator<Item = (VolumeId, SeatNo)> {
        self.seats.iter().map(|seat| (seat.desk.volume(), seat.desk.seat()))
    }

    /// Returns the seat number of a volume that has an engine on this shard.
    #[must_use]
    pub fn seat_of(&self, volume: VolumeId) -> Option<SeatNo> {
        self.seats.find(volume)
    }

    /// Returns a volume's request queue, which frontends use as a block device.
    #[must_use]
    pub fn desk(&self, seat: SeatNo) -> Option<&Rc<Desk>> {
        self.seats.get(seat).map(|seat| &seat.desk)
    }

    /// The engine of a volume.
    #[must_use]
    pub fn engine(&self, seat: SeatNo) -> Option<&EngineCore> {
        self.seats.get(seat).map(|seat| &seat.engine)
    }

    /// Updates an engine's leases, so that its status is current.
    pub fn tell_leases(&mut self, seat: SeatNo) {
        if let Some(seat) = self.seats.get_mut(seat) {
            seat.tell_leases(&self.leases);
        }
    }

    /// Whether requests to a volume are carried out.
    #[must_use]
    pub fn is_serving(&self, seat: SeatNo) -> bool {
        self.seats.get(seat).is_some_and(Seat::is_serving)
    }

    /// Returns the description of one of a volume's members.
    #[must_use]
    pub fn member(&self, seat: SeatNo, member: MemberId) -> Option<MemberSpec> {
        self.seats.get(seat)?.spec(member)
    }

    /// The members of a volume that are on other nodes.
    pub fn remotes(&self, seat: SeatNo) -> impl Iterator<Item = (MemberId, MemberSpec)> {
        self.seats.get(seat).into_iter().flat_map(Seat::remotes)
    }

    /// Reports that a stream to a member has opened.
    pub fn member_up(&mut self, seat: SeatNo, member: MemberId, now_ms: u64) {
        if let Some(seat) = self.seats.get_mut(seat) {
            seat.set_stream(member, Some(super::stream::MemberStream::new(now_ms)));
        }
    }

    /// Reports that the stream to a member has closed.
    pub fn member_down(&mut self, seat: SeatNo, member: MemberId) {
        if let Some(seat) = self.seats.get_mut(seat) {
            seat.set_stream(member, None);
        }
    }

    /// Delivers a message from a member's stream.
    ///
    /// # Errors
    ///
    /// Fails if the message is not a valid reply. The caller must then close the stream.
    pub fn member_says(
        &mut self,
        seat: SeatNo,
        member: MemberId,
        message: FromReplica,
    ) -> Result<(), String> {
        self.seats.get_mut(seat).map_or(Ok(()), |seat| seat.take(member, message))
    }
}
