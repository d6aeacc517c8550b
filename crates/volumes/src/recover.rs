//! Last-resort recovery: reports a volume's surviving replicas, and recovers it from one of them.
//!
//! A recovery has three stages. Each observes the replicas, asks `plan` for its commands, and
//! proposes them:
//!
//! 1. If the volume has two histories and still serves the chosen one, its engine is stopped.
//! 2. Each stripe that needs a recovery gets a source replica.
//! 3. Those stripes, one by one, start a new history from their sources.

mod data_loss;
mod histories;
mod observe;
pub mod orphans;
mod plan;
mod refusal;
mod report;
mod selection;
mod snapshots;
mod survey;

use holdfast_api::types::{ApiResult, ErrorBody, ErrorCode, Expect, RecoverVolume, Recovery};
use holdfast_cluster::{
    Cluster,
    api::{errors, preconditions},
    runner::Retry,
};
use holdfast_meta::{FeatureLevel, ProposeError, Rejected, ReplicaMember};
use holdfast_types::{HistoryId, StripeId, VolumeId, advice};
use refusal::Refusal;
use std::{
    mem::take,
    time::{Duration, Instant},
};
use survey::Facts;

/// The maximum number of attempts if the volume changes between the survey and the proposal.
const ATTEMPTS_MAX: usize = 5;
/// The timeout for an engine to stop, and for a replica to persist the new history.
const APPLY_MAX: Duration = Duration::from_secs(20);
/// How long a recovery may read a replica, which leaves time for the rest of the request.
const CHECK_MAX: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The dry run: reports a volume's surviving replicas, and what a recovery from each would lose.
pub async fn show(cluster: &Cluster, name: &str) -> ApiResult<Recovery> {
    let catalogue = cluster.catalogue();
    let volume = errors::volume(cluster, name)?;
    let stripes = observe::stripes(cluster, &catalogue, volume.stripes().collect()).await;
    Ok(report::choices(name, &stripes))
}

