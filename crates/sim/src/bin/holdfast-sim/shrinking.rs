//! Shrinks a failing seed. Each attempt runs in a child process, because a failed assertion ends
//! the process.

use super::replay_line;
use holdfast_sim::{
    plan::Trim,
    runs::Scenario,
    shrink::{self, FailureSignature},
};
use std::process::Command;

/// The number of lines that are printed from the end of the trace.
const TAIL_LINES: usize = 60;

/// Shrinks the plan of `seed`, and prints the remaining steps.
pub(super) fn shrink(scenario: Scenario, seed: u64) {
    let plan = scenario.plan(seed, &Trim::default());
    println!("shrinking {scenario} seed {seed}: {} steps ...", plan.steps.len());
    let Some(shrunk) = shrink::shrink(&plan, |trim| attempt(scenario, seed, trim)) else {
        return println!("{scenario} seed {seed} does not fail");
    };
    let (trim, failing) = (&shrunk.trim, &shrunk.failing);
    let left = trim.only.as_ref().map_or(0, Vec::len);
    if let Some(output) = output(scenario, seed, trim, TAIL_LINES) {
        println!("{output}");
    }
    println!(
        "SHRUNK: {scenario} seed {seed}, {left} of {} steps after {} runs: {}: {}",
        plan.steps.len(),
        shrunk.runs,
        failing.kind,
        failing.what
    );
    println!("replay: {} --trace", replay_line(scenario, seed, trim));
}

/// Runs the trimmed plan, and returns its failure, if any.
fn attempt(scenario: Scenario, seed: u64, trim: &Trim) -> Option<FailureSignature> {
    let output = output(scenario, seed, trim, 0)?;
    let failed = output.lines().find_map(|line| line.strip_prefix("FAILED: "))?;
    let (kind, what) = failed.split_once(": ").unwrap_or((failed, ""));
    Some(FailureSignature { kind: kind.to_owned(), what: what.to_owned() })
}

/// Replays the trimmed plan in a child process, and returns its standard output.
fn output(scenario: Scenario, seed: u64, trim: &Trim, tail: usize) -> Option<String> {
    let program = std::env::current_exe().ok()?;
    let mut arguments = format!("{scenario} --replay {seed}{trim}");
    if tail > 0 {
        arguments.push_str(&format!(" --tail {tail}"));
    }
    let output = Command::new(program).args(arguments.split(' ')).output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}
