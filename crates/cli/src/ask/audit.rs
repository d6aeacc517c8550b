//! `holdfast audit`

use super::show;
use crate::{
    args::{ApiArgs, Output},
    failure::Failure,
    print::remark,
    table::Table,
};
use std::process::ExitCode;

/// Shows the latest entries, and says whose are missing.
pub(crate) async fn run(last: usize, api: &ApiArgs, output: Output) -> Result<ExitCode, Failure> {
    let client = api.client().await?;
    let (entries, nodes) = tokio::try_join!(client.audit(0), client.nodes())?;
    show(&&entries[entries.len().saturating_sub(last)..], output, |entries| {
        let mut table = Table::new(&["WHEN", "NODE", "WHO", "FROM", "WHAT"], &[]);
        for it in entries.iter().cloned() {
            table.row([it.at, it.node, it.who, it.from, format!("{}: {}", it.what, it.outcome)]);
        }
        table.to_string()
    })?;
    for node in nodes.iter().filter(|node| !node.online) {
        remark(&format!("node {} does not answer: what was asked of it is missing", node.name));
    }
    Ok(ExitCode::SUCCESS)
}