/// Recovers a volume from one replica. Returns a notice that describes the possible data loss.
///
/// The views of its snapshots are on the same disks, and have lost their quorums too. Those of backups
/// and drills are hidden from the operator. A view has no writes of its own to lose.
pub async fn recover(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    request: RecoverVolume,
) -> ApiResult<String> {
    plan::check_consent(&request).map_err(|it| it.into_error(cluster))?;
    let mut notice = Box::pin(recover_volume(cluster, name, expect.clone(), request)).await?;
    snapshots::wait_for_check(cluster, errors::volume(cluster, name)?.id).await;
    let catalogue = cluster.catalogue();
    let source = catalogue.find_volume(name).into_iter();
    let snapshots = source.flat_map(|volume| catalogue.snapshots_of(volume.id));
    let views: Vec<_> = snapshots.filter_map(|it| catalogue.snapshot_view_of(it.id)).collect();
    for view in views {
        if let Err(error) = recover_view(cluster, view.name.as_str()).await {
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

async fn recover_view(cluster: &Cluster, name: &str) -> ApiResult<()> {
    for _ in errors::volume(cluster, name)?.id.stripes() {
        let Recovery { needed, best, reason, .. } = show(cluster, name).await?;
        if !needed {
            return Ok(());
        }
        let from = best.ok_or_else(|| ErrorBody::new(ErrorCode::Conflict, reason, ""))?;
        let recover = RecoverVolume { accept_data_loss: true, from, ..RecoverVolume::default() };
        Box::pin(recover_volume(cluster, name, Expect::default(), recover)).await?;
    }
    Ok(())
}

/// Runs the three stages. The first change moves the epoch, so only that one has the preconditions.
async fn recover_volume(
    cluster: &Cluster,
    name: &str,
    mut expect: Expect,
    mut request: RecoverVolume,
) -> ApiResult<String> {
    let refused = |refusal: Refusal| refusal.into_error(cluster);
    errors::catch_up(cluster).await?;
    let id = errors::volume(cluster, name)?.id;
    errors::require_level(cluster, FeatureLevel::V2).await?;

    let mut facts = current_facts(cluster, id, None, &expect).await?;
    if let Some(stop) = plan::stop_engine(&facts, &request).map_err(refused)? {
        stop_engine(cluster, id, stop).await?;
        expect = Expect::default();
        facts = current_facts(cluster, id, None, &expect).await?;
        request.from = plan::source_after_stop(&facts, &request.from);
    }

    let plan = plan::sources(&facts, &request).map_err(refused)?;
    cluster.propose_all(plan.marks).await.map_err(|error| errors::refused(cluster, error))?;
    if !id.is_striped() {
        return recover_stripe(cluster, id.first_stripe(), &request.from, &expect, Some(facts))
            .await;
    }

    let mut notices = Vec::new();
    for (stripe, replica) in plan.sources {
        let index = stripe.place().index;
        match recover_stripe(cluster, stripe, &replica.to_string(), &take(&mut expect), None).await
        {
            Ok(notice) => notices.push(format!("stripe {index}: {notice}")),
            Err(error) if notices.is_empty() => return Err(error),
            Err(mut error) => {
                error.message =
                    format!("{}; stripe {index} failed: {}", notices.join("; "), error.message);
                return Err(error);
            }
        }
    }
    if let Some(mix) = &plan.mix {
        cluster.events.record(format!("volume {name}: {mix}"));
    }
    notices.extend(report::about_stripes(name, plan.mix, plan.leaves_lost_stripes));
    Ok(notices.join("; "))
}

/// Checks the preconditions against a current catalogue, and observes one stripe or all.
async fn current_facts(
    cluster: &Cluster,
    id: VolumeId,
    only: Option<StripeId>,
    expect: &Expect,
) -> ApiResult<Facts> {
    errors::catch_up(cluster).await?;
    let catalogue = cluster.catalogue();
    let volume = catalogue.volume(id).ok_or_else(|| errors::no_volume(&id.to_string()))?;
    preconditions::check(cluster, volume, expect)?;
    Ok(Box::pin(observe::facts(cluster, &catalogue, volume, only)).await)
}

async fn stop_engine(cluster: &Cluster, id: VolumeId, stop: plan::Stop) -> ApiResult<()> {
    cluster.propose_all(stop.commands).await.map_err(|error| errors::refused(cluster, error))?;
    let has_stopped = || async move {
        let report = cluster.volume_report(stop.node, id).await.ok()?;
        plan::has_stopped(&report, id).then_some(())
    };
    let stopped = Retry::every(POLL_INTERVAL).within(APPLY_MAX).until(has_stopped).await;
    stopped.ok_or_else(|| Refusal::EngineNotStopped.into_error(cluster))
}

/// Starts a new history of one stripe. The first attempt uses `observed`, if there is one.
async fn recover_stripe(
    cluster: &Cluster,
    stripe: StripeId,
    from: &str,
    expect: &Expect,
    mut observed: Option<Facts>,
) -> ApiResult<String> {
    let refused = |refusal: Refusal| refusal.into_error(cluster);
    let (history, check_until) = (HistoryId::random(), Instant::now() + CHECK_MAX);
    let mut attempts_left = ATTEMPTS_MAX;
    loop {
        let facts = match observed.take() {
            Some(facts) => facts,
            None => current_facts(cluster, stripe.volume(), Some(stripe), expect).await?,
        };
        let survey = &facts.stripes[0];
        let source = plan::source(&facts, survey, from).map_err(refused)?;
        let blocks = observe::blocks(cluster, &facts, stripe, source, check_until).await;
        let commands =
            plan::new_history(&facts, survey, source, blocks, history).map_err(refused)?;
        attempts_left -= 1;
        match cluster.propose_all(commands).await {
            Ok(()) => {
                let summary = report::summary(source, &survey.copies);
                let is_applied =
                    finish(cluster, &facts, stripe, (source.at, history), &summary).await;
                return Ok(report::notice(&facts, summary, blocks, is_applied));
            }
            // The epoch or the replica set has changed, so the survey may be stale and is repeated.
            Err(ProposeError::Rejected(
                Rejected::EpochMoved { .. } | Rejected::GenerationMoved { .. },
            )) if attempts_left > 0 => {}
            Err(error) => return Err(errors::refused(cluster, error)),
        }
    }
}

/// Records a committed recovery, and waits for its source to persist it. Returns whether it has.
async fn finish(
    cluster: &Cluster,
    facts: &Facts,
    stripe: StripeId,
    (source, history): (ReplicaMember, HistoryId),
    summary: &str,
) -> bool {
    let name = facts.volume.shown_name();
    let event = format!("volume {name}: recovered with possible data loss; {summary}");
    cluster.events.record_for(stripe, event);
    tracing::warn!(volume = %stripe, name, replica = %source.replica, %history, "volume recovered with possible data loss; {summary}");
    let has_history = || async move {
        let found = cluster.surviving_state(source.node, stripe, source.replica).await.ok()?;
        (found.history == history).then_some(())
    };
    let applied = Retry::every(POLL_INTERVAL).within(APPLY_MAX).until(has_history).await;
    snapshots::check_after_recovery(cluster, stripe, &source).await;
    applied.is_some()
}
