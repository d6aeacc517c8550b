//! The choice between two histories, after a majority was restored from images (ADR 0102).

use super::volume::{accept_loss, read, replicas, write};
use crate::support::{demo_cluster, soon};
use holdfast_tests::cluster::{Cluster, Setup};
use rustix::process::Signal;
use serde_json::Value;
use std::sync::Arc;

/// The data that only the third node has, and the data that was written since the rollback.
const BEFORE: u8 = 9;
const SINCE: u8 = 5;
/// A block of each of two stripes.
const BLOCKS: [u64; 2] = [0, 2048];

fn fill(cluster: &Cluster, blocks: &[u64], byte: u8) {
    blocks.iter().for_each(|block| write(cluster, 0, *block..block + 8, byte));
}

fn contents(cluster: &Cluster, node: usize) -> [u8; 2] {
    cluster.wait_served(node).unwrap();
    BLOCKS.map(|block| read(cluster, node, block..block + 1)[0])
}

/// Returns a cluster whose first two nodes have forgotten what `lost` did, and have written `SINCE`.
/// The third node is stopped.
fn forked(setup: Setup, lost: impl FnOnce(&Cluster)) -> Arc<Cluster> {
    let cluster = demo_cluster(setup);
    fill(&cluster, &BLOCKS, 1);
    cluster.identical(0).unwrap();
    // A restart would start an epoch, in which every stripe would diverge.
    (0..2).for_each(|node| cluster.freeze(node).unwrap());
    let images = [0, 1].map(|node| cluster.image(node, true).unwrap());
    (0..2).for_each(|node| cluster.signal(node, Signal::CONT).unwrap());
    cluster.identical(0).unwrap();
    lost(&cluster);
    cluster.identical(0).unwrap();
    cluster.stop(2).unwrap();
    (0..2).for_each(|node| cluster.kill(node).unwrap());
    images.iter().for_each(|image| image.restore().unwrap());
    (0..2).for_each(|node| cluster.start(node).unwrap());
    cluster.wait_served(0).unwrap();
    fill(&cluster, &BLOCKS, SINCE);
    // The detach records the progress of the second history.
    reattach(&cluster);
    cluster
}

fn reattach(cluster: &Cluster) {
    cluster.run_at(0, "volume detach demo");
    cluster.attach(0).unwrap();
}

/// Writes, and uses up the epochs that the restored catalogue would grant next.
fn write_and_use_epochs(cluster: &Cluster) {
    fill(cluster, &BLOCKS, BEFORE);
    (0..5).for_each(|_| reattach(cluster));
}

fn until_stopped(cluster: &Cluster) {
    cluster.until_volume(0, |it| it["health"]["reason"].to_string().contains("have diverged"));
}

/// Waits until the report shows that the third node alone has diverged, and returns its replica.
fn diverged_replica(cluster: &Cluster) -> Value {
    let is_right = |it: &Value| it["error"].is_null() && it["diverged"] == (it["node"] == "node3");
    let report = cluster.until_at(0, "volume recover demo", |it| {
        replicas(it).len() == 3 && replicas(it).iter().all(is_right)
    });
    replicas(&report).iter().find(|it| it["node"] == "node3").unwrap().clone()
}

/// The commands that the report offers for the diverged history and for the current one.
fn offered(cluster: &Cluster) -> [String; 2] {
    let mut commands = Vec::new();
    // The third node restarts once to rejoin the group, and cannot be chosen meanwhile.
    soon("a command for each history", || {
        let shown = cluster.run_at(0, "volume recover demo");
        let lines = shown.lines().filter_map(|line| line.strip_prefix("  holdfast "));
        commands = lines.map(str::to_owned).collect();
        commands.len() == 2
    });
    commands.try_into().unwrap()
}

/// Brings the third node back after the volume has dropped its replica, so that the volume serves on.
fn return_dropped(cluster: &Cluster) {
    cluster.until_volume(0, |it| replicas(it).iter().any(|replica| replica["voter"] == false));
    cluster.run_at(0, "volume replicas demo 2");
    cluster.until_volume(0, |it| replicas(it).len() == 2);
    cluster.start(2).unwrap();
    soon("a kept replica", || cluster.ask(0, "events").out.contains("on node3 is kept for now"));
    assert_eq!(diverged_replica(cluster)["unlisted"], true);
    assert_eq!(contents(cluster, 0), [SINCE; 2]);
}

