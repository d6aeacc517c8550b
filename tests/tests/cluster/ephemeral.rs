//! Ephemeral disks are wiped while their nodes are stopped (ADR 0135).

use super::compute::await_log;
use super::volume::{read, replica_ids, wait_healthy, write};
use crate::support::{demo_cluster, items, soon};
use holdfast_tests::cluster::{Cluster, Setup, wrapping_key};
use holdfast_tests::loop_device::LoopDevice;
use holdfast_tests::{command, tools};
use serde_json::Value;
use std::{fs, os::unix::fs::symlink, path::Path, thread, time::Duration};

fn wipe(cluster: &Cluster, nodes: &[usize]) {
    nodes.iter().for_each(|node| cluster.stop(*node).unwrap());
    for node in nodes {
        fs::remove_dir_all(cluster.dir(*node).join("disk")).unwrap();
        cluster.start(*node).unwrap();
    }
}

/// Waits for a condition of `volume` whose summary has these `words`.
fn condition(cluster: &Cluster, volume: &str, words: &str) -> Value {
    let find = |status: &Value| {
        let mut all = status["conditions"].as_array().into_iter().flatten();
        all.find(|it| it["summary"].as_str().unwrap().contains(words)).cloned()
    };
    find(&cluster.until_at(0, &format!("volume show {volume}"), |it| find(it).is_some())).unwrap()
}

/// Runs those commands of a remedy that name `demo`.
fn follow(cluster: &Cluster, condition: &Value) -> Vec<String> {
    let quoted = condition["remedy"].as_str().unwrap().split('`');
    let lines =
        quoted.filter_map(|it| it.strip_prefix("holdfast ")).filter(|it| it.contains("demo"));
    lines.map(|line| cluster.run_at(0, line)).collect()
}

fn until_disks(cluster: &Cluster, working: usize, failed: usize) -> Value {
    cluster.until_at(0, "disk list", |disks| {
        let found = items(disks).filter(|it| it["failure"].is_string()).count();
        (items(disks).len() - found, found) == (working, failed)
    })
}

#[test]
fn a_wiped_disk_rejoins_with_its_settings_and_is_filled_at_once() {
    // The default of `--replace-after` is far longer than this test waits.
    let cluster = &demo_cluster(Setup::three());
    write(cluster, 0, 0..8, 7);
    let replicas = replica_ids(&wait_healthy(cluster, 0, 3));
    let disk = || {
        let disks = until_disks(cluster, 3, 0);
        items(&disks).find(|it| it["node"] == "node3").unwrap().clone()
    };
    let id = disk()["id"].as_str().unwrap().to_owned();
    cluster.run_at(0, &format!("disk tag {id} ephemeral fast"));
    cluster.run_at(0, &format!("disk limits {id} --nearly-full 99 --full 100"));
    let old = disk();
    soon("the warning", || cluster.run_at(2, "events").contains("move --data-dir"));

    wipe(cluster, &[2]);
    cluster.until_at(0, "disk list", |disks| items(disks).all(|it| it["id"] != id));
    let new = disk();
    assert!(["tags", "limits", "path"].iter().all(|it| new[it] == old[it]), "{old} {new}");
    assert_eq!((&replica_ids(&wait_healthy(cluster, 0, 3)) - &replicas).len(), 1);
    cluster.identical(0).unwrap();
    cluster.until_status_is_healthy(0);
    let events = cluster.run_at(2, "events");
    assert!(events.contains("in place of the wiped disk"), "{events}");
    assert!(!events.contains("back in service"), "{events}");
}

