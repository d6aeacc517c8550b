//! Checks that each mutant has a counterexample that violates the expected invariant, and that the
//! correct protocol has no counterexample within the same bounds.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use holdfast_model::{BASE, Bounds, CONFIGURATIONS, Invariant, Mutant, Protocol, State};
use stateright::{Checker, HasDiscoveries, Model, Path};

/// A mutant, the invariant that it violates, and bounds within which the violation occurs.
struct Case(Mutant, Invariant, Bounds);

const THREE: Bounds = Bounds { engines: 3, ..BASE };
const FLUSHES: Bounds = Bounds { flushes: true, crashes: 1, ..BASE };
const CHANGES: Bounds = Bounds { changes: 1, ..BASE };
const GROWS: Bounds = Bounds { members: 2, ..CHANGES };
const LEASES: Bounds = Bounds { lease_ticks: 1, ..BASE };
const TRAVELS: Bounds = Bounds { grants_travel: true, ..LEASES };
const APPLIES: Bounds = Bounds { applies: true, ..BASE };
const DAMAGES: Bounds = Bounds { damages: 1, ..BASE };
const ROLLBACKS: Bounds = Bounds { rolls_back: true, ..BASE };
const REJOINS: Bounds = Bounds { members: 1, changes: 2, writes: 0, ..DAMAGES };

const CASES: [Case; 30] = [
    Case(Mutant::EpochGrantedTwice, Invariant::I1, BASE),
    Case(Mutant::PromiseNotPersisted, Invariant::I8, FLUSHES),
    Case(Mutant::OldEpochAccepted, Invariant::I1, BASE),
    Case(Mutant::AckBeforeFlush, Invariant::I4, FLUSHES),
    Case(Mutant::AckBeforeQuorum, Invariant::I4, BASE),
    Case(Mutant::EpochHistoryIgnored, Invariant::I4, BASE),
    Case(Mutant::OldRecordsCommitByCount, Invariant::I1, THREE),
    Case(Mutant::BestLogByLength, Invariant::I3, THREE),
    Case(Mutant::TooFewPromises, Invariant::I3, BASE),
    Case(Mutant::NewSetOnly, Invariant::I4, GROWS),
    Case(Mutant::OldSetOnly, Invariant::I4, CHANGES),
    Case(Mutant::SetBeforeComplete, Invariant::I3, CHANGES),
    Case(Mutant::SetChangeIgnoresEpoch, Invariant::I4, CHANGES),
    Case(Mutant::ReadWithoutLease, Invariant::I6, LEASES),
    Case(Mutant::DebtIgnored, Invariant::I6, LEASES),
    Case(Mutant::LeaseForgotten, Invariant::I6, Bounds { crashes: 1, ..LEASES }),
    Case(Mutant::LeaseFromReceipt, Invariant::I6, TRAVELS),
    Case(Mutant::RenewedAfterFence, Invariant::I6, LEASES),
    Case(Mutant::ServesBeforeEpochStart, Invariant::I6, LEASES),
    Case(Mutant::UncommittedRead, Invariant::I6, LEASES),
    Case(Mutant::ApplyBeforeCommit, Invariant::I7, APPLIES),
    Case(Mutant::ApplyBeforeMatch, Invariant::I7, APPLIES),
    Case(Mutant::SuspectLogCounted, Invariant::I3, DAMAGES),
    Case(Mutant::ResetAsMember, Invariant::I3, DAMAGES),
    Case(Mutant::ResetUnheard, Invariant::I3, REJOINS),
    Case(Mutant::ResetUnsealed, Invariant::I3, REJOINS),
    Case(Mutant::SuspectNotFloored, Invariant::I6, Bounds { damages: 1, ..LEASES }),
    Case(Mutant::RolledBackLogCounted, Invariant::I3, ROLLBACKS),
    Case(Mutant::RecordedCommitIgnored, Invariant::I3, ROLLBACKS),
    Case(Mutant::AckBelowMinimum, Invariant::I4, Bounds { minimum: 2, collapses: true, ..CHANGES }),
];

/// Replays the mutant's file in `counterexamples/`, if there is one, and returns its last state.
/// Such a file saves a search of millions of states, and an outdated one only costs that time.
fn replay(model: &Protocol, mutant: Mutant) -> Option<State> {
    let file = format!("{}/tests/counterexamples/{mutant:?}.txt", env!("CARGO_MANIFEST_DIR"));
    let actions = std::fs::read_to_string(file).ok()?;
    actions.lines().try_fold(model.init_states().pop()?, |state, line| {
        let mut steps = model.next_steps(&state).into_iter();
        steps.find(|(action, _)| format!("{action:?}") == line).map(|(_, next)| next)
    })
}

#[test]
fn every_mutant_has_a_counterexample() {
    for Case(mutant, invariant, bounds) in CASES {
        let model = Protocol::new(bounds.with(mutant));
        let holds = model.property(invariant.name()).condition;
        if replay(&model, mutant).is_some_and(|state| !holds(&model, &state)) {
            continue;
        }
        // A single-threaded breadth-first search finds the shortest counterexamples.
        let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let found = checker.discovery(invariant.name()).map(Path::into_actions);
        let Some(actions) = found else { panic!("{mutant:?} does not violate {invariant:?}") };
        println!("{mutant:?}, after {} states: {actions:?}", checker.unique_state_count());
        for (other, path) in checker.discoveries() {
            assert!(path.into_actions().len() >= actions.len(), "{mutant:?} breaks {other} first");
        }
    }
}

mod proofs {
    use super::{Bounds, CASES, CONFIGURATIONS, Case, Checker, Model, Protocol};

    #[test]
    fn the_correct_protocol_has_no_counterexample_within_the_same_bounds() {
        // `exhaustive.rs` already covers the bounds of named configurations.
        let mut done: Vec<Bounds> = CONFIGURATIONS.iter().map(|c| c.bounds).collect();
        for Case(mutant, _, bounds) in &CASES {
            if done.contains(bounds) {
                continue;
            }
            let checker = Protocol::new(*bounds).checker().threads(2).spawn_dfs().join();
            let properties = checker.model().properties();
            let always = properties
                .iter()
                .filter(|property| property.expectation == stateright::Expectation::Always);
            for property in always {
                let found = checker.discovery(property.name);
                assert!(
                    found.is_none(),
                    "{} with the bounds of {mutant:?}: {found:?}",
                    property.name
                );
            }
            done.push(*bounds);
        }
    }
}
