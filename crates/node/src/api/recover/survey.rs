//! Asks for the state of a volume's replicas, and decides whether it needs a recovery.

use crate::{
    api::data_loss::{self, LossVerdict, SurvivingReplica},
    cluster::{Cluster, Scope, name_of},
    context::NodeContext,
    peer::ReplicaReport,
};
use futures_util::future::join_all;
use holdfast_meta::{Catalogue, Doubt, Stripe, StripeRef};
use holdfast_types::Epoch;
use tokio::task::JoinSet;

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

/// Surveys these stripes of one volume, and returns a result for each, in order.
pub(super) async fn survey(
    context: &NodeContext,
    stripes: Vec<StripeRef<'_>>,
) -> Vec<StripeSurvey> {
    // The bounds are read first, because those of a busy volume soon pass the replicas' answers.
    let catalogue = context.cluster.catalogue();
    let asked: Vec<_> = stripes.iter().map(|&stripe| survey_replicas(context, stripe)).collect();
    let mut found = join_all(asked).await;
    let mut foreign: Vec<Epoch> = Vec::new();
    for (&stripe, copies) in stripes.iter().zip(&mut found) {
        for copy in copies {
            copy.doubt = copy.find_doubt(&catalogue, stripe);
            foreign.extend(foreign_epoch(&catalogue, stripe, copy));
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
        let verdict = match data_loss::rollback(&catalogue, stripe, &copies) {
            Some(reason) if !stripe.is_missing() => LossVerdict::Lost(reason),
            _ => assess_loss(stripe, &copies),
        };
        let was_served = catalogue.bounds(stripe).commit.0 > Epoch::ZERO;
        surveys.push(StripeSurvey {
            record: stripe.get().clone(),
            epoch: stripe.volume.epoch,
            verdict,
            copies,
            was_served,
        });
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

/// Replicas of the volume that nodes have on their disks although its set does not list them.
async fn unlisted(cluster: &Cluster, stripe: StripeRef<'_>) -> Vec<holdfast_meta::ReplicaMember> {
    let (reports, catalogue) =
        (cluster.reports(&Scope::everything(cluster.node_ids())).await, cluster.catalogue());
    let mut found = Vec::new();
    for (node, report) in reports {
        for ReplicaReport { volume: of, replica, disk, .. } in report.replicas {
            // A node may still have a stale copy of a disk that another node has taken over.
            let is_owner = catalogue.part(disk).is_some_and(|known| known.drive.node == node);
            if of == stripe.id && is_owner && stripe.set.all().all(|copy| copy.replica != replica) {
                found.push(holdfast_meta::ReplicaMember { replica, node, disk, ready: true });
            }
        }
    }
    found
}

/// Asks for the state of every replica: members first, then learners, then unlisted ones.
async fn survey_replicas(context: &NodeContext, stripe: StripeRef<'_>) -> Vec<SurvivingReplica> {
    let all = stripe.set.all().copied().chain(unlisted(&context.cluster, stripe).await);
    let (mut asked, mut found) = (JoinSet::new(), Vec::new());
    for (index, at) in all.enumerate() {
        found.push(SurvivingReplica {
            at,
            node: name_of(&context.cluster, at.node),
            voter: index < stripe.set.members.len(),
            listed: index < stripe.set.all().count(),
            doubt: None,
            found: Err(crate::peer::QueryError::Failed("its node did not answer".to_owned())),
        });
        let (context, id) = (context.clone(), stripe.id);
        asked.spawn(async move {
            (index, context.cluster.surviving_state(at.node, id, at.replica).await)
        });
    }
    while let Some(answered) = asked.join_next().await {
        // A query task that panicked counts as unanswered.
        if let Ok((at, remains)) = answered {
            found[at].found = remains;
        }
    }
    // The member of a missing stripe is a placeholder.
    found.retain(|copy| !stripe.is_missing() || !copy.voter);
    found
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
    match listed().all(|copy| copy.found.is_ok()) {
        true if !listed().all(|copy| unconfirmed.reported.contains(&copy.at.replica)) => {
            LossVerdict::Lost(
                "the volume was used after the restored copy of the catalogue was made, and its \
             replicas do not record which replicas it had then, so newer writes may exist elsewhere"
                    .to_owned(),
            )
        }
        _ => data_loss::assess(copies),
    }
}
