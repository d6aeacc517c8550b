//! Asks the metadata group for what engines propose: another replica set. An engine
//! counts with both sets from its question to the answer, so a question is repeated
//! until its answer is *known*; that it timed out is no answer.

use crate::cluster::{Cluster, PROPOSE_MAX, name_of};
use holdfast_engine::runtime::{SetAnswer, SetProposal};
use holdfast_meta::{Command, CommandOutcome, ProposeError, Rejected, Volume};
use holdfast_types::{Backoff, Epoch, Generation, ReplicaId, VolumeId};
use std::time::Duration;
use tokio::{sync::mpsc, task::JoinSet};

/// Questions of engines that may wait: one for each of the volumes that a node serves, roughly.
pub(crate) const PROPOSALS_MAX: usize = 1024;
/// The first delay before repeating a proposal that the metadata group did not answer.
const RETRY_FIRST: Duration = Duration::from_millis(100);
/// The maximum delay, which is short because the volume waits for the answer.
const RETRY_MAX: Duration = Duration::from_millis(200);

/// What an engine proposes.
struct ProposedSet {
    volume: VolumeId,
    epoch: Epoch,
    generation: Generation,
    members: Vec<ReplicaId>,
}

/// Answers engines until the shard is gone.
pub(crate) async fn forward(cluster: Cluster, mut proposals: mpsc::Receiver<SetProposal>) {
    let mut asking = JoinSet::new();
    while let Some(proposal) = proposals.recv().await {
        asking.spawn(propose(cluster.clone(), proposal));
        while asking.try_join_next().is_some() {}
    }
}

async fn propose(cluster: Cluster, proposal: SetProposal) {
    let SetProposal { volume, epoch, generation, members, mut answer } = proposal;
    let wanted = ProposedSet { volume, epoch, generation, members };
    let asked = async {
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        loop {
            if let Some(answer) = propose_once(&cluster, &wanted).await {
                return answer;
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    };
    let said = tokio::select! {
        said = asked => said,
        // The engine is gone; whoever comes next reads the catalogue.
        () = answer.closed() => return,
    };
    tracing::info!(%volume, %epoch, %generation, wanted = ?wanted.members, ?said, "replica set changed");
    if let SetAnswer::InForce { members, .. } = &said {
        record_event(&cluster, volume, members);
    }
    // Gone in this instant, it is as above.
    let _ = answer.send(said);
}

/// Says on which nodes the replicas are that count now.
fn record_event(cluster: &Cluster, volume: VolumeId, members: &[ReplicaId]) {
    let Some(volume) = cluster.volume(volume) else { return };
    let counts = volume.set.all().filter(|copy| members.contains(&copy.replica));
    let nodes: Vec<String> = counts.map(|copy| name_of(cluster, copy.node)).collect();
    let text = format!("volume {}: voting replicas are now on {}", volume.name, nodes.join(", "));
    cluster.events.record(text);
}

/// The answer, if one is known after asking once.
async fn propose_once(cluster: &Cluster, wanted: &ProposedSet) -> Option<SetAnswer> {
    let command = Command::ChangeSet {
        volume: wanted.volume,
        epoch: wanted.epoch,
        generation: wanted.generation,
        members: wanted.members.clone(),
    };
    match cluster.propose(command).await {
        Ok(CommandOutcome::Volume(volume)) => Some(current_set(&volume.into(), wanted)),
        Ok(other) => {
            tracing::error!(volume = %wanted.volume, ?other, "unexpected response to a replica set change");
            None
        }
        Err(ProposeError::Rejected(Rejected::EpochMoved { held, .. })) => {
            Some(SetAnswer::Fenced { epoch: held })
        }
        Err(ProposeError::Rejected(Rejected::NoVolume(_) | Rejected::Deleting(_))) => {
            // Nobody's volume is not this engine's either.
            Some(SetAnswer::Fenced { epoch: wanted.epoch.next() })
        }
        Err(ProposeError::Rejected(reason)) => {
            tracing::debug!(volume = %wanted.volume, %reason, "replica set not changed");
            // Which set is in force instead: as of now, not as of what this node has heard.
            cluster.meta.read_barrier(PROPOSE_MAX).await.ok()?;
            match cluster.volume(wanted.volume) {
                Some(volume) if is_undecided(&volume, wanted) => {
                    finalize_refusal(cluster, wanted, &volume).await
                }
                Some(volume) => Some(current_set(&volume, wanted)),
                None => Some(SetAnswer::Fenced { epoch: wanted.epoch.next() }),
            }
        }
        Err(
            error @ (ProposeError::Level(_) | ProposeError::Unavailable(_) | ProposeError::Unknown),
        ) => {
            tracing::debug!(volume = %wanted.volume, %error, "replica set change is not confirmed yet");
            None
        }
    }
}

/// Whether the question, asked again, could still be answered otherwise.
fn is_undecided(volume: &Volume, wanted: &ProposedSet) -> bool {
    volume.epoch == wanted.epoch && volume.set.generation == wanted.generation
}

/// Makes a refusal final. An earlier copy of the question, which timed out, may still be on
/// its way, and what it was refused for (a replica that is not said to be ready) may
/// change before it arrives: then the set would be another one than its engine counts with.
/// The same set under the next generation leaves no room for that.
async fn finalize_refusal(
    cluster: &Cluster,
    wanted: &ProposedSet,
    volume: &Volume,
) -> Option<SetAnswer> {
    let command = Command::ChangeSet {
        volume: wanted.volume,
        epoch: wanted.epoch,
        generation: wanted.generation,
        members: volume.set.members.iter().map(|member| member.replica).collect(),
    };
    match cluster.propose(command).await {
        Ok(CommandOutcome::Volume(volume)) => Some(current_set(&volume.into(), wanted)),
        // Whatever it is, asking from the start finds it.
        Ok(_) | Err(_) => None,
    }
}

fn current_set(volume: &Volume, wanted: &ProposedSet) -> SetAnswer {
    if volume.epoch != wanted.epoch {
        return SetAnswer::Fenced { epoch: volume.epoch };
    }
    SetAnswer::InForce {
        generation: volume.set.generation,
        members: volume.set.members.iter().map(|member| member.replica).collect(),
    }
}
