//! Asks nodes whether they meet the needs of a change to an attachment.

use super::plan::{Delay, Need, Refusal};
use holdfast_cluster::{
    Cluster, REPORT_MAX, Scope, name_of,
    peer::{EngineReport, Topic},
    restricted_processes::DOWN_AFTER_MS,
    runner::Retry,
};
use holdfast_meta::Volume;
use holdfast_types::{NodeId, StripeId};
use std::{collections::BTreeSet, time::Duration};

/// How long a change waits for a node, which may be restarting.
const RESTART_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the first need that is not met. Later ones are not examined, because each can take seconds.
pub(super) async fn check(
    cluster: &Cluster,
    volume: &Volume,
    needs: Vec<Need>,
) -> Result<(), Refusal> {
    let (name, patience) =
        (|node| name_of(cluster, node), || Retry::every(POLL_INTERVAL).within(RESTART_MAX));
    for need in needs {
        match need {
            Need::Present(node) => {
                // Nobody can query a restricted node, so the leader says when it has last heard from it.
                let is_up = || async move {
                    let presence = cluster.meta.presence(REPORT_MAX).await;
                    presence.get(&node).is_none_or(|it| it.silent_ms < DOWN_AFTER_MS).then_some(())
                };
                patience().until(is_up).await.ok_or_else(|| Refusal::Down { node: name(node) })?;
            }
            Need::Answers(node) => {
                let answer = patience().run(|_| true, || cluster.summary(node)).await;
                answer.map_err(|cause| Refusal::Silent { node: name(node), cause })?;
            }
            Need::ReachesQuorum(node) => {
                if cluster.move_loses_quorum(volume.id, node).await {
                    let hosts: BTreeSet<_> = volume.voters().map(|it| name(it.node)).collect();
                    let (volume, hosts) = (volume.name.clone(), Vec::from_iter(hosts));
                    return Err(Refusal::NoQuorum { node: name(node), volume, hosts });
                }
            }
            Need::WorkingStores(nodes, change) => {
                let scope = Scope::disks(nodes.clone());
                let states = Box::pin(cluster.states(&scope, &[Topic::Faults])).await;
                let unfit = nodes.iter().find_map(|it| Some((name(*it), states.unfit(*it)?)));
                if let Some((node, fault)) = unfit {
                    return Err(Refusal::HungStore { node, change, fault: fault.clone() });
                }
            }
        }
    }
    Ok(())
}

/// The report of a stripe's engine on `node`, if that serves clients.
pub(crate) async fn serving_engine(
    cluster: &Cluster,
    node: NodeId,
    stripe: StripeId,
) -> Option<EngineReport> {
    let report = cluster.volume_report(node, stripe.volume()).await.ok()?;
    report.engines.into_iter().find(|it| it.stripe == stripe).filter(|it| it.serving)
}

/// Whether the node that a volume is attached to serves all its stripes.
pub(super) async fn is_served(cluster: &Cluster, volume: &Volume) -> bool {
    let catalogue = cluster.catalogue();
    let scope = volume.stripes().fold(Scope::default(), |all, it| all.with_stripe(&catalogue, it));
    let reports = cluster.reports(&scope).await;
    volume.attached.and_then(|it| reports.get(&it.node)).is_some_and(|report| {
        volume.stripes().all(|it| report.engine(it.id).is_some_and(|it| it.serving))
    })
}

/// Finds out why the move of an engine to `to` has not ended.
pub(super) async fn delay(cluster: &Cluster, volume: &Volume, to: NodeId) -> Delay {
    let from = cluster.volume(volume.id).and_then(|it| it.attached).map_or(to, |it| it.node);
    let (lagging, answer) =
        tokio::join!(cluster.lagging_among(vec![to, from]), cluster.summary(to));
    Delay { lagging, is_target_silent: answer.is_err() }
}
