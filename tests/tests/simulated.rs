//! Fixed seeds of the simulation of whole nodes (`docs/development/simulation.md`).
#![cfg(target_arch = "x86_64")]
#![allow(clippy::unwrap_used)]

use holdfast_tests::operate::{Event, Scenario, Sickness};
use holdfast_tests::simulation::{Run, Simulator};
use holdfast_types::mutant::Mutant;

fn simulator(mutant: Option<Mutant>) -> Simulator {
    let mut simulator = Simulator::new(env!("CARGO_BIN_EXE_holdfast-verify").as_ref()).unwrap();
    simulator.mutant = mutant;
    simulator
}

/// A campaign of three nodes and one tenant.
fn scenario(seed: u64, event: Event, sicknesses: &[Sickness]) -> Scenario {
    let mut scenario =
        Scenario { events: vec![event], tenants: vec![1], ..Scenario::draw(seed, 1) };
    (scenario.campaign.nodes, scenario.campaign.snapshots) = (3, false);
    scenario.holding(sicknesses.to_vec())
}

fn with_tenants(seed: u64, event: Event) -> Scenario {
    Scenario { tenants: Scenario::draw(seed, 1).tenants, ..scenario(seed, event, &[]) }
}

/// `evidence` is a part of the output which shows that the checks have run.
#[track_caller]
fn assert_passes(run: &Run, evidence: &str) {
    assert!(run.has_passed && run.output.contains(evidence), "{}", run.report());
}

#[track_caller]
fn assert_repeats(scenario: &Scenario, evidence: &str) {
    let [first, second] = [(); 2].map(|()| simulator(None).run(scenario).unwrap());
    assert_passes(&first, evidence);
    assert_eq!(first.digest().unwrap(), second.digest().unwrap());
}

/// A change to the product moves the seeds that catch a mutant, so several get their turn.
#[track_caller]
fn assert_caught(mutant: Mutant, verdict: &str, run: impl Fn(&Simulator, u64) -> Run) {
    // A build without mutants fails here too.
    let simulator = simulator(Some(mutant));
    let catches = |run: Run| !run.has_passed && run.output.contains(verdict);
    assert!((1..=6).map(|seed| run(&simulator, seed)).any(catches), "{mutant:?} survived");
}

#[test]
fn a_secure_cluster_with_changing_members_repeats_exactly() {
    assert_repeats(&scenario(1, Event::Membership, &[]), "changes of membership compared");
}

#[test]
fn operations_keep_their_promises_while_a_metadata_store_hangs() {
    let scenario = scenario(1, Event::Lasting, &[Sickness::HungMetadata]);
    assert_passes(&simulator(None).run(&scenario).unwrap(), "reports judged");
}

#[test]
fn a_hung_disk_pauses_no_client_of_a_quiet_cluster() {
    let scenario = scenario(1, Event::QuietFaults, &[Sickness::HungDisk]);
    assert_passes(&simulator(None).run(&scenario).unwrap(), "pauses judged");
}

#[test]
fn an_interrupted_change_reports_its_outcome_and_leaves_nothing_behind() {
    let scenario = scenario(1, Event::Interruptions, &[Sickness::DeadLeader]);
    assert_passes(&simulator(None).run(&scenario).unwrap(), "changes judged after a fault");
}

#[test]
fn a_volume_survives_overlapping_faults() {
    assert_passes(
        &simulator(None).run(&scenario(1, Event::Overlap, &[])).unwrap(),
        "3 overlapping faults",
    );
}

mod the_trash_and_the_bucket_keep_what_the_model_expects {
    use super::{Event, assert_passes, scenario, simulator};

    #[track_caller]
    fn check(event: Event) {
        assert_passes(&simulator(None).run(&scenario(1, event, &[])).unwrap(), "compared");
    }

    #[test]
    fn when_space_is_scarce() {
        check(Event::Scarcity);
    }

    #[test]
    fn when_an_image_boots() {
        check(Event::BootedImage);
    }

    #[test]
    fn when_images_are_restored() {
        check(Event::RestoredImages);
    }
}

