//! An attached volume: its engine, and what its shard keeps for it.

use super::{
    AttachVolume, MemberSpec, Now, PlaceNo, Replicas, SeatNo, Witness, agenda::Agenda, desk::Desk,
    places::Places, stream::MemberStream,
};
use crate::cipher::Salt;
use crate::core::{
    Aim, Attach, CatchUp, Colocated, Config, EngineCore, Event, MEMBERS_MAX, MemberId, MemberSet,
    StateName,
};
use crate::lease::LeaseHolder;
use holdfast_io::BufPool;
use holdfast_replica::Server;
use holdfast_types::{
    Epoch, Generation, NodeId, ReplicaId,
    mutant::{Mutant, active},
};
use holdfast_wire::{
    Credits, FromReplica, Refusal,
    catchup::{self, Source},
};
use std::{collections::BTreeSet, rc::Rc};

/// How a copy of the volume is reached.
pub(super) enum Way {
    /// By calls: it belongs on this node. Holds its disk's index once the replica is found there.
    Here(Option<PlaceNo>),
    /// Not now.
    Closed,
    Open(MemberStream),
    /// Not at all: the copy is no part of the volume any more.
    Gone,
}

/// A copy of the volume.
pub(super) struct SeatMember {
    pub(super) spec: MemberSpec,
    pub(super) way: Way,
}

/// See the module.
pub(super) struct Seat {
    pub(super) desk: Rc<Desk>,
    pub(super) engine: EngineCore,
    epoch: Epoch,
    /// In the order of their [`MemberId`]s.
    pub(super) members: Vec<SeatMember>,
    /// The generation of the replicas that are known here.
    pub(super) generation: Generation,
    /// What the engine was told to make of them.
    pub(super) aim: Aim,
    /// What the metadata group was asked for last.
    pub(super) proposed: MemberSet,
}

/// What every engine of a shard is made with.
pub(super) struct Means {
    pub(super) node: NodeId,
    pub(super) shrink_after_ms: u64,
    pub(super) pool: BufPool,
    pub(super) agenda: Rc<Agenda>,
}

