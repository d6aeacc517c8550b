//! The hard rules, and the reason for which each drive refuses a replica.

use super::{Admission, DriveIndex, PartAt, Planner, ReplicaState, Stage, StripeAt};
use holdfast_types::size;
use std::fmt;

/// The number of replicas that the store of one part can list.
pub const PART_REPLICAS_MAX: i64 = 16_384;

/// The hard rules, in the order in which they are checked. No decision breaks one. Of two refused
/// places, the one with the greater refusal is nearer to taking the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// The node has another replica of the stripe.
    SameNode,
    /// The node is a tie-breaker.
    TieBreaker,
    /// The drive lacks a tag.
    Tags,
    /// The volume has hard zones, and another replica is in this one.
    Zone,
    /// The node or the drive is being drained.
    Draining,
    /// The node is cordoned.
    Cordoned,
    /// The drive has failed or hangs, its node cannot use it, or the engine does not reach its node.
    Unavailable,
    /// The part is nearly full.
    Full,
    /// The part has [`PART_REPLICAS_MAX`] replicas.
    ReplicaLimit,
    /// The data would take the drive to its fill limit.
    Space,
    /// The drive could not keep all its reservations.
    Reserved {
        /// The replica's data and the rest of its reservation.
        needed_bytes: i128,
        /// The free space that is not reserved.
        available_bytes: i128,
    },
    /// The drive would exceed the limit on overcommitment.
    Overcommitted {
        /// The size of the replica.
        needed_bytes: i128,
        /// The size that the limit still allows.
        available_bytes: i128,
    },
}

impl Refusal {
    /// Whether the drive would take the replica if it had more room.
    #[must_use]
    pub fn is_lack_of_room(self) -> bool {
        self >= Self::Full
    }
}

/// A clause about the drive.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |bytes: &i128| size::show(u64::try_from(*bytes).unwrap_or(u64::MAX));
        match self {
            Self::SameNode => f.write_str("its node already has a replica"),
            Self::TieBreaker => f.write_str("its node is a tie-breaker"),
            Self::Tags => f.write_str("it lacks one of the volume's tags"),
            Self::Zone => f.write_str("its zone already has a replica"),
            Self::Draining => f.write_str("it is being drained"),
            Self::Cordoned => f.write_str("its node is cordoned"),
            Self::Unavailable => f.write_str("it is unavailable"),
            Self::Full => f.write_str("it is too full for a new replica"),
            Self::ReplicaLimit => write!(f, "it has the maximum of {PART_REPLICAS_MAX} replicas"),
            Self::Space => f.write_str("the replica's data would make it nearly full"),
            Self::Reserved { needed_bytes, available_bytes } => write!(
                f,
                "a replica needs {}, but only {} is unreserved",
                show(needed_bytes),
                show(available_bytes)
            ),
            Self::Overcommitted { needed_bytes, available_bytes } => write!(
                f,
                "a replica has {}, but the limit on overcommitment leaves {}",
                show(needed_bytes),
                show(available_bytes)
            ),
        }
    }
}

/// Why a stripe gets no further replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Blocked {
    /// The places that its other replicas have or would get.
    pub places: Vec<PartAt>,
    /// The drives with their refusals, the greatest first.
    pub refusals: Vec<(DriveIndex, Refusal)>,
}

