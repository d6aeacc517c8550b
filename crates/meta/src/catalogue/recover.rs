//! Recovery of a volume from one replica, after a majority has been lost permanently.
//!
//! One command changes the history, the epoch and the generation, and makes the survivor the only
//! member. That invalidates all earlier grants and proposals. The other replicas are dropped, and
//! are deleted once the new history is on disk. Until then no engine contacts them, and they would
//! reject the new history.

use super::{Catalogue, ReplicaMember, ReplicaSet, Volume, limits::check_dropped};
use crate::{Command, CommandResult, LabelReport, Rejected, ReplicaLabel, Stripe};
use holdfast_types::{
    Epoch, Generation, HistoryId, ReplicaId, StripeId,
    mutant::{self, Mutant},
};

impl Catalogue {
    /// The commands that recover `stripe` from the replica `from`, to be proposed in order. A
    /// replica that the volume does not list is listed as a learner first. Only released commands
    /// are used, because the lost nodes can never confirm that they understand a new one.
    ///
    /// # Errors
    /// This catalogue would reject one of the commands.
    pub fn recovery_steps(
        &self,
        stripe: StripeId,
        from: ReplicaMember,
        history: HistoryId,
    ) -> Result<Vec<Command>, Rejected> {
        let (mut after, replica) = (self.clone(), from.replica);
        let mut steps = Vec::new();
        if self.dropped.get(replica).is_some() {
            steps.push(Command::ReplicaGone { stripe, replica });
        }
        let (volume, held) = after.active_stripe(stripe)?;
        if held.set.all().all(|copy| copy.replica != replica) {
            steps.extend(self.relist(volume, &held, from)?);
        }
        for step in &steps {
            after.apply(step)?;
        }
        let (volume, held) = after.active_stripe(stripe)?;
        let (epoch, generation) = (volume.epoch, held.set.generation);
        let recover = Command::RecoverVolume { stripe, epoch, generation, replica, history };
        after.apply(&recover)?;
        steps.push(recover);
        Ok(steps)
    }

    /// The commands that make an existing, unlisted replica a ready learner.
    fn relist(
        &self,
        mut volume: Volume,
        held: &Stripe,
        member: ReplicaMember,
    ) -> Result<Vec<Command>, Rejected> {
        let (stripe, replica, mut generation) = (held.id, member.replica, held.set.generation);
        if let Some(unconfirmed) = self.unconfirmed_stripe(stripe) {
            // The set of an unconfirmed volume changes only when a replica reports a newer label,
            // so synthesise a report that lists this learner.
            let disk = self.known_part(member.disk)?.spec();
            let mut later = held.clone();
            later.set.generation = generation.next();
            later.set.learners.push(member);
            let (history, promised) = (held.history, Epoch::ZERO);
            volume.put_stripe(later);
            let label = |it| ReplicaLabel::of(self, it, unconfirmed.incarnation);
            let replica_label = volume.stripe(stripe).and_then(label);
            let report =
                LabelReport { stripe, replica, history, promised, blocks: 0, replica_label };
            return Ok(vec![Command::ReportReplicas { disk, replicas: vec![report] }]);
        }
        // Drop the node's other learners: only one replica per node may be listed, and the recovery
        // discards all other replicas anyway.
        let mut steps = Vec::new();
        for beside in held.set.learners.iter().filter(|copy| copy.node == member.node) {
            steps.push(Command::DropReplica { stripe, generation, replica: beside.replica });
            generation = generation.next();
        }
        // A move within a node leaves the old replica on the same node as the voter that replaced
        // it.
        let has_voter = held.set.members.iter().any(|copy| copy.node == member.node);
        steps.push(match has_voter && self.uses_disk_moves() {
            true => Command::MoveWithinNode { stripe, generation, member },
            false => Command::AddReplica { stripe, generation, member },
        });
        steps.push(Command::ReplicaReady { stripe, replica });
        Ok(steps)
    }

    pub(super) fn recover_volume(
        &mut self,
        stripe: StripeId,
        epoch: Epoch,
        generation: Generation,
        replica: ReplicaId,
        history: HistoryId,
    ) -> CommandResult {
        let (mut volume, mut held) = self.active_stripe(stripe)?;
        if held.history == history {
            // This is a retry, because history ids are random and never reused.
            return Ok(self.stripe_outcome(stripe));
        }
        volume.check_epoch(epoch)?;
        if held.set.generation != generation {
            let (held, expected) = (held.set.generation, generation);
            return Err(Rejected::GenerationMoved { held, expected });
        }
        let Some(kept) = held.set.all().find(|copy| copy.replica == replica).copied() else {
            return Err(Rejected::NoReplica { volume: volume.id, replica });
        };
        if !kept.ready {
            let cause = "cannot recover from a replica that has not been created yet";
            return Err(Rejected::Members(cause.to_owned()));
        }
        let lost: Vec<_> = held.set.all().filter(|copy| copy.replica != replica).copied().collect();
        check_dropped((self.dropped.len() + lost.len()).saturating_sub(1))?;
        held.history = history;
        let generation = generation.next();
        let (learners, lost) = match mutant::active(Mutant::OldHistoryLetIn) {
            true => (lost, Vec::new()),
            false => (Vec::new(), lost),
        };
        held.set = ReplicaSet { generation, members: vec![kept], learners };
        // The operator asks to continue from one copy. A default minimum rises again with the set.
        if volume.settings.min_replicas.is_none() {
            held.min_replicas = 1;
        }
        // The operator has decided which replica is current.
        (held.unconfirmed, held.confirmed_rank) = (None, None);
        held.doubts.clear();
        held.replica_moves.clear();
        self.mark_dropped(stripe, lost);
        self.addressable(volume.id).ok_or(Rejected::NoVolume(volume.id))?;
        // No engine is granted the next epoch. The replica promises it when it begins the new history.
        // As in release 0.7, the new attachment dates from that epoch only for the first stripe.
        if stripe.is_first() {
            volume.epoch = epoch.next();
        }
        self.note_data_loss(&mut volume);
        volume.epoch = epoch.next();
        Ok(self.store_stripe(volume, held))
    }

    /// Ends what depends on the contents of a volume, after any of its stripes was recovered.
    fn note_data_loss(&mut self, held: &mut Volume) {
        held.maintenance_node = None;
        // Connected clients may have seen data that is lost now, so their attachment numbers
        // expire.
        if let Some(last) = held.attachment_generation.filter(|_| held.attached.is_some()) {
            self.begin_attachment(held, last.node);
            held.shared_attachments
                .values_mut()
                .for_each(|number| *number = self.next_attachment_no());
        }
        // Some stripes may have reverted already, so the others still have to.
        let revert = held.revert.filter(|_| held.id.is_striped());
        self.mark_snapshots_unchecked(held);
        held.revert = revert;
        held.break_protection();
        held.rewind_inflow();
        // Request a snapshot check, because the replica may predate the end of an inflow and still
        // hold its marker.
        held.snapshots_unchecked |= held.backups.copied.is_some()
            || held.backups.copy_origin.is_some()
                && self.feature_level() >= crate::FeatureLevel::V8;
    }
}
