//! Nodes with default settings on the three machines (ADR 0114).

use super::divided::{fio, serve};
use crate::support::{demo_cluster, qemu_io};
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::machine::Machine;
use holdfast_tests::verify::Load;
use holdfast_tests::verify::faults::{self, Fault, OPERATIONS_MIN};

/// Reads a number from a file that `/proc` has for a node.
fn proc_field(cluster: &Cluster, node: usize, file: &str, name: &str) -> u64 {
    let path = format!("/proc/{}/{file}", cluster.pids().unwrap()[node]);
    let text = std::fs::read_to_string(path).unwrap();
    text.split_whitespace().skip_while(|it| *it != name).nth(1).unwrap().parse().unwrap()
}

fn stays_small_and_survives_a_crash(machine: Machine, idle_mib_max: u64) {
    let cluster = demo_cluster(Setup::on(machine));
    let idle_mib = proc_field(&cluster, 0, "status", "RssAnon:") / 1024;
    assert!(idle_mib <= idle_mib_max, "an idle node takes {idle_mib} MiB");
    let (report, _) = faults::run_blocking(&cluster, Load::default(), &[Fault::KillAll]).unwrap();
    report.verdict(OPERATIONS_MIN).unwrap();
}

#[test]
fn the_defaults_work_on_small_machines() {
    stays_small_and_survives_a_crash(Machine::Small, 256);
}

#[test]
fn the_defaults_work_on_cloud_machines() {
    stays_small_and_survives_a_crash(Machine::Cloud, 256);
}

#[test]
fn the_defaults_work_on_large_machines() {
    stays_small_and_survives_a_crash(Machine::Large, 512);
}

#[test]
fn a_busy_node_stays_within_the_memory_of_a_small_machine() {
    let cluster = Cluster::formed(Setup { nodes: 1, ..Setup::on(Machine::Small) });
    let uris = [serve(&cluster, "db")];
    fio("--rw=write --bs=16k --iodepth=128 --size=32M --io_size=600M", &uris);
    qemu_io(&uris[0], &["write -P 7 0 4k"]);
    cluster.kill(0).unwrap();
    cluster.start(0).unwrap();
    cluster.until_at(0, "volume show db", |it| it["state"] == "serving");
    qemu_io(&uris[0], &["read -P 7 0 4k"]);
}
