//! A striped volume loses disks, nodes and its catalogue.

use super::{STRIPES, UNIT, divided, striped_cluster, with_disks};
use crate::{
    snapshots::{
        backups::{empty_cluster, finish, has, recover_from_export},
        rig::{CliCluster, MIB},
    },
    support::items,
};
use holdfast_tests::cluster::Setup;
use serde_json::Value;
use std::{collections::BTreeSet, time::Duration};

const HEAL_SOON: [&str; 4] = ["--replace-after", "2s", "--rebalance", "asked"];

/// Restarts a node without the disk that has its replica of `stripe`.
pub(super) fn lose_disk(rig: &CliCluster, node: usize, stripe: usize) {
    let (volume, disks) = (rig.show("volume show demo"), rig.show("disk list"));
    let lost = items(&volume["replicas"])
        .find(|it| it["node"] == rig.name(node) && it["stripe"] == stripe)
        .unwrap();
    let path = items(&disks).find(|it| it["id"] == lost["disk"]).unwrap()["path"].as_str().unwrap();
    rig.kill(node).unwrap();
    std::fs::remove_dir_all(path).unwrap();
    rig.start_with(node, &[]).unwrap();
}

#[test]
fn a_volume_of_three_times_any_disk_is_filled_and_rebuilds_only_the_stripe_of_a_lost_disk() {
    const DISKS: usize = 8;
    const DISK_MIB: usize = 128;
    let capacity = format!("{}MiB", DISKS * DISK_MIB);
    let rig = empty_cluster(
        Setup::three().divided(DISKS).with(["--capacity", &capacity]).with(HEAL_SOON),
    );
    rig.create_volume(&["--size", &format!("{}MiB", 3 * DISK_MIB), "--stripes", "7"]).unwrap();
    assert!(
        items(&rig.show("disk list"))
            .all(|it| it["capacity_bytes"].as_u64() <= Some((DISK_MIB * MIB) as u64))
    );
    let mut model = vec![0; 3 * DISK_MIB * MIB];
    rig.write("demo", &mut model, 0, 3 * DISK_MIB * MIB);
    let ids = |volume: &Value| {
        BTreeSet::from_iter(items(&volume["replicas"]).map(|it| it["id"].to_string()))
    };
    let before = ids(&rig.check_replicas());
    lose_disk(&rig, 1, 5);
    rig.until("volume show demo", |it| ids(it) != before);
    assert_eq!(ids(&rig.check_replicas()).difference(&before).count(), 1);
    rig.attach(1).unwrap();
    rig.check(1, "demo", &model);
}

#[test]
fn a_detached_volume_heals_one_stripe_and_follows_a_drain_with_all() {
    let rig = striped_cluster(with_disks(4).with(HEAL_SOON));
    let (model, holders) = (rig.first_contents(), rig.holders(0).unwrap());
    let node = holders.into_iter().max().unwrap();
    rig.run("volume detach demo");
    lose_disk(&rig, node, STRIPES - 1);
    rig.check_replicas();
    rig.run(&format!("node drain {}", rig.name(node)));
    rig.until("volume show demo", |it| {
        items(&it["replicas"]).all(|it| it["node"] != rig.name(node))
    });
    rig.check_replicas();
    rig.check_attached("demo", &model);
    let disks = rig.show("disk list");
    for disk in items(&disks).filter(|it| it["failure"].is_string()) {
        rig.run(&format!("disk remove {}", disk["id"].as_str().unwrap()));
    }
    rig.until_status_is_healthy(0);
}

#[test]
fn only_a_stripe_without_a_quorum_waits_and_is_recovered() {
    let rig = striped_cluster(with_disks(3));
    let (_store, mut model) = (rig.add_store(), rig.first_contents());
    let first = model.clone();
    rig.run("snapshot create demo first");
    rig.run("backup create demo");
    (1..3).for_each(|node| drop(rig.run(&format!("node cordon {}", rig.name(node)))));
    rig.wait_healthy(0).unwrap();
    let mut client = rig.connect(0, "demo");
    // Both nodes are down at once, so that the stripe's replica set cannot shrink.
    let (volume, disks) = (rig.show("volume show demo"), rig.show("disk list"));
    (1..3).for_each(|node| rig.kill(node).unwrap());
    let is_lost = |it: &&serde_json::Value| it["stripe"] == 1 && it["node"] != "node1";
    for lost in items(&volume["replicas"]).filter(is_lost) {
        std::fs::remove_dir_all(
            items(&disks).find(|it| it["id"] == lost["disk"]).unwrap()["path"].as_str().unwrap(),
        )
        .unwrap();
    }
    (1..3).for_each(|node| rig.start_with(node, &[]).unwrap());
    for offset in [0, 2 * UNIT] {
        assert_eq!(client.write(offset as u64, &[7; 4096]), 0);
        model[offset..][..4096].fill(7);
    }
    rig.until("volume show demo", |it| it["health"]["state"] == "in-danger");
    has(&rig.run("volume recover demo"), &["1 of its 3 stripes", "stripe 1", "--from node1"]);
    rig.run("volume recover demo --accept-data-loss --from node1");
    (1..3).for_each(|node| drop(rig.run(&format!("node uncordon {}", rig.name(node)))));
    rig.check_replicas();
    rig.check(0, "demo", &model);
    rig.check_snapshot(0, "demo@first", &first);
    rig.run("backup create demo");
    rig.check_restore("demo", &model);
    for lost in items(&volume["replicas"]).filter(is_lost) {
        rig.run(&format!("disk remove {}", lost["disk"].as_str().unwrap()));
    }
    rig.until_status_is_healthy(0);
}

