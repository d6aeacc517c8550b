//! Disks and data directories that vanish under a running node, or are unusable at its start.

use crate::support::{demo_cluster, items, qemu_io, soon};
use holdfast_tests::cluster::Setup;
use holdfast_tests::daemon::Options;
use holdfast_tests::fixture::Fixture;
use holdfast_tests::tools;
use serde_json::Value;
use std::fs;
use std::path::Path;

/// The failure of the disk whose path ends in `name`; empty while the disk is healthy.
fn failure(fixture: &Fixture, name: &str) -> String {
    let status = fixture.status().unwrap();
    let mut disks = items(&status["disks"]);
    let disk = disks.find(|disk| disk["path"].as_str().unwrap().ends_with(name)).unwrap();
    disk["failure"].as_str().unwrap_or_default().to_owned()
}

fn health(fixture: &Fixture) -> Value {
    fixture.status().unwrap()["volumes"][0]["health"]["state"].clone()
}

fn add_disk(fixture: &Fixture, path: &Path) {
    fixture.holdfast(&["disk", "add", path.to_str().unwrap()]).unwrap().exits(0, "");
}

#[test]
fn a_disk_whose_files_are_deleted_fails_and_is_replaced() {
    let setup = Setup { nodes: 3, ..Setup::five_that_heal_soon().sharded() };
    let cluster = demo_cluster(setup);
    let disk = cluster.dir(2).join("disk");
    fs::remove_dir_all(&disk).unwrap();
    cluster.until_volume(0, |volume| {
        let mut replicas = items(&volume["replicas"]);
        volume["health"]["state"] == "degraded" && replicas.any(|it| it["voter"] == false)
    });
    let events = cluster.run_at(1, "events");
    assert!(events.contains("keep a quorum") && !events.contains("copy any"), "{events}");
    // The node starts without its only disk, and takes a new one at the same path.
    cluster.kill(2).unwrap();
    cluster.start(2).unwrap();
    let is_online = |nodes: &Value| nodes[0]["online"] == true && nodes[2]["online"] == true;
    cluster.until_at(2, "node list", is_online);
    cluster.cli(2, &["disk", "add", disk.to_str().unwrap()]).unwrap();
    cluster.until_volume(0, |volume| volume["health"]["state"] == "healthy");
    cluster.identical(0).unwrap();

    // Another node's disk fails, and is replaced and removed while the node keeps running.
    let disks = cluster.show_at(0, "disk list");
    let failed = disks.as_array().unwrap().iter().find(|disk| disk["node"] == "node2");
    let failed = failed.unwrap()["id"].as_str().unwrap();
    cluster.cli(1, &["disk", "add", cluster.root().join("spare").to_str().unwrap()]).unwrap();
    fs::remove_dir_all(cluster.dir(1).join("disk")).unwrap();
    cluster.until_volume(0, |volume| {
        let mut replicas = items(&volume["replicas"]);
        volume["health"]["state"] == "healthy" && replicas.all(|it| it["disk"] != failed)
    });
    cluster.run_at(1, &format!("disk remove {failed}"));
    cluster.identical(0).unwrap();
    let disks = cluster.show_at(0, "disk list");
    for disk in items(&disks).filter(|it| it["failure"].is_string()) {
        cluster.run_at(2, &format!("disk remove {}", disk["id"].as_str().unwrap()));
    }
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_deleted_volume_does_not_block_the_removal_of_a_lost_disk() {
    let cluster = demo_cluster(Setup::three());
    let disks = cluster.show_at(0, "disk list");
    let lost = disks.as_array().unwrap().iter().find(|disk| disk["node"] == "node3").unwrap();
    let remove = ["disk", "remove", lost["id"].as_str().unwrap()];
    cluster.run_at(0, "volume detach demo");
    cluster.stop(2).unwrap();
    assert!(cluster.try_cli(0, &remove).unwrap().err.contains("holds a replica"));
    cluster.run_at(0, "volume delete demo");
    cluster.cli(0, &remove).unwrap();
    cluster.until_at(0, "volume list", |it| it[0].is_null());
    cluster.exchange_disk(2, cluster.root().join("empty"));
    cluster.start(2).unwrap();
    cluster.until_status_is_healthy(0);
}

#[test]
fn the_last_copy_is_reported_and_served_until_it_loses_data() {
    let fixture = Fixture::start(["--size", "8MiB"]).unwrap();
    qemu_io(fixture.unix(), &["write -P 7 0 1M"]);
    let (data, moved) = (fixture.data_dir().join("disk/data"), fixture.path("moved"));
    fs::rename(&data, &moved).unwrap();
    fs::copy(&moved, &data).unwrap();
    soon("a replaced file", || failure(&fixture, "disk").contains("another file"));
    assert_eq!(health(&fixture), "in-danger");
    soon("the remedy", || failure(&fixture, "disk").contains("restore those files"));
    qemu_io(fixture.unix(), &["read -P 7 0 1M"]);
    fs::rename(&moved, &data).unwrap();
    soon("a healthy volume", || health(&fixture) == "healthy");
    fs::File::create(&data).unwrap();
    soon("a truncated file", || failure(&fixture, "disk").contains("shrunk to 0 bytes"));
    assert_eq!(health(&fixture), "in-danger");
}

#[test]
fn the_data_directory_is_restored_or_reported() {
    let mut fixture = Fixture::start(["--size", "8MiB"]).unwrap();
    qemu_io(fixture.unix(), &["write -P 7 0 1M"]);
    add_disk(&fixture, &fixture.path("second"));
    let files = ["holdfast", "disks", "opened", "meta/meta.redb"];
    let files = files.map(|name| fixture.data_dir().join(name));
    files.iter().for_each(|file| fs::remove_file(file).unwrap());
    soon("restored files", || files.iter().all(|file| file.exists()));
    fixture.daemon.kill().unwrap();
    fixture.start_again().unwrap();
    qemu_io(fixture.unix(), &["read -P 7 0 1M"]);
    assert_eq!(failure(&fixture, "second"), "");

    fs::rename(fixture.data_dir(), fixture.path("moved")).unwrap();
    fixture.options.data_dir = fixture.path("moved");
    soon("a fault of the node", || fixture.status().unwrap()["nodes"][0]["ailing"].is_string());
}

#[test]
fn a_node_starts_without_a_disk_and_opens_it_when_it_is_back() {
    let mut fixture = Fixture::start_as(|data_dir| {
        let logs = data_dir.with_file_name("logs");
        fs::create_dir(&logs).unwrap();
        let options =
            Options::new(data_dir).with_small_log().with(["--size", "8MiB", "--shards", "2"]);
        options.with(["--wal-disk-leave".as_ref(), logs.as_os_str()])
    })
    .unwrap();
    qemu_io(fixture.unix(), &["write -P 7 0 1M"]);
    // One disk is nested in the other, a stray file appears, and the unused log disk is gone.
    let second = fixture.data_dir().join("disk/second");
    add_disk(&fixture, &second);
    fs::write(second.join("fio-test.0.0"), "").unwrap();
    fs::remove_dir(fixture.path("logs")).unwrap();
    fixture.daemon.stop().unwrap();
    fs::rename(&second, fixture.path("away")).unwrap();
    fixture.start_again().unwrap();
    qemu_io(fixture.unix(), &["read -P 7 0 1M"]);
    assert!(failure(&fixture, "second").contains("mount or reconnect"));
    assert!(!second.exists());
    fs::rename(fixture.path("away"), &second).unwrap();
    soon("the disk", || failure(&fixture, "second").is_empty());
    fixture.restart().unwrap();
    assert_eq!(failure(&fixture, "second"), "");
}

#[test]
fn control_characters_are_refused_in_new_paths_and_escaped_in_old_ones() {
    let mut fixture = Fixture::start(["--size", "8MiB"]).unwrap();
    let bad = fixture.path("a\x1b[2J\r");
    let output = fixture.holdfast(&["disk", "add", bad.to_str().unwrap()]).unwrap();
    assert!(output.code == 1 && output.err.contains(r"a\u{1b}[2J\r"), "{output:?}");
    let new = || Options::new(fixture.path("new")).with_small_log();
    let as_disk = new().with(["--disk".as_ref(), bad.as_os_str()]);
    for options in [as_disk, Options::new(&bad), Options::three(&bad)] {
        tools::run(&mut options.command().unwrap()).unwrap().exits(1, "control character");
    }
    assert!(!bad.exists());

    // Release fce2008 accepted such a path and wrote it into the list.
    add_disk(&fixture, &fixture.path("good"));
    fixture.daemon.stop().unwrap();
    fs::rename(fixture.path("good"), &bad).unwrap();
    let list = format!("holdfast disks 1\n0 {}\n", bad.display());
    fs::write(fixture.data_dir().join("disks"), list).unwrap();
    fixture.start_again().unwrap();
    assert_eq!(failure(&fixture, "\r"), "");
    let mut curl = holdfast_tests::command!("curl", "--silent", "http://localhost/metrics");
    let metrics =
        tools::succeed(curl.arg("--unix-socket").arg(fixture.data_dir().join("api.sock")));
    for text in [fixture.ask("status").out, fixture.daemon.log(), metrics.unwrap()] {
        assert!(text.contains("[2J") && !text.contains(['\x1b', '\r']), "{text:?}");
    }
}
