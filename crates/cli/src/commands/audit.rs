//! `holdfast audit`

use super::{show, warn_offline};
use crate::{
    args::{CallArgs, DurationArg},
    failure::Failure,
    print::remark,
    table::Table,
};
use holdfast_api::operation::Gathered;

const MISSING: &str = "its audit entries are missing";

/// Prints the latest audit entries, and names the nodes whose entries are missing.
pub(crate) async fn run(
    last: usize,
    since: Option<DurationArg>,
    call: &CallArgs,
) -> Result<(), Failure> {
    let client = call.client().await?;
    let since_ms =
        since.map(|DurationArg(ms)| (holdfast_trust::now_s() * 1000).saturating_sub(ms).max(1));
    let Gathered { items: entries, unanswered } = client.audit(since_ms.unwrap_or(0)).await?;
    let last = since.map_or(last, |_| entries.len());
    show(&&entries[entries.len().saturating_sub(last)..], call.output, |entries| {
        Table::of(*entries)
            .text("WHEN", |it| &it.at)
            .text("NODE", |it| &it.node)
            .text("WHO", |it| &it.who)
            .text("FROM", |it| &it.from)
            .text("WHAT", |it| format!("{}: {}", it.what, it.outcome))
            .to_string()
    })?;
    if let Some(nodes) = unanswered {
        for node in nodes {
            remark(&format!("node {node} is unreachable or cannot read its log: {MISSING}"));
        }
    } else {
        // A node of an earlier release reports only which nodes are offline.
        warn_offline(&client, MISSING).await;
    }
    Ok(())
}
