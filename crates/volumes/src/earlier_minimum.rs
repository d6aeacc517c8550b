//! Records which meaning the volumes' minimums had before an upgrade (ADR 0104).
//!
//! Releases 0.6 and 0.7 store the same data below feature level 7, so only the peers that still run
//! one of them show where the cluster comes from. Without that evidence, the full minimum applies.

use holdfast_cluster::{
    Cluster,
    runner::{Controller, Next, Schedule},
};
use holdfast_meta::{Catalogue, Command, FeatureLevel, MAJORITY_MINIMUM_TAG, TagOwner, Tags};
use holdfast_types::NodeId;
use std::time::Duration;

/// The pause after the first survey. It is short, because the next node is about to be upgraded.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// The pause doubles up to this limit, because a cluster can stay at its level for months.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Runs until the cluster has reached level 7, and no node has the tag.
pub struct EarlierMinimum(pub Cluster);

impl Controller for EarlierMinimum {
    fn schedule(&self) -> Schedule {
        Schedule::at_once().with_backoff(PAUSE_MIN, PAUSE_MAX)
    }

    async fn pass(&mut self) -> Next {
        let (cluster, catalogue) = (&self.0, self.0.catalogue());
        let mut versions = None;
        if catalogue.volumes().any(|it| catalogue.has_ambiguous_minimum(it)) {
            let reports = cluster.summaries().await;
            let version = |id| reports.get(&id).map(|it| it.version.clone()).unwrap_or_default();
            versions = Some(Vec::from_iter(catalogue.storage_nodes().map(|it| version(it.id))));
        }
        match plan(&catalogue, versions) {
            Step::Finish => return Next::Stop,
            Step::Tag => set_tag(cluster, cluster.me.id, true).await,
            Step::Untag(node) => set_tag(cluster, node, false).await,
            Step::Wait => {}
        }
        // Until the upgrade is over, no pass can settle the question.
        Next::Failed
    }
}

enum Step {
    Tag,
    Untag(NodeId),
    Wait,
    Finish,
}

/// The storage nodes' `versions` are known only while a volume's minimum is ambiguous.
fn plan(catalogue: &Catalogue, versions: Option<Vec<String>>) -> Step {
    let witness = catalogue.majority_minimum_witnesses().next();
    let is_by_majority = match versions {
        Some(all) => was_by_majority(&Vec::from_iter(all.iter().map(String::as_str))),
        None if catalogue.feature_level() < FeatureLevel::V7 => None,
        None if witness.is_none() => return Step::Finish,
        None => Some(false),
    };
    match (is_by_majority, witness) {
        (Some(true), None) => Step::Tag,
        (Some(false), Some(node)) => Step::Untag(node),
        _ => Step::Wait,
    }
}

/// Whether a majority of the minimum was enough, if the storage nodes' `versions` show that. The
/// version of a node that has not answered is empty.
fn was_by_majority(versions: &[&str]) -> Option<bool> {
    let minor = |version: &&str| version.strip_prefix("0.")?.split('.').next()?.parse::<u32>().ok();
    let minors = Vec::from_iter(versions.iter().filter_map(minor));
    if minors.contains(&7) {
        return Some(false);
    }
    (2 * minors.iter().filter(|it| **it < 7).count() > versions.len()).then_some(true)
}

async fn set_tag(cluster: &Cluster, node: NodeId, is_set: bool) {
    let tag: Tags = MAJORITY_MINIMUM_TAG.parse().into_iter().collect();
    let (add, remove) = if is_set { (tag, Tags::new()) } else { (Tags::new(), tag) };
    let command = Command::ChangeTags { owner: TagOwner::Node(node), add, remove };
    if let Err(error) = cluster.propose(command).await {
        tracing::debug!(%error, "cannot record the earlier meaning of minimums yet");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_releases_before_0_7_relaxes_the_minimum() {
        assert_eq!(was_by_majority(&["0.8.0", "0.6.0", "0.5.0"]), Some(true));
        assert_eq!(was_by_majority(&["0.8.0", "0.7.0", "0.6.0"]), Some(false));
        assert_eq!(was_by_majority(&["0.8.0", "", "0.6.0"]), None);
        assert_eq!(was_by_majority(&["0.8.0", "0.10.0", "1.0.0"]), None);
    }
}
