//! Deliberate bugs in the code under test, each with the invariant that must catch it. They show
//! that the simulator can detect real bugs.
//!
//! A mutant is enabled per thread and changes one decision. Its [`MutantCase`] names one scenario
//! and one invariant. Seeds in which another invariant or an assertion fails first do not count.

mod seeds;
mod table;

pub use seeds::Seeds;
pub use table::{CASES, TESTED_ELSEWHERE};

use crate::{invariants::Invariant, runs::Scenario, trace::Trace};
use holdfast_types::mutant::{self, Mutant};
use std::{collections::BTreeMap, panic::AssertUnwindSafe};

/// A mutant, and the scenario and the invariant that must catch it.
pub type MutantCase = (Mutant, Scenario, Invariant);

/// Returns the number of seeds within which a scenario must catch each mutant. They take minutes at
/// most.
const fn seeds_max(scenario: Scenario) -> u64 {
    match scenario {
        Scenario::Epochs => 1000,
        Scenario::Cluster | Scenario::FullDisks | Scenario::Divided => 400,
        Scenario::Replica | Scenario::Forgery | Scenario::Nvme => 200,
        Scenario::Scrubs | Scenario::Stripes | Scenario::Calm | Scenario::Capped => 40,
        Scenario::EveryCut | Scenario::Paced => 20,
    }
}

/// How a seed failed with a mutant enabled.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detection {
    /// This invariant was violated.
    As(Invariant),
    /// The code under test panicked.
    Panic,
}

/// Runs one seed with a mutant switched on in this thread.
#[must_use]
pub fn run_mutated(mutant: Mutant, scenario: Scenario, seed: u64) -> Option<(Detection, String)> {
    mutant::set(Some(mutant));
    let run = || scenario.run(seed, Trace::default());
    let result = std::panic::catch_unwind(AssertUnwindSafe(run));
    mutant::set(None);
    match result {
        Ok((_, Ok(()))) => None,
        Ok((_, Err(violation))) => Some((Detection::As(violation.invariant), violation.what)),
        Err(payload) => {
            let text = payload.downcast_ref::<String>().cloned();
            let text = text.or_else(|| payload.downcast_ref::<&str>().map(|&text| text.to_owned()));
            Some((Detection::Panic, text.unwrap_or_default()))
        }
    }
}

/// Returns whether the mutant violates its invariant in this seed.
#[must_use]
pub fn is_caught(&(mutant, scenario, invariant): &MutantCase, seed: u64) -> bool {
    run_mutated(mutant, scenario, seed).is_some_and(|(how, _)| how == Detection::As(invariant))
}

/// Searches for a seed that catches the mutant, and starts with the `recorded` one.
#[must_use]
pub fn catching_seed(case: &MutantCase, recorded: Option<u64>) -> Option<u64> {
    let others = (0..seeds_max(case.1)).filter(|seed| Some(*seed) != recorded);
    recorded.into_iter().chain(others).find(|seed| is_caught(case, *seed))
}

/// Returns the table for `docs/development/mutants.md`.
#[must_use]
pub fn table() -> String {
    let mut rows = BTreeMap::<_, Vec<_>>::new();
    for (mutant, scenario, invariant) in CASES {
        rows.entry((scenario.to_string(), invariant)).or_default().push(format!("`{mutant:?}`"));
    }
    let mut table = String::from("| Scenario | Invariant | Mutants |\n|---|---|---|\n");
    for ((scenario, invariant), mutants) in rows {
        table += &format!("| `{scenario}` | {invariant} | {} |\n", mutants.join(", "));
    }
    table
}
