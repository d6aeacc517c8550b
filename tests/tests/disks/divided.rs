//! Directories and raw devices that several shards serve (ADR 0099).

use crate::support::{holdfast, items, qemu_io, run_with, soon};
use holdfast_tests::{
    cluster::{Cluster, Setup},
    command,
    loop_device::LoopDevice,
    tools,
};
use serde_json::Value;
use std::{os::unix::fs::MetadataExt, path::Path};

/// Starts one node with three shards on `disk`, or on its default disk.
pub(super) fn start(disk: Option<&Path>, args: &str) -> Cluster {
    let cluster = Cluster::temporary(
        Setup { nodes: 1, disk_shards: Some(3), ..Setup::three() }
            .with(["--shards", "3"])
            .with(args.split_whitespace()),
    );
    disk.into_iter().for_each(|disk| cluster.exchange_disk(0, disk.to_owned()));
    cluster.bootstrap(|node| cluster.start(node)).unwrap();
    cluster
}

/// Starts one node with default settings on a new drive with this number of `parts`.
pub(super) fn start_on(disk: &Path, parts: Option<usize>, args: &str) -> Cluster {
    let setup = Setup { nodes: 1, disk_shards: parts, ..Setup::with_defaults() };
    let cluster = Cluster::temporary(setup.with(args.split_whitespace()));
    cluster.exchange_disk(0, disk.to_owned());
    cluster.bootstrap(|node| cluster.start(node)).unwrap();
    cluster
}

/// Runs the same job on all `uris` at once, and returns the results in that order.
#[track_caller]
pub(super) fn fio(options: &str, uris: &[String]) -> Value {
    let mut fio = command!("fio", "--output-format=json", "--thread", "--ioengine=nbd");
    fio.args(options.split_whitespace());
    let jobs: Vec<_> = uris.iter().map(|uri| format!("--name=job --uri={uri}")).collect();
    let out = run_with(fio, &jobs.join(" "));
    serde_json::from_str::<Value>(&out[out.find('{').unwrap()..]).unwrap()["jobs"].take()
}

pub(super) fn serve(cluster: &Cluster, name: &str) -> String {
    cluster.run_at(0, &format!("volume create {name} --size 1GiB"));
    cluster.run_at(0, &format!("volume attach {name}"));
    cluster.unix(0, name)
}

#[track_caller]
pub(super) fn only_disk(cluster: &Cluster) -> Value {
    let disks = cluster.show_at(0, "disk list");
    assert_eq!(items(&disks).len(), 1, "{disks}");
    disks[0].clone()
}

fn writes(uri: &str, range: &str) -> bool {
    tools::run(&mut command!("qemu-io", "-f", "raw", "-c", &format!("write -P 8 {range}"), uri))
        .unwrap()
        .code
        == 0
}

/// Two volumes take turns to fill more than half of the 640 MiB that three parts have for data.
fn take_turns(cluster: &Cluster, path: &Path) {
    let [first, second] = ["first", "second"].map(|name| serve(cluster, name));
    qemu_io(&first, &["write -P 7 0 384M"]);
    assert!(!writes(&second, "0 300M"), "the parts exceed the capacity of their disk");
    let disk = only_disk(cluster);
    assert!(
        disk["shards"] == 3
            && disk["replicas"] == 2
            && disk["used_bytes"].as_u64() > Some(400 << 20),
        "{disk}"
    );
    qemu_io(&first, &["discard 8M 376M"]);
    soon("the space of the other part", || writes(&second, "0 384M"));
    cluster.kill(0).unwrap();
    cluster.start(0).unwrap();
    cluster.wait_formed().unwrap();
    qemu_io(&first, &["read -P 7 0 8M", "read -P 0 8M 376M"]);
    qemu_io(&second, &["read -P 8 0 384M"]);
    cluster.stop(0).unwrap();
    let inspect = format!("replica inspect --deep --disk {}", path.display());
    assert_eq!(items(&cluster.show_at(0, &inspect)["volumes"]).len(), 2);
    let dump = cluster.run_at(0, &format!("wal dump -o json --disk {}", path.display()));
    let records = dump.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let ends: Vec<_> = records.skip_while(|it| it["end"].is_null()).collect();
    assert!(matches!(&ends[..], [end] if items(&end["parts"]).len() == 3), "{ends:?}");
}

#[test]
fn the_parts_of_a_directory_share_its_capacity() {
    let cluster = start(None, "--capacity 640MiB --rebalance asked");
    take_turns(&cluster, &cluster.dir(0).join("disk"));
}

