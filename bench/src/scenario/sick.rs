//! Measures what one sick part costs a client, and how soon the cluster names it.

mod client;
mod fault;
mod rig;
mod round;

use super::{Options, Scenario, Table};
use crate::report::{figure, median};
use fault::{Fault, ROWS};
use holdfast_tests::janitor::Janitor;
use holdfast_tests::{Error, Result};
use rig::Rig;
use round::Round;
use std::path::Path;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "sick",
    about: "Measure the pause that a sick part causes, and the time until it is named",
    // Eight seconds cover the removal of a silent replica from the set.
    options: "seconds=8 node_args rows=control,local-disk-hangs,remote-disk-hangs,local-disk-slow,\
        remote-disk-slow,link-hangs,link-mtu,link-outbound,link-inbound,frozen-follower,log-reader,\
        name-server,metadata,stop-of-three,stop-of-two,quorum-cut,quorum-mtu",
    run,
};

const PAUSE: [&str; 2] = ["Pause, ms", "Pause, max"];
const PAUSE_TARGET: &str = "Target, ms";
const NAMED: [[&str; 2]; 2] =
    [["`status`, s", "`status`, max"], ["`explain`, s", "`explain`, max"]];
const NAMED_TARGET: &str = "Target, s";

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let _janitor = Janitor::start(dir)?;
    let mut failures = 0;
    for &(row, fault) in ROWS.iter().filter(|(row, _)| options.wants(row)) {
        let mut rounds = Vec::new();
        for number in 0..options.rounds {
            let label = format!("{row}, round {}", number + 1);
            match measure(options, dir, row, fault, number) {
                Ok(round) => {
                    table
                        .notes
                        .extend(misses(fault, &round).iter().map(|it| format!("{label}: {it}")));
                    rounds.push(round);
                }
                Err(error) => {
                    eprintln!("{label}: FAILED: {error}");
                    table.notes.push(format!("{label}: The round failed, and has no figures."));
                    failures += 1;
                }
            }
        }
        record(table, row, fault, &rounds);
    }
    // An empty cell in an early row would otherwise move its column to the end.
    let columns = PAUSE.iter().chain([&PAUSE_TARGET]).chain(NAMED.as_flattened());
    table.cells.sort_by_key(|cell| columns.clone().take_while(|it| cell.column != **it).count());
    if table.notes.is_empty() {
        table.notes.push("Every round met its targets, and blamed no healthy part.".to_owned());
    }
    match failures {
        0 => Ok(()),
        _ => Err(Error::Tool(format!("{failures} of the rounds failed"))),
    }
}

/// Runs a round on a new cluster, and prints its result. A bad round leaves the nodes' logs.
fn measure(options: &Options, dir: &Path, row: &str, fault: Fault, number: u32) -> Result<Round> {
    let dir = tempfile::tempdir_in(dir).map_err(Error::io("make a directory"))?;
    let rig = Rig::start(dir.path(), fault, &options.node_args)?;
    let (observer, number, mut last) = (fault.observer(number), number + 1, String::new());
    let outcome = round::run(&rig, observer, options.length(), &mut last);
    if let Ok(round) = &outcome {
        let show = |s: f64| if s.is_finite() { format!("{s:.1} s") } else { "-".to_owned() };
        let ([status, explain], pause) = (round.named_s.map(show), figure(round.pause_ms));
        let node = rig.cluster.name(observer);
        eprintln!(
            "{row}, round {number}: pause {pause} ms, status {status}, explain {explain} at {node}"
        );
        let missed = misses(fault, round);
        if missed.is_empty() {
            return outcome;
        }
        missed.iter().for_each(|it| eprintln!("  MISSED: {it}"));
    }
    let path = options.out.join(format!("sick-{row}-{number}.log"));
    eprintln!("{last}the nodes' logs are in {}", path.display());
    crate::report::write(&path, &rig.cluster.logs())?;
    outcome
}

/// Describes each way in which a round falls short.
fn misses(fault: Fault, round: &Round) -> Vec<String> {
    let mut all = round.complaints.clone();
    if round.pause_ms > fault.pause_target_ms() {
        all.push(format!("The pause was {} ms.", figure(round.pause_ms)));
    }
    for (command, named_s) in ["status", "explain"].into_iter().zip(round.named_s) {
        if fault.naming_target_s().is_some_and(|target_s| named_s > target_s) {
            all.push(match named_s.is_finite() {
                true => format!("`{command}` named the part only after {named_s:.1} s."),
                false => format!("`{command}` did not name the part."),
            });
        }
    }
    all
}

fn record(table: &mut Table, row: &str, fault: Fault, rounds: &[Round]) {
    let pauses: Vec<f64> = rounds.iter().map(|it| it.pause_ms).collect();
    record_spread(table, row, PAUSE, &pauses);
    table.record(row, PAUSE_TARGET, fault.pause_target_ms());
    if let Some(target_s) = fault.naming_target_s() {
        for (view, columns) in NAMED.into_iter().enumerate() {
            let times: Vec<f64> = rounds.iter().map(|it| it.named_s[view]).collect();
            record_spread(table, row, columns, &times);
        }
        table.record(row, NAMED_TARGET, target_s);
    }
}

/// Records the median and the maximum.
fn record_spread(table: &mut Table, row: &str, [typical, worst]: [&str; 2], values: &[f64]) {
    let max = values.iter().copied().fold(f64::NAN, f64::max);
    if max.is_finite() {
        values.iter().for_each(|value| table.record(row, typical, *value));
    } else {
        // The table omits infinite values, which would lower its median.
        table.record(row, typical, median(values));
    }
    table.record(row, worst, max);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_that_was_never_named_does_not_improve_the_figures() {
        let round = |s: f64| Round { pause_ms: 9.0, named_s: [s, 2.0], complaints: Vec::new() };
        let (rounds, mut table) = ([1.0, 5.0, f64::INFINITY].map(round), Table::default());
        record(&mut table, "row", Fault::FrozenFollower, &rounds);
        assert_eq!(NAMED[0].map(|column| table.get("row", column)), [Some(5.0), None]);
        assert_eq!(rounds.map(|it| misses(Fault::FrozenFollower, &it).len()), [0, 0, 1]);
    }
}
