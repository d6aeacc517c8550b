//! Explores the small configurations exhaustively.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use holdfast_model::{CONFIGURATIONS, Configuration, Protocol};
use stateright::{Checker, Model};
use std::time::Instant;

/// Asserts that all invariants hold, all goals are reached, and the state count is as recorded.
fn explore(name: &str) {
    let started = Instant::now();
    let configuration = CONFIGURATIONS.iter().find(|c| c.name == name).unwrap();
    let checker = Protocol::new(configuration.bounds).checker().threads(2).spawn_dfs().join();
    println!(
        "{name}: {} states, {} steps, {:?}",
        checker.unique_state_count(),
        checker.state_count(),
        started.elapsed()
    );
    checker.assert_properties();
    assert!(checker.is_done(), "the state space of {name} was not fully explored");
    assert_eq!(
        checker.unique_state_count(),
        configuration.states,
        "{name}: the state count changed; update it in its configuration and in docs/development/model.md"
    );
}

/// Defines one test for each configuration, so that a failure names it.
macro_rules! explorations {
    ($($name:ident),* $(,)?) => {
        $(#[test]
        fn $name() {
            explore(stringify!($name));
        })*

        #[test]
        fn every_small_configuration_is_explored() {
            let small = CONFIGURATIONS.iter().filter(|c| !c.is_large).map(|c| c.name);
            assert_eq!(small.collect::<Vec<_>>(), [$(stringify!($name)),*]);
        }
    };
}

explorations!(
    disks, engines, again, grow, leases, grants, ages, takeovers, local, applies, rejoin, outcast,
    suspect, collapse, minimum, rollback,
);

#[test]
fn the_manual_lists_the_bounds_and_state_counts() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/development/model.md");
    let page = std::fs::read_to_string(page).unwrap();
    for Configuration { name, bounds, states, .. } in CONFIGURATIONS {
        let row = page.lines().find(|line| line.starts_with(&format!("| `{name}` |")));
        let row = row.unwrap_or_else(|| panic!("docs/development/model.md has no row for {name}"));
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let numbers =
            [bounds.members, bounds.engines, bounds.writes, bounds.crashes, bounds.changes]
                .map(|number| number.to_string());
        assert_eq!(cells[2..7], numbers, "the bounds of {name}");
        assert_eq!(cells[8].replace(',', ""), states.to_string(), "the states of {name}");
    }
}

#[test]
fn the_page_names_files_that_exist() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
    let page = std::fs::read_to_string(format!("{root}/docs/development/model.md")).unwrap();
    let quoted = page.split('`').skip(1).step_by(2);
    let tops = ["crates/", "engine/", "replica/", "tests/"];
    let paths: Vec<_> =
        quoted.filter(|word| tops.iter().any(|top| word.starts_with(top))).collect();
    assert!(paths.len() > 30, "{paths:?}");
    let gone: Vec<_> =
        paths.iter().filter(|path| !std::path::Path::new(root).join(path).exists()).collect();
    assert!(gone.is_empty(), "docs/development/model.md names items that do not exist: {gone:?}");
}
