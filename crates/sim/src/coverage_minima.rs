//! The minimum event counts for a thousand seeds of each scenario, since uneventful runs prove
//! nothing. Each minimum is about half the usual count. A change that makes an event rarer than
//! that must explain the lost coverage.

use crate::{counters::Counts, runs::Scenario};

/// The number of seeds to which the minima refer.
pub const SEEDS: u64 = 1000;
/// Runs with fewer seeds than this are not checked for coverage.
pub const SEEDS_MIN: u64 = 20;
/// A minimum that scales to less than this is skipped, because a run could miss it by chance.
const CHECKED_MIN: u64 = 5;

/// Returns the minimum of each counter, by name, for [`SEEDS`] seeds of `scenario`.
#[must_use]
pub const fn of(scenario: Scenario) -> &'static [(&'static str, u64)] {
    match scenario {
        Scenario::Replica => REPLICA,
        Scenario::EveryCut => EVERY_CUT,
        Scenario::Epochs => EPOCHS,
        Scenario::Cluster => CLUSTER,
        Scenario::FullDisks => FULL_DISKS,
        Scenario::Scrubs => SCRUBS,
        Scenario::Forgery => FORGERY,
        Scenario::Nvme => NVME,
        Scenario::Stripes => STRIPES,
        Scenario::Calm => CALM,
        Scenario::Capped => CAPPED,
        Scenario::Paced => PACED,
        Scenario::Divided => DIVIDED,
    }
}

const REPLICA: &[(&str, u64)] = &[
    ("cuts", 2_400),
    ("cuts_in_recovery", 190),
    ("cuts_in_checkpoint", 220),
    ("cuts_in_format", 400),
    ("logs_moved", 200),
    ("cuts_in_log_move", 5_000),
    ("cuts_in_conversion", 1_500),
    ("log_reads_overtaken", 200),
    ("slot_reads_overtaken", 1_100),
    ("torn_tails", 200),
    ("kills", 1_000),
    ("changes_torn", 4_600),
    ("unacked_lost", 20_000),
    ("segment_reuses", 9_500),
    ("checkpoints", 17_500),
    ("given_back", 2_700),
    ("fresh_writes", 37_000),
    ("discards", 70_000),
    ("resizes", 18_000),
    ("truncations", 6_500),
    ("volumes_deleted", 5_000),
    ("bit_flips", 320),
    ("damage_answered", 160),
    ("suspect_logs", 130),
    ("checked", 2_000),
    ("operations", 970_000),
];

const EVERY_CUT: &[(&str, u64)] = &[
    ("cuts", 100_000),
    ("cuts_in_recovery", 20_000),
    ("cuts_in_checkpoint", 9_000),
    ("torn_tails", 5_500),
    ("changes_torn", 180_000),
    ("fresh_writes", 6_400),
    ("checked", 75_000),
    ("operations", 3_900_000),
];

const EPOCHS: &[(&str, u64)] = &[
    ("cuts", 3_000),
    ("epochs", 5_000),
    ("served", 2_200),
    ("truncations", 600),
    ("mismatches", 3_300),
    ("resets", 3_500),
    ("set_shrunk", 1_500),
    ("set_grown", 600),
    ("catch_ups", 4_000),
    ("writes_acked", 6_000),
];

const CLUSTER: &[(&str, u64)] = &[
    // Engine life cycle.
    ("epochs", 2_300),
    ("served", 2_000),
    ("hand_overs", 350),
    ("engines_moved", 300),
    ("relays_admitted", 900),
    ("reads_in_hand_over", 15_000),
    ("engines_fenced", 130),
    ("fences_listed", 10_000),
    // Disks and power.
    ("cuts", 2_500),
    ("cuts_of_all", 500),
    ("cuts_in_checkpoint", 200),
    ("cuts_in_recovery", 50),
    ("torn_tails", 20),
    ("checkpoints", 65_000),
    ("segment_reuses", 20_000),
    ("kills", 450),
    ("pauses", 300),
    ("pauses_beyond_lease", 250),
    // Other disk faults and their consequences.
    ("no_space", 330),
    ("suspect_logs", 50),
    ("writes_decided", 3_000),
    ("slow_disks", 250),
    ("full_disks", 180),
    ("broken_disks", 250),
    ("disks_failed", 50),
    ("writes_diverted", 90),
    ("bit_flips", 130),
    ("space_refused", 600),
    ("rejoins", 110),
    // The network and the metadata group.
    ("partitions", 700),
    ("one_way", 400),
    ("holds", 350),
    ("resets", 330),
    ("metadata_away", 80),
    ("metadata_back", 70),
    // Replica set changes, and the three kinds of catch-up.
    ("set_shrunk", 600),
    ("set_grown", 450),
    ("replicas_added", 200),
    ("drains", 200),
    ("set_swapped", 300),
    ("blocks_repaired", 5),
    ("truncations", 90),
    ("sent_from_window", 700),
    ("pulls_by_records", 1_800),
    ("pulls_by_slots", 1_300),
    ("slots_patched", 1_200),
    // Disaster recovery, encryption, client operations and the final checks.
    ("disks_taken_over", 75),
    ("losses_declared", 75),
    ("metadata_recovered", 25),
    ("blocks_encrypted", 500_000),
    ("messages_sealed", 100_000),
    ("records_refused", 20),
    ("polls", 4_500),
    ("remote_reads", 35_000),
    ("unknown_outcomes", 5_000),
    ("late_writes_decided", 10_000),
    ("writes_abandoned", 500),
    ("disks_compared", 8_000),
    ("digests", 4_500),
    ("operations", 1_600_000),
    ("simulated_ms", 8_000_000),
    // Snapshots and clones.
    ("snapshots", 5_000),
    ("snapshots_encrypted", 1_100),
    ("snapshots_paused", 400),
    ("snapshots_deleted", 3_500),
    ("snapshots_deleted_when_full", 100),
    ("snapshots_changed_by_loss", 5),
    ("snapshot_records_in_catch_up", 900),
    ("reverts", 650),
    ("reverts_forward", 130),
    ("revert_targets_deleted", 300),
    ("frozen_maps_fetched", 5_000),
    ("pulls_past_revert", 1_000),
    ("clones", 130),
    ("clones_of_clones", 15),
    ("clone_replicas_added", 50),
    ("origins_deleted", 80),
    ("origins_released", 20),
    ("snapshot_views_compared", 1_000),
    ("snapshots_compared", 25_000),
    ("changes_compared", 5_000),
    ("reachability_checks", 3_000),
];

