//! Shows the cluster's conditions, if a node is running on this host.

use super::{Finding, Severity, Verdict};
use holdfast_api::{client::Client, types::Condition};
use std::{path::Path, time::Duration};
use tokio::time::timeout;

/// The node needs two rounds of queries, each of which may wait for a silent peer.
const ANSWER_MAX: Duration = Duration::from_secs(10);

pub(super) async fn check(data_dir: &Path) -> Vec<Finding> {
    match timeout(ANSWER_MAX, Client::of_dir(data_dir).health_summary()).await {
        Ok(Ok(summary)) => {
            summary.conditions.into_iter().filter(|it| !it.symptom).map(finding).collect()
        }
        // The host is usually checked before its node starts.
        Ok(Err(_)) => Vec::new(),
        Err(_) => {
            let verdict =
                Verdict::new(Severity::Warning, "its node does not answer", "read the node's log");
            vec![verdict.about("cluster", "this host")]
        }
    }
}

/// Converts a condition. It never becomes a failure, which would mean that this host cannot run a
/// node.
fn finding(condition: Condition) -> Finding {
    let severity = if condition.is_problem() { Severity::Warning } else { Severity::Note };
    let subject = format!("{} {}", condition.subject.kind, condition.subject.name);
    Verdict::new(severity, condition.summary, condition.remedy).about("cluster", subject.trim_end())
}