impl Seat {
    /// An engine that has begun; the copy on its node, if there is one, is the nearest.
    ///
    /// # Errors
    /// What is wrong with the list of members.
    pub(super) fn new(
        attach: AttachVolume,
        salt: Salt,
        no: SeatNo,
        means: Means,
        now: Now,
        witness: &mut impl Witness,
    ) -> Result<Self, &'static str> {
        let Means { node, shrink_after_ms, pool, agenda } = means;
        let Replicas { generation, mut members, wanted, least } = attach.replicas;
        members.sort_by_key(|member| member.node != node);
        check(&members)?;
        let ids = || (0..).map(MemberId).zip(&members);
        let colocated = Colocated::of(ids().map(|(id, spec)| (id, spec.node)));
        let aim =
            Aim { replicas: wanted, min_replicas: least, leaving: leaving(&members), colocated };
        let mut engine = EngineCore::new(Config {
            volume: attach.volume,
            history: attach.history,
            node,
            blocks: attach.size_blocks,
            logical_block_bytes: attach.logical_block_bytes,
            read_only: attach.read_only,
            encryption: attach.encryption,
            salt,
            aim,
            shrink_after_ms,
            pool,
        });
        // Before anything else that it could be told: that it is fenced off, for one.
        let begin = Event::Attach(Attach {
            epoch: attach.epoch,
            generation,
            members: ids().map(|(id, _)| id).collect(),
            current: ids().filter(|(_, spec)| spec.voter).map(|(id, _)| id).collect(),
            next: None,
            now: now.instant,
            boot_ms: now.boot_ms,
        });
        witness.engine_hears(&engine, &begin);
        engine.handle(begin);
        let size = (attach.size_blocks, attach.logical_block_bytes);
        let desk = Desk::new(attach.volume, no, size, attach.read_only, agenda);
        Ok(Self {
            desk: Rc::new(desk),
            engine,
            epoch: attach.epoch,
            members: members.into_iter().map(|spec| SeatMember::new(spec, node)).collect(),
            generation,
            aim,
            proposed: MemberSet::EMPTY,
        })
    }

    /// The members that belong on this node: two while a replica moves between its disks.
    pub(super) fn local_specs(&self) -> impl Iterator<Item = MemberSpec> {
        let here = self.members.iter().filter(|member| matches!(member.way, Way::Here(_)));
        here.map(|member| member.spec)
    }

    /// The member whose replica is on this disk of the shard.
    pub(super) fn member_at(&self, place: PlaceNo) -> Option<MemberId> {
        let is_there =
            |member: &SeatMember| matches!(member.way, Way::Here(Some(at)) if at == place);
        self.members.iter().position(is_there).map(|at| MemberId(at as u8))
    }

    /// Only the copy on this node counts.
    pub(super) fn is_alone(&self) -> bool {
        self.remotes().all(|(_, spec)| !spec.voter)
    }

    /// What a member is.
    pub(super) fn spec(&self, member: MemberId) -> Option<MemberSpec> {
        self.members.get(usize::from(member.0)).map(|member| member.spec)
    }

    /// Which member a copy is.
    pub(super) fn member_of(&self, replica: ReplicaId) -> Option<MemberId> {
        let mut known = self.known();
        known.find(|(_, member)| member.spec.replica == replica).map(|(id, _)| id)
    }

    /// Members on other nodes.
    pub(super) fn remotes(&self) -> impl Iterator<Item = (MemberId, MemberSpec)> {
        let elsewhere = self.known().filter(|(_, member)| !matches!(member.way, Way::Here(_)));
        elsewhere.map(|(id, member)| (id, member.spec))
    }

    /// Members that are part of the volume.
    pub(super) fn known(&self) -> impl Iterator<Item = (MemberId, &SeatMember)> + Clone {
        let members = (0..).map(MemberId).zip(&self.members);
        members.filter(|(_, member)| !matches!(member.way, Way::Gone))
    }

    /// Open streams to members.
    pub(super) fn streams(&self) -> impl Iterator<Item = (MemberId, NodeId, &MemberStream)> {
        (0..).map(MemberId).zip(&self.members).filter_map(|(id, member)| match &member.way {
            Way::Open(stream) => Some((id, member.spec.node, stream)),
            Way::Here(_) | Way::Closed | Way::Gone => None,
        })
    }

    /// Connects local members whose replica has appeared on a disk, and disconnects those whose disk was
    /// removed. Leases within a process never expire.
    pub(super) fn find_copies(&mut self, places: &Places) {
        for (member, SeatMember { spec, way }) in (0..).map(MemberId).zip(&mut self.members) {
            let Way::Here(place) = way else { continue };
            place.take_if(|place| places.get(*place).is_none());
            if place.is_none()
                && let Some(found) = places.holding(self.desk.volume(), spec.replica)
            {
                *place = Some(found);
                self.desk.tell(Event::Lease { member, until_ms: u64::MAX });
                self.desk.tell(Event::MemberUp { member });
            }
        }
    }

    /// Tells the engine the exact credits of its local members: everything that was sequenced for their
    /// disks has reached them.
    pub(super) fn tell_credits(&mut self, places: &Places, server: &Server) {
        for (member, SeatMember { way, .. }) in (0..).map(MemberId).zip(&self.members) {
            if let Way::Here(Some(place)) = way
                && let Some(shelf) = places.get(*place)
            {
                let held = shelf.credits_of(self.desk.volume());
                let slots = held.slots.saturating_sub(server.slots_lent(shelf.disk_id()));
                let (as_of, credits) = (self.engine.last_lsn(), Credits { slots, ..held });
                self.engine.handle(Event::Credits { member, as_of, credits });
            }
        }
    }

    /// The stream to a member is open, or gone.
    pub(super) fn set_stream(&mut self, member: MemberId, stream: Option<MemberStream>) {
        let Some(SeatMember { way, .. }) = self.members.get_mut(usize::from(member.0)) else {
            return;
        };
        let event = match stream {
            Some(_) => Event::MemberUp { member },
            None if matches!(way, Way::Open(_)) => Event::MemberDown { member },
            None => return,
        };
        if matches!(way, Way::Gone) {
            return;
        }
        *way = stream.map_or(Way::Closed, Way::Open);
        self.desk.tell(event);
    }

    /// What came on the stream of a member. An error ends the stream.
    pub(super) fn take(&mut self, member: MemberId, message: FromReplica) -> Result<(), String> {
        let volume = self.desk.volume();
        if let Some(SeatMember { spec, way: Way::Open(stream) }) =
            self.members.get_mut(usize::from(member.0))
        {
            self.desk.tell(stream.take(volume, (member, &*spec), message)?);
        }
        Ok(())
    }

    /// Another engine was promised `promised`: this one, if its epoch is lower, stops before
    /// it answers another read, and before this returns.
    pub(super) fn fence_off(&mut self, promised: Epoch, witness: &mut impl Witness) {
        if self.epoch < promised && !active(Mutant::AnswersAfterHandOver) {
            let refusal = Refusal::Fenced { promised };
            let event = Event::MemberLost { member: MemberId(0), refusal };
            witness.engine_hears(&self.engine, &event);
            self.engine.handle(event);
            self.desk.list();
        }
    }

    /// Whether requests may wait for a lease of that node.
    pub(super) fn waits_for(&self, node: NodeId) -> bool {
        !self.desk.rests()
            && self.remotes().any(|(_, spec)| spec.node == node)
            && self.engine.in_flight() > 0
    }

    /// Has the shard look at this volume if something may have to be done that only the time
    /// brings about. Of a volume that nobody uses there is nothing.
    pub(super) fn list_if_due(&self) {
        match self.desk.misses_a_session() || !self.engine.is_at_rest() {
            true => self.desk.list(),
            false => self.desk.set_rests(),
        }
    }

    /// Until when other nodes owe their leases: the engine is told before it decides, and
    /// before someone looks at it.
    pub(super) fn tell_leases(&mut self, leases: &LeaseHolder) {
        for (id, member) in (0..).map(MemberId).zip(&self.members) {
            if !matches!(member.way, Way::Here(_) | Way::Gone) {
                let until_ms = leases.until_ms(member.spec.node);
                self.engine.handle(Event::Lease { member: id, until_ms });
            }
        }
    }

    /// Tells the engine what waits for it.
    pub(super) fn tell_waiting(&mut self, witness: &mut impl Witness) {
        let Self { desk, engine, .. } = self;
        desk.hand_over(|event| {
            witness.engine_hears(engine, &event);
            engine.handle(event);
        });
    }

    pub(super) fn is_serving(&self) -> bool {
        self.engine.state() == StateName::Serving
    }

    /// Says where the members that a catch-up may fetch from are.
    pub(super) fn locate(&self, catch_up: CatchUp) -> catchup::CatchUp {
        let CatchUp { session, epoch, settle, sources } = catch_up;
        // A node accepts one connection per volume from the replica that catches up.
        let mut nodes = BTreeSet::new();
        let sources = sources.into_iter().filter_map(|member| self.spec(member));
        let sources = sources.filter(|spec| nodes.insert(spec.node));
        let sources = sources.map(|spec| Source { node: spec.node, replica: spec.replica });
        catchup::CatchUp { session, epoch, settle, sources: sources.collect() }
    }
}

impl SeatMember {
    /// A copy of which is not known whether it is there; this is `node`.
    pub(super) fn new(spec: MemberSpec, node: NodeId) -> Self {
        Self { spec, way: if spec.node == node { Way::Here(None) } else { Way::Closed } }
    }
}

/// Members that are to be replaced, by their place in the list.
fn leaving(members: &[MemberSpec]) -> MemberSet {
    (0..).map(MemberId).zip(members).filter(|(_, spec)| spec.leaving).map(|(id, _)| id).collect()
}

fn check(members: &[MemberSpec]) -> Result<(), &'static str> {
    if members.len() > usize::from(MEMBERS_MAX) {
        return Err("there are too many");
    }
    if !members.iter().any(|member| member.voter) {
        return Err("none of them counts");
    }
    for (at, member) in members.iter().enumerate() {
        let before = &members[..at];
        let clashes = |other: &MemberSpec| {
            let may_share = other.disk != member.disk && !(other.voter && member.voter);
            other.replica == member.replica || other.node == member.node && !may_share
        };
        if before.iter().any(clashes) {
            return Err("two are the same, share a disk, or vote on the same node");
        }
    }
    Ok(())
}