#[test]
fn a_volume_on_ephemeral_disks_is_named_before_and_after_its_loss_and_the_remedies_work() {
    let cluster = &demo_cluster(Setup::three().with(["--tag", "ephemeral"]));
    write(cluster, 0, 0..8, 7);
    cluster.run_at(0, "volume create scratch --size 8MiB --tags ephemeral");
    assert_eq!(condition(cluster, "scratch", "has no backup")["severity"], "info");
    cluster.run_at(0, "volume delete scratch --trash 30d");
    assert_eq!(condition(cluster, "demo", "has no backup")["severity"], "warning");
    let status = cluster.ask(0, "status").out;
    assert!(status.contains("only on ephemeral disks, without a backup: demo"), "{status}");

    let root = cluster.root().display();
    fs::create_dir(cluster.root().join("store")).unwrap();
    fs::write(cluster.root().join("key"), wrapping_key()).unwrap();
    cluster
        .run_at(0, &format!("backup target add vault file://{root}/store --key-file {root}/key"));
    assert_eq!(follow(cluster, &condition(cluster, "demo", "has no backup")).len(), 1);
    cluster.until_status_is_healthy(0);

    let replicas = replica_ids(&wait_healthy(cluster, 0, 3));
    wipe(cluster, &[0, 1, 2]);
    until_disks(cluster, 3, 3);
    let lost = condition(cluster, "demo", "has lost its data");
    assert_eq!(replica_ids(&cluster.show_at(0, "volume show demo")), replicas);
    let advice = cluster.ask(0, "explain").out.to_lowercase();
    assert!(!advice.contains("bring back") && !advice.contains("reconnect"), "{advice}");

    assert_eq!(follow(cluster, &lost).len(), 3);
    cluster.run_at(0, "backup restore demo --wait");
    assert_eq!(cluster.show_at(0, "volume list --deleted")[0]["replicas"], 0);
    cluster.attach(0).unwrap();
    assert_eq!(read(cluster, 0, 0..8), [7; 8]);

    // Only the operator knows that the disks of the volume in the trash will not return.
    until_disks(cluster, 3, 3);
    cluster.run_at(0, "backup create demo --to vault");
    // A deletion counts as stalled after 20 s.
    let has_only_notes = |it: &Value| items(&it["conditions"]).all(|it| it["severity"] == "info");
    cluster.until_at(0, "status", has_only_notes);
    thread::sleep(Duration::from_secs(25));
    let status = cluster.show_at(0, "status");
    assert!(has_only_notes(&status), "{status}");
    let remedies = items(&status["conditions"]).filter_map(|it| it["remedy"].as_str());
    let mut commands = remedies.flat_map(|it| it.split('`'));
    let purge = commands.find(|it| it.starts_with("holdfast volume purge"));
    cluster.run_at(0, &purge.unwrap_or_else(|| panic!("{status}"))["holdfast ".len()..]);
    until_disks(cluster, 3, 0);
}

#[test]
fn a_volume_whose_majority_was_wiped_continues_from_its_durable_replica() {
    let cluster = &demo_cluster(Setup::three());
    write(cluster, 0, 0..8, 7);
    wait_healthy(cluster, 0, 3);
    cluster.identical(0).unwrap();
    cluster.run_at(0, "volume detach demo");
    cluster.run_at(0, "node tag node2 ephemeral");
    cluster.run_at(0, "node tag node3 ephemeral");
    cluster.until_status_is_healthy(0);
    wipe(cluster, &[1, 2]);
    until_disks(cluster, 3, 2);
    let advice = follow(cluster, &condition(cluster, "demo", "too few replicas"));
    assert!(advice.len() == 1 && advice[0].contains("node1"), "{advice:?}");
    cluster.run_at(0, "volume recover demo --accept-data-loss --from node1");
    wait_healthy(cluster, 0, 3);
    cluster.attach(0).unwrap();
    assert_eq!(read(cluster, 0, 0..8), [7; 8]);
    until_disks(cluster, 3, 0);
}

#[test]
fn a_disk_that_only_seemed_wiped_keeps_its_logs() {
    let logs = tempfile::tempdir().unwrap();
    let options = ["--tag", "ephemeral", "--wal-disk", logs.path().to_str().unwrap()];
    let cluster = &Cluster::temporary(Setup { nodes: 1, ..Setup::three().with(options) });
    cluster.start(0).unwrap();
    let names = || {
        let all = fs::read_dir(&logs).unwrap().map(|it| it.unwrap().file_name());
        Vec::from_iter(all.filter(|it| it.to_str().unwrap().starts_with("wal-")))
    };
    until_disks(cluster, 1, 0);
    let (old, disk, aside) = (names(), cluster.dir(0).join("disk"), cluster.root().join("aside"));
    cluster.stop(0).unwrap();
    fs::rename(&disk, &aside).unwrap();
    cluster.start(0).unwrap();
    until_disks(cluster, 1, 0);
    let first = logs.path().join(old.iter().min().unwrap());
    let advice = format!("delete its logs: {}*", first.display());
    soon("the advice", || cluster.run_at(0, "events").contains(&advice));
    assert!(old.iter().all(|it| names().contains(it)), "{old:?}");

    cluster.run_at(0, &format!("disk add {}", aside.display()));
    until_disks(cluster, 2, 0);
}

/// Starts the only node with these disks, which are ephemeral except for one called `durable`.
fn start_with_disks(cluster: &Cluster, disks: &[&Path]) {
    let started = cluster.start_as(0, |command| {
        for disk in disks {
            command.arg("--disk").arg(disk);
            if !disk.ends_with("durable") {
                command.arg("--disk-tag").arg(format!("{}=ephemeral", disk.display()));
            }
        }
        command
    });
    started.unwrap();
    await_log(cluster, 0, "ready node");
}

fn device(cluster: &Cluster, name: &str) -> LoopDevice {
    LoopDevice::new(&cluster.root().join(name), 256 << 20).unwrap()
}

