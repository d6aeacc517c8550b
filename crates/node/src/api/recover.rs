//! Last-resort recovery: reports a volume's surviving replicas, and recovers it from one of them.

mod histories;
mod selection;
mod serving;
mod survey;

use super::{
    data_loss::{self, LossVerdict, SurvivingReplica},
    errors, preconditions, snapshots,
};
use crate::{
    cluster::{Cluster, PROPOSE_MAX, name_of},
    context::NodeContext,
    peer::{PeerQuery, PeerResponse},
};
use histories::Choice;
use holdfast_api::types::{
    ErrorBody, ErrorCode, Expect, RecoverVolume, Recovery, RemainingReplica,
};
use holdfast_engine::scrub::DIGEST_SLOTS;
use holdfast_meta::{Command, Doubt, ProgressChange, ProposeError, Rejected, StripeRef};
use holdfast_types::{HistoryId, NodeId, SLOT_BYTES, SlotNo, StripeId, advice};
use selection::{shown_stripe, survivors};
use std::time::{Duration, Instant};
use survey::{StripeSurvey, survey};
use tokio::time::timeout_at;

/// The maximum number of attempts if the volume changes between the survey and the proposal.
const ATTEMPTS_MAX: usize = 5;
/// The timeout for the replica to persist the new history, which takes one write.
const BEGIN_MAX: Duration = Duration::from_secs(20);
/// How long a recovery may read a replica, which leaves time for the rest of the request.
const CHECK_MAX: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Reports a volume's surviving replicas, and what a recovery from each would lose.
pub(super) async fn show(context: &NodeContext, name: &str) -> Result<Recovery, ErrorBody> {
    let stripes = survey_stripes(context, name).await?;
    let stripe = shown_stripe(&stripes);
    let StripeSurvey { record, verdict, copies, .. } = stripe;
    let shown = |copy: &SurvivingReplica| {
        let found = copy.found.as_ref().ok();
        let loss = data_loss::loss(copy, copies).filter(|_| stripe.is_lost());
        let is_choice = loss.is_some() && stripe.has_diverged();
        let choice = is_choice.then(|| Choice::of(&stripes, stripe, copy));
        RemainingReplica {
            id: copy.at.replica.to_string(),
            node: copy.node.clone(),
            disk: copy.at.disk.drive().to_string(),
            voter: copy.voter,
            unlisted: !copy.listed,
            error: copy.found.as_ref().err().map(ToString::to_string),
            last_epoch: found.map(|found| found.last.epoch.get()),
            last_lsn: found.map(|found| found.last.lsn.get()),
            commit_lsn: found.map(|found| found.commit.get()),
            log_whole: found.map(|found| !found.damaged && copy.doubt != Some(Doubt::RolledBack)),
            rolled_back: copy.doubt == Some(Doubt::RolledBack),
            diverged: copy.has_diverged(),
            loss: loss.map(|loss| match choice.as_ref().and_then(Choice::describe_mix) {
                Some(mix) => format!("{loss}, and the volume's consistency, because {mix}"),
                None => loss,
            }),
            mixed_stripes: choice.as_ref().map(Choice::mixed_stripes).unwrap_or_default(),
        }
    };
    Ok(Recovery {
        volume: name.to_owned(),
        needed: stripe.is_lost(),
        reason: match stripes
            .iter()
            .filter(|it| it.is_lost() && record.id.volume().is_striped())
            .count()
        {
            0 => verdict.reason().to_owned(),
            count => format!(
                "a recovery is needed on {count} of its {} stripes, and these are the replicas of stripe {}: {}",
                record.id.volume().stripe_count(),
                record.id.place().index,
                verdict.reason()
            ),
        },
        // Neither of two histories contains the other, so only the operator can choose.
        best: data_loss::best(copies)
            .filter(|_| !stripe.has_diverged())
            .map(|best| best.at.replica.to_string()),
        replicas: copies.iter().map(shown).collect(),
    })
}

/// Surveys all stripes of a volume, of which there is at least one.
async fn survey_stripes(context: &NodeContext, name: &str) -> Result<Vec<StripeSurvey>, ErrorBody> {
    let volume = errors::volume(&context.cluster, name)?;
    let stripes = volume.stripes().collect();
    Ok(survey(context, stripes).await)
}

