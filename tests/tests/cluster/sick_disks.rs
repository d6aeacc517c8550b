//! A disk stops completing requests, without an error. The engine's tests check the exact bounds.

use super::volume::{admitted, read_block, replicas, wait_healthy, write_mib};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::injectors::ThrottledDisk;
use holdfast_tests::tools::block_on;
use tokio::time::timeout;

/// Returns a cluster with three replicas, whose first node runs the engine and has `fault`.
fn with_fault(fault: &str) -> Cluster {
    let cluster = Cluster::temporary(Setup::three());
    let start = |node| match node {
        0 => cluster.start_with(node, &["--fault", fault].map(Into::into)),
        _ => cluster.start(node),
    };
    cluster.bootstrap(start).unwrap();
    cluster.run_at(0, "volume create demo --size 64MiB --replicas 3");
    cluster.attach(0).unwrap();
    wait_healthy(&cluster, 0, 3);
    cluster
}

#[test]
fn reads_continue_when_the_local_disk_hangs() {
    block_on(async {
        let cluster = &with_fault("slow-read=1000..1000000,hold=100000000");
        write_mib(cluster, VOLUME, 16);
        cluster.wait_applied(0, COME_UP_MAX).unwrap();
        let client = admitted(cluster, 0, VOLUME).await;
        for block in 0..4096 {
            let fill =
                timeout(COME_UP_MAX, read_block(&client, block)).await.expect("the read hangs");
            assert_eq!(u64::from(fill.unwrap()), block / 256 + 1);
        }
        drop(client);
        cluster.stop(0).unwrap();
    });
}

#[test]
fn status_names_a_slow_disk_that_is_only_read() {
    block_on(async {
        let cluster = &with_fault("slow-read=1000..1000000,hold=2000");
        write_mib(cluster, VOLUME, 16);
        cluster.wait_applied(0, COME_UP_MAX).unwrap();
        let client = admitted(cluster, 0, VOLUME).await;
        let deadline = std::time::Instant::now() + 2 * COME_UP_MAX;
        loop {
            for block in 0..512 {
                read_block(&client, block).await.unwrap();
            }
            let status = cluster.show_at(1, "status");
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            if let Some(slow) = conditions.find(|it| it["cause"] == "slow-disk") {
                assert_eq!(slow["node"], "node1");
                break;
            }
            assert!(std::time::Instant::now() < deadline, "{status:#}");
        }
    });
}

#[test]
fn a_comparison_continues_without_a_hung_disk() {
    block_on(async {
        let cluster = &with_fault("slow-read=1000..1000000,hold=100000000");
        write_mib(cluster, VOLUME, 16);
        cluster.wait_applied(0, COME_UP_MAX).unwrap();
        let client = admitted(cluster, 0, VOLUME).await;
        for block in 0..4096 {
            read_block(&client, block).await.unwrap();
        }
        let report = cluster.ask(1, "replica verify demo -o json");
        assert_eq!(report.out.matches("its disk has stalled").count(), 1, "{report:?}");
    });
}

/// Repairs a disk even if the test fails, because its node could not exit otherwise.
struct Hung<'a>(&'a ThrottledDisk);

impl Drop for Hung<'_> {
    fn drop(&mut self) {
        let _ = self.0.repair();
    }
}

#[test]
fn an_idle_disk_that_hangs_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let disk = ThrottledDisk::new(&dir.path().join("disk"), 1 << 30).unwrap();
    let cluster = &Cluster::temporary(Setup::three());
    cluster.exchange_disk(0, disk.path().to_owned());
    cluster.bootstrap(|node| cluster.start(node)).unwrap();
    cluster.until_status_is_healthy(1);
    disk.admit(cluster.pids().unwrap()[0]).unwrap();
    let hung = Hung(&disk);
    disk.hang().unwrap();
    cluster.until_at(1, "status", |it| it["conditions"].to_string().contains("stalled disks"));
    assert!(cluster.ask(1, "status").out.contains("SLOW"));
    let is_marked = |row: &str| row.contains(" healthy ") && row.ends_with(" SLOW");
    crate::support::soon("the mark", || cluster.run_at(1, "disk list").lines().any(is_marked));
    for name in ["a", "b", "c"] {
        cluster.run_at(1, &format!("volume create {name} --size 16MiB --replicas 2"));
        let volume = cluster.show_at(1, &format!("volume show {name}"));
        assert!(replicas(&volume).iter().all(|it| it["node"] != "node1"), "{volume:#}");
    }
    drop(hung);
    cluster.until_status_is_healthy(1);
}

