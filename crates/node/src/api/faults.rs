//! Adds to the error of a request the faults of the parts that its operation depends on. A handler
//! sees only a timeout or a refused connection, whereas the diagnosis knows which part is sick.

use super::{ApiService, view::stale_reason};
use holdfast_api::{
    operation::Dependency,
    types::{Cause, Condition, ErrorBody, ErrorCode, Reason, Role},
};
use holdfast_types::mutant::{Mutant, active_in_process};
use std::time::Duration;
use tokio::time::timeout;

/// The wait for the conditions. It allows for two rounds of queries to a silent node.
const DIAGNOSIS_MAX: Duration = Duration::from_secs(5);
/// The most faults that an error names, the worst first.
const NAMED_MAX: usize = 3;

impl ApiService {
    pub(super) async fn with_faults(
        &self,
        mut error: ErrorBody,
        dependencies: &[Dependency],
        role: Role,
    ) -> ErrorBody {
        let cluster = &self.context.cluster;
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
            let faults = health.conditions.iter().filter(|it| is_named(it, dependencies, role));
            let faults: Vec<_> = faults.take(NAMED_MAX).map(describe).collect();
            if !faults.is_empty() && !active_in_process(Mutant::FaultUnnamed) {
                error.message += &format!(" (possible cause: {})", faults.join(". "));
            }
        }
        error
    }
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
        || matches!(error.reason, Reason::NoPlace | Reason::NoSpace | Reason::InProgress)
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
    use Dependency::{Disk, Key, Quorum, Replica, Space, Target};
    match cause {
        Cause::NodeDown | Cause::NetworkPartition | Cause::MetadataQuorum | Cause::Dependency => {
            !matches!(dependency, Key | Target)
        }
        Cause::DiskFailed | Cause::DiskFull | Cause::SlowDisk => {
            matches!(dependency, Quorum | Replica | Space | Disk)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_named_only_to_operations_that_need_one_and_not_to_users() {
        let slow = serde_json::from_value(serde_json::json!({
            "cause": "slow-disk", "severity": "warning", "node": "n1",
            "summary": "", "remedy": "", "evidence": [], "volumes": [],
        }))
        .unwrap();
        assert!(is_named(&slow, &[Dependency::Quorum], Role::Operator));
        assert!(!is_named(&slow, &[Dependency::Metadata], Role::Operator));
        assert!(!is_named(&slow, &[Dependency::Quorum], Role::User));
    }
}