/// Recovers the lost stripes from the [`survivors`] that `recover` names. If there are two
/// histories, it recovers each diverged stripe with the history of that replica instead.
async fn recover_stripes(
    context: &NodeContext,
    name: &str,
    expect: &Expect,
    mut recover: RecoverVolume,
) -> Result<String, ErrorBody> {
    errors::catch_up(&context.cluster).await?;
    let volume = errors::volume(&context.cluster, name)?;
    let has_stopped = Box::pin(serving::stop(context, name, expect, &mut recover)).await?;
    // The stop has checked the preconditions, and has then changed the epoch.
    let expect = &if has_stopped { Expect::default() } else { expect.clone() };
    if !volume.id.is_striped() {
        return recover_one(context, volume.id.first_stripe(), expect, &recover.from).await;
    }
    let stripes = survey_stripes(context, name).await?;
    let shown = shown_stripe(&stripes);
    let (kept, mix) = if shown.has_diverged() {
        preconditions::check_id(&volume, expect)?;
        preconditions::compare(&context.cluster, &volume, expect)?;
        let choice = choose_history(&context.cluster, &stripes, &recover)?;
        let marked = propose_all(&context.cluster, divergence_marks(&stripes)).await;
        marked.map_err(|error| errors::refused(&context.cluster, error))?;
        let mix = choice.describe_mix();
        (choice.kept, mix)
    } else {
        (survivors(&stripes, &recover.from), None)
    };
    if kept.is_empty() {
        return recover_one(context, shown.record.id, expect, &recover.from).await;
    }
    let are_some_left = stripes.iter().filter(|it| it.is_lost()).count() > kept.len();
    // The first recovery changes the epoch and the attachment, so only it has the preconditions.
    let (mut expect, mut notices) = (expect.clone(), Vec::new());
    for (stripe, copy) in kept {
        let (id, from) = (stripe.record.id, copy.at.replica.to_string());
        match recover_one(context, id, &std::mem::take(&mut expect), &from).await {
            Ok(notice) => notices.push(format!("stripe {}: {notice}", id.place().index)),
            Err(error) if notices.is_empty() => return Err(error),
            Err(mut error) => {
                notices.push(format!("stripe {} failed: {}", id.place().index, error.message));
                error.message = notices.join("; ");
                return Err(error);
            }
        }
    }
    if let Some(mix) = mix {
        context.cluster.events.record(format!("volume {name}: {mix}"));
        notices.push(mix);
    }
    notices.push(
        "the stripes may have lost different writes, so check the volume's file system".to_owned(),
    );
    notices.extend(are_some_left.then(|| {
        format!(
            "further stripes need a recovery, so run `{recover}` again",
            recover = advice::recover(&name)
        )
    }));
    Ok(notices.join("; "))
}

/// Returns the requested choice, unless it mixes the histories in a way that was not accepted.
fn choose_history<'a>(
    cluster: &Cluster,
    stripes: &'a [StripeSurvey],
    recover: &RecoverVolume,
) -> Result<Choice<'a>, ErrorBody> {
    let shown = shown_stripe(stripes);
    let surveyed = (&shown.verdict, shown.copies.as_slice());
    let named = choose(cluster, EngineActivity::Idle, surveyed, &recover.from)?;
    let choice = Choice::of(stripes, shown, named);
    let mixed = choice.mixed_stripes();
    let is_accepted = mixed.iter().all(|it| recover.accept_mixed_stripes.contains(it));
    if let Some(mix) = choice.describe_mix().filter(|_| !is_accepted) {
        let message = format!("nothing was done, because with this choice {mix}");
        let remedy = format!(
            "a mix of histories can corrupt a file system: choose the other history, restore a \
             backup, or add --accept-mixed-stripes {}",
            histories::list(&mixed)
        );
        return Err(ErrorBody::new(ErrorCode::Conflict, message, remedy));
    }
    // A stripe that cannot be recovered must fail the choice before any other has changed.
    let catalogue = cluster.catalogue();
    for (stripe, kept) in &choice.kept {
        let steps = catalogue.recovery_steps(stripe.record.id, kept.at, HistoryId::random());
        steps.map_err(|rejected| impossible(cluster, kept, rejected))?;
    }
    Ok(choice)
}

