//! Forwards engines' replica set changes to the metadata group. An engine uses both the old and the
//! new set until it gets an answer, so a proposal is retried until its outcome is *known*. A
//! timeout is not an outcome.

use futures_util::FutureExt as _;
use holdfast_cluster::{Cluster, PROPOSE_MAX, name_of, peer::CurrentSet, runner::Retry};
use holdfast_engine::runtime::{SetAnswer, SetProposal};
use holdfast_meta::{Command, CommandOutcome, ProposeError, Rejected};
use holdfast_types::{Epoch, Generation, ReplicaId, StripeId};
use std::{ops::ControlFlow, time::Duration};
use tokio::{sync::mpsc, task::JoinSet, time::timeout};

/// The capacity of the proposal queue: roughly one for each volume that a node can serve.
pub const PROPOSALS_MAX: usize = 1024;
/// The first delay before repeating a proposal that the metadata group did not answer.
const RETRY_FIRST: Duration = Duration::from_millis(100);
/// The maximum delay, which is short because the volume waits for the answer.
const RETRY_MAX: Duration = Duration::from_millis(200);
/// The time for this node to learn of a volume's deletion and to detach it.
const DETACH_WAIT: Duration = Duration::from_secs(1);

/// What an engine proposes.
struct ProposedSet {
    stripe: StripeId,
    epoch: Epoch,
    generation: Generation,
    members: Vec<ReplicaId>,
}

/// The known outcome of a proposal.
#[derive(Debug, PartialEq)]
enum Outcome {
    Answer(SetAnswer),
    Deleted,
}

/// Handles the engines' proposals until the shards stop.
pub async fn forward(cluster: Cluster, mut proposals: mpsc::Receiver<SetProposal>) {
    let mut asking = JoinSet::new();
    while let Some(proposal) = proposals.recv().await {
        asking.spawn(propose(cluster.clone(), proposal).boxed());
        while asking.try_join_next().is_some() {}
    }
}

async fn propose(cluster: Cluster, proposal: SetProposal) {
    let SetProposal { stripe, epoch, generation, members, mut answer } = proposal;
    let wanted = ProposedSet { stripe, epoch, generation, members };
    let asked = Retry::backoff(RETRY_FIRST, RETRY_MAX).until(|| propose_once(&cluster, &wanted));
    let outcome = tokio::select! {
        Some(outcome) = asked => outcome,
        // The engine has stopped, and its successor reads the set from the catalogue.
        () = answer.closed() => return,
    };
    let said = match outcome {
        Outcome::Answer(said) => said,
        // The engine of a deleted volume stops as if it were fenced, unless it is detached first.
        Outcome::Deleted => match timeout(DETACH_WAIT, answer.closed()).await {
            Ok(()) => return,
            Err(_) => SetAnswer::Fenced { epoch: epoch.next() },
        },
    };
    tracing::info!(volume = %stripe, %epoch, %generation, wanted = ?wanted.members, ?said, "replica set changed");
    if let SetAnswer::InForce { members, .. } = &said {
        record_event(&cluster, stripe, members);
    }
    // The send fails only if the engine has just stopped, which is equally harmless.
    let _ = answer.send(said);
    cluster.record_progress_soon();
}

/// Records an event that lists the nodes of the new voting replicas.
fn record_event(cluster: &Cluster, stripe: StripeId, members: &[ReplicaId]) {
    let catalogue = cluster.catalogue();
    let Some(stripe) = catalogue.stripe(stripe) else { return };
    let voters = stripe.set.all().filter(|copy| members.contains(&copy.replica));
    let mut nodes: Vec<String> = voters.map(|copy| name_of(cluster, copy.node)).collect();
    // Stripes order their sets differently.
    if stripe.volume.id.is_striped() {
        nodes.sort();
    }
    let text =
        format!("volume {}: voting replicas are now on {}", stripe.volume.name, nodes.join(", "));
    cluster.events.record_for(stripe.id, text);
}

