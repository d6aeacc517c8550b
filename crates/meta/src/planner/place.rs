//! Places the replicas that do not exist yet: those of a new volume, a repair or a drain.

use super::{
    Blocked, PartAt, Planner, ReplicaState, StripeAt, VolumeIndex, rules::Cost,
    vacancies::Vacancies,
};
use std::{cmp::Reverse, iter::repeat_n};

/// The number of places that backtracking may examine. Packing is NP-hard, and a drain that cannot
/// fit repeats the search in every pass.
const BACKTRACK_PARTS_MAX: usize = 20_000;

/// The outcome of [`Planner::book`] for one stripe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Booking {
    /// The part keeps space for the new replica.
    At(PartAt),
    /// The hard rules leave no place.
    Nowhere,
    /// This pass has not looked for a place.
    Deferred,
}

/// The places of all replicas of a volume.
struct Layout {
    places: Vec<(StripeAt, PartAt)>,
    cost: Cost,
}

impl Planner {
    /// Places a volume without replicas, and returns the parts of each stripe.
    ///
    /// # Errors
    /// A replica has no place.
    pub fn create(&mut self, volume: VolumeIndex) -> Result<Vec<Vec<PartAt>>, Blocked> {
        let replicas = self.cluster.volumes[volume].replicas;
        let slots = Vec::from_iter(self.stripes(volume).flat_map(|at| repeat_n(at, replicas)));
        for &at in &slots {
            let best = self.offers(at).min().map(|it| it.part);
            let Some(part) = best.or_else(|| self.displace_sibling(at)) else {
                let blocked = self.explain(at);
                self.clear(volume);
                return Err(blocked);
            };
            self.put(at, part);
        }
        // The first stripes were placed without knowing the last, and moving them is still free.
        if self.cluster.volumes[volume].is_striped() {
            while self.revise(volume) {}
            let (mut best, mut budget) = (self.clear(volume), BACKTRACK_PARTS_MAX);
            self.search(volume, &slots, Cost::default(), &mut best, &mut budget);
            for (at, part) in best.places {
                self.put(at, part);
            }
            // A search that was cut short may leave a flaw that rebalancing would correct at once.
            while self.revise(volume) {}
        }
        Ok(self.stripes(volume).map(|at| self.stripe(at).places().collect()).collect())
    }

    /// Takes back the places of a new volume.
    fn clear(&mut self, volume: VolumeIndex) -> Layout {
        let (places, mut cost) = (Vec::from_iter(self.layout(volume)), Cost::default());
        for &(at, part) in &places {
            self.take(at, part);
            cost = cost + self.cost(at, part);
        }
        Layout { places, cost }
    }

    /// Completes a layout of `cost` in every way that may beat `best`, by branch and bound.
    fn search(
        &mut self,
        volume: VolumeIndex,
        slots: &[StripeAt],
        cost: Cost,
        best: &mut Layout,
        budget: &mut usize,
    ) {
        let Some((&at, rest)) = slots.split_first() else {
            *best = Layout { places: self.layout(volume).collect(), cost };
            return;
        };
        // The order of a stripe's replicas does not matter, so their nodes ascend.
        let previous = self.stripe(at).places().next_back().map(|part| self.node(part));
        let nodes = self.open_nodes(at, |_| true).filter(|node| Some(*node) > previous);
        let mut offers = Vec::from_iter(self.offers_on(at, nodes));
        *budget = budget.saturating_sub(offers.len());
        offers.sort_unstable();
        for offer in offers {
            if *budget == 0 || cost + offer.cost >= best.cost {
                return;
            }
            self.put(at, offer.part);
            self.search(volume, rest, cost + offer.cost, best, budget);
            self.take(at, offer.part);
        }
    }

    /// Frees a place for a new stripe by moving another one, perhaps to a node that this one uses.
    fn displace_sibling(&mut self, at: StripeAt) -> Option<PartAt> {
        for (sibling, part) in Vec::from_iter(self.layout(at.volume).filter(|it| it.0 != at)) {
            self.take(sibling, part);
            let others = self.offers(sibling).filter(|it| it.part.drive != part.drive);
            let other = self.admits(at, part).ok().and_then(|()| others.min());
            self.put(sibling, other.map_or(part, |it| it.part));
            if other.is_some() {
                return Some(part);
            }
        }
        None
    }

    /// Returns whether it has lowered the cost of a new volume's layout.
    fn revise(&mut self, volume: VolumeIndex) -> bool {
        let mut has_changed = false;
        for (at, part) in Vec::from_iter(self.layout(volume)) {
            self.take(at, part);
            let better = self.offers(at).min().filter(|it| it.cost < self.cost(at, part));
            self.put(at, better.map_or(part, |it| it.part));
            has_changed |= better.is_some();
        }
        has_changed || self.gather(volume).is_some()
    }

