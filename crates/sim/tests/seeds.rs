//! A few seeds of each scenario for every test run, and more for `tests/run proofs`. Those have the
//! same coverage minima as a long run, since an uneventful run proves nothing. For a long run, use
//! `cargo run -p holdfast-sim -- --seeds 1000`.

use holdfast_sim::{
    counters::Counts,
    coverage_minima,
    runs::{Scenario, run_seeds},
};
use std::ops::Range;

/// The core count of the smallest machine that the tests are meant for.
const THREADS: usize = 2;

/// The proofs have this many times as many seeds as the default run.
const FEW_DIVISOR: u64 = 20;

fn run(scenario: Scenario, seeds: Range<u64>) -> Counts {
    let (counts, failures) = run_seeds(scenario, seeds, THREADS, false, |_| ());
    println!("{scenario}: {counts}");
    if let Some(failure) = failures.first() {
        panic!(
            "{failure}\nshrink: cargo run -p holdfast-sim -- {scenario} --shrink {}",
            failure.seed
        );
    }
    counts
}

fn prove(scenario: Scenario, seeds: u64) {
    let counts = run(scenario, 0..seeds);
    let Some(missing) = coverage_minima::missing(scenario, &counts, seeds) else {
        panic!("{seeds} seeds are too few to check the coverage minima")
    };
    assert!(missing.is_empty(), "{scenario}: coverage minima were missed: {missing:?}");
}

/// Defines two tests for each scenario, which share no seed.
macro_rules! scenarios {
    ($($name:ident: $scenario:ident, $seeds:literal;)*) => {
        mod few {$(
            #[test]
            fn $name() {
                super::run(super::Scenario::$scenario, $seeds..$seeds + $seeds / super::FEW_DIVISOR);
            }
        )*}

        mod proofs {$(
            #[test]
            fn $name() {
                super::prove(super::Scenario::$scenario, $seeds);
            }
        )*}
    };
}

scenarios! {
    a_replica_survives_crashes_and_faults: Replica, 100;
    a_replica_survives_a_cut_after_every_operation: EveryCut, 20;
    successive_engines_are_safe_under_any_message_order: Epochs, 250;
    a_cluster_survives_random_faults: Cluster, 250;
    a_cluster_survives_random_faults_on_full_disks: FullDisks, 100;
    a_cluster_survives_random_faults_on_divided_drives: Divided, 100;
    scrubs_raise_no_false_alarm_and_leave_no_bad_block: Scrubs, 40;
    forged_blocks_of_an_encrypted_volume_are_noticed: Forgery, 100;
    a_write_from_a_lost_nvme_controller_never_lands_after_its_retry: Nvme, 100;
    snapshots_and_the_shipped_log_of_a_striped_volume_are_cuts: Stripes, 200;
    a_cluster_without_faults_repairs_nothing: Calm, 60;
    more_load_on_capped_disks_lowers_no_rate_and_blames_no_disk: Capped, 20;
    paced_writers_share_capped_disks_and_outlast_crashes: Paced, 20;
}

/// In this seed, log damage undoes a replica's deletion, and a new replica of the volume is then
/// placed on that disk.
#[test]
fn a_replica_resurrected_by_log_damage_yields_to_its_successor() {
    let (_, failures) = run_seeds(Scenario::Cluster, 5176..5177, 1, false, |_| ());
    assert!(failures.is_empty(), "{}", failures[0]);
}