/// The commands that mark every diverged replica. The stripes are recovered one by one, and the
/// marks keep engines from starting before the last one, even if the request is interrupted.
fn divergence_marks(stripes: &[StripeSurvey]) -> Vec<Command> {
    let mut marks = Vec::new();
    for StripeSurvey { record, epoch, copies, .. } in stripes {
        for replica in copies.iter().filter(|it| it.has_diverged()).map(|it| it.at.replica) {
            let mark = ProgressChange::Diverged { stripe: record.id, epoch: *epoch, replica };
            marks.push(Command::Progress(mark));
        }
    }
    marks
}

/// Recovers a volume from one replica. Returns a notice that describes the possible data loss.
///
/// The views of its snapshots are on the same disks, and have lost their quorums too. Those of backups
/// and drills are hidden from the operator. A view has no writes of its own to lose.
pub(super) async fn recover(
    context: &NodeContext,
    name: &str,
    expect: &Expect,
    recover: RecoverVolume,
) -> Result<String, ErrorBody> {
    if !recover.accept_data_loss || recover.from.is_empty() {
        let message = "nothing was done: recovery may lose data, and the request did not accept that or \
             did not name a replica";
        let remedy = "review the remaining replicas (holdfast volume recover), then set accept_data_loss and from";
        return Err(ErrorBody::new(ErrorCode::Invalid, message, remedy));
    }
    let mut notice = Box::pin(recover_stripes(context, name, expect, recover)).await?;
    snapshots::wait_for_check(context, errors::volume(&context.cluster, name)?.id).await;
    let catalogue = context.cluster.catalogue();
    let source = catalogue.find_volume(name).into_iter();
    let snapshots = source.flat_map(|volume| catalogue.snapshots_of(volume.id));
    let views: Vec<_> = snapshots.filter_map(|it| catalogue.snapshot_view_of(it.id)).collect();
    for view in views {
        if let Err(error) = recover_view(context, view.name.as_str()).await {
            notice += &format!(
                "; the snapshot {0} cannot be read yet ({1}), so run `{2}`, \
                 or cancel its backup or drill",
                view.name,
                error.message,
                advice::recover(&view.name)
            );
        }
    }
    Ok(notice)
}

async fn recover_view(context: &NodeContext, name: &str) -> Result<(), ErrorBody> {
    for _ in errors::volume(&context.cluster, name)?.id.stripes() {
        let Recovery { needed, best, reason, .. } = show(context, name).await?;
        if !needed {
            return Ok(());
        }
        let from = best.ok_or_else(|| ErrorBody::new(ErrorCode::Conflict, reason, ""))?;
        let recover = RecoverVolume { accept_data_loss: true, from, ..RecoverVolume::default() };
        Box::pin(recover_stripes(context, name, &Expect::default(), recover)).await?;
    }
    Ok(())
}

