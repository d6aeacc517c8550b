//! Rebuilds, drains, scrubs and `cluster recover` treat snapshots like any other data.

use super::rig::{BYTES, CliCluster, KIB, MIB, nodes};
use holdfast_testkit::nbd::pattern;
use holdfast_tests::cluster::{COME_UP_MAX, VOLUME};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::FileExt as _;

/// Whether the volume is healthy, with replicas on exactly these nodes.
fn is_on(volume: &Value, nodes: &[&str]) -> bool {
    let replicas = volume["replicas"].as_array().unwrap();
    let is_there = |it: &Value| it["voter"] == true && nodes.iter().any(|node| it["node"] == *node);
    volume["health"]["state"] == "healthy"
        && replicas.len() == nodes.len()
        && replicas.iter().all(is_there)
}

/// The positions in a node's data file at which `block` is stored.
fn copies(rig: &CliCluster, node: usize, block: &[u8]) -> Vec<u64> {
    let data = fs::read(rig.dir(node).join("disk/data")).unwrap();
    let found = data.chunks(block.len()).enumerate().filter(|(_, found)| *found == block);
    found.map(|(index, _)| (index * block.len()) as u64).collect()
}

#[test]
fn a_rebuild_and_a_drain_carry_snapshots_and_clones_and_keep_their_sharing() {
    let rig = CliCluster::prepare(nodes(3).with(["--rebalance", "asked"]));
    rig.serve(BYTES);
    rig.run("node tag node1 first");
    rig.run("volume detach demo");
    rig.run("volume delete demo");
    rig.run(&format!("volume create demo --size {BYTES} --replicas 1 --tags first"));
    rig.attach(0).unwrap();
    // Every snapshot and the clone contain this block.
    let shared = pattern(1, 4 * KIB);
    assert_eq!(rig.connect(0, VOLUME).write(7 * MIB as u64, &shared), 0);
    let mut states = rig.history(4);
    states.iter_mut().for_each(|state| state[7 * MIB..][..4 * KIB].copy_from_slice(&shared));
    rig.run("snapshot delete demo@s2");
    let mut live = states[3].clone();
    rig.change(0, VOLUME, &mut live, 4);

    rig.run("volume place demo --tags none");
    rig.run("node cordon node3");
    rig.run("volume replicas demo 2");
    rig.until("volume show demo", |volume| is_on(volume, &["node1", "node2"]));
    rig.run("volume clone demo@s1 copy");
    rig.run("volume attach copy");
    let mut copy = states[1].clone();
    rig.change(0, "copy", &mut copy, 3);
    rig.run("node uncordon node3");
    rig.run("node drain node1");
    for volume in [VOLUME, "copy"] {
        rig.until(&format!("volume show {volume}"), |it| is_on(it, &["node2", "node3"]));
    }

    for node in [1, 2] {
        for round in [0, 1, 3] {
            rig.check_snapshot(node, &format!("demo@s{round}"), &states[round]);
        }
        for (volume, expected) in [(VOLUME, &live), ("copy", &copy)] {
            rig.run(&format!("volume attach {volume} --node {}", rig.name(node)));
            rig.check(node, volume, expected);
        }
    }
    rig.until_status_is_healthy(0);
    rig.inspect();
    assert_eq!(copies(&rig, 1, &shared).len(), 1);
    // A clone that arrives before its origin's volume does not share the older data (ADR 0052).
    assert!((1..=2).contains(&copies(&rig, 2, &shared).len()));
}

#[test]
fn a_replica_that_missed_a_revert_catches_up_without_room_for_a_second_copy() {
    let rig =
        CliCluster::prepare(nodes(3).with(["--capacity", "40MiB", "--shrink-after-ms", "1000"]));
    rig.serve(24 * MIB);
    let mut live = pattern(1, 24 * MIB);
    for (nth, data) in live.chunks(MIB).enumerate() {
        assert_eq!(rig.connect(0, VOLUME).write((nth * MIB) as u64, data), 0);
    }
    for (round, deletes) in [true, false].into_iter().enumerate() {
        rig.wait_healthy(0).unwrap();
        rig.wait_applied(0, COME_UP_MAX).unwrap();
        rig.stop(2).unwrap();
        rig.run("snapshot create demo before");
        rig.change(0, VOLUME, &mut live.clone(), 3);
        rig.run("volume detach demo");
        rig.run("snapshot revert demo@before --accept-data-loss");
        if deletes {
            rig.run("snapshot delete demo@before");
        }
        rig.attach(0).unwrap();
        rig.change(0, VOLUME, &mut live, round);
        let has_applied = |it: &&Value| it["lag"] == 0 && it["applied_lsn"] == it["last_lsn"];
        rig.until("volume show demo", |it| {
            it["replicas"].as_array().unwrap().iter().filter(has_applied).count() == 2
        });
        rig.start_with(2, &[]).unwrap();
        rig.identical(0).unwrap();
    }
    rig.check(0, VOLUME, &live);
    rig.inspect();
}

