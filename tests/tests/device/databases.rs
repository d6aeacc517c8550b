//! Databases on devices. No client sees an error during any of the [`node_faults`], and after a
//! crash another node has every acknowledged transaction.

use super::client::{Database, Kind, Process, Progress, as_user};
use super::kinds::{MARIADB, POSTGRES, REDIS, SQLITE, pgbench, postgres};
use super::node_faults::{self, FaultContext, OWN, SMALL};
use super::{in_scratch, started, until, volume};
use holdfast_testkit::Wait;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup};
use holdfast_tests::device::{Device, KernelLog};
use holdfast_tests::small_disk::SmallDisk;
use holdfast_tests::{command, tools};
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

const FILE_SYSTEMS: [&str; 2] = ["ext4", "xfs"];
/// Enough space for all writes, until a fault fills the disk.
const DISK_BYTES: u64 = 4 << 30;
/// The number of further transactions that prove that a database makes progress.
const PROGRESS_TRANSACTIONS: u64 = 5;

#[test]
fn every_acknowledged_transaction_outlives_nodes_networks_disks_and_a_crash() {
    let kinds = [[&POSTGRES, &SQLITE], [&MARIADB, &REDIS]];
    // The partitions outlast a lease.
    in_scratch(|dir| prove(dir, Setup::three(), kinds, Duration::from_millis(1200)));
}

#[test]
#[ignore = "takes minutes; prints the I/O pause of each fault"]
fn every_database_on_every_file_system() {
    let kinds = [[&POSTGRES, &MARIADB, &REDIS, &SQLITE]; 2];
    // The partitions last until replicas leave their sets and engines fail over.
    in_scratch(|dir| prove(dir, Setup::with_defaults(), kinds, Duration::from_secs(15)));
}

/// Runs the test with these `kinds` on each file system, and partitions that last for `cut`.
fn prove<const N: usize>(dir: &Path, setup: Setup, kinds: [[&'static Kind; N]; 2], cut: Duration) {
    // The database users must be able to reach their directories.
    tools::succeed(&mut command!("chmod", "a+x", dir)).unwrap();
    let disk = SmallDisk::new(dir, "small", DISK_BYTES).unwrap();
    let cluster = Cluster::prepare(dir, setup.in_namespaces()).unwrap();
    cluster.exchange_disk(SMALL, disk.disk());
    let cluster = &started(cluster);
    let mounts = &FILE_SYSTEMS.map(|fs| (volume(cluster, fs, "1536MiB"), dir.join(fs)));
    let devices = attach(cluster, OWN, mounts);
    let logs: Vec<_> = devices.iter().map(|_| KernelLog::from_now().ok()).collect();
    let all = kinds.iter().zip(mounts);
    let all = all.flat_map(|(kinds, (_, mount))| kinds.map(|kind| Database::make(kind, mount)));
    let mut databases: Vec<Database> = all.collect();
    databases.iter_mut().for_each(Database::start);
    let mut loads: Vec<Process> = postgres_dirs(&databases).map(load).collect();

    let progress: Vec<Progress> = databases.iter().map(|_| Progress::default()).collect();
    let counts = || progress.iter().map(|one| one.acknowledged.load(SeqCst)).collect::<Vec<_>>();
    let stop = &AtomicBool::new(false);
    row("longest wait, ms", databases.iter().map(|db| db.dir.strip_prefix(dir).unwrap().display()));
    let devices = thread::scope(|scope| {
        // After a panic, the devices are dropped first, which ends the clients with errors.
        let devices = devices;
        let all = databases.iter().zip(&progress);
        let clients: Vec<_> = all.map(|(db, own)| scope.spawn(|| db.store(stop, own))).collect();
        let await_progress = &|| {
            let before = counts();
            until("further transactions", || {
                assert!(!clients.iter().any(|client| client.is_finished()), "{}", cluster.logs());
                counts()
                    .iter()
                    .zip(&before)
                    .all(|(now, before)| *now >= before + PROGRESS_TRANSACTIONS)
            });
        };
        let scene = FaultContext { cluster, disk: &disk, mounts, cut, await_progress };
        await_progress();
        scene.recover();
        progress.iter().for_each(|one| one.longest_ms.store(0, SeqCst));
        for (what, inject) in node_faults::ALL {
            let began = Instant::now();
            inject(&scene);
            await_progress();
            scene.recover();
            let what = format!("{what} ({:.0?})", began.elapsed());
            row(&what, progress.iter().map(|one| one.longest_ms.swap(0, SeqCst)));
        }
        stop.store(true, SeqCst);
        devices
    });
    for load in &mut loads {
        assert!(load.0.try_wait().unwrap().is_none(), "pgbench has ended with an error");
    }
    for (device, log) in devices.iter().zip(logs) {
        let kernel_name = device.listed().unwrap()["device"].as_str().unwrap().replace("/dev/", "");
        let lines = log.map_or(Vec::new(), |mut log| log.about(&kernel_name).unwrap());
        assert!(!lines.iter().any(|line| line.contains("rror")), "{lines:#?}");
    }

    // The databases' machine crashes, which loses its node and everything in its memory.
    databases.iter_mut().for_each(Database::kill);
    for device in &devices {
        let helper = Pid::from_raw(device.helper().unwrap().cast_signed()).unwrap();
        kill_process(helper, Signal::INT).unwrap();
        device.wait("over", COME_UP_MAX).unwrap();
    }
    unmount(mounts);
    drop((loads, devices));
    cluster.kill(OWN).unwrap();
    let began = Instant::now();
    let devices = attach(cluster, SMALL, mounts);
    let taken = began.elapsed();
    databases.iter_mut().for_each(Database::start);
    row("acknowledged", counts());
    row("found", databases.iter().zip(counts()).map(|(db, count)| db.check(count)));
    println!("both file systems were mounted through another node after {taken:.1?}");
    postgres_dirs(&databases).for_each(check_postgres);
    drop(databases);
    unmount(mounts);
    drop(devices);
}

fn attach<'a>(cluster: &'a Cluster, node: usize, mounts: &[(String, PathBuf)]) -> Vec<Device<'a>> {
    let attach = |(fs, (name, mount)): (&str, &(String, PathBuf))| {
        let args = ["--mount", mount.to_str().unwrap(), "--fs", fs, "--take-over"];
        Device::attach(cluster, node, name, &args).unwrap()
    };
    FILE_SYSTEMS.into_iter().zip(mounts).map(attach).collect()
}