async fn recover_one(
    context: &NodeContext,
    id: StripeId,
    expect: &Expect,
    from: &str,
) -> Result<String, ErrorBody> {
    errors::require_level(&context.cluster, holdfast_meta::FeatureLevel::V2).await?;
    let history = HistoryId::random();
    let (mut attempts, check_until) = (0, Instant::now() + CHECK_MAX);
    loop {
        let barrier = context.cluster.meta.read_barrier(PROPOSE_MAX).await;
        barrier.map_err(|error| errors::refused(&context.cluster, error))?;
        // The commands are rejected if the volume changes after this version of the catalogue.
        let catalogue = context.cluster.catalogue();
        let stripe =
            catalogue.stripe(id).ok_or_else(|| errors::no_volume(&id.volume().to_string()))?;
        let name = stripe.volume.shown_name();
        preconditions::check_id(stripe.volume, expect)?;
        preconditions::compare(&context.cluster, stripe.volume, expect)?;
        let StripeSurvey { verdict, copies, .. } = survey(context, vec![stripe]).await.remove(0);
        let engine = engine(&context.cluster, stripe).await;
        let kept = choose(&context.cluster, engine, (&verdict, &copies), from)?;
        let blocks = check_blocks(&context.cluster, stripe, kept, check_until).await;
        // The last usable replica is better than none. A read of its bad block fails.
        let is_other = |it: &SurvivingReplica| it.at != kept.at && it.recoverable().is_some();
        if let Blocks::Corrupt(block) = blocks
            && copies.iter().any(is_other)
        {
            let message = format!(
                "the replica on {} had not caught up, and its block {block} fails its checksum",
                kept.node
            );
            let remedy = "recover from another replica, or restore a backup";
            return Err(ErrorBody::new(ErrorCode::Conflict, message, remedy));
        }
        let steps = catalogue.recovery_steps(stripe.id, kept.at, history);
        let steps = steps.map_err(|rejected| impossible(&context.cluster, kept, rejected))?;
        attempts += 1;
        match propose_all(&context.cluster, steps).await {
            Ok(()) => {
                let summary = describe(kept, &copies);
                context.cluster.events.record_for(
                    id,
                    format!("volume {name}: recovered with possible data loss; {summary}"),
                );
                tracing::warn!(volume = %stripe.id, name, replica = %kept.at.replica, %history, "volume recovered with possible data loss; {summary}");
                let begun = wait_for_new_history(&context.cluster, stripe, &kept.at, history).await;
                let mut notice = summary;
                snapshots::check_after_recovery(context, stripe.id, &kept.at).await;
                if catalogue.snapshots_of(stripe.volume.id).next().is_some() {
                    notice += "; snapshots that this replica does not have are lost too (see `holdfast events`)";
                }
                match blocks {
                    Blocks::Intact => {}
                    Blocks::Unchecked => {
                        notice += "; not all of its blocks could be checked, so run `holdfast replica verify`";
                    }
                    Blocks::Corrupt(block) => {
                        notice += &format!(
                            "; its block {block} fails its checksum, and later blocks may too"
                        );
                    }
                }
                if !begun {
                    notice += "; its node has not applied the recovery yet";
                }
                if let EngineActivity::Silent(node) = engine {
                    let node = name_of(&context.cluster, node);
                    notice += &format!(
                        "; {node}, where it is attached, does not answer: attach it elsewhere"
                    );
                }
                return Ok(notice);
            }
            // The epoch or the replica set has changed, so the survey may be stale and is repeated.
            Err(ProposeError::Rejected(
                Rejected::EpochMoved { .. } | Rejected::GenerationMoved { .. },
            )) if attempts < ATTEMPTS_MAX => {}
            Err(error) => return Err(errors::refused(&context.cluster, error)),
        }
    }
}

/// The result of reading a replica.
#[derive(Clone, Copy)]
enum Blocks {
    Intact,
    /// The replica could not be read completely in time.
    Unchecked,
    /// This is the first block that fails its checksum.
    Corrupt(u64),
}

/// Reads a replica that has left the replica set. Releases before 0.7 reset a replica without
/// marking it as incomplete, so only its blocks can tell.
async fn check_blocks(
    cluster: &Cluster,
    stripe: StripeRef<'_>,
    kept: &SurvivingReplica,
    until: Instant,
) -> Blocks {
    // A replica that was reset votes again only after it has caught up.
    let Some(found) = kept.found.as_ref().ok().filter(|_| !kept.voter) else {
        return Blocks::Intact;
    };
    let slots = stripe.volume.size_bytes.div_ceil(SLOT_BYTES as u64);
    for from in (0..slots).step_by(DIGEST_SLOTS as usize).map(SlotNo::new) {
        let (replica, at, count) = (kept.at.replica, found.commit, DIGEST_SLOTS);
        let query = PeerQuery::Digest { volume: stripe.id, replica, at, from, count };
        match timeout_at(until.into(), cluster.query(kept.at.node, query, CHECK_MAX)).await {
            Ok(Ok(PeerResponse::Digest(_))) => {}
            Ok(Ok(PeerResponse::Corrupt(block))) => return Blocks::Corrupt(block),
            _ => return Blocks::Unchecked,
        }
    }
    Blocks::Intact
}

async fn propose_all(cluster: &Cluster, commands: Vec<Command>) -> Result<(), ProposeError> {
    for command in commands {
        cluster.propose(command).await?;
    }
    Ok(())
}

