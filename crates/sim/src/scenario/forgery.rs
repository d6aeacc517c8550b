//! An encrypted volume whose replicas are tampered with: the table of ADR 0034, as a test.
//!
//! One engine at a time runs over one to five disk stores (`world`). In each round, clients use the
//! volume (`client`), and no forgery may be reported. Replicas then store altered data with valid
//! checksums (`forge`), which an engine must detect.

mod client;
mod forge;
mod world;

use crate::{
    counters::Counts,
    invariants::Violation,
    plan::{Plan, Trim},
    rng::SimRng,
    trace::Trace,
};
use world::{ForgeryWorld, Key};

const ROUNDS: u64 = 8;

/// Returns the plan of a run. Each step is one forgery.
#[must_use]
pub fn plan(trim: &Trim) -> Plan {
    Plan { steps: trim.steps_of(ROUNDS, "a forgery"), ..Plan::default() }
}

/// Runs one seed with its plan trimmed by `trim`.
pub fn run_seed(seed: u64, trim: &Trim, trace: Trace) -> (Counts, Result<(), Violation>) {
    let mut world = match ForgeryWorld::new(seed, trace) {
        Ok(world) => world,
        Err(violation) => return (Counts::default(), Err(violation)),
    };
    let mut content = client::Content::default();
    let result = plan(trim).steps.iter().try_for_each(|(number, _)| {
        world.rng = SimRng::nth(seed, "round", *number);
        world.start_engine(Key::Right)?;
        content.churn(&mut world)?;
        forge::forge(&mut world, &mut content)
    });
    (world.counters, result)
}