/// Unmounts and removes the mount points. The removal also drops the copies of the mounts in the
/// namespaces of nodes that were started later.
pub(super) fn unmount(mounts: &[(String, PathBuf)]) {
    for (_, mount) in mounts {
        let unmount = || tools::succeed(&mut command!("umount", "--no-canonicalize", mount));
        Wait::new(COME_UP_MAX, 20).retry(unmount).unwrap();
        std::fs::remove_dir(mount).unwrap();
    }
}

fn postgres_dirs(databases: &[Database]) -> impl Iterator<Item = &Path> {
    databases.iter().filter(|db| db.kind.name == POSTGRES.name).map(|db| db.dir.as_path())
}

/// Starts pgbench with one client, so that the first error ends the program.
pub(crate) fn load(dir: &Path) -> Process {
    tools::succeed(&mut pgbench(dir, &["-i", "-q", "-s", "2"])).unwrap();
    Process(
        pgbench(dir, &["-n", "-T", "3600"])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap(),
    )
}

/// Checks the tables and indexes, and then stops the server to check all page checksums.
pub(crate) fn check_postgres(dir: &Path) {
    let mut check = command!(postgres("pg_amcheck"), "--install-missing", "--heapallindexed");
    tools::succeed(check.args(["-U", "postgres", "postgres", "-h"]).arg(dir)).unwrap();
    let stop = command!(postgres("pg_ctl"), "stop", "-m", "fast", "-D", dir.join("data"));
    tools::succeed(&mut as_user(POSTGRES.user, stop)).unwrap();
    let checksums = command!(postgres("pg_checksums"), "--check", "-D", dir.join("data"));
    tools::succeed(&mut as_user(POSTGRES.user, checksums)).unwrap();
}

/// Prints a row of a table.
fn row(what: &str, cells: impl IntoIterator<Item = impl ToString>) {
    let cells: Vec<String> = cells.into_iter().map(|cell| cell.to_string()).collect();
    println!("| {what} | {} |", cells.join(" | "));
}