    /// Keeps a place for one more replica of each stripe in `needs`, up to `most` places. Earlier
    /// stripes get the better places, unless a later one would then get none.
    pub fn book(&mut self, needs: &[StripeAt], most: usize) {
        for &at in needs {
            if let Some(&target) = self.stripe(at).targets.first()
                && self.booking(at) == Booking::Deferred
            {
                self.enter(at, target);
            }
        }
        let (mut open, vacancies) = (Vec::new(), Vacancies::new(self));
        for &at in needs {
            if open.len() < most && self.booking(at) == Booking::Deferred {
                self.bookings.insert(at, Booking::Nowhere);
                let nodes = self.vacant_nodes(&vacancies, at, |_| true);
                open.extend(self.offers_on(at, nodes).next().map(|_| at));
            }
        }
        let mut chosen = Vec::new();
        for &at in &open {
            if let Some(best) = self.offers(at).min() {
                self.enter(at, best.part);
                chosen.push((at, best.part));
            }
        }
        if chosen.len() < open.len() {
            open.iter().for_each(|at| self.cancel(*at));
            if !self.pack(open) {
                chosen.into_iter().for_each(|(at, part)| self.enter(at, part));
            }
        }
    }

    /// Books all stripes or none, by a depth-first search that begins with the largest.
    fn pack(&mut self, mut needs: Vec<StripeAt>) -> bool {
        needs.sort_by_key(|at| {
            Reverse(self.stripe(*at).own_bytes.max(self.cluster.volumes[at.volume].reserved_bytes))
        });
        let parts: usize = self.cluster.drives.iter().map(|it| it.parts.len()).sum();
        // The number of drives that each stripe has tried since an earlier stripe changed its place.
        let (mut tried, mut depth) = (vec![0; needs.len()], 0);
        for _ in 0..needs.len() + BACKTRACK_PARTS_MAX / parts {
            let at = needs[depth];
            let drives = 0..self.cluster.drives.len();
            let mut offers: Vec<_> = drives.filter_map(|it| self.offers_of(at, it).min()).collect();
            if tried[depth] < offers.len() {
                self.enter(at, offers.select_nth_unstable(tried[depth]).1.part);
                tried[depth] += 1;
                depth += 1;
                if depth == needs.len() {
                    return true;
                }
            } else if depth == 0 {
                break;
            } else {
                tried[depth] = 0;
                depth -= 1;
                self.cancel(needs[depth]);
            }
        }
        needs.iter().for_each(|at| self.cancel(*at));
        false
    }

    fn enter(&mut self, at: StripeAt, part: PartAt) {
        self.put(at, part);
        self.bookings.insert(at, Booking::At(part));
    }

    fn cancel(&mut self, at: StripeAt) {
        if let Some(Booking::At(part)) = self.bookings.insert(at, Booking::Nowhere) {
            self.take(at, part);
        }
    }

    /// What [`Self::book`] has found for a stripe.
    #[must_use]
    pub fn booking(&self, at: StripeAt) -> Booking {
        self.bookings.get(&at).copied().unwrap_or(Booking::Deferred)
    }

    /// Whether the hard rules still allow one of a stripe's [targets](super::Stripe::targets).
    #[must_use]
    pub fn keeps_target(&self, at: StripeAt, part: PartAt) -> bool {
        self.stripe(at).targets.contains(&part)
    }

    /// Where a booked replica can be built now.
    ///
    /// If its node is busy, the replica takes an equally good place or waits. A stripe that
    /// `lacks_redundancy` takes a worse one too, unless its volume is already being rebuilt.
    pub fn destination(&mut self, at: StripeAt, lacks_redundancy: bool) -> Option<PartAt> {
        let Booking::At(booked) = self.booking(at) else { return None };
        if self.is_idle(self.node(booked)) {
            return Some(booked);
        }
        let siblings = self.stripes(at.volume).filter(|it| *it != at);
        let is_rebuilding = siblings
            .flat_map(|it| &self.stripe(it).replicas)
            .any(|it| matches!(it.state, ReplicaState::Building { .. }));
        let is_urgent = lacks_redundancy && !is_rebuilding;
        if !is_urgent && self.keeps_target(at, booked) {
            return None;
        }
        self.cancel(at);
        let idle = self.open_nodes(at, |_| true).filter(|node| self.is_idle(*node));
        let (best, other) = (self.offer(at, booked), self.offers_on(at, idle).min());
        let other =
            other.filter(|it| is_urgent || (it.cost, it.outlook) <= (best.cost, best.outlook));
        self.enter(at, other.map_or(booked, |it| it.part));
        other.map(|it| it.part)
    }

    /// Counts the start of the rebuild at a stripe's [destination](Self::destination).
    pub fn begin(&mut self, at: StripeAt, part: PartAt) {
        self.set_state(at, part, ReplicaState::Building { held_bytes: 0 });
        self.occupy(part);
    }

    pub(super) fn occupy(&mut self, part: PartAt) {
        let drive = &mut self.cluster.drives[part.drive];
        drive.is_busy = true;
        self.cluster.nodes[drive.node].rebuilds += 1;
    }
}
