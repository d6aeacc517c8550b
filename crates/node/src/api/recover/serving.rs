//! Stops a volume that serves while its current history is chosen. Its engine would otherwise
//! acknowledge writes that the chosen replica has not received.

use super::{
    BEGIN_MAX, EngineActivity, POLL_INTERVAL, choose_history, divergence_marks, engine,
    propose_all, shown_stripe, survey_stripes,
};
use crate::{
    api::{data_loss, errors, preconditions},
    context::NodeContext,
};
use holdfast_api::types::{ErrorBody, ErrorCode, Expect, RecoverVolume};
use holdfast_meta::{Command, ProgressChange};
use std::time::Instant;

/// Returns whether it has stopped the engine. `recover` then names a replica with all of its writes.
pub(super) async fn stop(
    context: &NodeContext,
    name: &str,
    expect: &Expect,
    recover: &mut RecoverVolume,
) -> Result<bool, ErrorBody> {
    let cluster = &context.cluster;
    let volume = errors::volume(cluster, name)?;
    let EngineActivity::Serves(node) = engine(cluster, volume.lowest_stripe()).await else {
        return Ok(false);
    };
    let stripes = survey_stripes(context, name).await?;
    let shown = shown_stripe(&stripes);
    let is_current = data_loss::named(&shown.copies, &recover.from)
        .is_ok_and(|it| it.listed && !it.has_diverged());
    if !shown.has_diverged() || !is_current {
        return Ok(false);
    }
    preconditions::check_id(&volume, expect)?;
    preconditions::compare(cluster, &volume, expect)?;
    choose_history(cluster, &stripes, recover)?;
    // The marks keep further engines from starting, and the later epoch ends the running one.
    let (mut steps, last) = (divergence_marks(&stripes), shown.epoch.next());
    steps.push(Command::Progress(ProgressChange::SkipEpochs { volume: volume.id, node, last }));
    propose_all(cluster, steps).await.map_err(|error| errors::refused(cluster, error))?;
    let deadline = Instant::now() + BEGIN_MAX;
    loop {
        let report = cluster.volume_report(node, volume.id).await;
        if report.is_ok_and(|report| {
            report.waiting.iter().any(|(id, _)| id.volume() == volume.id)
                && volume.id.stripes().all(|id| report.engine(id).is_none_or(|it| !it.serving))
        }) {
            break;
        }
        if Instant::now() >= deadline {
            let message = "no history was chosen, because the volume's engine has not stopped yet";
            return Err(ErrorBody::new(ErrorCode::Conflict, message, "repeat the command"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    errors::catch_up(cluster).await?;
    let stripes = survey_stripes(context, name).await?;
    let copies = &shown_stripe(&stripes).copies;
    let current = copies.iter().filter(|it| it.voter && !it.has_diverged());
    if let Some(best) = current.max_by_key(|it| it.recoverable())
        && data_loss::named(copies, &recover.from)
            .is_ok_and(|it| it.recoverable() < best.recoverable())
    {
        recover.from = best.at.replica.to_string();
    }
    Ok(true)
}
