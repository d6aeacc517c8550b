//! Forwards engines' replica set changes to the metadata group. An engine uses both the old and the
//! new set until it gets an answer, so a proposal is retried until its outcome is *known*. A
//! timeout is not an outcome.

use futures_util::FutureExt as _;
use holdfast_cluster::{Cluster, PROPOSE_MAX, name_of, peer::CurrentSet, runner::Retry};
use holdfast_engine::runtime::{SetAnswer, SetProposal};
use holdfast_meta::{Command, CommandOutcome, ProposeError, Rejected};
use holdfast_types::{Epoch, Generation, ReplicaId, StripeId};
use std::time::Duration;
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
    let command = Command::ChangeSet {
        stripe: wanted.stripe,
        epoch: wanted.epoch,
        generation: wanted.generation,
        members: wanted.members.clone(),
    };
    match cluster.meta.commit(command, PROPOSE_MAX).await {
        Ok(CommandOutcome::Volume(stripe)) => Some(answer_from(CurrentSet::of(&stripe), wanted)),
        Ok(other) => {
            tracing::error!(volume = %wanted.stripe, ?other, "unexpected response to a replica set change");
            None
        }
        Err(ProposeError::Rejected(Rejected::EpochMoved { held, .. })) => {
            Some(Outcome::Answer(SetAnswer::Fenced { epoch: held }))
        }
        Err(ProposeError::Rejected(Rejected::NoVolume(_) | Rejected::Deleting(_))) => {
            Some(Outcome::Deleted)
        }
        Err(ProposeError::Rejected(reason)) => {
            tracing::debug!(volume = %wanted.stripe, %reason, "replica set not changed");
            // If the volume has just been deleted, the next attempt reports that.
            let set = cluster.current_set(wanted.stripe).await?;
            match is_undecided(&set, wanted) {
                true => finalize_refusal(cluster, wanted, set).await,
                false => Some(answer_from(set, wanted)),
            }
        }
        Err(
            error @ (ProposeError::Level(_) | ProposeError::Unavailable(_) | ProposeError::Unknown),
        ) => {
            tracing::debug!(volume = %wanted.stripe, %error, "replica set change is not confirmed yet");
            None
        }
    }
}

/// Whether a duplicate of the rejected proposal could still be accepted.
fn is_undecided(set: &CurrentSet, wanted: &ProposedSet) -> bool {
    set.epoch == wanted.epoch && set.generation == wanted.generation
}

/// Makes a rejection final. An earlier attempt that timed out may still be in flight, and the
/// reason for the rejection (a replica that is not yet marked ready) may disappear before it
/// arrives. The catalogue would then have a different set from the engine. Committing the unchanged
/// set under the next generation invalidates any such attempt.
async fn finalize_refusal(
    cluster: &Cluster,
    wanted: &ProposedSet,
    set: CurrentSet,
) -> Option<Outcome> {
    let command = Command::ChangeSet {
        stripe: wanted.stripe,
        epoch: wanted.epoch,
        generation: wanted.generation,
        members: set.members,
    };
    match cluster.meta.commit(command, PROPOSE_MAX).await {
        Ok(CommandOutcome::Volume(stripe)) => Some(answer_from(CurrentSet::of(&stripe), wanted)),
        // The caller retries from the start, which determines the outcome.
        Ok(_) | Err(_) => None,
    }
}

fn answer_from(set: CurrentSet, wanted: &ProposedSet) -> Outcome {
    Outcome::Answer(match set.epoch == wanted.epoch {
        true => SetAnswer::InForce { generation: set.generation, members: set.members },
        false => SetAnswer::Fenced { epoch: set.epoch },
    })
}