const DIVIDED: &[(&str, u64)] = &[
    ("cuts", 1_000),
    ("kills", 200),
    ("served", 2_000),
    ("disks_compared", 3_000),
    ("operations", 500_000),
];

const FULL_DISKS: &[(&str, u64)] = &[
    ("no_space", 190_000),
    ("space_refused", 15_000),
    ("full_disks", 150),
    ("cuts", 2_900),
    ("cuts_of_all", 500),
    ("kills", 600),
    ("epochs", 3_200),
    ("served", 2_800),
    ("set_shrunk", 1_100),
    ("set_grown", 750),
    ("pulls_by_slots", 4_900),
    ("checkpoints", 120_000),
    ("segment_reuses", 23_000),
    ("disks_compared", 8_300),
    ("operations", 2_000_000),
    ("snapshots", 3_000),
    ("snapshots_refused", 2_000),
    ("snapshots_deleted_when_full", 1_200),
    ("reverts", 700),
    ("frozen_maps_fetched", 2_500),
    ("snapshots_compared", 15_000),
];

const SCRUBS: &[(&str, u64)] = &[
    ("scrubs", 4_800),
    ("scrubs_deferred", 2_500),
    ("blocks_scrubbed", 1_500_000),
    ("blocks_rotted", 12_000),
    ("blocks_repaired", 10_000),
    ("snapshot_blocks_repaired", 5_000),
];

const FORGERY: &[(&str, u64)] = &[
    ("blocks_forged", 5_000),
    ("forgeries_noticed", 5_000),
    ("blocks_repaired", 3_000),
    ("damage_answered", 1_500),
    ("polls", 60_000),
    ("cuts", 2_500),
];

const STRIPES: &[(&str, u64)] = &[
    ("writes_acked", 100_000),
    ("discards", 10_000),
    ("writes_abandoned", 5_000),
    ("snapshots_compared", 5_000),
    ("snapshots_refused", 100),
    ("reverts", 1_000),
    ("resizes", 1_000),
];

const CALM: &[(&str, u64)] =
    &[("simulated_ms", 100_000_000), ("scrubs", 1_500), ("operations", 100_000)];

const CAPPED: &[(&str, u64)] = &[("operations", 10_000_000), ("reads_overflowed", 1_000_000)];

const PACED: &[(&str, u64)] =
    &[("writes_acked", 1_000_000), ("kills", 2_000), ("set_grown", 1_000)];

const NVME: &[(&str, u64)] = &[
    ("writes_acked", 100_000),
    ("writes_failed_over", 30_000),
    ("path_errors", 10_000),
    ("engines_moved", 2_500),
];

/// Describes the counters that are below their minimum for `seeds` seeds of `scenario`. Returns
/// `None` if there are too few seeds to check.
#[must_use]
pub fn missing(scenario: Scenario, counts: &Counts, seeds: u64) -> Option<Vec<String>> {
    if seeds < SEEDS_MIN {
        return None;
    }
    let each = of(scenario).iter();
    let scaled = each.map(|(name, minimum)| (*name, minimum * seeds / SEEDS));
    let judged = scaled.filter(|(_, minimum)| *minimum >= CHECKED_MIN);
    let found = |name: &str| counts.each().find(|count| count.0 == name).map_or(0, |count| count.1);
    let missing = judged.filter(|(name, minimum)| found(name) < *minimum);
    Some(
        missing
            .map(|(name, minimum)| format!("{name}: {}, at least {minimum} expected", found(name)))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_minimum_names_a_counter() {
        for scenario in Scenario::ALL {
            for (name, _) in of(scenario) {
                assert!(Counts::default().each().any(|count| count.0 == *name), "{name}");
            }
        }
    }

    #[test]
    fn missed_minima_are_reported_and_short_runs_are_skipped() {
        let enough = Counts {
            writes_acked: 100_000,
            writes_failed_over: 30_000,
            path_errors: 10_000,
            engines_moved: 2_500,
            ..Counts::default()
        };
        let counts = Counts { path_errors: 9_999, ..enough };
        let missing_of = |seeds| missing(Scenario::Nvme, &counts, seeds);
        let expected = "path_errors: 9999, at least 10000 expected".to_owned();
        assert_eq!(missing_of(SEEDS), Some(vec![expected]));
        assert_eq!(missing(Scenario::Nvme, &enough, SEEDS), Some(Vec::new()));
        assert_eq!(missing_of(SEEDS - 1), Some(Vec::new()));
        assert_eq!(missing_of(SEEDS_MIN - 1), None);
        assert_eq!(
            missing(Scenario::Nvme, &Counts::default(), 20).map(|all| all.len()),
            Some(NVME.len())
        );
    }
}
