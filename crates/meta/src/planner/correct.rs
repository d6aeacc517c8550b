//! Moves healthy replicas to lower the cost of their volume's layout.
//!
//! Every correction lowers the cost by the [stable rules](Rule::STABLE), and balancing never raises
//! it. Relieving a full drive may, but no move fills a drive. Planning therefore comes to rest.

use super::{
    Balancing, LOOKAHEAD_MAX, Mobility, NodeIndex, PartAt, Planner, ReplicaState, Rule, StripeAt,
    VolumeIndex,
    rules::{Cost, Offer},
    vacancies::Vacancies,
};
use std::{
    cell::Cell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// Why a replica is to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveReason {
    /// The replica's node is being drained.
    Drained,
    /// The replica's disk is being drained.
    DiskDrained,
    /// The replica's disk lacks a tag that the volume asks for, or another replica is in its zone.
    Rules,
    /// The replica's disk is full.
    Full,
    /// The target disk is in a zone with fewer of the volume's replicas.
    Zone,
    /// The target's node or zone has fewer replicas of the volume's spread group.
    Group,
    /// The replica's disk is too small for its stripes of the volume.
    Capacity,
    /// The target disk is on the node that uses the volume.
    Near,
    /// The volume will depend on fewer nodes.
    Gather,
    /// The target has fewer of the volume's stripes.
    Unstack,
    /// The target disk is clearly emptier.
    Even,
    /// The target is a part of the same drive with clearly fewer replicas.
    Shard,
}

/// The move of a healthy replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The replica's stripe.
    pub stripe: StripeAt,
    /// Its present place.
    pub from: PartAt,
    /// Its new place.
    pub to: PartAt,
    /// The data to copy.
    pub bytes: u64,
    /// The space that is freed. It is less than `bytes` if clones keep shared data.
    pub freed_bytes: u64,
    /// The reason.
    pub why: MoveReason,
}

/// The result of looking for a better place for one replica.
enum Correction {
    Ready(PartAt, MoveReason),
    Waiting,
}

/// A member of a spread group that is stored on one node, and used on another.
struct Displaced {
    volume: VolumeIndex,
    node: NodeIndex,
    local: NodeIndex,
}

impl Planner {
    /// The moves to start now, at most one for each stripe.
    pub fn improve(&mut self) -> Vec<Move> {
        let mut moves = Vec::new();
        let is_waiting = self.correct(&mut moves);
        for ring in self.rings() {
            self.exchange(&ring, &mut moves);
        }
        let residents = self.residents();
        self.relieve(&residents, &mut moves);
        (0..self.cluster.volumes.len()).for_each(|volume| self.arrange(volume, &mut moves));
        // Balancing waits for the corrections, because those change the utilisation.
        if !is_waiting {
            self.even_drives(&residents, &mut moves);
            self.even_parts(&residents, &mut moves);
        }
        moves
    }

    /// The moves of successive passes, until nothing moves or there are at least `most`.
    pub fn settle(&mut self, most: usize) -> Vec<Move> {
        let mut moves = Vec::new();
        while moves.len() < most {
            self.finish_moves();
            let next = self.improve();
            if next.is_empty() {
                break;
            }
            moves.extend(next);
        }
        moves
    }

    fn finish_moves(&mut self) {
        self.moving.clear();
        self.cluster.nodes.iter_mut().for_each(|node| node.rebuilds = 0);
        for (drive, added) in self.cluster.drives.iter_mut().zip(&mut self.added_bytes) {
            for part in &mut drive.parts {
                part.space = part.space.map(|it| it.changed(*added));
            }
            (drive.is_busy, *added) = (false, 0);
        }
    }

    /// Applies the rules up to [`Rule::Locality`], and returns whether a move waits for another.
    fn correct(&mut self, moves: &mut Vec<Move>) -> bool {
        let (mut waiting, mut sources) = (0, Vec::new());
        let mut vacancies = Vacancies::new(self);
        for volume in 0..self.cluster.volumes.len() {
            for at in self.stripes(volume) {
                sources.clear();
                sources.extend(self.stripe(at).places().rev().filter(|it| self.can_move(at, *it)));
                let local = self.missing_local(at);
                sources.sort_by_key(|part| {
                    let (node, volume) = (Some(self.node(*part)), &self.cluster.volumes[volume]);
                    let fill = local.map(|_| self.space(part.drive).millionths());
                    (node == volume.local, node == volume.engine, Reverse(fill))
                });
                for &from in &sources {
                    let nodes = |it: &Self, now| it.promising_nodes(&vacancies, at, now, local);
                    match self.correction(at, from, Rule::Locality, nodes) {
                        Some(Correction::Ready(to, why)) => {
                            moves.push(self.start(at, from, to, why));
                            vacancies.update(self, self.node(from));
                            break;
                        }
                        Some(Correction::Waiting) => waiting += 1,
                        None => {}
                    }
                }
                if moves.len() + waiting >= LOOKAHEAD_MAX {
                    return true;
                }
            }
        }
        waiting > 0
    }