#[test]
fn a_clone_starts_although_half_of_its_first_members_are_never_created() {
    let rig = CliCluster::start(nodes(3));
    rig.run("node cordon node3");
    rig.run(&format!("volume create pair --size {BYTES} --replicas 2 --min-replicas 2"));
    rig.run("volume attach pair");
    let mut data = vec![0; BYTES];
    rig.change(0, "pair", &mut data, 1);
    rig.run("snapshot create pair origin");
    let has_applied = |it: &Value| it["lag"] == 0 && it["applied_lsn"] == it["last_lsn"];
    rig.until("volume show pair", |it| it["replicas"].as_array().unwrap().iter().all(has_applied));
    rig.run("volume detach pair");
    rig.run("volume detach demo");

    // The second node reports that it has the snapshot, and dies before it has stored the clone.
    rig.stop(1).unwrap();
    rig.start_as(1, |node| {
        node.env("HOLDFAST_DISK_FAULTS", "slow-write=1/1,slow-sync=1/1,hold=1000")
    })
    .unwrap();
    rig.until("volume show pair", |it| is_on(it, &["node1", "node2"]));
    let mut cloning = rig.command("volume clone pair@origin copy").spawn().unwrap();
    rig.until("volume list", |all| all.as_array().unwrap().len() == 3);
    rig.kill(1).unwrap();
    rig.until("volume show copy", |it| it["replicas"][1]["voter"] == false);
    cloning.wait().unwrap();
    rig.run("volume attach copy");
    rig.check(0, "copy", &data);

    rig.start_with(1, &[]).unwrap();
    rig.until("volume show copy", |it| is_on(it, &["node1", "node2"]));
    rig.run("volume attach copy --node node2");
    rig.check(1, "copy", &data);
}

#[test]
fn a_scrub_repairs_a_block_that_only_a_snapshot_holds() {
    let rig = CliCluster::start(nodes(3));
    let old = pattern(1, 64 * KIB);
    assert_eq!(rig.connect(0, VOLUME).write(0, &old), 0);
    rig.run("snapshot create demo old");
    assert_eq!(rig.connect(0, VOLUME).write(0, &pattern(2, 64 * KIB)), 0);
    rig.wait_applied(0, COME_UP_MAX).unwrap();
    let block = &old[8 * KIB..12 * KIB];
    let [position] = copies(&rig, 2, block)[..] else { panic!("expected one copy of the block") };
    let data = fs::File::options().write(true).open(rig.dir(2).join("disk/data")).unwrap();
    data.write_all_at(b"damage", position + 100).and_then(|()| data.sync_all()).unwrap();

    rig.run("volume scrub demo");
    let scrub = &rig.until("volume show demo", |volume| volume["scrub"]["age_s"].is_u64())["scrub"];
    assert!(scrub["mended"] == 1 && scrub["different"] == 0, "{scrub}");
    assert_eq!(copies(&rig, 2, block), [position]);
    rig.inspect();
}

#[test]
fn snapshots_and_clones_survive_the_loss_of_all_metadata() {
    let rig = CliCluster::start(nodes(3));
    let states = rig.history(3);
    rig.run("snapshot create demo labelled --label kind=manual");
    rig.run("snapshot delete demo@s1");
    rig.run("volume clone demo@s0 copy");
    let mut live = states[2].clone();
    rig.change(0, VOLUME, &mut live, 3);
    rig.wait_applied(0, COME_UP_MAX).unwrap();
    (0..3).for_each(|node| rig.stop(node).unwrap());
    for node in 0..3 {
        rig.lose_metadata(node);
    }
    rig.run("cluster recover --majority-is-lost");
    (0..3).for_each(|node| (*rig).start(node).unwrap());
    rig.wait_formed().unwrap();

    rig.attach(0).unwrap();
    let list = rig.until("snapshot list", |list| list[2].is_object());
    assert_eq!(rig.names("snapshot list"), ["s0", "s2", "labelled"]);
    assert_eq!(list[2]["labels"], json!({ "kind": "manual" }));
    rig.check(0, VOLUME, &live);
    rig.check_snapshot(1, "demo@s2", &states[2]);
    rig.run("volume attach copy");
    rig.check(0, "copy", &states[0]);
    rig.until_status_is_healthy(0);
}

#[test]
fn a_detached_volume_is_rebuilt_from_half_of_its_replicas() {
    let rig =
        CliCluster::start(nodes(3).with(["--replace-after", "2s", "--shrink-after-ms", "1000"]));
    rig.run("node cordon node3");
    rig.run(&format!("volume create pair --size {BYTES} --replicas 2 --min-replicas 1"));
    rig.run("node uncordon node3");
    rig.run("volume attach pair");
    let mut model = vec![0; BYTES];
    rig.change(0, "pair", &mut model, 0);
    rig.run("volume detach pair");
    rig.kill(1).unwrap();
    rig.until("volume show pair", |volume| is_on(volume, &["node1", "node3"]));
    assert_eq!(rig.show("volume show pair")["state"], "detached");
    rig.run("volume attach pair --node node3");
    rig.check(2, "pair", &model);
    rig.start(1).unwrap();
    rig.until_status_is_healthy(0);
}
