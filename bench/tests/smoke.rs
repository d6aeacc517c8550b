//! Tests that measurements yield their figures and clean up, at tiny sizes and at any speed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use holdfast_bench::report::{Report, Table};
use holdfast_testkit::Wait;
use holdfast_tests::processes;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

fn bench(line: &str) -> (TempDir, Command) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut bench = Command::new(env!("CARGO_BIN_EXE_holdfast-bench"));
    bench.args(line.split(' ')).args(["--smoke", "--dir"]).arg(dir.path());
    bench.arg(if line.starts_with("publish") { "--root" } else { "--out" }).arg(dir.path());
    (dir, bench)
}

fn table_in(outcome: &Path) -> Table {
    Report::load(outcome).unwrap().measurements.remove(0).table
}

/// Copies the pages that `publish` rewrites, without their measurements.
fn copy_manual(root: &Path) {
    let path = |file: &str| root.join(file);
    fs::create_dir(path("docs")).unwrap();
    fs::write(path("README.md"), include_str!("../../README.md")).unwrap();
    fs::write(path("docs/performance.md"), include_str!("../../docs/performance.md")).unwrap();
    fs::write(path("docs/performance.json"), r#"{"measurements":[]}"#).unwrap();
}

fn measure(line: &str) -> Table {
    let (dir, mut bench) = bench(line);
    assert!(bench.status().unwrap().success());
    assert!(dir.path().join("report.md").exists());
    assert!(!dir.path().join("holdfast-bench-data").exists());
    table_in(&dir.path().join("outcome.json"))
}

#[test]
fn publish_continues_after_a_failed_table_and_rewrites_the_manual() {
    let (dir, mut bench) = bench("publish steady cpu snapshots");
    let path = |file: &str| dir.path().join(file);
    copy_manual(dir.path());
    // This file takes the place of the directory of `fast`, which runs first and has replaced `cpu`.
    fs::write(path("fast"), "").unwrap();
    let output = bench.output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && log.ends_with("run `publish fast`\n"), "{log}");
    let text = |file| fs::read_to_string(path(file)).unwrap();
    assert!(text("docs/performance.md").contains("holdfast-bench snapshots --smoke"));
    assert!(text("docs/images/steady.svg").contains("With snapshots"));
    assert!(!text("README.md").contains("snapshots, IOPS | Not measured"));

    let steady = table_in(&path("docs/performance.json"));
    assert_eq!(steady.timelines.len(), 2);
    for (column, rates) in &steady.timelines {
        let get = |row| steady.get(row, column).expect(row);
        assert!(
            rates.len() >= 2 && rates.iter().sum::<u64>() as f64 >= 1.8 * get("IOPS at the client")
        );
        assert!(get("IOPS until applied") < get("IOPS at the client"));
        assert!(get("Bytes written per byte") > 0.9 && get("Disk requests per write") > 0.0);
        assert!(get("Longest stall, ms") > 0.0 && get("Sequential read afterwards, MB/s") > 0.0);
    }
}

#[test]
fn publish_measures_another_release_and_a_running_peer_in_the_same_rounds() {
    let (dir, mut bench) = bench("publish peers");
    copy_manual(dir.path());
    let volume = dir.path().join("volume");
    fs::write(&volume, "").unwrap();
    bench.arg("--previous").arg(holdfast_tests::daemon::binary().unwrap());
    bench.arg(format!("--running=file=--ioengine=psync --filename={}", volume.display()));
    assert!(bench.status().unwrap().success());
    let table = table_in(&dir.path().join("docs/performance.json"));
    for column in ["Ratio, holdfast-other", "Ratio, file"] {
        assert!(table.get("4k-randwrite-qd32, IOPS", column) > Some(0.0), "{table:?}");
    }
    let text = |file| fs::read_to_string(dir.path().join(file)).unwrap();
    assert!(text("docs/performance.md").contains("holdfast-other is holdfast "));
    assert!(text("docs/performance.json").contains("busy_percent"));
}

#[test]
fn a_running_peer_takes_its_snapshot_with_a_command() {
    let (dir, mut bench) = bench("compare --peers holdfast-x3 --jobs snapshot --no-syscalls");
    let volume = dir.path().join("volume");
    fs::write(&volume, "").unwrap();
    bench.arg(format!("--running=file=--ioengine=psync --filename={}", volume.display()));
    let refused = bench.output().unwrap();
    let log = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && log.contains("needs --snapshot-command"), "{log}");
    bench.arg(format!("--snapshot-command=cp {0} {0}.$1", volume.display()));
    assert!(bench.status().unwrap().success());
    assert!(volume.with_extension("file").exists());
    let table = table_in(&dir.path().join("outcome.json"));
    assert!(table.get("snapshot-4k-randwrite-qd32, IOPS", "Ratio") > Some(0.0), "{table:?}");
}