    /// The nodes that may beat a lifted replica's place, which costs `now`. There are none for a
    /// well-placed replica, so a pass does not compare every replica with every drive.
    fn promising_nodes(
        &self,
        vacancies: &Vacancies,
        at: StripeAt,
        now: Cost,
        local: Option<NodeIndex>,
    ) -> Vec<NodeIndex> {
        let volume = &self.cluster.volumes[at.volume];
        let breaks = |rule| now[rule] > 0 && self.reason(at.volume, rule).is_some();
        let may_fit = volume.stripe_bytes <= self.pool(at.volume).largest_bytes;
        let mut nodes = Vec::from_iter(local);
        if breaks(Rule::Constraints)
            || breaks(Rule::GroupNodes)
            || breaks(Rule::StripeCapacity) && may_fit
        {
            nodes.extend(self.vacant_nodes(vacancies, at, |_| true));
        } else if breaks(Rule::Zones) || breaks(Rule::GroupZones) {
            nodes.extend(self.vacant_nodes(vacancies, at, |zone| {
                let fellows = self.fellows_in_zone(at.volume, zone);
                (self.replicas_in_zone(at, zone), fellows.in_use, fellows.all)
                    < (now[Rule::Zones], now[Rule::UsedZones], now[Rule::GroupZones])
            }));
        }
        nodes
    }

    /// Looks on `nodes` for a place that is better by a rule up to `last`.
    fn correction(
        &mut self,
        at: StripeAt,
        from: PartAt,
        last: Rule,
        nodes: impl Fn(&Self, Cost) -> Vec<NodeIndex>,
    ) -> Option<Correction> {
        self.without(at, from, |planner, now| {
            let justify = |offer: Offer| {
                let change = Some(offer.cost - now).filter(|it| it.is_gain())?;
                let mut gains =
                    Rule::STABLE.into_iter().filter(|it| *it <= last && change[*it] < 0);
                Some((offer, gains.find_map(|rule| planner.reason(at.volume, rule))?))
            };
            let better =
                Vec::from_iter(planner.offers_on(at, nodes(planner, now)).filter_map(justify));
            let (best, _) = better.iter().min()?;
            let ready = better.iter().filter(|(it, _)| {
                (it.cost, it.outlook) == (best.cost, best.outlook)
                    && planner.is_available(it.part.drive)
                    && planner.is_idle(planner.node(from))
            });
            let ready = ready.min().map(|(it, why)| Correction::Ready(it.part, *why));
            Some(ready.unwrap_or(Correction::Waiting))
        })
    }

    /// The reason for a move that gains by `rule`, if the volume moves for that.
    fn reason(&self, volume: VolumeIndex, rule: Rule) -> Option<MoveReason> {
        let volume = &self.cluster.volumes[volume];
        match rule {
            Rule::Constraints => Some(MoveReason::Rules),
            Rule::UsedNodes | Rule::UsedZones | Rule::GroupNodes | Rule::GroupZones => {
                Some(MoveReason::Group)
            }
            Rule::Locality => Some(MoveReason::Near),
            Rule::Zones if volume.balancing != Balancing::Off => Some(MoveReason::Zone),
            _ if !volume.is_worth_arranging() => None,
            Rule::StripeCapacity => Some(MoveReason::Capacity),
            Rule::Nodes => Some(MoveReason::Gather),
            Rule::Parts | Rule::Drives => Some(MoveReason::Unstack),
            _ => None,
        }
    }