#[test]
fn reports_and_repairs_agree_with_the_copies_on_damaged_drives() {
    let run = simulator(None).run(&scenario(2, Event::DamagedDrives, &[])).unwrap();
    assert_passes(&run, "reports of damaged drives judged");
}

#[test]
fn a_start_that_waits_for_a_hung_disk_is_caught() {
    assert_caught(Mutant::HungDiskOpened, "a node does not start", |it, seed| {
        it.run(&scenario(seed, Event::Overlap, &[])).unwrap()
    });
}

mod proofs {
    use super::{
        Event, Mutant, Sickness, assert_caught, assert_passes, assert_repeats, scenario, simulator,
        with_tenants,
    };

    #[test]
    fn a_secure_campaign_among_faults_repeats_exactly() {
        let mut scenario = scenario(1, Event::Nothing, &[]);
        scenario.campaign.secure = true;
        assert_repeats(&scenario, "volumes compared");
    }

    #[test]
    fn a_minority_of_five_voters_knows_it_and_lost_keys_are_reported() {
        use Sickness::{HungDataDirectory, LostKeys, LostMetadataQuorum};
        let sicknesses = [LostMetadataQuorum, LostMetadataQuorum, LostKeys, HungDataDirectory];
        let mut scenario = scenario(1, Event::QuietFaults, &sicknesses);
        scenario.campaign.nodes = 5;
        assert_passes(&simulator(None).run(&scenario).unwrap(), "4 quiet faults");
    }

    #[test]
    fn a_discard_that_is_not_shipped_is_caught() {
        assert_caught(Mutant::DiscardNotShipped, "Bytes", |it, seed| {
            it.run(&with_tenants(seed, Event::Nothing)).unwrap()
        });
    }

    #[test]
    fn a_warning_without_a_fault_is_caught() {
        assert_caught(Mutant::DeletionWarns, "cannot delete a replica yet", |it, seed| {
            it.run_calm(seed, 5).unwrap()
        });
    }

    #[test]
    fn an_error_that_names_no_fault_is_caught() {
        assert_caught(Mutant::FaultUnnamed, "UnnamedFault", |it, seed| {
            it.run(&scenario(seed, Event::Lasting, &[Sickness::HungMetadata])).unwrap()
        });
    }

    #[test]
    fn a_gap_in_the_shipped_log_is_caught() {
        assert_caught(Mutant::GapNotReported, "Bytes", |it, seed| {
            it.run(&with_tenants(seed, Event::Nothing)).unwrap()
        });
    }

    #[test]
    fn a_collector_that_takes_a_needed_pack_is_caught() {
        assert_caught(Mutant::NeededPackCollected, "a backup is damaged", |it, seed| {
            it.run(&scenario(seed, Event::LargeBackup, &[])).unwrap()
        });
    }

    mod each_quiet_fault_has_the_pauses_and_reports_of_the_manual {
        use super::{Event, Sickness, assert_passes, scenario, simulator};
        use clap::ValueEnum as _;

        /// Checks every third kind of fault, so that no test comes near the runner's time limit.
        #[track_caller]
        fn check_from(first: usize) {
            // With these seeds, clients write under most faults, and the hung metadata store is the leader's.
            const FIRST_SEED: u64 = 1560;
            let quiet = Sickness::value_variants().iter().filter(|it| it.can_be_quiet(true));
            let simulator = simulator(None);
            // Upkeep can end a campaign after any fault, so each has its own.
            for (seed, kind) in (FIRST_SEED..).zip(quiet).skip(first).step_by(3) {
                let run = simulator.run(&scenario(seed, Event::QuietFaults, &[*kind])).unwrap();
                assert_passes(&run, "1 quiet faults");
            }
        }

        #[test]
        fn first_third() {
            check_from(0);
        }

        #[test]
        fn second_third() {
            check_from(1);
        }

        #[test]
        fn last_third() {
            check_from(2);
        }
    }

    #[test]
    fn a_cluster_without_faults_stays_quiet_and_leaks_nothing() {
        assert_passes(&simulator(None).run_calm(1, 20).unwrap(), "stayed quiet");
    }
}