#[test]
fn every_server_has_every_figure() {
    let table = measure("compare");
    for id in ["holdfast-x3", "floor", "raw", "qemu-nbd", "quorum"] {
        let writes = ["qd1-fsync", "qd32-4conn", "qd8-8vol"].map(|it| format!("4k-randwrite-{it}"));
        for job in writes.iter().map(String::as_str).chain(["4k-randrw70-qd32", "1m-read-qd8"]) {
            let get = |unit: &str| table.get(&format!("{job}, {unit}"), id).expect(unit);
            assert!(get("IOPS") > 0.0 && get("MB/s") > 0.0 && get("p50 µs") > 0.0);
            assert!(["p50 µs", "p99 µs", "p99.9 µs"].map(get).is_sorted());
            assert!(!job.ends_with("fsync") || get("flush p99 µs") >= 0.0);
            if id != "raw" {
                assert!(get("CPU µs") >= 0.0 && get("peak MiB") > 0.0);
                assert!(job == "1m-read-qd8" || get("bytes per byte") >= 0.9, "{id}, {job}");
            }
        }
    }
    assert!(table.get("1m-read-qd8, IOPS", "Ratio, holdfast-x3").is_some());
}

/// The second job shows that the first one has resumed the servers.
#[test]
fn bridged_servers_have_rates_in_time_slices() {
    let peers = "floor-bridge,nbd-bridge,iscsi-x1-bridge";
    let table = measure(&format!("ratios --peers {peers} --jobs 4k-randwrite-qd32,1m-read"));
    for row in ["4k-randwrite-qd32, IOPS", "1m-read-qd8, IOPS"] {
        assert!(peers.split(',').all(|id| table.get(row, id) > Some(0.0)), "{table:?}");
    }
}

#[test]
fn a_delay_between_the_nodes_reaches_their_writes() {
    let table = measure("network");
    for row in
        ["Round trip, µs", "4k-randwrite-qd1, p50 µs", "Third replica at 20 ms, write p99 µs"]
    {
        assert!(table.get(row, "Delayed") >= Some(1000.0), "{table:?}");
    }
    for row in ["4k-randread-qd1, p50 µs", "1m-write-qd8, MB/s", "Rebuild, MB/s"] {
        assert!(table.get(row, "Ratio") > Some(0.0), "{table:?}");
    }
}

#[test]
fn the_network_is_measured_on_fast_drives() {
    let table = measure("network --fast-drives --rows rebuild");
    assert!(table.get("Rebuild, MB/s", "Ratio") > Some(0.0), "{table:?}");
}

#[test]
fn stripes_are_compared_with_one() {
    let table = measure("stripes");
    for row in [
        "4k-randwrite-qd32, busiest shard µs",
        "4k-randread-qd32, all threads µs",
        "4k-randwrite-qd1, p50 µs",
        "Longest write during snapshots, ms",
        "4k-randread-qd32 on slow disks, IOPS",
    ] {
        assert!(table.get(row, "Ratio") > Some(0.0), "{table:?}");
    }
}

#[test]
fn cloud_machines_are_compared_with_one_disk() {
    let table = measure("machine");
    for row in [
        "4k-randread-qd32, IOPS",
        "1m-read-qd8 after a snapshot, MB/s",
        "Sustained 4k-randwrite-qd256, IOPS",
        "16k-randwrite-qd16, IOPS",
        "Light writer during a pass, p99 µs",
        "pgbench in memory, 1 client, TPS",
        "pgbench in memory, 8 clients, TPS",
        "MariaDB, 16 clients, TPS",
        "pgbench, 16 clients, TPS",
    ] {
        assert!(table.get(row, "Ratio") > Some(0.0), "{table:?}");
    }
    assert!(table.get("Light writer, p50 µs", "One disk") >= Some(1000.0), "{table:?}");
}

#[test]
fn fast_drives_have_every_figure() {
    let table = measure("fast");
    for row in [
        "4k-randrw70-qd32, IOPS",
        "Sustained 4k-randwrite-qd32 after a snapshot, IOPS",
        "FUSE to NBD: write and flush, IOPS",
        "Stripes to one: 4k-randwrite-qd32 on each connection, busiest shard µs",
        "Stripes to one: 4k-randwrite-qd32 on each connection, all threads µs",
        "Stripes to one: 1m-write-qd8, MB/s",
        "Stripes to one: 1m-read-qd8, MB/s",
        "Stripes to one: 4k-randwrite-qd128, busiest shard µs",
    ] {
        assert!(table.get(row, "Result") > Some(0.0), "{table:?}");
    }
}

#[test]
fn every_part_of_scale_has_figures() {
    let table = measure("scale");
    for row in [
        "1 idle volumes, MiB",
        "Empty 1TiB: Attach, ms",
        "1 GiB mapped: Restart with lease, ms",
        "4k-randwrite-qd8-8vol, IOPS",
    ] {
        assert!(table.get(row, "Result") > Some(0.0), "{row}");
    }
}

#[test]
fn a_frozen_follower_has_a_pause_and_is_named() {
    let table = measure("sick --rows frozen-follower");
    for column in ["Pause, max", "`status`, max", "`explain`, max"] {
        assert!(table.get("frozen-follower", column) > Some(0.0), "{table:?}");
    }
}

#[test]
fn nodes_exit_when_the_benchmark_is_killed() {
    const WAIT: Wait = Wait::new(Duration::from_secs(60), 10);
    for signal in [Signal::TERM, Signal::HUP, Signal::KILL] {
        let (dir, mut bench) = bench("scale");
        let mut bench = bench.spawn().unwrap();
        let nodes = dir.path().canonicalize().unwrap().join("holdfast-bench-data");
        WAIT.until("three nodes", || processes::about(&nodes).unwrap().len() >= 3);
        kill_process(Pid::from_child(&bench), signal).unwrap();
        bench.wait().unwrap();
        WAIT.until("the nodes to exit", || processes::about(&nodes).unwrap().is_empty());
    }
}
