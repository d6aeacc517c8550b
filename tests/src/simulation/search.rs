//! Runs simulated campaigns one after the other, and tells the story of each kind of failure.

use super::run::{Run, Simulator, kind};
use super::shrink::shrink;
use crate::operate::{Pairs, Scenario};
use crate::{Error, Result};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A failure's line in the list is cut after this many characters.
const SUMMARY_CHARS: usize = 300;

/// The settings of `holdfast-verify --simulate`.
#[derive(Debug)]
pub struct Search {
    /// The programs.
    pub simulator: Simulator,
    /// No campaign starts after this much real time.
    pub duration: Duration,
    /// The search continues after a failure.
    pub keep_going: bool,
    /// Each campaign runs twice, and must make the same system calls.
    pub replays: bool,
    /// The most runs that are spent on making one failure smaller.
    pub shrink_attempts: usize,
}

impl Search {
    /// Runs at least one scenario, and adds what has met to `pairs`.
    ///
    /// # Errors
    /// A campaign has failed, or the simulation cannot be started.
    pub fn run(&self, scenarios: impl Iterator<Item = Scenario>, pairs: &mut Pairs) -> Result<()> {
        let (began, mut failed, mut told) = (Instant::now(), Vec::new(), BTreeSet::new());
        let (mut count, mut total) = (0, [0.0; 2]);
        for scenario in scenarios {
            let (number, mut run) = (scenario.campaign.number, self.simulator.run(&scenario)?);
            let (seconds, outcome) =
                (run.seconds(), if run.has_passed { "passed" } else { "FAILED" });
            println!(
                "campaign {number} {outcome}: {}, digest {}",
                speed(seconds),
                run.digest().unwrap_or("unknown")
            );
            (count, total) = (count + 1, [total[0] + seconds[0], total[1] + seconds[1]]);
            pairs.add_lines(&run.output);
            if self.replays && self.simulator.run(&scenario)?.digest() != run.digest() {
                return Err(Error::Tool(format!(
                    "a second run differs from the first: {}",
                    command(&scenario)
                )));
            }
            if !run.has_passed {
                failed.push(number);
                run.failures().for_each(|it| println!("  {it:.SUMMARY_CHARS$}"));
                if run.failures().next().is_none() {
                    // A program has panicked, or the clusters could not be set up.
                    print!("{}", run.report());
                }
                keep(&scenario, &mut run);
                let untold = run.failures().next().map(kind).filter(|it| told.insert(it.clone()));
                if let Some(kind) = untold {
                    self.tell(&scenario, run, &kind);
                }
            }
            if began.elapsed() >= self.duration || !(failed.is_empty() || self.keep_going) {
                break;
            }
        }
        println!("{pairs}{} of {count} campaigns passed: {}", count - failed.len(), speed(total));
        if failed.is_empty() {
            Ok(())
        } else {
            Err(Error::Tool(format!("the campaigns {failed:?} failed")))
        }
    }

    fn tell(&self, scenario: &Scenario, mut run: Run, kind: &str) {
        let mut smallest = None;
        println!("\n{}\n", run.story(kind).unwrap_or_default());
        shrink(scenario, self.shrink_attempts, |smaller| {
            println!("trying a smaller campaign: {}", smaller.arguments().join(" "));
            let failing = self.simulator.run(smaller).ok().filter(|it| it.story(kind).is_some());
            failing.map(|it| (run, smallest) = (it, Some(smaller.clone()))).is_some()
        });
        if let Some(smallest) = smallest {
            println!("a smaller campaign fails in the same way");
            keep(&smallest, &mut run);
            println!("\n{}\n", run.story(kind).unwrap_or_default());
        }
    }
}

fn command(scenario: &Scenario) -> String {
    format!("holdfast-verify --simulate {}", scenario.arguments().join(" "))
}

fn keep(scenario: &Scenario, run: &mut Run) {
    run.files.disable_cleanup(true);
    println!(
        "  repeat it with: {}\n  its logs are in {}",
        command(scenario),
        run.files.path().display()
    );
}

fn speed([simulated_s, cpu_s]: [f64; 2]) -> String {
    format!(
        "{simulated_s:.0} simulated seconds in {cpu_s:.1} CPU seconds ({:.1} times real time)",
        simulated_s / cpu_s
    )
}