#[test]
fn a_revert_that_has_begun_ends_on_all_stripes_although_the_catalogue_is_lost() {
    let rig = striped_cluster(divided(1));
    let first = rig.first_contents();
    rig.run("snapshot create demo first");
    rig.change_stripes(0, "demo", &mut first.clone(), 1);
    rig.run("volume detach demo");
    rig.run("cluster export export");
    rig.stop(0).unwrap();
    // The slow disk keeps each step running until the node is killed.
    rig.start_as(0, |node| {
        node.args(["--fault", "slow-write=1/1,hold=150"]).env("HOLDFAST_LOG", "info")
    })
    .unwrap();
    rig.wait_formed().unwrap();
    let revert = rig.spawn("snapshot revert demo@first --accept-data-loss");
    crate::support::soon("the revert's marker", || {
        rig.log(0).contains("all stripes have the marker")
    });
    rig.kill(0).unwrap();
    finish(revert);
    recover_from_export(&rig);
    rig.until("volume attach demo", |_| true);
    rig.check(0, "demo", &first);
    // A marker that remained would revert these writes at the next recovery.
    let mut model = first;
    rig.change_stripes(0, "demo", &mut model, 2);
    rig.stop(0).unwrap();
    recover_from_export(&rig);
    rig.until("volume attach demo", |_| true);
    rig.check(0, "demo", &model);
    assert_eq!(rig.names("snapshot list"), ["first"]);
}

#[test]
fn a_resize_reaches_all_stripes_although_their_engines_crash_before_they_commit_it() {
    let rig = striped_cluster(divided(3));
    let mut model = rig.first_contents();
    rig.kill(0).unwrap();
    model.resize(2 * model.len(), 0);
    let resize = rig.spawn(&format!(
        "volume resize demo --size {} --data-dir {}",
        model.len(),
        rig.dir(1).display()
    ));
    rig.until_at(1, "volume show demo", |it| it["size_bytes"] == model.len());
    rig.attach(1).unwrap();
    finish(resize);
    rig.change_stripes(1, "demo", &mut model, 1);
    rig.check(1, "demo", &model);
}

#[test]
fn a_crash_leaves_a_revert_on_all_stripes_or_on_none() {
    let rig = striped_cluster(divided(1));
    let first = rig.first_contents();
    rig.run("snapshot create demo first");
    let mut model = first.clone();
    // The crash comes later in each round, until the command has ended before it.
    for round in 1.. {
        rig.change_stripes(0, "demo", &mut model, round);
        rig.run("volume detach demo");
        let revert = rig.spawn("snapshot revert demo@first --accept-data-loss");
        std::thread::sleep(Duration::from_millis(10).mul_f64(1.5_f64.powi(round as i32)));
        rig.kill(0).unwrap();
        rig.start_with(0, &[]).unwrap();
        let output = finish(revert);
        let has_succeeded = output.code == 0;
        assert!(round < 20, "{output:?}");
        rig.until("volume attach demo", |_| true);
        let found = rig.read(0, "demo", model.len());
        assert!(found == first || found == model && !has_succeeded, "round {round}");
        if has_succeeded && round > 4 {
            return;
        }
        model = found;
    }
}

#[test]
fn an_outdated_catalogue_finds_the_stripes_and_their_snapshots() {
    let rig = striped_cluster(divided(1));
    rig.run("cluster export export");
    let first = rig.first_contents();
    rig.run("snapshot create demo first");
    rig.run("volume clone demo@first copy");
    rig.check_attached("copy", &first);
    let mut copy = first.clone();
    rig.change_stripes(0, "copy", &mut copy, 1);
    rig.stop(0).unwrap();
    recover_from_export(&rig);
    assert_eq!(rig.names("volume adopt"), ["copy"]);
    rig.run("volume adopt copy");
    rig.check_attached("copy", &copy);
    rig.until("snapshot list demo", |all| items(all).len() == 1);
    rig.check_snapshot(0, "demo@first", &first);
    assert_eq!(rig.names("volume list"), ["copy", "demo"]);
}
