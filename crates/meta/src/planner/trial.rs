//! Tries out changes of existing volumes, to say whether they would fit.

use super::{
    Blocked, Move, MoveReason, PartAt, Planner, Refusal, ReplicaState, Rule, StripeAt, VolumeIndex,
};

impl Planner {
    /// Gives a stripe all its replicas, on drives that its tags and hard zones allow.
    ///
    /// # Errors
    /// A replica has no place.
    pub fn complete(&mut self, at: StripeAt) -> Result<(), Blocked> {
        for part in Vec::from_iter(self.stripe(at).places().rev()) {
            if self.without(at, part, |_, now| now[Rule::Constraints] > 0) {
                self.set_state(at, part, ReplicaState::Leaving);
            }
        }
        while self.stripe(at).places().count() < self.cluster.volumes[at.volume].replicas {
            let best = self.offers(at).min().ok_or_else(|| self.explain(at))?;
            self.put(at, best.part);
        }
        Ok(())
    }

    /// Lets each replica of a volume grow to `stripe_bytes`, of which `reserved_bytes` are reserved.
    /// Returns the moves that have to come first, if replicas `may_move`.
    ///
    /// # Errors
    /// A replica can neither grow nor move. Its own drive is the first that refuses.
    pub fn grow(
        &mut self,
        volume: VolumeIndex,
        (stripe_bytes, reserved_bytes): (u64, u64),
        may_move: bool,
    ) -> Result<Vec<Move>, Blocked> {
        let (layout, before) =
            (Vec::from_iter(self.layout(volume)), self.cluster.volumes[volume].clone());
        let whole = &mut self.cluster.volumes[volume];
        (whole.stripe_bytes, whole.reserved_bytes) = (stripe_bytes, reserved_bytes);
        let (after, mut tight) = (whole.clone(), Vec::new());
        for (at, part) in layout {
            let size = i128::from(stripe_bytes) - i128::from(before.stripe_bytes);
            let [old, new] =
                [&before, &after].map(|it| i128::from(it.unwritten_reserve(at.stripe)));
            let fits = self.can_reserve(part.drive, new - old);
            let fits = fits.and_then(|()| self.can_provision(part.drive, size));
            tight.extend(fits.err().map(|refusal| (at, part, refusal)));
            let drive = &mut self.cluster.drives[part.drive];
            drive.provisioned_bytes += size;
            drive.reserved_bytes += new - old;
        }
        let mut moves = Vec::new();
        for (at, from, refusal) in tight.into_iter().rev() {
            let has_room = |it: &Self, _| it.has_room_for(at, from).is_ok();
            // The departure of another stripe may have made room.
            if !moves.is_empty() && self.without(at, from, has_room) {
                continue;
            }
            let best = self.without(at, from, |it, _| {
                // Without a fill limit, the hard rules admit a drive that cannot hold the replica's data.
                let holds = |part| {
                    it.part_space(part)
                        .is_none_or(|space| space.free_bytes > it.needed_bytes(at, part))
                };
                it.offers(at).filter(|offer| may_move && holds(offer.part)).min()
            });
            let refusals = vec![(from.drive, refusal)];
            let best = best.ok_or(Blocked { places: Vec::new(), refusals })?;
            moves.push(self.relocate(at, from, best.part, MoveReason::Capacity));
        }
        Ok(moves)
    }

    /// Places a replica of a clone beside its origin. It copies nothing, so only its size counts.
    ///
    /// # Errors
    /// The drive cannot reserve or provision that size.
    pub fn put_beside(&mut self, at: StripeAt, part: PartAt) -> Result<(), Refusal> {
        self.has_room_for(at, part)?;
        self.put(at, part);
        Ok(())
    }

    fn has_room_for(&self, at: StripeAt, part: PartAt) -> Result<(), Refusal> {
        let volume = &self.cluster.volumes[at.volume];
        self.can_reserve(part.drive, volume.reserved_bytes.into())?;
        self.can_provision(part.drive, volume.stripe_bytes.into())
    }

    /// The data that fits into all volumes like a new one together, on the drives that would take it.
    #[must_use]
    pub fn available_bytes(&self, volume: VolumeIndex) -> u64 {
        let (at, whole) = (StripeAt { volume, stripe: 0 }, &self.cluster.volumes[volume]);
        let mut domains = std::collections::BTreeMap::<_, i128>::new();
        for drive in 0..self.cluster.drives.len() {
            let Some(part) = self.parts(drive).find(|it| self.admits(at, *it).is_ok()) else {
                continue;
            };
            let domain = if whole.has_hard_zones { self.zone(part) } else { self.node(part) };
            let limit = self.provisionable_bytes(drive).unwrap_or(i128::MAX);
            *domains.entry(domain).or_default() += self.unreserved_bytes(drive).min(limit);
        }
        let (mut all, mut left) = (Vec::from_iter(domains.into_values()), whole.replicas as i128);
        all.sort_unstable();
        // A failure domain holds at most one replica of each stripe, so it cannot use space beyond an
        // equal share.
        while left > 1 && all.last().is_some_and(|most| *most > all.iter().sum::<i128>() / left) {
            all.pop();
            left -= 1;
        }
        (all.iter().sum::<i128>() / left.max(1)).try_into().unwrap_or(u64::MAX)
    }
}
