//! The last resort: says what is left of a volume, and has it go on from one replica.

use super::{
    failure,
    remains::{self, Remnant, Verdict},
};
use crate::{
    member::{Member, PROPOSE_MAX},
    node::name_of,
};
use holdfast_api::types::{ErrorBody, ErrorCode, RecoverVolume, Recovery, RemainingReplica};
use holdfast_meta::{Command, ProposeError, Rejected, Volume};
use holdfast_types::{HistoryId, NodeId};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// How often a volume is looked at anew that has changed since it was looked at.
const LOOKS_MAX: usize = 5;
/// Longest wait for the replica to take the new history; it takes one write.
const BEGIN_MAX: Duration = Duration::from_secs(20);
/// Between two looks at it.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// What is left of the volume of that name.
pub(super) async fn show(member: &Member, name: &str) -> Result<Recovery, ErrorBody> {
    let volume = failure::volume(member, name)?;
    let copies = look(member, &volume).await;
    let verdict = judge(member, &volume, &copies);
    let shown = |(copy, at): (&Remnant, &holdfast_meta::Member)| {
        let found = copy.found.as_ref().ok();
        RemainingReplica {
            id: copy.replica.to_string(),
            node: copy.node.clone(),
            disk: at.disk.to_string(),
            voter: copy.voter,
            error: copy.found.as_ref().err().cloned(),
            last_epoch: found.map(|found| found.last.epoch.get()),
            last_lsn: found.map(|found| found.last.lsn.get()),
            commit_lsn: found.map(|found| found.commit.get()),
            log_whole: found.map(|found| !found.damaged),
            loss: match &verdict {
                Verdict::Whole(_) => None,
                Verdict::Lost(_) => remains::loss(copy, &copies),
            },
        }
    };
    Ok(Recovery {
        volume: name.to_owned(),
        needed: matches!(verdict, Verdict::Lost(_)),
        reason: verdict.reason().to_owned(),
        best: remains::best(&copies).map(|best| best.replica.to_string()),
        replicas: copies.iter().zip(volume.set.all()).map(shown).collect(),
    })
}

/// Has a volume go on from one replica. Says what that means.
pub(super) async fn recover(
    member: &Member,
    name: &str,
    recover: RecoverVolume,
) -> Result<String, ErrorBody> {
    if !recover.accept_data_loss || recover.from.is_empty() {
        let message = "nothing was done: data may be lost, and that has to be accepted";
        let remedy =
            "see what is left (holdfast volume recover), then say accept_data_loss and from";
        return Err(ErrorBody::new(ErrorCode::Invalid, message, remedy));
    }
    failure::check_abilities(member).await?;
    let history = HistoryId::random();
    let mut looks = 0;
    loop {
        let barrier = member.meta.read_barrier(PROPOSE_MAX).await;
        barrier.map_err(|error| failure::refused(member, error))?;
        let volume = failure::volume(member, name)?;
        let copies = look(member, &volume).await;
        let engine = engine(member, &volume).await;
        let verdict = judge(member, &volume, &copies);
        let kept = choose(member, engine, (&verdict, &copies), &recover.from)?;
        let command = Command::RecoverVolume {
            volume: volume.id,
            epoch: volume.epoch,
            generation: volume.set.generation,
            replica: kept.replica,
            history,
        };
        looks += 1;
        match member.propose(command).await {
            Ok(_) => {
                let said = in_words(kept, &copies);
                member.events.note(format!("volume {name}: data was declared lost; {said}"));
                tracing::warn!(volume = %volume.id, name, replica = %kept.replica, %history, "data was declared lost; {said}");
                let at = volume.set.all().find(|copy| copy.replica == kept.replica);
                let begun = match at {
                    Some(at) => wait_begun(member, &volume, at, history).await,
                    None => true,
                };
                let mut notice = said;
                if !begun {
                    notice += "; its node has not taken that up yet";
                }
                if let Engine::Silent(node) = engine {
                    let node = name_of(member, node);
                    notice += &format!(
                        "; {node}, where it is attached, does not answer: attach it elsewhere"
                    );
                }
                return Ok(notice);
            }
            // An engine or a manager did something meanwhile: what was seen may be true no more.
            Err(ProposeError::Rejected(
                Rejected::EpochMoved { .. } | Rejected::GenerationMoved { .. },
            )) if looks < LOOKS_MAX => {}
            Err(error) => return Err(failure::refused(member, error)),
        }
    }
}