#[test]
fn the_serving_history_is_chosen_only_after_its_engine_has_stopped() {
    let cluster = &forked(Setup::three(), write_and_use_epochs);
    return_dropped(cluster);
    let stops = || {
        let events = cluster.run_at(0, "events");
        events
            .lines()
            .filter(|it| it.contains("is not served yet") && it.contains("diverged"))
            .count()
    };
    let before = stops();
    fill(cluster, &BLOCKS, 7);
    accept_loss(cluster, 0, "node2").exits(0, "continues from the replica on");
    soon("the engine's stop", || stops() > before);
    assert_eq!(contents(cluster, 0), [7; 2]);
}

#[test]
fn a_dropped_replica_with_later_epochs_is_kept_and_can_be_chosen() {
    let cluster = &forked(Setup::three(), write_and_use_epochs);
    return_dropped(cluster);
    cluster.run_at(0, "volume detach demo");
    accept_loss(cluster, 0, "node3").exits(0, "continues from the replica on node3");
    cluster.attach(0).unwrap();
    assert_eq!(contents(cluster, 0), [BEFORE; 2]);
}

#[test]
fn a_returning_voter_with_later_epochs_does_not_swap_the_histories() {
    let setup = Setup::three().with(["--shrink-after-ms", "60000"]);
    let cluster = &forked(setup, write_and_use_epochs);
    cluster.run_at(0, "volume detach demo");
    cluster.start(2).unwrap();
    cluster.wait_formed().unwrap();
    // The attach is recorded, whether or not the engine serves before it finds the other history.
    let _ = cluster.ask(0, "volume attach demo --node node3");
    until_stopped(cluster);
    assert_eq!(diverged_replica(cluster)["voter"], true);
    let [_, current] = offered(cluster);
    cluster.run_at(0, &current);
    cluster.attach(2).unwrap();
    assert_eq!(contents(cluster, 2), [SINCE; 2]);
}

/// Returns a volume with two stripes that has diverged in these blocks, and the replica to choose.
fn forked_stripes(blocks: &[u64]) -> (Arc<Cluster>, Value) {
    let cluster = forked(Setup::three().striped(2), |cluster| fill(cluster, blocks, BEFORE));
    cluster.start(2).unwrap();
    until_stopped(&cluster);
    // The third node restarts once to rejoin the group, and only then applies the group's changes.
    soon("a quorum", || cluster.ask(0, "node tag node3 rejoined").code == 0);
    cluster.until_at(2, "node list", |nodes| nodes.to_string().contains("rejoined"));
    let replica = diverged_replica(&cluster);
    (cluster, replica)
}

#[test]
fn a_history_that_a_stripe_lacks_is_refused_and_the_other_stays_whole() {
    let (cluster, _) = &forked_stripes(&BLOCKS[..1]);
    for from in ["node3", "node3 --accept-mixed-stripes 0"] {
        let refused = accept_loss(cluster, 0, from);
        let mix = "stripe 0 keeps the history on node3, and stripe 1 keeps the other history";
        assert!(refused.code != 0 && refused.err.contains(mix), "{refused:?}");
    }
    let [_, current] = offered(cluster);
    assert!(!current.contains("mixed"), "{current}");
    cluster.run_at(0, &current);
    assert_eq!(contents(cluster, 0), [SINCE; 2]);
}

#[test]
fn an_accepted_mix_is_the_one_that_the_report_has_described() {
    let (cluster, replica) = &forked_stripes(&BLOCKS[1..]);
    let mix = "stripe 1 keeps the history on node3, and stripe 0 keeps the other history";
    assert!(replica["loss"].to_string().contains(mix), "{replica:#}");
    let [diverged, _] = offered(cluster);
    assert!(diverged.contains("--accept-mixed-stripes 0 --if-id"), "{diverged}");
    cluster.ask(0, &diverged).exits(0, mix);
    assert_eq!(contents(cluster, 0), [SINCE, BEFORE]);
}