#[test]
fn only_an_empty_medium_counts_as_wiped() {
    let cluster = &Cluster::temporary(Setup { nodes: 1, ..Setup::three() });
    let [wiped, foreign, damaged] = ["a", "b", "c"].map(|name| device(cluster, name));
    let [mount, durable] = ["mount", "durable"].map(|name| cluster.root().join(name));
    fs::create_dir(&mount).unwrap();
    // Neither a marker nor fstab reveals that this mount is missing.
    let remount = || tools::succeed(&mut command!("mount", "-t", "tmpfs", "none", &mount)).unwrap();
    let unmount = || tools::succeed(&mut command!("umount", &mount)).unwrap();
    remount();
    let directory = mount.join("deep/disk");
    fs::create_dir(mount.join("deep")).unwrap();
    let disks = [wiped.path(), foreign.path(), damaged.path(), &directory, &durable];
    start_with_disks(cluster, &disks);
    until_disks(cluster, 5, 0);
    cluster.run_at(0, &format!("disk tag {} written", damaged.path().display()));
    cluster.create_volume(&["--size", "8MiB", "--tags", "written"]).unwrap();
    write(cluster, 0, 0..8, 7);
    cluster.stop(0).unwrap();

    tools::succeed(&mut command!("blkdiscard", "--force", wiped.path())).unwrap();
    tools::succeed(&mut command!("mkfs.ext4", "-q", "-F", foreign.path())).unwrap();
    let superblocks = format!("of={}", damaged.path().display());
    tools::succeed(&mut command!(
        "dd",
        "if=/dev/zero",
        superblocks,
        "bs=8k",
        "count=1",
        "conv=fsync"
    ))
    .unwrap();
    unmount();
    fs::remove_dir_all(&durable).unwrap();
    start_with_disks(cluster, &disks);
    // All paths are inspected together, several times before the wiped disk is removed.
    soon("the removal", || cluster.run_at(0, "events").contains("no volume needs it"));
    let listed = until_disks(cluster, 1, 4);
    assert!(!listed.to_string().contains("disk-wiped"), "{listed}");
    assert!(fs::read_dir(&mount).unwrap().next().is_none() && !durable.exists());

    remount();
    until_disks(cluster, 2, 3);
    cluster.stop(0).unwrap();
    unmount();
}

#[test]
fn an_empty_device_of_another_size_that_takes_the_name_of_a_disk_is_no_wipe() {
    let cluster = &Cluster::temporary(Setup { nodes: 1, ..Setup::three() });
    let [intact, wiped] = ["a", "b"].map(|name| device(cluster, name));
    let other = LoopDevice::new(&cluster.root().join("c"), 320 << 20).unwrap();
    let name = cluster.root().join("name");
    let boot_with = |device: &LoopDevice| {
        let _ = fs::remove_file(&name);
        symlink(device.path(), &name).unwrap();
        start_with_disks(cluster, &[&name, wiped.path()]);
    };
    boot_with(&intact);
    until_disks(cluster, 2, 0);
    cluster.run_at(0, &format!("disk tag {} written", name.display()));
    cluster.create_volume(&["--size", "8MiB", "--tags", "written"]).unwrap();
    write(cluster, 0, 0..8, 7);
    cluster.run_at(0, "volume detach demo");
    cluster.run_at(0, "volume delete demo --trash 1d");
    cluster.stop(0).unwrap();

    tools::succeed(&mut command!("blkdiscard", "--force", wiped.path())).unwrap();
    boot_with(&other);
    // Both paths are inspected together, several times before the wiped disk is removed.
    soon("the removal", || cluster.run_at(0, "events").contains("no volume needs it"));
    let events = cluster.run_at(0, "events");
    assert_eq!(events.matches("was wiped, so").count(), 1, "{events}");
    cluster.stop(0).unwrap();

    boot_with(&intact);
    until_disks(cluster, 2, 0);
    cluster.run_at(0, "volume undelete demo");
    cluster.attach(0).unwrap();
    assert_eq!(read(cluster, 0, 0..8), [7; 8]);
    cluster.stop(0).unwrap();
}

#[test]
fn a_device_that_returns_under_another_name_replaces_its_predecessor() {
    let cluster =
        &Cluster::temporary(Setup { nodes: 1, ..Setup::three().with(["--tag", "ephemeral"]) });
    fs::create_dir_all("/dev/holdfast").unwrap();
    let by_id = tempfile::tempdir_in("/dev/holdfast").unwrap();
    let [first, second] = ["serial-1", "serial-2"].map(|name| by_id.path().join(name));
    let devices = ["a", "b"].map(|name| device(cluster, name));
    symlink(devices[0].path(), &first).unwrap();
    start_with_disks(cluster, &[&first]);
    cluster.run_at(0, &format!("disk tag {} fast", first.display()));
    cluster.stop(0).unwrap();

    fs::remove_file(&first).unwrap();
    symlink(devices[1].path(), &second).unwrap();
    start_with_disks(cluster, &[&second]);
    let disk = &until_disks(cluster, 1, 0)[0];
    assert!(disk["path"] == second.to_str().unwrap() && disk["tags"].to_string().contains("fast"));
    cluster.stop(0).unwrap();
}
