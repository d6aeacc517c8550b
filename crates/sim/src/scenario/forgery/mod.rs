//! An encrypted volume whose replicas are tampered with: the table of ADR 0034, as a test.
//!
//! One engine at a time runs over one to five disk stores (`rig`). In each round clients use the volume
//! (`client`), and nothing may be taken for forged. Then replicas store something else than they were
//! sent, with checksums that fit (`forge`), and an engine has to notice.

mod client;
mod forge;
mod rig;

use crate::{
    counters::Counts,
    invariants::Violation,
    plan::{Plan, Trim},
    rng::SimRng,
    trace::Trace,
};
use rig::{Key, Rig};

const ROUNDS: u64 = 8;

/// What a seed's run is made of.
#[must_use]
pub fn plan(trim: &Trim) -> Plan {
    Plan { steps: trim.steps_of(ROUNDS, "a forgery"), ..Plan::default() }
}

/// Runs one seed, but for what `trim` leaves out.
pub fn run_seed(seed: u64, trim: &Trim, trace: Trace) -> (Counts, Result<(), Violation>) {
    let mut rig = match Rig::new(seed, trace) {
        Ok(rig) => rig,
        Err(violation) => return (Counts::default(), Err(violation)),
    };
    let mut content = client::Content::default();
    let result = plan(trim).steps.iter().try_for_each(|(number, _)| {
        rig.rng = SimRng::nth(seed, "round", *number);
        rig.start_engine(Key::Right)?;
        content.churn(&mut rig)?;
        forge::forge(&mut rig, &mut content)
    });
    (rig.counters, result)
}
