//! Completes the status of one volume with its clients, rebuilds and scrubs.

use crate::{diagnostics::api::ask, view::rebuild_progress};
use holdfast_api::types::{ClientStatus, ScrubStatus, ThrottledTime, VolumeStatus};
use holdfast_cluster::{
    Cluster, REPORT_MAX, name_of,
    peer::{ClientReport, DiagnosticsQuery, DiagnosticsResponse, ScrubRecord},
};
use holdfast_local::clock::now_s;
use holdfast_volumes::scrub::scrubbing_node;

/// Adds up the scrubs of a volume's stripes.
fn scrub_status(stripes: &[ScrubRecord]) -> Option<ScrubStatus> {
    let sum = |field: fn(&ScrubRecord) -> u64| stripes.iter().map(field).sum::<u64>();
    let (at_s, blocks) = (stripes.iter().map(|it| it.at_s).min()?, sum(|it| it.blocks));
    let percent = sum(|it| it.percent.unwrap_or(100).into()) / stripes.len() as u64;
    let pending = stripes.iter().filter(|it| it.percent.is_some());
    let awaits_first_result = pending.map(|it| it.blocks).max() == Some(0);
    Some(ScrubStatus {
        percent: stripes.iter().any(|it| it.percent.is_some()).then_some(percent as u8),
        age_s: (blocks > 0 && !awaits_first_result).then(|| now_s().saturating_sub(at_s)),
        blocks,
        mended: sum(|it| it.repaired),
        different: sum(|it| it.different),
    })
}

/// Adds live information about a volume's clients and replicas, from the nodes that serve it.
pub async fn with_usage(cluster: &Cluster, name: &str, mut volume: VolumeStatus) -> VolumeStatus {
    let catalogue = cluster.catalogue();
    let Some(known) = catalogue.find_volume(name) else { return volume };
    let mut scrubs: Vec<Option<ScrubRecord>> = Vec::new();
    for stripe in known.stripes() {
        rebuild_progress::add(cluster, stripe, &mut volume.replicas).await;
        // The sum needs every answer, so a silent node is not awaited again for each stripe.
        let has_failed = matches!(scrubs.last(), Some(None));
        if let Some(reader) = scrubbing_node(&catalogue, stripe).filter(|_| !has_failed) {
            scrubs.push(cluster.scrub_progress(reader, stripe.id, false).await.ok());
        }
    }
    volume.scrub = Option::<Vec<_>>::from_iter(scrubs).and_then(|all| scrub_status(&all));
    if let Some(attached) = known.attached {
        let id = known.id;
        let throttled = ask(cluster, attached.node, DiagnosticsQuery::Throttled(id), REPORT_MAX);
        let (usage, throttled) = tokio::join!(cluster.usage(attached.node, id), throttled);
        if let Ok(DiagnosticsResponse::Throttled(Some(time))) = throttled {
            let (limit_ms, share_ms) = (time.limit_us / 1000, time.share_us / 1000);
            volume.qos.throttled = Some(ThrottledTime { limit_ms, share_ms });
        }
        let shown = |client: ClientReport| ClientStatus {
            machine: client.machine,
            present_s: client.connected_s,
            connections: client.connections,
            through: None,
        };
        volume.clients = usage.clients.into_iter().map(shown).collect();
        for node in catalogue.relays(id) {
            let usage = cluster.usage(node, id).await;
            let at = name_of(cluster, node);
            let through = |client| ClientStatus { through: Some(at.clone()), ..shown(client) };
            volume.clients.extend(usage.clients.into_iter().map(through));
        }
        volume.notes = usage.notes;
    }
    volume
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_scrub_ends_with_its_last_stripe() {
        let empty = ScrubRecord::default();
        let done = ScrubRecord { blocks: 9, ..empty };
        let has_age = |other| scrub_status(&[done, other]).unwrap().age_s.is_some();
        assert!(!has_age(ScrubRecord { percent: Some(0), ..empty }));
        assert!(has_age(empty));
        assert!(has_age(ScrubRecord { percent: Some(0), ..done }));
        let repeated = [done, empty].map(|it| ScrubRecord { percent: Some(0), ..it });
        assert!(scrub_status(&repeated).unwrap().age_s.is_some());
    }
}