    /// Finds the members of a spread group that occupy each other's local nodes, so that none of
    /// them can move there alone.
    fn rings(&self) -> Vec<Vec<Displaced>> {
        let (mut displaced, mut rings) = (BTreeMap::new(), Vec::new());
        for (volume, whole) in self.cluster.volumes.iter().enumerate() {
            let Some((group, local)) = whole.group.zip(whole.local) else { continue };
            let Some((_, first)) = self.layout(volume).next() else { continue };
            let node = self.node(first);
            let can_leave = |(at, part)| self.node(part) == node && self.can_move(at, part);
            if node != local && self.layout(volume).all(can_leave) {
                displaced.insert((group, node), Displaced { volume, node, local });
            }
        }
        while let Some(((group, _), first)) = displaced.pop_first() {
            let mut wanted = first.local;
            let mut chain = vec![first];
            while let Some(next) = displaced.remove(&(group, wanted)) {
                wanted = next.local;
                chain.push(next);
            }
            if let Some(start) = chain.iter().position(|it| it.node == wanted) {
                rings.push(chain.split_off(start));
            }
        }
        rings
    }

    /// Moves all members of a ring to their local nodes, or none.
    fn exchange(&mut self, ring: &[Displaced], moves: &mut Vec<Move>) {
        let (mut steps, total) = (Vec::<Move>::new(), Cell::new(Cost::default()));
        let add_up = |_: &Self, _: &[Move], change| {
            total.set(total.get() + change);
            true
        };
        for &Displaced { volume, node, local } in ring {
            match self.vacate(volume, node, &[local].into(), MoveReason::Near, add_up) {
                Some(found) => steps.extend(found),
                None => return self.undo(&steps),
            }
        }
        self.undo(&steps);
        // Each drive holds its old replicas until the new ones are complete.
        let mut fits = true;
        for step in &steps {
            self.set_state(step.stripe, step.from, ReplicaState::Leaving);
            fits &= self.admits(step.stripe, step.to).is_ok();
            self.put(step.stripe, step.to);
        }
        for step in steps.iter().rev() {
            self.take(step.stripe, step.to);
            self.set_state(step.stripe, step.from, ReplicaState::Staying);
        }
        if fits && total.get().is_gain() {
            for step in &steps {
                self.relocate(step.stripe, step.from, step.to, step.why);
            }
            self.start_together(steps, moves);
        }
    }

    /// Gathers a volume's stripes on fewer nodes, or else spreads them over those nodes' parts.
    fn arrange(&mut self, volume: VolumeIndex, moves: &mut Vec<Move>) {
        if let Some(steps) = self.disentangle(volume) {
            return self.start_together(steps, moves);
        }
        if !self.can_rearrange(volume) {
            return;
        }
        if let Some(steps) = self.gather(volume) {
            return self.start_together(steps, moves);
        }
        for (at, from) in Vec::from_iter(self.layout(volume)) {
            let nodes = |it: &Self, now: Cost| match now[Rule::Drives] {
                0 => Vec::new(),
                _ => Vec::from_iter(it.nodes_of(volume)),
            };
            if self.can_move(at, from)
                && let Some(Correction::Ready(to, why)) =
                    self.correction(at, from, Rule::Drives, nodes)
            {
                moves.push(self.start(at, from, to, why));
            }
        }
    }

    /// Gathers the only copy of a volume that shares nodes with its spread group. Members that are
    /// divided evenly between the same nodes gain nothing by any single move. This move serves the
    /// group, so it neither waits for rebalancing nor spares the data that clones share.
    fn disentangle(&mut self, volume: VolumeIndex) -> Option<Vec<Move>> {
        let whole = &self.cluster.volumes[volume];
        if whole.group.is_none() || whole.replicas > 1 || !self.has_free_stripes(volume) {
            return None;
        }
        let nodes = Some(self.nodes_of(volume)).filter(|it| it.len() > 1)?;
        let shared = self.layout(volume).filter(|it| self.cost(it.0, it.1)[Rule::GroupNodes] > 0);
        let sources = BTreeSet::from_iter(shared.map(|it| self.node(it.1)));
        sources.into_iter().find_map(|from| {
            self.vacate(volume, from, &nodes, MoveReason::Gather, |_, _, change| {
                change.stable() < Cost::default() && change[Rule::StripeSpace] <= 0
            })
        })
    }

