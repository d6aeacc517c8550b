//! The facts of a recovery, and the verdict on whether a stripe needs one. This module performs no I/O.

use super::data_loss::{self, LossVerdict, SurvivingReplica};
use holdfast_cluster::peer::NodeReport;
use holdfast_meta::{Catalogue, Doubt, Stripe, StripeRef, Volume};
use holdfast_types::{Epoch, NodeId, StripeId, VolumeId};
use std::sync::Arc;

/// One observation of a volume.
pub(super) struct Facts {
    /// The planned commands are rejected if the volume changes after this version.
    pub(super) catalogue: Arc<Catalogue>,
    pub(super) volume: Volume,
    pub(super) engine: Engine,
    /// The observed stripes, of which there is at least one.
    pub(super) stripes: Vec<StripeSurvey>,
}

/// The observed state of a volume's engine.
pub(super) enum Engine {
    Absent,
    /// The node that should run the engine does not respond.
    Silent(NodeId),
    /// That node has answered, and serves these stripes.
    Answered(NodeId, Vec<StripeId>),
}

impl Engine {
    pub(super) fn reported(node: NodeId, report: &NodeReport, volume: VolumeId) -> Self {
        // An engine that has lost its quorum still reports `serving` while it waits.
        let serves = |id: &StripeId| {
            report.engine(*id).is_some_and(|it| it.serving)
                && report.waiting.iter().all(|(waits, _)| waits != id)
        };
        Self::Answered(node, volume.stripes().filter(serves).collect())
    }

    /// The node that serves `stripe` to clients.
    pub(super) fn serving(&self, stripe: StripeId) -> Option<NodeId> {
        match self {
            Self::Answered(node, served) if served.contains(&stripe) => Some(*node),
            _ => None,
        }
    }
}

/// The result of reading a replica.
#[derive(Clone, Copy)]
pub(super) enum Blocks {
    Intact,
    /// The replica could not be read completely in time.
    Unchecked,
    /// This is the first block that fails its checksum.
    Corrupt(u64),
}

/// The replicas of a stripe, or of a volume without stripes, and the verdict that rests on them.
pub(super) struct StripeSurvey {
    pub(super) record: Stripe,
    /// The volume's epoch.
    pub(super) epoch: Epoch,
    pub(super) verdict: LossVerdict,
    pub(super) copies: Vec<SurvivingReplica>,
    /// Whether an engine has recorded progress since the stripe's last recovery.
    pub(super) was_served: bool,
}

impl StripeSurvey {
    pub(super) fn is_lost(&self) -> bool {
        matches!(self.verdict, LossVerdict::Lost(_))
    }

    pub(super) fn has_diverged(&self) -> bool {
        self.copies.iter().any(SurvivingReplica::has_diverged)
    }
}

/// Judges the replicas that were `found` for each of these stripes of one volume.
pub(super) fn assess(
    catalogue: &Catalogue,
    stripes: Vec<StripeRef<'_>>,
    mut found: Vec<Vec<SurvivingReplica>>,
) -> Vec<StripeSurvey> {
    let mut foreign: Vec<Epoch> = Vec::new();
    for (&stripe, copies) in stripes.iter().zip(&mut found) {
        for copy in copies {
            copy.doubt = copy.find_doubt(catalogue, stripe);
            foreign.extend(foreign_epoch(catalogue, stripe, copy));
        }
    }
    let mut surveys = Vec::new();
    for (stripe, mut copies) in stripes.into_iter().zip(found) {
        // The engines of all stripes share their epochs, and stop at the first diverged replica.
        for copy in &mut copies {
            let state = copy.found.as_ref().ok().filter(|it| it.history == stripe.history);
            if state.is_some_and(|it| foreign.contains(&it.last.epoch)) {
                copy.doubt = Some(Doubt::Diverged);
            }
        }
        let verdict = match data_loss::rollback(catalogue, stripe, &copies) {
            Some(reason) if !stripe.is_missing() => LossVerdict::Lost(reason),
            _ => assess_loss(stripe, &copies),
        };
        let was_served = catalogue.bounds(stripe).commit.0 > Epoch::ZERO;
        let (record, epoch) = (stripe.get().clone(), stripe.volume.epoch);
        surveys.push(StripeSurvey { record, epoch, verdict, copies, was_served });
    }
    surveys
}

/// The last epoch of a diverged replica, unless the current history may have that epoch too.
fn foreign_epoch(
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    copy: &SurvivingReplica,
) -> Option<Epoch> {
    let found = copy.found.as_ref().ok().filter(|_| copy.has_diverged())?;
    let may_be_shared = found.last.epoch == catalogue.bounds(stripe).commit.0
        || catalogue.was_overwritten(stripe, found.last.epoch, found.commit);
    (!may_be_shared).then_some(found.last.epoch)
}

/// Decides whether data may be lost, allowing for a recovered catalogue that may be outdated.
fn assess_loss(stripe: StripeRef<'_>, copies: &[SurvivingReplica]) -> LossVerdict {
    let Some(unconfirmed) = stripe.unconfirmed.as_ref() else {
        return data_loss::assess(copies);
    };
    if stripe.is_missing() && copies.is_empty() {
        let reason = "no replica has been found; start the nodes or add the disks that held the \
                      stripe, or else delete the volume and restore a backup";
        return LossVerdict::Lost(reason.to_owned());
    }
    if unconfirmed.is_open {
        let reason = "no replica records the replica count, so more up-to-date replicas may exist";
        return LossVerdict::Lost(reason.to_owned());
    }
    // In a set of two, one member has every committed write, but cannot confirm alone that the set
    // is current.
    let answered = copies.iter().filter(|copy| copy.voter && copy.found.is_ok()).count();
    let members = stripe.set.members.len();
    if 2 * answered <= members {
        return LossVerdict::Lost(format!(
            "only {answered} of {members} voting replicas are reachable. `holdfast cluster recover` \
             restored the catalogue from a copy that may be outdated, so a majority is needed to \
             rule out newer writes on other replicas"
        ));
    }
    // The volume stays unconfirmed if all replicas are reachable but too few confirm the
    // catalogue's replica set.
    let listed = || copies.iter().filter(|copy| copy.listed);
    if listed().all(|copy| copy.found.is_ok())
        && !listed().all(|copy| unconfirmed.reported.contains(&copy.at.replica))
    {
        let reason = "the volume was used after the restored copy of the catalogue was made, and its \
                      replicas do not record which replicas it had then, so newer writes may exist \
                      elsewhere";
        return LossVerdict::Lost(reason.to_owned());
    }
    data_loss::assess(copies)
}
