//! What a volume in the trash gives up when one drive needs its space (ADR 0105).
//!
//! It gives up its replicas on that drive, and no engine takes part. The remaining voters may
//! therefore lack committed records, so the same entry records the end that a log must reach before an
//! engine may start from it. The volume as a whole is purged only if no other replica can be whole.

use super::limits::check_dropped;
use super::{Catalogue, Doubt, ReplicaState, repair_state::check_generation};
use crate::repair_controller::trash::may_free_nothing;
use crate::{FeatureLevel, Rejected, ReplicaMember, StripeRef, Volume};
use holdfast_types::{DriveId, Epoch, Generation, Lsn, ReplicaId, StripeId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What a stripe has given up in the trash. After an undelete, an empty record remains until the
/// replicas are rebuilt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenUp {
    /// The replicas, which their nodes may delete without asking the others.
    pub replicas: BTreeSet<ReplicaId>,
    /// The number of replicas that repairs maintain until the stay ends.
    pub wanted: u8,
}

/// The replicas that a volume in the trash gives up. Log entries encode these fields by position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Surrender {
    /// The volume in the trash.
    pub volume: VolumeId,
    /// The [`Volume::trash_version`] that the proposer saw before it asked the replicas.
    pub version: u32,
    /// The epoch that it saw then.
    pub epoch: Epoch,
    /// The drive that needs the space.
    pub drive: DriveId,
    /// Each stripe on that drive, with its generation, and a log end that covers all its commits.
    pub stripes: Vec<(StripeId, Generation, (Epoch, Lsn))>,
}

/// What it costs to take a volume in the trash off one drive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Concession {
    /// Each stripe keeps a replica that has just reported all committed records.
    SpareCopy(Surrender),
    /// A stripe keeps only replicas that have not answered, and that may be whole.
    UnprovenCopy(Surrender),
    /// The volume must be purged.
    LastCopy,
}

impl StripeRef<'_> {
    /// The number of replicas that the stripe should have now.
    #[must_use]
    pub fn wanted_replicas(self) -> u8 {
        let all = self.volume.settings.replicas;
        self.given_up.as_ref().map_or(all, |it| it.wanted.min(all))
    }

    /// Whether `replica` has given way during the volume's present stay in the trash.
    pub(super) fn has_given_up(self, replica: ReplicaId) -> bool {
        self.given_up.as_ref().is_some_and(|it| it.replicas.contains(&replica))
    }
}

impl Volume {
    /// Whether the volume has left the trash, and still lacks replicas that it gave up there.
    #[must_use]
    pub fn regains_replicas(&self) -> bool {
        let lacks = |it: &crate::Stripe| {
            it.given_up.is_some() && it.set.members.len() < usize::from(self.settings.replicas)
        };
        !self.is_in_trash() && self.stripes.iter().any(lacks)
    }

    /// Lets repairs rebuild the replicas that have given way, because the stay in the trash ends.
    pub(super) fn want_all_replicas(&mut self) {
        for given_up in self.stripes.iter_mut().filter_map(|it| it.given_up.as_mut()) {
            *given_up = GivenUp { replicas: BTreeSet::new(), wanted: u8::MAX };
        }
    }
}

impl Catalogue {
    /// What `volume` must give up to free `drive`, given the `states` that its voters have just
    /// reported. It returns `None` if too few have answered to tell what was committed.
    #[must_use]
    pub fn concession(
        &self,
        volume: &Volume,
        drive: DriveId,
        states: &[ReplicaState],
    ) -> Option<Concession> {
        if self.feature_level() < FeatureLevel::V9 {
            return Some(Concession::LastCopy);
        }
        let is_here = |copy: &ReplicaMember| copy.disk.drive() == drive;
        // Snapshots and clones outlive the trash, so they keep the volume's minimum number of copies.
        let has_live_data = may_free_nothing(self, volume.id);
        let (mut stripes, mut is_proven) = (Vec::new(), true);
        for stripe in volume.stripes().filter(|it| it.set.all().any(is_here)) {
            let others: Vec<_> = stripe.set.members.iter().filter(|it| !is_here(it)).collect();
            if others.is_empty() {
                return Some(Concession::LastCopy);
            }
            let end = self.committed_end(stripe, states)?;
            let answers =
                others.iter().map(|copy| states.iter().find(|it| it.replica == copy.replica));
            let whole = answers.clone().flatten().filter(|it| is_whole(stripe, it, end)).count();
            let is_any_silent = answers.clone().any(|it| it.is_none());
            let is_too_few = match has_live_data {
                true => whole < usize::from(stripe.min_replicas),
                false => whole == 0 && !is_any_silent,
            };
            if is_too_few {
                return Some(Concession::LastCopy);
            }
            is_proven &= whole > 0;
            stripes.push((stripe.id, stripe.set.generation, end));
        }
        let (version, epoch) = (volume.trash_version, volume.epoch);
        let surrender = Surrender { volume: volume.id, version, epoch, drive, stripes };
        let concession = if is_proven { Concession::SpareCopy } else { Concession::UnprovenCopy };
        Some(concession(surrender))
    }

