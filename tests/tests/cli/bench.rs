//! `holdfast bench` measures a volume of its own, and leaves nothing behind.

use crate::support::{demo_cluster, items, qemu_io, soon};
use holdfast_tests::{
    cluster::{Cluster, Setup},
    command,
    device::Process,
    tools,
};
use rustix::process::{Pid, Signal, kill_process};
use std::sync::Arc;

fn cluster_with_trash() -> Arc<Cluster> {
    let cluster = demo_cluster(Setup::three());
    soon("the default", || cluster.ask(0, "cluster defaults --trash 1d").code == 0);
    cluster
}

fn assert_only_demo_remains(cluster: &Cluster) {
    cluster.until_at(0, "volume list", |all| items(all).len() == 1 && all[0]["name"] == "demo");
    assert_eq!(items(&cluster.show_at(0, "volume list --deleted")).len(), 0);
}

#[test]
fn every_job_has_figures_a_verdict_and_a_command_that_runs() {
    let cluster = &cluster_with_trash();
    let demo = cluster.unix(0, "demo");
    qemu_io(&demo, &["write -P 7 0 1M"]);
    let args = ["bench", "--size", "32MiB", "--runtime", "4", "--stripes", "2", "-o", "json"];
    let report = tools::succeed(&mut cluster.cli_command(0, &args).unwrap()).unwrap();
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    assert_eq!(items(&report["jobs"]).len(), 6);
    for job in items(&report["jobs"]) {
        let figure = |name: &str| job[name].as_f64().unwrap();
        assert!(figure("iops") > 0.0 && figure("p99_us") >= figure("p50_us"), "{job}");
        assert_eq!(job["explanation"]["volume"], report["volume"], "{job}");
    }
    assert_only_demo_remains(cluster);
    qemu_io(&demo, &["read -P 7 0 1M", "read -P 0 1M 63M"]);
    let line = report["jobs"][1]["command"].as_str().unwrap();
    let line = format!("{line} --runtime=1 --uri='{demo}'");
    assert!(tools::succeed(&mut command!("sh", "-c", line)).unwrap().contains("IOPS"));
}

#[test]
fn a_signal_deletes_the_volume() {
    let cluster = &cluster_with_trash();
    for signal in [Signal::INT, Signal::TERM] {
        let args = ["bench", "--size", "16MiB", "--runtime", "1h"];
        let mut bench = Process(cluster.cli_command(0, &args).unwrap().spawn().unwrap());
        cluster.until_at(0, "volume list", |all| {
            items(all).any(|it| it["name"] != "demo" && it["counters"]["reads"].as_u64() > Some(0))
        });
        kill_process(Pid::from_child(&bench.0), signal).unwrap();
        assert_eq!(bench.0.wait().unwrap().code(), Some(1));
        assert_only_demo_remains(cluster);
    }
}

#[test]
fn a_benchmark_that_cannot_run_says_why() {
    let cluster = &cluster_with_trash();
    cluster.ask(0, "bench --size 4KiB").exits(2, "at least");
    let free = cluster.show_at(0, "disk list")[0]["available_bytes"].as_u64().unwrap();
    cluster
        .ask(0, &format!("bench --size {}MiB", (free >> 20) * 9 / 10))
        .exits(1, "smaller --size");
    let mut without_fio = cluster.cli_command(0, &["bench"]).unwrap();
    tools::run(without_fio.env("PATH", cluster.root()))
        .unwrap()
        .exits(1, "install the package fio");
    assert_only_demo_remains(cluster);
}

#[test]
fn the_space_check_counts_shared_file_systems_and_the_limits_of_disks() {
    let cluster = Cluster::formed(Setup::three().with(["--capacity=256MiB", "--nearly-full=20"]));
    cluster.ask(0, "bench --size 32MiB").exits(1, "share its file system");
    cluster.ask(0, "bench --size 80MiB --replicas 1").exits(1, "smaller --size");
}
