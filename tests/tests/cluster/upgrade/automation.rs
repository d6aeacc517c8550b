//! A script that works with a release gives the same results with this one, also on what that
//! release has stored (ADR 0104).

use super::{AUTO, NEWEST, Release, V0_2, V0_5, V0_6, V0_7, V0_8, formed, start};
use crate::support::holdfast;
use holdfast_tests::cluster::{Cluster, Setup};
use std::ops::RangeInclusive;
use std::process::Command;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/upgrade/automation.sh");
/// The last phase runs on a new cluster, and finds only the backup target.
const PHASES: [&str; 3] = ["first_week", "second_week", "disaster"];

/// The corrected wrong results: the step, the releases 0.N that were wrong, and the right outcome.
/// Nothing else may differ between a release and this one.
const CORRECTED: &[(&str, RangeInclusive<u32>, &str)] = &[
    // A retry deleted a second backup, which belonged to another volume.
    ("repeat that deletion", 5..=7, "0\t[\"nightly\"]"),
    // The remaining steps worked in 0.7, and failed or selected nothing in 0.8.
    ("label with a blank key", 8..=8, "0\t"),
    ("expire a backup from before the restore", 8..=8, "0\t"),
    ("backups after retention", 8..=8, "0\t[\"tuesday\",\"wednesday\"]"),
    ("preview a drain", 8..=8, "0\t[\"db\",\"home\",\"old\",\"pg\"]"),
    ("selected with an equals sign", 8..=8, "0\t[\"owner\"]"),
    ("selected afterwards", 8..=8, "0\t[\"site\"]"),
    ("expire a backup of the lost cluster", 8..=8, "0\t"),
    ("backups after the disaster", 8..=8, "0\t[\"friday\",\"thursday\",\"wednesday\"]"),
];

struct Step {
    phase: usize,
    name: String,
    /// The exit status and the result, separated by a tab.
    outcome: String,
}

/// Runs the script for release 0.`minor`. This release takes over at the phase `upgraded_at`.
fn run(release: Release, minor: u32, upgraded_at: usize) -> Vec<Step> {
    let (work, mut steps) = (tempfile::tempdir().unwrap(), Vec::new());
    let setup = || Setup { nodes: 1, ..Setup::three() };
    let mut running: Option<Cluster> = None;
    for (phase, name) in PHASES.into_iter().enumerate() {
        let release = if phase < upgraded_at { release } else { AUTO };
        let cluster = match running.take().filter(|_| name != "disaster") {
            Some(cluster) => {
                cluster.stop(0).unwrap();
                start(&cluster, 0, release);
                cluster.wait_formed().unwrap();
                cluster
            }
            None => formed(setup(), release),
        };
        if phase >= upgraded_at {
            cluster.until_at(0, "status", |it| it["feature_level"]["current"] == NEWEST);
        }
        let program = release.program().unwrap_or_else(|| holdfast("").get_program().into());
        let mut script = Command::new(SCRIPT);
        script.arg(name).current_dir(work.path()).env("HOLDFAST", program);
        script.env("RELEASE", minor.to_string()).env("HOLDFAST_DATA_DIR", cluster.dir(0));
        let output = script.output().unwrap();
        let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        eprintln!("{name} with {release:?}:\n{err}{out}");
        assert!(output.status.success());
        for line in out.lines() {
            let (name, outcome) = line.split_once('\t').unwrap();
            steps.push(Step { phase, name: name.to_owned(), outcome: outcome.to_owned() });
        }
        running = Some(cluster);
    }
    steps
}

fn compare(release: Release, minor: u32) {
    let corrected = |step: &Step| {
        CORRECTED.iter().find(|it| it.0 == step.name && it.1.contains(&minor)).map(|it| it.2)
    };
    let (released, mut faults) = (run(release, minor, PHASES.len()), Vec::new());
    assert!(!released.is_empty());
    for step @ Step { name, outcome, .. } in &released {
        let is_as_meant = match corrected(step) {
            Some(right) => outcome != right,
            None => outcome.starts_with("0\t") != name.starts_with("refuse"),
        };
        faults.extend((!is_as_meant).then(|| format!("{name}: the release gives {outcome:?}")));
    }
    for (upgraded_at, phase) in PHASES.into_iter().enumerate() {
        let steps = run(release, minor, upgraded_at);
        assert!(steps.iter().map(|it| &it.name).eq(released.iter().map(|it| &it.name)));
        for (step, old) in steps.iter().zip(&released).filter(|it| it.0.phase >= upgraded_at) {
            let Step { name, outcome, .. } = step;
            let expected = corrected(step).unwrap_or(&old.outcome);
            if outcome != expected {
                faults.push(format!("{name}, upgraded for {phase}: {outcome:?}, not {expected:?}"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
#[ignore = "needs release 0.2: run tests/upgrade"]
fn a_script_for_release_0_2_keeps_its_results() {
    compare(V0_2, 2);
}

#[test]
#[ignore = "needs release 0.5: run tests/upgrade"]
fn a_script_for_release_0_5_keeps_its_results() {
    compare(V0_5, 5);
}

#[test]
#[ignore = "needs release 0.6: run tests/upgrade"]
fn a_script_for_release_0_6_keeps_its_results() {
    compare(V0_6, 6);
}

#[test]
#[ignore = "needs release 0.7: run tests/upgrade"]
fn a_script_for_release_0_7_keeps_its_results() {
    compare(V0_7, 7);
}

#[test]
#[ignore = "needs release 0.8: run tests/upgrade"]
fn a_script_for_release_0_8_keeps_its_results() {
    compare(V0_8, 8);
}