    /// Frees a volume of one of its nodes. No single move may gain anything, so they count as one.
    pub(super) fn gather(&mut self, volume: VolumeIndex) -> Option<Vec<Move>> {
        let nodes = self.nodes_of(volume);
        if nodes.len() <= self.cluster.volumes[volume].replicas {
            return None;
        }
        let mut sources = Vec::from_iter(nodes.iter().copied());
        sources.sort_by_cached_key(|node| {
            self.layout(volume).filter(|(_, part)| self.node(*part) == *node).count()
        });
        sources.into_iter().find_map(|from| {
            self.vacate(volume, from, &nodes, MoveReason::Gather, |_, _, change| change.is_gain())
        })
    }

    /// Relocates all of a volume's replicas on `node` to the other `targets`, if the resulting
    /// layout, moves and change of cost are `acceptable`.
    pub(super) fn vacate(
        &mut self,
        volume: VolumeIndex,
        node: NodeIndex,
        targets: &BTreeSet<NodeIndex>,
        why: MoveReason,
        acceptable: impl Fn(&Self, &[Move], Cost) -> bool,
    ) -> Option<Vec<Move>> {
        let leaving = Vec::from_iter(self.layout(volume).filter(|it| self.node(it.1) == node));
        let (mut steps, mut change) = (Vec::new(), Cost::default());
        for &(at, from) in &leaving {
            let others = targets.iter().copied().filter(|it| *it != node);
            let found =
                self.without(at, from, |it, now| Some((it.offers_on(at, others).min()?, now)));
            let Some((best, now)) = found else { break };
            change = change + best.cost - now;
            steps.push(self.relocate(at, from, best.part, why));
        }
        if steps.len() == leaving.len() && acceptable(self, &steps, change) {
            return Some(steps);
        }
        self.undo(&steps);
        None
    }

    /// Starts the moves of [`Self::vacate`], or undoes them if one would have to wait.
    pub(super) fn start_together(&mut self, steps: Vec<Move>, moves: &mut Vec<Move>) {
        if steps.iter().all(|it| self.is_idle(self.node(it.from)) && self.is_available(it.to.drive))
        {
            steps.iter().for_each(|step| self.note_start(step));
            moves.extend(steps);
        } else {
            self.undo(&steps);
        }
    }

    pub(super) fn start(
        &mut self,
        at: StripeAt,
        from: PartAt,
        to: PartAt,
        why: MoveReason,
    ) -> Move {
        let step = self.relocate(at, from, to, why);
        self.note_start(&step);
        step
    }

    /// The source becomes busy too, so this pass does not spend the space that the move will free.
    fn note_start(&mut self, step: &Move) {
        self.moving.insert(step.stripe);
        self.occupy(step.from);
        self.occupy(step.to);
    }

    pub(super) fn relocate(
        &mut self,
        stripe: StripeAt,
        from: PartAt,
        to: PartAt,
        why: MoveReason,
    ) -> Move {
        let freed_bytes = self.lift(stripe, from);
        Move { stripe, from, to, bytes: self.lower(stripe, from, to), freed_bytes, why }
    }

    fn undo(&mut self, steps: &[Move]) {
        for step in steps.iter().rev() {
            self.relocate(step.stripe, step.to, step.from, step.why);
        }
    }

    /// Calls `look` with the layout without one replica, and with the cost that this replica adds.
    pub(super) fn without<T>(
        &mut self,
        at: StripeAt,
        part: PartAt,
        look: impl FnOnce(&Self, Cost) -> T,
    ) -> T {
        self.lift(at, part);
        let found = look(self, self.cost(at, part));
        self.lower(at, part, part);
        found
    }

    pub(super) fn can_move(&self, at: StripeAt, from: PartAt) -> bool {
        let is_mobile = match self.stripe(at).mobility {
            Mobility::Fixed => false,
            Mobility::OffFullParts => self.part(from).is_full,
            Mobility::Free => true,
        };
        is_mobile && !self.moving.contains(&at)
    }

    /// Whether rebalancing may move a volume's stripes together.
    pub(super) fn can_rearrange(&self, index: VolumeIndex) -> bool {
        self.cluster.volumes[index].is_worth_arranging() && self.has_free_stripes(index)
    }

    /// Whether a volume has several stripes, all of which may move.
    fn has_free_stripes(&self, index: VolumeIndex) -> bool {
        let volume = &self.cluster.volumes[index];
        let is_free = |at| self.stripe(at).mobility == Mobility::Free && !self.moving.contains(&at);
        volume.is_striped() && self.stripes(index).all(is_free)
    }
}
