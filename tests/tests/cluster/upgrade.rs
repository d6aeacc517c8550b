//! Rolling upgrades and downgrades between real earlier releases and this one, under the
//! verifying client. `tests/upgrade` builds those releases and runs these tests.

mod automation;
mod manual;
mod replay;
mod stored;

use super::successor::Standby;
use crate::support::{block_on, soon};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup};
use holdfast_tests::verify::faults::OPERATIONS_MIN;
use holdfast_tests::verify::{Client, Load};
use serde_json::Value;
use std::path::PathBuf;
use std::sync::Arc;

/// What a node is started with.
#[derive(Clone, Copy, Debug)]
enum Release {
    /// The release whose program this variable names.
    Earlier(&'static str),
    /// This release, with this value of `--feature-level`.
    Current(&'static str),
}

/// The newest feature level of this release.
const NEWEST: u64 = 9;
const AUTO: Release = Release::Current("auto");
const MANUAL: Release = Release::Current("manual");
const V0_2: Release = Release::Earlier("HOLDFAST_PREVIOUS_BIN");
const V0_5: Release = Release::Earlier("HOLDFAST_0_5_BIN");
const V0_6: Release = Release::Earlier("HOLDFAST_0_6_BIN");
const V0_7: Release = Release::Earlier("HOLDFAST_0_7_BIN");
const V0_8: Release = Release::Earlier("HOLDFAST_0_8_BIN");

impl Release {
    fn program(self) -> Option<PathBuf> {
        let Self::Earlier(variable) = self else { return None };
        Some(std::env::var_os(variable).expect("run tests/upgrade").into())
    }
}

/// Forms a cluster of one release.
fn formed(setup: Setup, release: Release) -> Cluster {
    let cluster = Cluster::temporary(setup);
    let start_node = |node| {
        start(&cluster, node, release);
        Ok(())
    };
    cluster.bootstrap(start_node).unwrap();
    cluster
}

fn start(cluster: &Cluster, node: usize, release: Release) {
    cluster.set_program(node, release.program());
    let started = match release {
        Release::Earlier(_) => cluster.start(node),
        Release::Current(policy) => {
            // A node with several shards must also work with peers that know only one.
            let shards = if node == 0 { "2" } else { "1" };
            cluster
                .start_with(node, &["--feature-level", policy, "--shards", shards].map(Into::into))
        }
    };
    started.unwrap();
}

/// Restarts a node, and waits as docs/upgrading.md says.
fn replace(cluster: &Cluster, node: usize, release: Release) {
    cluster.stop(node).unwrap();
    start(cluster, node, release);
    cluster.wait_formed().unwrap();
    let healthy =
        |volume: &Value| volume["state"] == "serving" && volume["health"]["state"] == "healthy";
    cluster.until_volume(node, healthy);
}

fn level(cluster: &Cluster, node: usize) -> Value {
    cluster.show_at(node, "status")["feature_level"]["current"].clone()
}

/// Asserts that a command fails, and that its error contains `cause`.
fn assert_refused(cluster: &Cluster, node: usize, args: &[&str], cause: &str) {
    let output = cluster.try_cli(node, args).unwrap();
    assert!(output.code != 0 && output.err.contains(cause), "{args:?}: {}", output.err);
    println!("    {}", output.err.lines().next().unwrap());
}

fn wait_logged(cluster: &Cluster, nodes: &[usize], text: &str) {
    soon(text, || nodes.iter().any(|node| cluster.log(*node).contains(text)));
}

/// Creates and attaches a volume through `node`.
fn add_volume(cluster: &Cluster, node: usize, name: &str) {
    cluster.run_at(node, &format!("volume create {name} --size 8MiB --replicas 3"));
    cluster.cli(node, &["volume", "attach", name, "--node", cluster.name(node)]).unwrap();
}

fn wait_follows(cluster: &Cluster, node: usize, volume: &str) {
    let serves = |volume: &Value| volume["state"] == "serving";
    cluster.until_at(node, &format!("volume show {volume}"), serves);
}

fn first_disk(cluster: &Cluster) -> String {
    cluster.show_at(1, "status")["disks"][0]["id"].as_str().unwrap().to_owned()
}

type Step = (&'static str, fn(&Cluster));

/// Forms a cluster of an earlier release and takes the steps under load. After each step the
/// whole volume is read and checked, and its replicas are compared.
fn run(setup: Setup, from: Release, steps: &[Step]) {
    let cluster = Arc::new(formed(setup, from));
    cluster.create_volume(&["--size", "64MiB"]).unwrap();
    block_on(async {
        let client = Client::new(Load { moves: true, ..Load::default() });
        for &(what, step) in steps {
            println!("{what}");
            client.serve(cluster.target(0));
            let stepping = cluster.clone();
            tokio::task::spawn_blocking(move || step(&stepping)).await.unwrap();
            assert!(client.answers(OPERATIONS_MIN, COME_UP_MAX).await, "{}", cluster.logs());
            client.pause().await;
            let blocks = cluster.identical(0).unwrap();
            assert!(client.sweep(&cluster.target(0)).await, "{}", cluster.logs());
            let report = client.report();
            report.verdict(OPERATIONS_MIN).unwrap();
            let operations = report.operations();
            println!("    ok: {operations} operations verified, {blocks} blocks identical");
        }
        println!("{}", client.report());
    });
    (0..3).for_each(|node| cluster.until_status_is_healthy(node));
}

const THERE_AND_BACK: &[Step] = &[
    ("upgrade node2", |cluster| {
        replace(cluster, 1, MANUAL);
        assert_eq!(level(cluster, 1), 2);
        let drain = ["disk", "drain", &first_disk(cluster)];
        assert_refused(cluster, 1, &drain, "node3 supports only level 2");
    }),
    ("keep the features of 0.2 while the old node3 is down", |cluster| {
        cluster.kill(2).unwrap();
        cluster.run_at(1, "node cordon node2");
        cluster.run_at(1, "node uncordon node2");
        add_volume(cluster, 1, "away");
        let drain = ["disk", "drain", &first_disk(cluster)];
        assert_refused(cluster, 1, &drain, "node3 does not answer");
        start(cluster, 2, V0_2);
        wait_follows(cluster, 2, "away");
    }),
    ("upgrade node1 and node3, and stay at level 2", |cluster| {
        replace(cluster, 0, MANUAL);
        replace(cluster, 2, MANUAL);
        add_volume(cluster, 2, "upgraded");
        if cluster.show_at(0, "status")["security"]["secure"] == true {
            // Erasing a key makes each node write a snapshot, which the previous release must read.
            cluster.run_at(0, "volume create key --size 8MiB --encrypted");
            cluster.run_at(0, "volume delete key");
        }
        let drain = ["disk", "drain", &first_disk(cluster)];
        assert_refused(cluster, 1, &drain, "--feature-level manual");
        assert_eq!(level(cluster, 0), 2);
    }),
    ("downgrade every node", |cluster| {
        // The engine's node goes last, as docs/upgrading.md says. The other replicas catch up from
        // that node.
        (0..3).rev().for_each(|node| replace(cluster, node, V0_2));
        (0..3).for_each(|node| wait_follows(cluster, node, "upgraded"));
    }),
    ("upgrade node1 and node2 again", |cluster| {
        (0..2).for_each(|node| replace(cluster, node, MANUAL));
        assert_refused(cluster, 0, &["cluster", "raise-level"], "node3 supports only level 2");
    }),
    ("raise the level without node3, which is refused until it is upgraded", |cluster| {
        cluster.stop(2).unwrap();
        assert_refused(cluster, 0, &["cluster", "raise-level"], "node3 does not answer");
        cluster.run_at(0, "cluster raise-level --without node3");
        assert_eq!(level(cluster, 0), NEWEST);
        start(cluster, 2, V0_2);
        wait_logged(cluster, &[0, 1], "node node3 runs an older release");
        wait_logged(cluster, &[2], "node node3 runs an older release");
        replace(cluster, 2, MANUAL);
        // The node reports its own copy of the catalogue, which has yet to catch up.
        cluster.until_at(2, "status", |status| status["feature_level"]["current"] == NEWEST);
    }),
];

#[test]
#[ignore = "needs release 0.2: run tests/upgrade"]
fn a_cluster_is_upgraded_downgraded_and_raised_on_command() {
    run(Setup::three(), V0_2, THERE_AND_BACK);
}

#[test]
#[ignore = "needs release 0.2: run tests/upgrade"]
fn a_secure_cluster_is_upgraded_downgraded_and_raised_on_command() {
    run(Setup { secure: true, first_address: 3, ..Setup::three() }, V0_2, THERE_AND_BACK);
}

#[test]
#[ignore = "needs release 0.2: run tests/upgrade"]
fn the_level_rises_with_the_last_node_and_rules_out_a_downgrade() {
    let steps: &[Step] = &[
        ("upgrade node1 and node2", |cluster| {
            (0..2).for_each(|node| replace(cluster, node, AUTO));
            assert_eq!(level(cluster, 0), 2);
        }),
        ("upgrade node3, which raises the level", |cluster| {
            replace(cluster, 2, AUTO);
            cluster.until_at(2, "status", |status| status["feature_level"]["current"] == NEWEST);
            cluster.run_at(0, "volume attach demo --node node2 --read-only");
        }),
        ("the previous release refuses the metadata of node3", |cluster| {
            cluster.stop(2).unwrap();
            start(cluster, 2, V0_2);
            wait_logged(cluster, &[2], "upgrade holdfast");
            start(cluster, 2, AUTO);
            cluster.wait_formed().unwrap();
        }),
    ];
    run(Setup { first_address: 6, ..Setup::three() }, V0_2, steps);
}

/// Upgrades every node, and leaves the feature level as it was.
fn upgrade_all(cluster: &Cluster) {
    let before = level(cluster, 0);
    (0..3).for_each(|node| replace(cluster, node, MANUAL));
    cluster.run_at(0, &format!("snapshot create demo new-{}", cluster.pids().unwrap()[0]));
    assert_eq!(level(cluster, 0), before);
}

fn downgrade_all(cluster: &Cluster, to: Release) {
    let minimum = cluster.show_at(0, "volume show demo")["min_replicas"].clone();
    (0..3).rev().for_each(|node| replace(cluster, node, to));
    assert_eq!(cluster.show_at(0, "volume show demo")["min_replicas"], minimum);
    assert_eq!(minimum, if level(cluster, 0).as_u64() >= Some(7) { 2 } else { 1 });
    assert!(cluster.run_at(0, "snapshot list").contains("new-"));
}

fn raise(cluster: &Cluster) {
    cluster.run_at(0, "cluster raise-level");
    assert_eq!(level(cluster, 0), NEWEST);
}

#[test]
#[ignore = "needs release 0.5: run tests/upgrade"]
fn release_0_5_is_upgraded_downgraded_and_raised() {
    let steps: &[Step] = &[
        ("upgrade", upgrade_all),
        ("downgrade", |cluster| downgrade_all(cluster, V0_5)),
        ("upgrade again", upgrade_all),
        ("raise the level", raise),
    ];
    run(Setup { first_address: 9, ..Setup::three() }, V0_5, steps);
}

#[test]
#[ignore = "needs release 0.6: run tests/upgrade"]
fn release_0_6_is_upgraded_downgraded_and_raised() {
    let steps: &[Step] = &[
        ("upgrade", upgrade_all),
        ("downgrade", |cluster| downgrade_all(cluster, V0_6)),
        ("upgrade again", upgrade_all),
        ("raise the level", raise),
    ];
    run(Setup { secure: true, first_address: 12, ..Setup::three() }, V0_6, steps);
}

#[test]
#[ignore = "needs release 0.7: run tests/upgrade"]
fn release_0_7_is_upgraded_downgraded_and_raised() {
    let steps: &[Step] = &[
        ("upgrade", upgrade_all),
        ("downgrade", |cluster| downgrade_all(cluster, V0_7)),
        ("upgrade again", upgrade_all),
        ("raise the level", raise),
    ];
    run(Setup { first_address: 15, disk_shards: Some(2), ..Setup::three() }, V0_7, steps);
}

#[test]
#[ignore = "needs release 0.8: run tests/upgrade"]
fn release_0_8_is_upgraded_downgraded_and_raised() {
    let steps: &[Step] = &[
        ("upgrade, and use the trash of level 8", |cluster| {
            upgrade_all(cluster);
            cluster.run_at(0, "volume create old --size 8MiB");
            cluster.run_at(0, "volume delete old --trash 1h");
        }),
        ("downgrade", |cluster| {
            downgrade_all(cluster, V0_8);
            cluster.run_at(0, "volume undelete old");
        }),
        ("upgrade again", upgrade_all),
        ("raise the level", raise),
        ("release 0.8 refuses the metadata of node3", |cluster| {
            cluster.until_at(2, "status", |status| status["feature_level"]["current"] == NEWEST);
            cluster.stop(2).unwrap();
            start(cluster, 2, V0_8);
            soon("the end of release 0.8", || cluster.has_ended(2).unwrap());
            wait_logged(cluster, &[2], "upgrade");
            start(cluster, 2, MANUAL);
            cluster.wait_formed().unwrap();
        }),
    ];
    run(Setup { first_address: 18, ..Setup::three() }, V0_8, steps);
}

#[test]
#[ignore = "needs releases 0.6 and 0.7: run tests/upgrade"]
fn a_released_standby_is_ready_only_until_the_level_rises() {
    for release in [V0_6, V0_7] {
        let cluster = &formed(Setup { nodes: 1, ..Setup::three() }, release);
        cluster.create_volume(&["--size", "8MiB"]).unwrap();
        Standby::start(cluster, None, "").waits();
        replace(cluster, 0, MANUAL);
        let standby = Standby::start(cluster, release.program(), "").waits();
        soon("the standby's readiness", || standby.probe(cluster).code == 0);
        raise(cluster);
        standby.probe(cluster).exits(1, "cannot run at the cluster's feature level");
        cluster.run_at(0, "kubernetes check level");
        drop(standby);
        soon("the end of the refusal", || cluster.ask(0, "kubernetes check others").code == 0);
        cluster.until_status_is_healthy(0);
    }
}