#[test]
fn a_format_that_hangs_is_named() {
    let cluster = &Cluster::temporary(Setup { nodes: 1, ..Setup::three() });
    cluster.start_with(0, &["--fault", "slow-sync=1/1,hold=100000000"].map(Into::into)).unwrap();
    // The step is overdue only after this time.
    std::thread::sleep(std::time::Duration::from_secs(30));
    let names_it = |line: &str| line.contains("formatting") && line.contains("has not finished");
    crate::support::soon("the warning", || cluster.log(0).lines().any(names_it));
    cluster.kill(0).unwrap();
}

#[test]
fn a_hung_disk_holds_up_no_work_on_other_disks() {
    let dir = tempfile::tempdir().unwrap();
    let disk = ThrottledDisk::new(&dir.path().join("disk"), 1 << 30).unwrap();
    let cluster = &Cluster::temporary(Setup::three());
    cluster.exchange_disk(0, disk.path().to_owned());
    cluster.bootstrap(|node| cluster.start(node)).unwrap();
    cluster.run_at(1, "volume create old --size 16MiB --replicas 3");
    cluster.run_at(1, "volume create demo --size 16MiB --replicas 3");
    cluster.attach(0).unwrap();
    wait_healthy(cluster, 0, 3);
    write_mib(cluster, VOLUME, 4);
    cluster.run_at(0, "snapshot create demo first");
    write_mib(cluster, VOLUME, 4);
    cluster.wait_applied(0, COME_UP_MAX).unwrap();
    let demo = cluster.show_at(1, "volume show demo");
    let local = replicas(&demo).iter().find(|it| it["node"] == "node1").unwrap().clone();
    let id = local["disk"].as_str().unwrap();
    let added = cluster.root().join("added");
    std::fs::create_dir(&added).unwrap();
    cluster.run_at(0, &format!("disk add {}", added.display()));

    disk.admit(cluster.pids().unwrap()[0]).unwrap();
    let hung = Hung(&disk);
    disk.hang().unwrap();
    cluster.until_at(1, "status", |it| it["conditions"].to_string().contains("stalled disks"));
    let began = std::time::Instant::now();
    cluster.run_at(1, "snapshot delete --dry-run demo@first");
    assert!(began.elapsed() < COME_UP_MAX);
    cluster.run_at(0, "volume clone demo@first copy --replicas 2");
    let copy = cluster.show_at(1, "volume show copy");
    assert!(replicas(&copy).iter().all(|it| it["disk"] != id), "{copy:#}");

    // The drain needs a new replica on the first node, whose deletion of `old` cannot finish.
    cluster.run_at(1, "volume delete old");
    cluster.ask(1, &format!("disk drain {id}")).exits(1, "restart its node without it");
    cluster.ask(0, &format!("disk remove {id}")).exits(1, "has stalled");

    drop(hung);
    cluster.until_at(1, "status", |it| !it["conditions"].to_string().contains("stalled disks"));
    cluster.ask(1, &format!("disk drain {id}")).exits(0, "it can be removed");
    // The condition ends with the first completion, but the refusal only with the next sample of the pace.
    crate::support::soon("the removal", || {
        let removed = cluster.ask(0, &format!("disk remove {id}"));
        assert!(removed.code == 0 || removed.err.contains("has stalled"), "{removed:?}");
        removed.code == 0
    });
}
