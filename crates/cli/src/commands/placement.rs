//! Moves of replicas, as a table.

use crate::{size, table::Table};
use holdfast_api::types::MovePlan;

/// What moves, or would, and what cannot.
pub(super) fn moves(plan: &MovePlan) -> String {
    let mut text = String::new();
    if plan.moves.is_empty() {
        text += "nothing moves\n";
    } else {
        let mut table = Table::new(&["VOLUME", "FROM", "TO", "COPIES", "REASON"], &[3]);
        for step in &plan.moves {
            table.row([
                step.volume.clone(),
                step.from.clone(),
                step.to.clone(),
                size::show(step.bytes),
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
    for stuck in &plan.stuck {
        text += &format!("{} cannot move: {}\n", stuck.volume, stuck.reason);
    }
    text
}
