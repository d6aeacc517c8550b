//! Volumes come and go.

use super::{Desk, Now, SeatNo, ShardCore, Witness, seat::Seat, seats::SEATS_MAX};
use crate::{
    cipher::{Encryption, Salt},
    core::{EngineCore, Event, MemberId},
    error::AttachError,
};
use holdfast_types::{BlockNo, DiskId, Epoch, Generation, HistoryId, NodeId, ReplicaId, VolumeId};
use holdfast_wire::FromReplica;
use std::{rc::Rc, time::Instant};

/// One copy of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberSpec {
    /// The copy.
    pub replica: ReplicaId,
    /// Its node.
    pub node: NodeId,
    /// The disk that it is on.
    pub disk: DiskId,
    /// Whether it counts for quorums; a learner only receives the log.
    pub voter: bool,
    /// It is to be replaced, though nothing is wrong with it.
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
    /// The engine never proposes a set of fewer members.
    pub least: u8,
}

/// Which volume to serve, and by what right.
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
    /// 512 or 4096.
    pub logical_block_bytes: u32,
    /// Refuse writes.
    pub read_only: bool,
    /// Whether its blocks are encrypted; as its replicas were told when they were created.
    pub encryption: Encryption,
    /// Its replicas.
    pub replicas: Replicas,
}

impl ShardCore {
    /// Begins to serve a volume. [`Self::remotes`] says to which members streams are to be kept.
    ///
    /// # Errors
    /// Why it cannot be served, as far as is known without asking anybody.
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

    /// A volume without other copies needs not be waited for if its own is not there.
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

    /// The volume's replicas are others than they were, or another number is wanted. What is older than
    /// what the engine knows is ignored. Returns new members on other nodes, to which streams are to
    /// be kept.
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

    /// Has an engine finish what was submitted, until `deadline`, and stop.
    pub fn detach(&mut self, seat: SeatNo, deadline: Instant) {
        self.tell(seat, Event::Detach { deadline });
    }

    /// A member has a bad copy of a block: it is written anew from another one.
    pub fn mend(&mut self, seat: SeatNo, block: BlockNo) {
        self.tell(seat, Event::Damaged { block });
    }

    /// Has a volume grow.
    pub fn resize(&mut self, seat: SeatNo, blocks: u64) {
        self.tell(seat, Event::Resize { blocks });
    }

    fn tell(&mut self, seat: SeatNo, event: Event) {
        if let Some(seat) = self.seats.get(seat) {
            seat.desk.tell(event);
        }
    }

    /// Ends the sessions of a volume without answers to what they have under way.
    pub fn close_sessions(&mut self, seat: SeatNo) {
        if let Some(seat) = self.seats.get(seat) {
            seat.desk.close_sessions();
        }
    }

    /// Lets go of an engine, whether it has stopped or not.
    pub fn retire(&mut self, seat: SeatNo) {
        if let Some(seat) = self.seats.remove(seat) {
            seat.desk.retire();
        }
    }

    /// The volumes that have an engine here.
    pub fn volumes(&self) -> impl Iterator<Item = (VolumeId, SeatNo)> {
        self.seats.iter().map(|seat| (seat.desk.volume(), seat.desk.seat()))
    }

    /// Where a volume has an engine here.
    #[must_use]
    pub fn seat_of(&self, volume: VolumeId) -> Option<SeatNo> {
        self.seats.find(volume)
    }

    /// A volume as frontends see it.
    #[must_use]
    pub fn desk(&self, seat: SeatNo) -> Option<&Rc<Desk>> {
        self.seats.get(seat).map(|seat| &seat.desk)
    }

    /// The engine of a volume.
    #[must_use]
    pub fn engine(&self, seat: SeatNo) -> Option<&EngineCore> {
        self.seats.get(seat).map(|seat| &seat.engine)
    }

    /// Tells an engine of the leases as they are now, for whoever looks at it.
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

    /// What a member of a volume is.
    #[must_use]
    pub fn member(&self, seat: SeatNo, member: MemberId) -> Option<MemberSpec> {
        self.seats.get(seat)?.spec(member)
    }

    /// The members of a volume that are on other nodes.
    pub fn remotes(&self, seat: SeatNo) -> impl Iterator<Item = (MemberId, MemberSpec)> {
        self.seats.get(seat).into_iter().flat_map(Seat::remotes)
    }

    /// A stream to a member is open.
    pub fn member_up(&mut self, seat: SeatNo, member: MemberId, now_ms: u64) {
        if let Some(seat) = self.seats.get_mut(seat) {
            seat.set_stream(member, Some(super::stream::MemberStream::new(now_ms)));
        }
    }

    /// The stream to a member is gone.
    pub fn member_down(&mut self, seat: SeatNo, member: MemberId) {
        if let Some(seat) = self.seats.get_mut(seat) {
            seat.set_stream(member, None);
        }
    }

    /// Something came on the stream of a member.
    ///
    /// # Errors
    /// It cannot be the answer to anything; the stream is to be closed.
    pub fn member_says(
        &mut self,
        seat: SeatNo,
        member: MemberId,
        message: FromReplica,
    ) -> Result<(), String> {
        self.seats.get_mut(seat).map_or(Ok(()), |seat| seat.take(member, message))
    }
}