impl Planner {
    /// Checks the hard rules for one more replica of a stripe.
    pub(super) fn admits(&self, at: StripeAt, to: PartAt) -> Result<(), Refusal> {
        let (volume, drive) = (&self.cluster.volumes[at.volume], &self.cluster.drives[to.drive]);
        let require = |holds: bool, refusal| holds.then_some(()).ok_or(refusal);
        let replicas = &self.stripe(at).replicas;
        let mut on_node = replicas.iter().filter(|it| self.node(it.part) == drive.node);
        let old = on_node.next();
        let can_join = old.is_none_or(|old| {
            matches!(old.state, ReplicaState::Leaving | ReplicaState::Lifted)
                && old.part != to
                && self.cluster.moves_within_nodes
        });
        require(can_join && on_node.next().is_none(), Refusal::SameNode)?;
        let admission = self.cluster.nodes[drive.node].admission;
        require(admission != Admission::TieBreaker, Refusal::TieBreaker)?;
        require(self.pool(at.volume).contains[to.drive], Refusal::Tags)?;
        require(self.allows_zone(at, self.zone(to)), Refusal::Zone)?;
        let closure = self.part(to).closure;
        let is_draining = admission == Admission::Closed || closure == Some(Refusal::Draining);
        require(!is_draining, Refusal::Draining)?;
        require(admission.accepts(old.is_some()), Refusal::Cordoned)?;
        let is_cut_off = |engine: usize| self.cluster.nodes[engine].unreached.contains(&drive.node);
        require(!drive.is_stalled && !volume.engine.is_some_and(is_cut_off), Refusal::Unavailable)?;
        closure.map_or(Ok(()), Err)?;
        require(self.part(to).replicas < PART_REPLICAS_MAX, Refusal::ReplicaLimit)?;
        // During a move between its parts, a drive holds both replicas.
        let twin = old.filter(|it| it.state == ReplicaState::Lifted && it.part.drive == to.drive);
        let twin_bytes = twin.map_or(0, |it| self.needed_bytes(at, it.part));
        let bytes = self.needed_bytes(at, to).saturating_add(twin_bytes);
        require(volume.stage == Stage::New || self.has_space(to, bytes), Refusal::Space)?;
        if volume.reserved_bytes > 0 || drive.reserved_bytes > 0 {
            let copies = 1 + i128::from(twin.is_some());
            let unwritten = copies * i128::from(volume.unwritten_reserve(at.stripe));
            self.can_reserve(to.drive, i128::from(bytes) + unwritten)?;
        }
        self.can_provision(to.drive, volume.stripe_bytes.into())
    }

    pub(super) fn can_reserve(&self, drive: DriveIndex, needed_bytes: i128) -> Result<(), Refusal> {
        let available_bytes = self.unreserved_bytes(drive);
        let refusal = Refusal::Reserved { needed_bytes, available_bytes };
        (needed_bytes <= available_bytes).then_some(()).ok_or(refusal)
    }

    pub(super) fn can_provision(
        &self,
        drive: DriveIndex,
        needed_bytes: i128,
    ) -> Result<(), Refusal> {
        let short = self.provisionable_bytes(drive).filter(|it| *it < needed_bytes);
        short.map_or(Ok(()), |available_bytes| {
            Err(Refusal::Overcommitted { needed_bytes, available_bytes })
        })
    }

    /// The refusal of each drive that has no place for one more replica of a stripe. It is that of the
    /// part that passes the most rules.
    #[must_use]
    pub fn explain(&self, at: StripeAt) -> Blocked {
        let refusal = |drive| {
            let mut parts = self.parts(drive).map(|part| self.admits(at, part).err());
            let greatest = parts.try_fold(Refusal::SameNode, |most, it| Some(most.max(it?)));
            Some((drive, greatest?))
        };
        let mut refusals = Vec::from_iter((0..self.cluster.drives.len()).filter_map(refusal));
        refusals.sort_by_key(|it| std::cmp::Reverse(it.1));
        Blocked { places: self.stripe(at).places().collect(), refusals }
    }

    /// What the hard rules would say to each part of the node of `old`, once that replica is deleted.
    pub fn verdicts_without(
        &mut self,
        at: StripeAt,
        old: PartAt,
    ) -> Vec<(PartAt, Result<(), Refusal>)> {
        let replicas = self.stripe(at).replicas.clone();
        self.stripe_mut(at).replicas.retain(|it| it.part != old);
        let parts = self.drives_of[self.node(old)].iter().flat_map(|drive| self.parts(*drive));
        let verdicts = parts.map(|part| (part, self.admits(at, part))).collect();
        self.stripe_mut(at).replicas = replicas;
        verdicts
    }
}