#[test]
fn the_parts_of_a_device_share_its_space_and_its_growth() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("device");
    let device = LoopDevice::new(&file, 400 << 20).unwrap();
    let cluster = start(Some(device.path()), "--rebalance asked --fault withhold");
    tools::succeed(&mut command!("truncate", "--size", "768M", &file)).unwrap();
    tools::succeed(&mut command!("losetup", "--set-capacity", device.path())).unwrap();
    soon("the new capacity", || only_disk(&cluster)["capacity_bytes"] == 768 << 20);
    take_turns(&cluster, device.path());
}

#[test]
fn a_part_of_a_device_opens_and_grows_again_after_it_has_returned_its_last_extents() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("device");
    let device = LoopDevice::new(&file, 1 << 30).unwrap();
    let cluster = start(Some(device.path()), "--fault withhold");
    let uri = serve(&cluster, "demo");
    let allocated_mib = || std::fs::metadata(&file).unwrap().blocks() >> 11;
    qemu_io(&uri, &["write -P 7 0 8M"]);
    for end in [Cluster::kill, Cluster::stop] {
        qemu_io(&uri, &["write -P 8 8M 256M", "read -P 8 8M 256M"]);
        let full_mib = allocated_mib();
        qemu_io(&uri, &["discard 8M 256M"]);
        soon("the returned extents", || allocated_mib() + 64 < full_mib);
        end(&cluster, 0).unwrap();
        cluster.start(0).unwrap();
        cluster.wait_formed().unwrap();
        qemu_io(&uri, &["read -P 7 0 8M", "read -P 0 8M 256M"]);
    }
    cluster.stop(0).unwrap();
    cluster.run_at(0, &format!("replica inspect --deep --disk {}", device.path().display()));
}

#[test]
fn a_divided_disk_is_added_tagged_drained_and_removed_as_one() {
    let cluster = start(None, "");
    let old = only_disk(&cluster)["id"].as_str().unwrap().to_owned();
    cluster.run_at(0, &format!("disk tag {old} fast"));
    cluster.create_volume(&["--size", "32MiB", "--stripes", "3"]).unwrap();
    qemu_io(&cluster.unix(0, "demo"), &["write -P 7 0 32M"]);
    let dir = tempfile::tempdir().unwrap();
    let device = LoopDevice::new(&dir.path().join("device"), 1 << 30).unwrap();
    tools::succeed(&mut command!("mkswap", device.path())).unwrap();
    let add = ["disk", "add", device.path().to_str().unwrap()];
    let refusal = cluster.try_cli(0, &add).unwrap().err;
    let fingerprint = refusal
        .split_whitespace()
        .skip_while(|it| !it.ends_with("--overwrite"))
        .nth(1)
        .expect(&refusal);
    let new = cluster.show_at(
        0,
        &format!("{} --overwrite {}", add.join(" "), fingerprint.trim_end_matches([')', ';', '.'])),
    );
    assert_eq!(new["shards"], 3);
    let plan = cluster.show_at(0, &format!("disk drain {old} --dry-run"));
    assert!(items(&plan["moves"]).all(|it| it["from_disk"] == old && it["to_disk"] == new["id"]));
    // Rebalancing may have begun to move a replica by itself.
    let volume = cluster.show_at(0, "volume show demo");
    let moved = items(&volume["replicas"]).filter(|it| it["disk"] == new["id"]).count();
    assert!((3 - moved..=3).contains(&items(&plan["moves"]).count()), "{plan:#} {volume:#}");
    cluster.run_at(0, &format!("disk drain {old}"));
    cluster.run_at(0, &format!("disk remove {old}"));
    assert_eq!(only_disk(&cluster)["replicas"], 3);
    assert!(
        items(&cluster.show_at(0, "volume show demo")["replicas"])
            .all(|it| it["disk"] == new["id"])
    );
    qemu_io(&cluster.unix(0, "demo"), &["read -P 7 0 32M"]);
    cluster.until_status_is_healthy(0);
    cluster.stop(0).unwrap();
}