    /// The lowest log end that is known to cover every committed record of `stripe`.
    ///
    /// A committed record is on a majority of the voters. In the worst case, that majority includes
    /// every voter whose log is unknown or in doubt, and the best of the other logs.
    fn committed_end(
        &self,
        stripe: StripeRef<'_>,
        states: &[ReplicaState],
    ) -> Option<(Epoch, Lsn)> {
        if stripe.has_doubt(Doubt::Diverged) {
            return None;
        }
        let bounds = self.bounds(stripe);
        let mut logs: Vec<_> = (states.iter())
            .filter(|it| stripe.has_voter(it.replica) && it.intact && it.history == stripe.history)
            .filter(|it| !bounds.is_rolled_back(it.replica, it.last))
            .collect();
        logs.sort_by_key(|it| std::cmp::Reverse(log_end(it)));
        let voters = stripe.set.members.len();
        let last_of_majority = logs.get((voters / 2).checked_sub(voters - logs.len())?)?;
        // A replica knows more than a majority only if that majority was restored from images.
        let knows_more = logs.iter().filter(|it| it.commit > last_of_majority.last);
        knows_more.chain([last_of_majority]).map(|it| log_end(it)).chain([bounds.commit]).max()
    }

    pub(super) fn surrender(&mut self, surrender: &Surrender) -> Result<(), Rejected> {
        let Surrender { volume: id, version, epoch, drive, ref stripes } = *surrender;
        let stay = self.stay(id, version).filter(|it| it.trash_term().is_some());
        let mut volume = stay.cloned().ok_or(Rejected::NoVolume(id))?;
        self.require_confirmed(id)?;
        volume.check_epoch(epoch)?;
        for &(id, generation, end) in stripes {
            let found = volume.stripe(id).ok_or(Rejected::NoVolume(volume.id))?;
            let (wanted, mut stripe) = (found.wanted_replicas(), found.get().clone());
            check_generation(&stripe.set, generation)?;
            check_dropped(self.dropped.len())?;
            let set = &mut stripe.set;
            let is_here = |copy: &mut ReplicaMember| copy.disk.drive() == drive;
            let mut gone: Vec<_> = set.members.extract_if(.., is_here).collect();
            gone.extend(set.learners.extract_if(.., is_here));
            if set.members.is_empty() {
                return Err(Rejected::Members("a volume must keep at least one member".to_owned()));
            }
            set.generation = set.generation.next();
            let wanted = wanted.min(set.all().count() as u8);
            let mut replicas = stripe.given_up.take().map(|it| it.replicas).unwrap_or_default();
            for copy in &gone {
                stripe.replica_moves.remove(&copy.replica);
                stripe.doubts.remove(&copy.replica);
                replicas.insert(copy.replica);
            }
            stripe.given_up = Some(GivenUp { replicas, wanted });
            self.mark_dropped(id, gone);
            self.require_log_end(&stripe, end);
            self.release_bounds(&stripe);
            volume.put_stripe(stripe);
        }
        // An engine accepts no change of its voters but its own, so a running one is replaced.
        if volume.maintenance_node.is_some() {
            volume.epoch = volume.epoch.next();
        }
        self.volumes.put(volume);
        Ok(())
    }
}

fn log_end(state: &ReplicaState) -> (Epoch, Lsn) {
    (state.last_epoch, state.last)
}

/// Whether an engine could start from this replica alone, once `end` is recorded.
fn is_whole(stripe: StripeRef<'_>, state: &ReplicaState, (epoch, lsn): (Epoch, Lsn)) -> bool {
    let reaches_end = state.last_epoch >= epoch && state.last >= lsn;
    state.intact && state.history == stripe.history && reaches_end
}