/// Asks all nodes that have a replica, members first.
async fn look(member: &Member, volume: &Volume) -> Vec<Remnant> {
    let mut asked = JoinSet::new();
    for (at, copy) in volume.set.all().copied().enumerate() {
        let (member, id) = (member.clone(), volume.id);
        asked.spawn(async move { (at, member.remains(copy.node, id, copy.replica).await) });
    }
    let mut found: Vec<_> = volume
        .set
        .all()
        .enumerate()
        .map(|(at, copy)| Remnant {
            replica: copy.replica,
            node: name_of(member, copy.node),
            voter: at < volume.set.members.len(),
            found: Err("its node did not answer".to_owned()),
        })
        .collect();
    while let Some(answered) = asked.join_next().await {
        // A question that panicked is one that was not answered.
        if let Ok((at, remains)) = answered {
            found[at].found = remains;
        }
    }
    found
}

/// Whether anything is lost; where the catalogue was brought back, also what it cannot know.
fn judge(member: &Member, volume: &Volume, copies: &[Remnant]) -> Verdict {
    let catalogue = member.catalogue();
    let Some(doubt) = catalogue.doubt(volume.id) else { return remains::judge(copies) };
    if doubt.is_open {
        let reason =
            "no replica remembers how many there were: there may be others that went further";
        return Verdict::Lost(reason.to_owned());
    }
    // All have been asked, and too few vouch for the set that the catalogue has.
    match copies.iter().all(|copy| copy.found.is_ok()) {
        true if doubt.heard.len() < copies.len() => Verdict::Lost(
            "the volume was used after the copy of the catalogue was made, and its replicas do not remember where \
             else it was"
                .to_owned(),
        ),
        _ => remains::judge(copies),
    }
}

/// The replica that is meant, if the volume has to and can go on from it.
fn choose<'a>(
    member: &Member,
    engine: Engine,
    (verdict, copies): (&Verdict, &'a [Remnant]),
    from: &str,
) -> Result<&'a Remnant, ErrorBody> {
    let conflict =
        |message: String, remedy: &str| Err(ErrorBody::new(ErrorCode::Conflict, message, remedy));
    if let Engine::Serves(node) = engine {
        let node = name_of(member, node);
        return conflict(format!("the volume is served on {node}: nothing is lost"), "");
    }
    if let Verdict::Whole(reason) = verdict {
        return conflict(
            reason.clone(),
            "attach it (holdfast volume attach), or see why it is not served (holdfast volume show)",
        );
    }
    let kept = remains::named(copies, from).map_err(|cause| {
        ErrorBody::new(ErrorCode::NotFound, cause, "see `holdfast volume recover`")
    })?;
    match &kept.found {
        Err(error) => conflict(
            format!("nothing is known of the replica on {}: {error}", kept.node),
            "start its node, or go on from another replica",
        ),
        Ok(found) if found.mixed => conflict(
            format!(
                "the replica on {} was being filled: its blocks are of different times",
                kept.node
            ),
            "go on from another replica, or restore a backup",
        ),
        Ok(_) => Ok(kept),
    }
}

/// What the volume's engine does.
#[derive(Clone, Copy)]
enum Engine {
    /// There is none, or it cannot serve.
    Idle,
    /// It answers clients, on that node.
    Serves(NodeId),
    /// The node that should have one does not answer.
    Silent(NodeId),
}

async fn engine(member: &Member, volume: &Volume) -> Engine {
    let Some(node) = member.catalogue().engine_node(volume) else { return Engine::Idle };
    match member.report(node).await {
        Err(_) => Engine::Silent(node),
        Ok(report) => {
            // One that has lost its quorum goes on waiting for it.
            let waits = report.waiting.iter().any(|(waits, _)| *waits == volume.id);
            let serving = report.engine(volume.id).is_some_and(|engine| engine.serving);
            if serving && !waits { Engine::Serves(node) } else { Engine::Idle }
        }
    }
}

fn in_words(kept: &Remnant, copies: &[Remnant]) -> String {
    let stays = kept.found.as_ref().map(|found| found.stays).unwrap_or_default();
    let (lsn, epoch) = (stays.lsn, stays.epoch);
    let mut said = format!(
        "it goes on from the replica on {}, after record {lsn} of epoch {epoch}",
        kept.node
    );
    let better = remains::best(copies)
        .filter(|best| best.found.as_ref().is_ok_and(|found| found.stays > stays));
    if let Some(better) = better {
        said += &format!(", although the one on {} went further", better.node);
    }
    said
}

/// Waits until the replica has the new history on its disk; `false`: not in time.
async fn wait_begun(
    member: &Member,
    volume: &Volume,
    at: &holdfast_meta::Member,
    history: HistoryId,
) -> bool {
    let began = Instant::now();
    while began.elapsed() < BEGIN_MAX {
        let found = member.remains(at.node, volume.id, at.replica).await;
        if found.is_ok_and(|found| found.history == history) {
            return true;
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    false
}