/// Proposes the change once. Returns `None` if the outcome is unknown.
async fn propose_once(cluster: &Cluster, wanted: &ProposedSet) -> Option<Outcome> {
    let ProposedSet { stripe, epoch, generation, .. } = *wanted;
    let commit = |members| {
        cluster.meta.commit(Command::ChangeSet { stripe, epoch, generation, members }, PROPOSE_MAX)
    };
    match commit(wanted.members.clone()).await {
        Ok(CommandOutcome::Volume(now)) => return Some(answer_from(CurrentSet::of(&now), wanted)),
        Ok(other) => {
            tracing::error!(volume = %stripe, ?other, "unexpected response to a replica set change");
            return None;
        }
        Err(ProposeError::Rejected(reason)) => match final_rejection(&reason) {
            Some(outcome) => return Some(outcome),
            None => tracing::debug!(volume = %stripe, %reason, "replica set not changed"),
        },
        Err(error) => {
            tracing::debug!(volume = %stripe, %error, "replica set change is not confirmed yet");
            return None;
        }
    }
    // If the volume has just been deleted, the next attempt reports that.
    match after_rejection(cluster.current_set(stripe).await?, wanted) {
        ControlFlow::Break(outcome) => Some(outcome),
        ControlFlow::Continue(unchanged) => match commit(unchanged).await {
            Ok(CommandOutcome::Volume(now)) => Some(answer_from(CurrentSet::of(&now), wanted)),
            // The caller retries from the start, which determines the outcome.
            Ok(_) | Err(_) => None,
        },
    }
}

/// The outcome of a rejection that no duplicate of the proposal can escape.
fn final_rejection(reason: &Rejected) -> Option<Outcome> {
    match *reason {
        Rejected::EpochMoved { held, .. } => {
            Some(Outcome::Answer(SetAnswer::Fenced { epoch: held }))
        }
        Rejected::NoVolume(_) | Rejected::Deleting(_) => Some(Outcome::Deleted),
        _ => None,
    }
}

/// The outcome of another rejection, or the members whose commit makes it final.
///
/// An earlier attempt that timed out may still be in flight, and the reason for the rejection (a
/// replica that is not yet marked ready) may disappear before it arrives. The catalogue would then
/// have a different set from the engine. Committing the unchanged set under the next generation
/// invalidates any such attempt.
fn after_rejection(set: CurrentSet, wanted: &ProposedSet) -> ControlFlow<Outcome, Vec<ReplicaId>> {
    match set.epoch == wanted.epoch && set.generation == wanted.generation {
        true => ControlFlow::Continue(set.members),
        false => ControlFlow::Break(answer_from(set, wanted)),
    }
}

fn answer_from(set: CurrentSet, wanted: &ProposedSet) -> Outcome {
    Outcome::Answer(match set.epoch == wanted.epoch {
        true => SetAnswer::InForce { generation: set.generation, members: set.members },
        false => SetAnswer::Fenced { epoch: set.epoch },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_is_final_only_once_the_epoch_or_the_generation_has_moved() {
        let (stripe, epoch, generation) =
            (StripeId::from_u128(1), Epoch::new(1), Generation::new(1));
        let wanted = ProposedSet { stripe, epoch, generation, members: Vec::new() };
        let members = vec![ReplicaId::from_u128(2)];
        let answer = |said| ControlFlow::Break(Outcome::Answer(said));
        let in_force =
            SetAnswer::InForce { generation: generation.next(), members: members.clone() };
        for (epoch, generation, expected) in [
            (epoch, generation, ControlFlow::Continue(members.clone())),
            (epoch, generation.next(), answer(in_force)),
            (epoch.next(), generation, answer(SetAnswer::Fenced { epoch: epoch.next() })),
        ] {
            let set = CurrentSet { epoch, generation, members: members.clone() };
            assert_eq!(after_rejection(set, &wanted), expected);
        }
    }
}
