//! Checks that each mutant is caught by its designated invariant in its recorded seed. `seeds.rs`
//! checks that the scenarios pass without mutants.
#![cfg(feature = "mutants")]
#![allow(clippy::unwrap_used, clippy::expect_used)]

use holdfast_sim::mutants::{CASES, MutantCase, Seeds, TESTED_ELSEWHERE, is_caught, table};
use holdfast_types::mutant::{self, Mutant};
use std::{fs, path::Path};

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)).expect(path)
}

#[test]
fn every_mutant_is_caught_by_the_invariant_that_it_breaks() {
    let seeds = Seeds::load().unwrap();
    // Mutants often make the code under test panic, so panic messages are suppressed.
    std::panic::set_hook(Box::new(|_| {}));
    let survives = |case: &&MutantCase| !seeds.of(case.0).is_some_and(|seed| is_caught(case, seed));
    let survivors: Vec<Mutant> = CASES.iter().filter(survives).map(|case| case.0).collect();
    let _ = std::panic::take_hook();
    assert!(
        survivors.is_empty(),
        "The recorded seeds do not catch {survivors:?}. This command searches for others:\n\
         cargo run -p holdfast-sim --features mutants --example hunt"
    );
}

#[test]
fn every_mutant_has_one_case_or_unit_test() {
    for mutant in Mutant::ALL {
        let cases = CASES.iter().map(|it| it.0).chain(TESTED_ELSEWHERE.iter().map(|it| it.0));
        assert_eq!(cases.filter(|it| it == mutant).count(), 1, "{mutant:?}");
    }
    for (mutant, file) in TESTED_ELSEWHERE {
        assert!(read(file).contains(&format!("assert_caught(Mutant::{mutant:?}")), "{file}");
    }
}

#[test]
fn the_mutant_switch_is_thread_local() {
    let (on, off) = (Mutant::ALL[0], Mutant::ALL[1]);
    mutant::set(Some(on));
    assert!(mutant::active(on) && !mutant::active(off));
    let elsewhere = std::thread::spawn(move || mutant::active(on)).join().unwrap();
    assert!(!elsewhere, "a mutant must not be enabled on other threads");
    mutant::set(None);
    assert!(!mutant::active(on));
}

#[test]
fn the_documented_mutant_table_is_current() {
    assert!(
        read("docs/development/mutants.md").ends_with(&table()),
        "end the page with:\n{}",
        table()
    );
}
