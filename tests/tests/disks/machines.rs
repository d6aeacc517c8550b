//! Nodes with default settings on the three machines (ADR 0114).

use super::divided::{fio, serve};
use crate::support::{demo_cluster, qemu_io, soon};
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

#[test]
fn reads_overflow_within_their_zone_and_beyond_it_once_that_is_allowed() {
    let cluster = &Cluster::temporary(Setup::on(Machine::Small));
    let start =
        |node: usize| cluster.start_with(node, &["--zone".into(), ["a", "a", "b"][node].into()]);
    cluster.bootstrap(start).unwrap();
    let uris = [serve(cluster, "db")];
    qemu_io(&uris[0], &["write 0 256M"]);
    cluster.until_at(0, "volume show db", |volume| {
        let replicas = volume["replicas"].as_array().unwrap();
        replicas.iter().all(|it| it["applied_lsn"] == volume["commit_lsn"])
    });
    let read_bytes = |node| proc_field(cluster, node, "io", "read_bytes:");
    // A node counts if it reads a tenth of the data.
    let readers = |depth: u32| {
        let before = [0, 1, 2].map(read_bytes);
        fio(&format!("--rw=randread --bs=64k --size=256M --io_size=160M --iodepth={depth}"), &uris);
        [0, 1, 2].map(|node| read_bytes(node) - before[node] > 16 << 20)
    };
    soon("a light load that stays local", || readers(1) == [true, false, false]);
    soon("overflow within the zone", || readers(16) == [true, true, false]);
    cluster.run_at(0, "volume qos db --cross-zone-reads true");
    assert_eq!(cluster.show_at(0, "volume show db")["qos"]["cross_zone_reads"], true);
    soon("overflow to the other zone", || readers(16) == [true; 3]);
}
