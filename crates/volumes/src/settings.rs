//! Changes a volume's settings. Every route that changes one comes here (ADR 0126).

pub(crate) mod plan;

use crate::{
    creation::Refusal,
    growth::{self, Change, Growth},
    provisioning,
};
use holdfast_api::types::{ApiResult, Expect, VolumePatch};
use holdfast_cluster::{
    Cluster,
    api::{errors, preconditions},
};
use holdfast_meta::{Command, SettingsPatch, Volume};
pub use plan::Plan;

/// Changes the settings that differ, and returns the plan that it has applied.
pub async fn change(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    wanted: &VolumePatch,
) -> ApiResult<Plan> {
    let plan = observe_and_plan(cluster, name, expect, wanted).await?;
    let (volume, entry) = (plan.before.clone(), plan.entry.clone());
    if plan.patch.reserve == Some(true) {
        let growth = Growth { volume, expect: expect.clone(), change: Change::Settings(entry) };
        Box::pin(growth.run(cluster)).await?;
    } else {
        apply(cluster, &plan.after, expect, entry).await?;
    }
    Ok(plan)
}

/// The dry run of [`change`].
pub async fn rehearse(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    wanted: &VolumePatch,
) -> ApiResult<Plan> {
    let plan = observe_and_plan(cluster, name, expect, wanted).await?;
    if !lower(cluster, &plan.after, plan.entry.clone()).await?.is_empty() {
        preconditions::compare(cluster, &plan.after, expect)?;
    }
    if plan.patch.reserve == Some(true) && !growth::could_reserve(cluster, &plan.after).await {
        return Err(Refusal::Reservation(plan.after.name).answer(cluster));
    }
    Ok(plan)
}

async fn observe_and_plan(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    wanted: &VolumePatch,
) -> ApiResult<Plan> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    plan::plan(&cluster.catalogue(), &volume, wanted).map_err(|refusal| refusal.answer(cluster))
}

/// Proposes `patch`, which is one log entry from feature level 9 on.
pub async fn apply(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
    patch: SettingsPatch,
) -> ApiResult<()> {
    for command in lower(cluster, volume, patch).await? {
        provisioning::claim_and_propose(cluster, volume, expect, command).await?;
    }
    Ok(())
}

/// The entries for `patch`. It fails unless the cluster accepts all of them, so that no change stops
/// halfway for that reason.
async fn lower(
    cluster: &Cluster,
    volume: &Volume,
    patch: SettingsPatch,
) -> ApiResult<Vec<Command>> {
    if patch == SettingsPatch::default() {
        return Ok(Vec::new());
    }
    let change = Command::ChangeSettings { volume: volume.id, patch: Box::new(patch) };
    let commands = change.lower(cluster.meta.feature_level());
    if let Some(level) = commands.iter().map(Command::minimum_level).max() {
        errors::require_level(cluster, level).await?;
    }
    Ok(commands)
}