fn impossible(cluster: &Cluster, kept: &SurvivingReplica, rejected: Rejected) -> ErrorBody {
    match rejected {
        Rejected::Members(cause) if !kept.listed => ErrorBody::new(
            ErrorCode::Conflict,
            format!(
                "the replica on {} cannot be added back to the replica set: {cause}",
                kept.node
            ),
            "move its disk to a node that has no replica of the volume (holdfast disk add --take-over)",
        ),
        other => errors::refused(cluster, ProposeError::Rejected(other)),
    }
}

/// Returns the replica that `from` names, if recovery is necessary and that replica is usable.
fn choose<'a>(
    cluster: &Cluster,
    engine: EngineActivity,
    (verdict, copies): (&LossVerdict, &'a [SurvivingReplica]),
    from: &str,
) -> Result<&'a SurvivingReplica, ErrorBody> {
    let conflict =
        |message: String, remedy: &str| Err(ErrorBody::new(ErrorCode::Conflict, message, remedy));
    if let EngineActivity::Serves(node) = engine
        && !copies.iter().any(SurvivingReplica::has_diverged)
    {
        let node = name_of(cluster, node);
        return conflict(format!("the volume is served on {node}: nothing is lost"), "");
    }
    if let LossVerdict::Intact(reason) = verdict {
        return conflict(
            reason.clone(),
            "attach it (holdfast volume attach), or see why it is not served (holdfast volume show)",
        );
    }
    let kept = data_loss::named(copies, from).map_err(|cause| {
        ErrorBody::new(ErrorCode::NotFound, cause.to_string(), "see `holdfast volume recover`")
    })?;
    match &kept.found {
        Err(error) => conflict(
            format!("the state of the replica on {} is unknown: {error}", kept.node),
            "start its node, or recover from another replica",
        ),
        Ok(_) if kept.recoverable().is_none() => conflict(
            format!(
                "the replica on {} was being rebuilt, so its blocks are not consistent with each other",
                kept.node
            ),
            "recover from another replica, or restore a backup",
        ),
        Ok(_) => Ok(kept),
    }
}

/// The observed state of a volume's engine.
#[derive(Clone, Copy)]
enum EngineActivity {
    /// The volume has no engine, or its engine cannot serve.
    Idle,
    /// The engine serves clients on this node.
    Serves(NodeId),
    /// The node that should run the engine does not respond.
    Silent(NodeId),
}

async fn engine(cluster: &Cluster, stripe: StripeRef<'_>) -> EngineActivity {
    let Some(node) = cluster.catalogue().engine_node(stripe.volume) else {
        return EngineActivity::Idle;
    };
    match cluster.volume_report(node, stripe.volume.id).await {
        Err(_) => EngineActivity::Silent(node),
        Ok(report) => {
            // An engine that has lost its quorum still reports `serving` while it waits.
            let waits = report.waiting.iter().any(|(waits, _)| *waits == stripe.id);
            let serving = report.engine(stripe.id).is_some_and(|engine| engine.serving);
            if serving && !waits { EngineActivity::Serves(node) } else { EngineActivity::Idle }
        }
    }
}

fn describe(kept: &SurvivingReplica, copies: &[SurvivingReplica]) -> String {
    let recovered_end = kept.found.as_ref().map(|found| found.recoverable).unwrap_or_default();
    let (lsn, epoch) = (recovered_end.lsn, recovered_end.epoch);
    let mut summary = format!(
        "the volume continues from the replica on {}, at LSN {lsn} of epoch {epoch}",
        kept.node
    );
    let better = data_loss::best(copies)
        .filter(|best| best.has_diverged() == kept.has_diverged())
        .filter(|best| best.found.as_ref().is_ok_and(|found| found.recoverable > recovered_end));
    if let Some(better) = better {
        summary += &format!(", although the replica on {} was more up to date", better.node);
    }
    summary
}

/// Waits until the replica has persisted the new history. Returns `false` on timeout.
async fn wait_for_new_history(
    cluster: &Cluster,
    stripe: StripeRef<'_>,
    at: &holdfast_meta::ReplicaMember,
    history: HistoryId,
) -> bool {
    let began = Instant::now();
    while began.elapsed() < BEGIN_MAX {
        let found = cluster.surviving_state(at.node, stripe.id, at.replica).await;
        if found.is_ok_and(|found| found.history == history) {
            return true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}
