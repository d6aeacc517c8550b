//! `holdfast audit`

use super::{show, warn_offline};
use crate::{
    args::{ApiArgs, DurationArg, Output},
    failure::Failure,
    print::remark,
    table::Table,
};
use holdfast_api::operation::Gathered;
use std::process::ExitCode;

const MISSING: &str = "its audit entries are missing";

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
    let Gathered { items: entries, unanswered } = client.audit(since_ms.unwrap_or(0)).await?;
    let last = since.map_or(last, |_| entries.len());
    show(&&entries[entries.len().saturating_sub(last)..], output, |entries| {
        let mut table = Table::new(&["WHEN", "NODE", "WHO", "FROM", "WHAT"], &[]);
        for it in entries.iter().cloned() {
            table.row([it.at, it.node, it.who, it.from, format!("{}: {}", it.what, it.outcome)]);
        }
        table.to_string()
    })?;
    if let Some(nodes) = unanswered {
        for node in nodes {
            remark(&format!("node {node} is unreachable or cannot read its log: {MISSING}"));
        }
    } else {
        // A node of an earlier release reports only which nodes are offline.
        warn_offline(&client, MISSING).await;
    }
    Ok(ExitCode::SUCCESS)
}
