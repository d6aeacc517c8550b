//! Checks that a failing schedule shrinks, and that the result fails in the same way.
#![cfg(feature = "mutants")]

use holdfast_sim::{
    plan::Trim,
    runs::Scenario,
    shrink::{self, FailureSignature},
    trace::Trace,
};
use holdfast_types::mutant::{self, Mutant};

fn failing(scenario: Scenario, seed: u64, trim: &Trim) -> Option<FailureSignature> {
    let (_, result) = scenario.run_trimmed(seed, trim, Trace::default());
    let violation = result.err()?;
    Some(FailureSignature { kind: violation.invariant.to_string(), what: violation.what })
}

/// Shrinks the first seed, from `first` on, that detects `mutant`.
fn shrinks(mutant: Mutant, scenario: Scenario, first: u64) {
    mutant::set(Some(mutant));
    let found = (first..200).find_map(|seed| {
        let failing = failing(scenario, seed, &Trim::default())?;
        // The plan needs enough steps to shrink.
        (scenario.plan(seed, &Trim::default()).steps.len() > 4).then_some((seed, failing))
    });
    let Some((seed, whole)) = found else { panic!("{mutant:?} does not show in {scenario}") };
    let plan = scenario.plan(seed, &Trim::default());
    let Some(shrunk) = shrink::shrink(&plan, |trim| failing(scenario, seed, trim)) else {
        panic!("seed {seed} is not deterministic")
    };
    let again = failing(scenario, seed, &shrunk.trim);
    mutant::set(None);
    let left = shrunk.trim.only.as_ref().map_or(plan.steps.len(), Vec::len);
    println!(
        "{mutant:?}: {scenario} seed {seed}: {left} of {} steps{} after {} runs",
        plan.steps.len(),
        shrunk.trim,
        shrunk.runs
    );
    assert!(left * 2 <= plan.steps.len(), "{left} of {} steps", plan.steps.len());
    assert_eq!(again.as_ref(), Some(&shrunk.failing), "the shrunk failure must be reproducible");
    assert_eq!(shrunk.failing.kind, whole.kind, "the shrunk run must violate the same invariant");
    let sound = failing(scenario, seed, &shrunk.trim);
    assert_eq!(sound, None, "the shrunk schedule must pass without the mutant");
}

#[test]
fn a_schedule_of_a_replica_shrinks() {
    shrinks(Mutant::AckBeforeFlush, Scenario::Replica, 0);
}

mod proofs {
    use super::{Mutant, Scenario, shrinks};

    #[test]
    fn a_schedule_of_a_cluster_shrinks() {
        // This seed fails early, which keeps the attempts short.
        shrinks(Mutant::PromiseNotPersisted, Scenario::Cluster, 16);
    }
}