#[test]
fn an_error_in_one_part_fails_the_whole_disk_and_is_reported_once() {
    let cluster = start(None, "--fault eio-write=200 --io-timeout-ms 1000");
    let [busy, _] = ["busy", "idle"].map(|name| serve(&cluster, name));
    soon("the injected error", || !writes(&busy, "0 16M"));
    cluster.until_at(0, "volume show idle", |it| it["health"]["state"] == "in-danger");
    assert!(only_disk(&cluster)["failure"].is_string());
    let mut curl = command!("curl", "-sS", "http://localhost/metrics", "--unix-socket");
    let page = tools::succeed(curl.arg(cluster.dir(0).join("api.sock"))).unwrap();
    let failed: Vec<_> =
        page.lines().filter(|it| it.starts_with("holdfast_disk_failed{")).collect();
    assert!(matches!(failed[..], [only] if only.ends_with(" 1")), "{failed:?}");
}

#[test]
fn a_solid_state_drive_is_divided_only_on_request_and_doctor_names_it() {
    for parts in [None, Some(2)] {
        let dir = tempfile::tempdir().unwrap();
        let device = LoopDevice::new(&dir.path().join("device"), 32 << 30).unwrap();
        let queue = Path::new("/sys/block").join(device.path().file_name().unwrap()).join("queue");
        std::fs::write(queue.join("rotational"), "0").unwrap();
        let cluster = start_on(device.path(), parts, "--shards 4");
        assert_eq!(only_disk(&cluster)["shards"], Value::from(parts));
        let mut doctor = holdfast("doctor -o json --data-dir");
        let report =
            tools::run(doctor.arg(cluster.dir(0)).arg("--disk").arg(device.path())).unwrap();
        let report: Value = serde_json::from_str(&report.out).unwrap();
        let is_named = items(&report["findings"]).any(|it| it["check"] == "disk-shards");
        assert_eq!(is_named, parts.is_some(), "{report:#}");
        cluster.stop(0).unwrap();
    }
}

#[test]
fn rebalancing_spreads_replicas_over_the_parts_of_a_new_device() {
    let dir = tempfile::tempdir().unwrap();
    let old = LoopDevice::new(&dir.path().join("old"), 1 << 30).unwrap();
    let new = LoopDevice::new(&dir.path().join("new"), 8 << 30).unwrap();
    let cluster = start(Some(old.path()), "");
    let id = only_disk(&cluster)["id"].clone();
    for name in ["first", "second", "third"] {
        qemu_io(&serve(&cluster, name), &["write -P 7 0 96M"]);
    }
    cluster.run_at(0, &format!("disk add {}", new.path().display()));
    cluster.until_at(0, "disk list", |disks| {
        items(disks).any(|it| it["id"] == id && it["replicas"].as_u64().is_some_and(|n| n <= 1))
    });
    cluster.stop(0).unwrap();
    let report = cluster.run_at(0, &format!("replica inspect --disk {}", new.path().display()));
    let counts = report.split("\ndisk ").map(|part| part.matches("\nvolume ").count());
    assert_eq!(counts.max(), Some(1), "{report}");
}

#[test]
fn space_that_is_freed_in_small_pieces_serves_the_other_parts() {
    free_small_pieces_for_another_part(false);
}

#[test]
fn space_that_is_freed_between_the_slots_of_a_snapshot_serves_the_other_parts() {
    free_small_pieces_for_another_part(true);
}

fn free_small_pieces_for_another_part(is_shared: bool) {
    let dir = tempfile::tempdir().unwrap();
    let device = LoopDevice::new(&dir.path().join("device"), 768 << 20).unwrap();
    let cluster = start(Some(device.path()), "--rebalance asked --fault withhold");
    let [first, second] = ["first", "second"].map(|name| serve(&cluster, name));
    let each = |line: fn(u64) -> String| {
        let lines: Vec<_> = (0..384).step_by(8).map(line).collect();
        qemu_io(&first, &Vec::from_iter(lines.iter().map(String::as_str)));
    };
    each(|mib| format!("write -P {} {mib}M 8M", 1 + mib / 8));
    if is_shared {
        // This snapshot delays the freeing, so that no compaction can precede the second one.
        cluster.run_at(0, "snapshot create first old");
    }
    // Every extent keeps some data.
    each(|mib| format!("discard {}M 7M", mib + 1));
    if is_shared {
        cluster.run_at(0, "snapshot create first new");
        cluster.run_at(0, "snapshot delete first@old");
    }
    soon("the space of the other part", || writes(&second, "0 384M"));
    cluster.kill(0).unwrap();
    cluster.start(0).unwrap();
    cluster.wait_formed().unwrap();
    each(|mib| format!("read -P {} {mib}M 1M", 1 + mib / 8));
    qemu_io(&second, &["read -P 8 0 384M"]);
    cluster.stop(0).unwrap();
    cluster.run_at(0, &format!("replica inspect --deep --disk {}", device.path().display()));
}
