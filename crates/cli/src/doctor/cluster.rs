//! Shows the cluster's conditions, the volumes that may write to a single copy, and the schedules
//! that select nothing, if a node is running on this host.

use super::{Finding, Severity, Verdict};
use holdfast_api::{
    client::{Client, ClientError},
    types::{Condition, Reason},
};
use holdfast_types::advice;
use std::{path::Path, time::Duration};
use tokio::time::timeout;

/// The node needs two rounds of queries, each of which may wait for a silent peer.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// The most volumes that get a finding of their own about their minimum.
const VOLUMES_NAMED_MAX: usize = 10;

pub(super) async fn check(data_dir: &Path) -> Vec<Finding> {
    let client = Client::of_dir(data_dir);
    match timeout(ANSWER_MAX, client.health_summary()).await {
        Ok(Ok(summary)) => {
            let causes = summary.conditions.into_iter().filter(|it| !it.symptom).map(finding);
            let (minimums, schedules) = tokio::join!(
                timeout(ANSWER_MAX, minimums(&client)),
                timeout(ANSWER_MAX, idle_schedules(&client))
            );
            let (minimums, schedules) =
                (minimums.unwrap_or_default(), schedules.unwrap_or_default());
            causes.chain(minimums).chain(schedules).collect()
        }
        Ok(Err(ClientError::Refused(error))) if error.reason == Reason::Starting => {
            let verdict = Verdict::warning(error.message, error.remedy);
            vec![verdict.about("cluster", "this host")]
        }
        // The host is usually checked before its node starts.
        Ok(Err(_)) => Vec::new(),
        Err(_) => {
            let verdict = Verdict::warning("its node does not answer", "read the node's log");
            vec![verdict.about("cluster", "this host")]
        }
    }
}

/// Finds minimums that tolerate no failure, and those of one where two would cost nothing. They are only
/// notes, because the user may have chosen them, and so they do not change the exit status.
async fn minimums(client: &Client) -> Vec<Finding> {
    let note = |subject: &str, message: String, remedy: String| {
        Verdict::note(message, remedy).about("min-replicas", subject)
    };
    let mut findings = Vec::new();
    // A node of an earlier release has no defaults to report.
    if client.defaults().await.is_ok_and(|defaults| defaults.min_replicas == 1) {
        let message = "new volumes can acknowledge a write that only one replica has";
        let remedy = "run `holdfast cluster defaults --min-replicas 2`";
        findings.push(note("cluster", message.to_owned(), remedy.to_owned()));
    }
    let mut volumes = client.volumes().await.unwrap_or_default();
    // This also reaches the operator who runs a new program beside a node of release 0.6.
    for volume in volumes.iter().filter(|it| it.min_replicas >= it.replicas_wanted.max(3)) {
        let (name, replicas) = (&volume.name, volume.replicas_wanted);
        findings.push(note(
            &format!("volume {name}"),
            format!("since release 0.7, its minimum of {replicas} can stop writes while any of its nodes restarts"),
            format!("unless that is intended, run `{}`", advice::set_minimum(name, &(replicas - 1), &volume.id, &volume.min_replicas)),
        ));
    }
    volumes.retain(|it| it.replicas_wanted >= 3 && it.min_replicas == 1 && !it.name.contains('@'));
    for volume in volumes.iter().take(VOLUMES_NAMED_MAX) {
        let (name, replicas) = (&volume.name, volume.replicas_wanted);
        let message =
            format!("it has {replicas} replicas, but can acknowledge a write that only one has");
        let command = advice::set_minimum(&name, &2_u8, &volume.id, &volume.min_replicas);
        findings.push(note(&format!("volume {name}"), message, format!("run `{command}`")));
    }
    if volumes.len() > VOLUMES_NAMED_MAX {
        let message = format!("{} more have a minimum of 1", volumes.len() - VOLUMES_NAMED_MAX);
        let remedy = "see `min_replicas` in `holdfast volume list -o json`";
        findings.push(note("volumes", message, remedy.to_owned()));
    }
    findings
}

/// Finds the schedules that select no volume. They are notes, because their volumes may come later.
async fn idle_schedules(client: &Client) -> Vec<Finding> {
    let mut findings = Vec::new();
    for action in ["snapshot", "backup", "drill"] {
        for schedule in client.schedules_of(action).await.unwrap_or_default() {
            if let Some(notice) = &schedule.notice {
                let verdict = Verdict::of_error(Severity::Note, notice, "check its labels");
                findings.push(verdict.about("schedule", format!("{action} {}", schedule.name)));
            }
        }
    }
    findings
}

/// Converts a condition. It never becomes a failure, which would mean that this host cannot run a
/// node.
fn finding(condition: Condition) -> Finding {
    let severity = if condition.is_problem() { Severity::Warning } else { Severity::Note };
    let subject = format!("{} {}", condition.subject.kind, condition.subject.name);
    let remedy = match condition.evidence.iter().find(|it| it.label == "reason") {
        Some(reason) => format!("{} Reason: {}", condition.remedy, reason.value),
        None => condition.remedy,
    };
    Verdict::new(severity, condition.summary, remedy).about("cluster", subject.trim_end())
}
