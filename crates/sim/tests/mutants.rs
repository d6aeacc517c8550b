//! Checks that each mutant is caught by its designated invariant within its seed budget. `seeds.rs`
//! checks that the scenarios pass without mutants.
#![cfg(feature = "mutants")]
#![allow(clippy::unwrap_used, clippy::expect_used)]

use holdfast_sim::mutants::{CASES, TESTED_ELSEWHERE, catching_seed, table};
use holdfast_types::mutant::{self, Mutant};
use std::{fs, path::Path};

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)).expect(path)
}

#[test]
fn every_mutant_is_caught_by_the_invariant_that_it_breaks() {
    // Mutants often make the code under test panic, so panic messages are suppressed.
    std::panic::set_hook(Box::new(|_| {}));
    let mut survivors = Vec::new();
    for case @ (mutant, .., recorded) in CASES {
        match catching_seed(case) {
            Some(seed) if seed == *recorded => {}
            Some(seed) => println!("{mutant:?}: replace seed {recorded} with {seed} in table.rs"),
            None => survivors.push(mutant),
        }
    }
    let _ = std::panic::take_hook();
    assert!(survivors.is_empty(), "survived: {survivors:?}");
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
