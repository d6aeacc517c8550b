//! Stripes and divided drives are invisible in the API (docs/development/testing.md).

use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::{command, tools};
use std::path::Path;

/// Three nodes whose drives have this many parts.
pub(super) fn setup(parts: usize) -> Setup {
    let args = ["--shards", "3", "--rebalance", "asked", "--capacity", "2GiB"];
    Setup { disk_shards: Some(parts), ..Setup::three().with(args) }
}

/// Runs a script on clusters, each with the stripes for its volumes. It kills their third nodes.
pub(super) fn run_script(name: &str, clusters: &[(&Cluster, usize)]) {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster/differential");
    let mut python = command!("/usr/bin/python3", "-B", scripts.join(name));
    for (cluster, stripes) in clusters {
        let pid = cluster.pids().unwrap()[2];
        python.arg(cluster.root()).args([pid.to_string(), stripes.to_string()]);
    }
    let output = tools::run(&mut python).unwrap();
    assert!(output.code == 0, "{}", output.err);
}

#[test]
fn the_scenario_covers_every_api_operation() {
    run_script("layouts.py", &[]);
}

#[test]
fn stripes_and_parts_change_no_answer_event_or_metric() {
    let plain = Cluster::formed(setup(1));
    let divided = Cluster::formed(Setup { first_address: 8, ..setup(3) });
    assert_eq!(divided.show_at(0, "disk list")[0]["shards"], 3);
    run_script("layouts.py", &[(&plain, 1), (&divided, 3)]);
}

#[test]
fn stripes_and_parts_change_no_figure_of_a_volume_with_clients() {
    let plain = Cluster::formed(setup(1));
    let divided = Cluster::formed(Setup { first_address: 8, ..setup(4) });
    run_script("totals.py", &[(&plain, 1), (&divided, 4)]);
}
