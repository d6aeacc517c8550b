//! `holdfast audit`

use super::{show, warn_offline};
use crate::{
    args::{ApiArgs, DurationArg, Output},
    failure::Failure,
    print::remark,
    table::Table,
};
use holdfast_api::types::Cause;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// A node waits this long for the entries of each member before it omits them.
const SLOW_ANSWER: Duration = Duration::from_secs(5);

/// Prints the latest audit entries, and names the nodes whose entries are missing.
pub(crate) async fn run(
    last: usize,
    since: Option<DurationArg>,
    api: &ApiArgs,
    output: Output,
) -> Result<ExitCode, Failure> {
    let client = api.client().await?;
    let since_ms =
        since.map(|DurationArg(ms)| (holdfast_trust::now_s() * 1000).saturating_sub(ms).max(1));
    let asked = Instant::now();
    let entries = client.audit(since_ms.unwrap_or(0)).await?;
    let was_slow = asked.elapsed() >= SLOW_ANSWER;
    let last = since.map_or(last, |_| entries.len());
    show(&&entries[entries.len().saturating_sub(last)..], output, |entries| {
        let mut table = Table::new(&["WHEN", "NODE", "WHO", "FROM", "WHAT"], &[]);
        for it in entries.iter().cloned() {
            table.row([it.at, it.node, it.who, it.from, format!("{}: {}", it.what, it.outcome)]);
        }
        table.to_string()
    })?;
    warn_offline(&client, "its audit entries are missing").await;
    if was_slow && let Ok(status) = client.status().await {
        let conditions = status.conditions.into_iter().flatten();
        for it in conditions.filter(|it| blocks_audit_log(it.cause, &it.category)) {
            remark(&format!("audit entries may be missing: {}", it.summary));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether a condition concerns the file system that holds a node's audit log.
fn blocks_audit_log(cause: Cause, category: &str) -> bool {
    cause == Cause::Dependency
        && (category.ends_with("data directory") || category.ends_with("metadata store"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hung_name_server_hides_no_entries() {
        assert!(blocks_audit_log(Cause::Dependency, "nodes that wait for their data directory"));
        assert!(!blocks_audit_log(Cause::Dependency, "nodes that wait for their name server"));
    }
}
