//! Moves of replicas, as a table.

use crate::{print::remark, table::Table};
use holdfast_api::types::{MovePlan, StuckReplica};
use holdfast_types::size;

/// Formats the planned moves, and the replicas that cannot move.
pub(super) fn moves(plan: &MovePlan) -> String {
    let table = Table::of(&plan.moves)
        .text("VOLUME", |it| &it.volume)
        .text("FROM", |it| &it.from)
        .text("TO", |it| &it.to)
        .size("COPIES", |it| it.bytes)
        .size("FREES", |it| it.freed_bytes)
        .text("REASON", |it| &it.why);
    let total = size::show(plan.moves.iter().map(|step| step.bytes).sum());
    let mut text = match plan.moves.len() as u64 {
        0 => "nothing moves\n".to_owned(),
        count => format!("{table}{}, {total}\n", super::counted(count, "replica")),
    };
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
