//! Adds to the error of a request the faults of the parts that its operation depends on. A handler
//! sees only a timeout or a refused connection, whereas the diagnosis knows which part is sick.

use crate::{context::HealthContext, view::stale_reason};
use holdfast_api::{
    NamedObjects,
    operation::Dependency,
    types::{Cause, Condition, ErrorBody, ErrorCode, Reason, Role},
};
use holdfast_meta::Catalogue;
use holdfast_types::mutant::{Mutant, active_in_process};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::timeout;

/// The wait for the conditions. It allows for two rounds of queries to a silent node.
const DIAGNOSIS_MAX: Duration = Duration::from_secs(5);
/// The most faults that an error names, the worst first.
const NAMED_MAX: usize = 3;

impl HealthContext {
    pub async fn with_faults(
        self: &Arc<Self>,
        mut error: ErrorBody,
        dependencies: &[Dependency],
        named: NamedObjects,
        role: Role,
    ) -> ErrorBody {
        let cluster = &self.cluster;
        // An operation that needs the metadata group has read the current catalogue.
        if error.code == ErrorCode::NotFound
            && !dependencies.contains(&Dependency::Metadata)
            && (cluster.is_store_hung() || stale_reason(&cluster.meta.status()).is_some())
        {
            error.message += " (this node's catalogue may be out of date)";
        }
        // Other callers share the survey, so it has a task that the timeout does not cancel.
        if !dependencies.is_empty()
            && may_follow_from_fault(&error)
            && let Ok(Ok(health)) =
                timeout(DIAGNOSIS_MAX, tokio::spawn(self.cluster_health())).await
        {
            let nodes = nodes_of(&cluster.catalogue(), &named, &cluster.me.name);
            let faults = select(health.conditions.iter(), dependencies, role, &nodes);
            if !faults.is_empty() && !active_in_process(Mutant::FaultUnnamed) {
                error.message += &format!(" (possible cause: {})", faults.join(". "));
            }
        }
        error
    }
}

/// The nodes that a request involves, or none if it concerns the whole cluster.
fn nodes_of(catalogue: &Catalogue, named: &NamedObjects, asked: &str) -> BTreeSet<String> {
    let volume = named.volume.as_deref().and_then(|it| catalogue.find_volume(it));
    let of_volume = volume.into_iter().flat_map(|it| {
        let replicas = it.stripes.iter().flat_map(|stripe| stripe.set.all()).map(|it| it.node);
        replicas.chain(it.serving_nodes()).chain(catalogue.users(it).into_keys())
    });
    let names = of_volume.filter_map(|it| catalogue.node(it)).map(|it| it.name.clone());
    let mut nodes: BTreeSet<_> = names.chain(named.node.clone()).collect();
    nodes.extend((!nodes.is_empty()).then(|| asked.to_owned()));
    nodes
}

/// The faults of the request's own `nodes` come first. Others are named only if there are none, or if
/// the operation needs further nodes.
fn select<'a>(
    conditions: impl Iterator<Item = &'a Condition>,
    dependencies: &[Dependency],
    role: Role,
    nodes: &BTreeSet<String>,
) -> Vec<String> {
    let faults = conditions.filter(|it| is_named(it, dependencies, role));
    let (mut named, others): (Vec<_>, Vec<_>) =
        faults.partition(|it| it.node.as_ref().is_some_and(|node| nodes.contains(node)));
    let needs_more =
        dependencies.iter().any(|it| matches!(it, Dependency::Space | Dependency::AllNodes));
    if named.is_empty() || needs_more {
        named.extend(others);
    }
    named.into_iter().take(NAMED_MAX).map(describe).collect()
}

/// The summary of a metadata fault leaves its reason to the evidence.
fn describe(condition: &Condition) -> String {
    let summary = condition.summary.trim_end_matches('.');
    match condition.evidence.first().filter(|_| condition.cause == Cause::MetadataQuorum) {
        Some(reason) => format!("{summary}: {}", reason.value),
        None => summary.to_owned(),
    }
}

fn may_follow_from_fault(error: &ErrorBody) -> bool {
    matches!(error.code, ErrorCode::Unavailable | ErrorCode::Timeout)
        || matches!(
            error.reason,
            Reason::NoPlace | Reason::NoSpace | Reason::InProgress | Reason::Overtaken
        )
}

fn is_named(condition: &Condition, dependencies: &[Dependency], role: Role) -> bool {
    condition.is_problem()
        && !condition.symptom
        && condition.node.is_some()
        && (role != Role::User || condition.cause.is_shown_to_users())
        && dependencies.iter().any(|it| can_break(condition.cause, *it))
}

/// The errors of keys and targets have their causes already.
fn can_break(cause: Cause, dependency: Dependency) -> bool {
    use Dependency::{Disk, Key, Quorum, Replica, Space, Successor, Target};
    match cause {
        Cause::NodeDown | Cause::NetworkPartition | Cause::MetadataQuorum | Cause::Dependency => {
            !matches!(dependency, Key | Target)
        }
        Cause::DiskFailed | Cause::DiskFull | Cause::SlowDisk => {
            matches!(dependency, Quorum | Replica | Space | Disk | Successor)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(cause: &str, node: &str) -> Condition {
        serde_json::from_value(serde_json::json!({
            "cause": cause, "severity": "warning", "node": node,
            "summary": node, "remedy": "", "evidence": [], "volumes": [],
        }))
        .unwrap()
    }

    #[test]
    fn the_faults_of_other_nodes_do_not_displace_that_of_the_request() {
        let all = ["n1", "n2", "n3", "n4"].map(|node| fault("node-down", node));
        let named = |needed, node: &str| {
            select(all.iter(), &[needed], Role::Admin, &[node.to_owned()].into())
        };
        assert_eq!(named(Dependency::Quorum, "n4"), ["n4"]);
        assert_eq!(named(Dependency::Space, "n4"), ["n4", "n1", "n2"]);
        assert_eq!(named(Dependency::Metadata, "n5"), ["n1", "n2", "n3"]);
    }

    #[test]
    fn a_disk_is_named_only_to_operations_that_need_one_and_not_to_users() {
        let slow = fault("slow-disk", "n1");
        assert!(is_named(&slow, &[Dependency::Quorum], Role::Operator));
        assert!(!is_named(&slow, &[Dependency::Metadata], Role::Operator));
        assert!(!is_named(&slow, &[Dependency::Quorum], Role::User));
    }
}
