//! Moves of replicas, as a table.

use crate::{print::remark, table::Table};
use holdfast_api::types::{MovePlan, StuckReplica};
use holdfast_types::size;

/// Formats the planned moves, and the replicas that cannot move.
pub(super) fn moves(plan: &MovePlan) -> String {
    let mut text = String::new();
    if plan.moves.is_empty() {
        text += "nothing moves\n";
    } else {
        let mut table = Table::new(&["VOLUME", "FROM", "TO", "COPIES", "FREES", "REASON"], &[3, 4]);
        for step in &plan.moves {
            table.row([
                step.volume.clone(),
                step.from.clone(),
                step.to.clone(),
                size::show(step.bytes),
                step.freed_bytes.map(size::show).unwrap_or_default(),
                step.why.clone(),
            ]);
        }
        let bytes = plan.moves.iter().map(|step| step.bytes).sum();
        text += &table.to_string();
        let count = match plan.moves.len() {
            1 => "1 replica".to_owned(),
            many => format!("{many} replicas"),
        };
        text += &format!("{count}, {}\n", size::show(bytes));
    }
    text.extend(plan.warning.iter().map(|warning| format!("warning: {warning}\n")));
    for stuck in &plan.stuck {
        text += &(obstacle(stuck) + "\n");
    }
    text
}

/// Warns if the moves that are about to start need more space than they free.
pub(super) fn warn_of_cost(plan: Option<MovePlan>) {
    if let Some(warning) = plan.and_then(|plan| plan.warning) {
        remark(&format!("warning: {warning}"));
    }
}

/// Says why a replica cannot move, and names its volume as commands accept it.
pub(super) fn obstacle(stuck: &StuckReplica) -> String {
    format!("{} cannot move: {}", stuck.deleted_id.as_ref().unwrap_or(&stuck.volume), stuck.reason)
}
