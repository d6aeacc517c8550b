//! `holdfast replica verify`

use super::show;
use crate::{
    args::CallArgs,
    failure::{DIFFERENT, Failure, INCOMPLETE},
    table::Table,
};
use holdfast_api::types::{Verdict, VerifyReport};
use holdfast_meta::VolumeName;
use std::process::ExitCode;

/// Compares a volume's replicas, and reports the result in the exit code.
pub(crate) async fn run(name: &VolumeName, call: &CallArgs) -> Result<ExitCode, Failure> {
    let report = call.client().await?.verify_volume(name.as_str()).await?;
    show(&report, call.output, table)?;
    Ok(match report.verdict {
        Verdict::Identical => ExitCode::SUCCESS,
        Verdict::Different => ExitCode::from(DIFFERENT),
        Verdict::Incomplete => ExitCode::from(INCOMPLETE),
    })
}

fn table(report: &VerifyReport) -> String {
    let mut out = Table::of(&report.replicas)
        .text("REPLICA ON", |it| &it.node)
        .text("ROLE", |it| if it.voter { "voter" } else { "learner" })
        .number("BLOCKS", |it| it.blocks)
        .text("COMPARED", |it| {
            it.error.as_ref().map_or("yes".to_owned(), |why| format!("no: {why}"))
        })
        .text("ID", |it| &it.id)
        .to_string();
    if !report.differences.is_empty() {
        let table = Table::of(&report.differences)
            .text("DIFFERS ON", |it| &it.node)
            .number("SLOT", |it| it.slot)
            .number("BLOCK", |it| it.block)
            .text("HOW", |it| &it.what);
        out += &format!("\n{table}");
        let more = report.differences_found.saturating_sub(report.differences.len() as u64);
        if more > 0 {
            out += &format!("and {more} more\n");
        }
    }
    let verdict = match report.verdict {
        Verdict::Identical => "identical".to_owned(),
        Verdict::Different => format!("DIFFERENT: {} found", report.differences_found),
        Verdict::Incomplete => "incomplete: not all replicas could be compared".to_owned(),
    };
    format!(
        "{out}\nvolume {} at LSN {}: {} slots, {} blocks compared: {verdict}\n",
        report.volume, report.lsn, report.slots_compared, report.blocks_compared
    )
}
