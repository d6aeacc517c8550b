//! Snapshots and clones of mounted file systems, and of a running database.

use super::databases::{check_postgres, load};
use super::kinds::POSTGRES;
use super::{
    client::{Database, Process, Progress},
    in_scratch, started, striped_volume,
};
use super::{on_nodes, until, volume};
use holdfast_tests::daemon::binary;
use holdfast_tests::device::{Device, Thaw};
use holdfast_tests::{cluster::Cluster, cluster::Setup};
use holdfast_tests::{command, tools};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

fn mount<'a>(cluster: &'a Cluster, name: &str, fs: &str) -> (Device<'a>, PathBuf) {
    let dir = cluster.root().join(name);
    let args = ["--mount", dir.to_str().unwrap(), "--fs", fs];
    (Device::attach(cluster, 0, name, &args).unwrap_or_else(|error| panic!("{error}")), dir)
}

/// Repeats a command that unmounts `dir`. A mount namespace that another process has created
/// meanwhile keeps a copy of the mount, and so the device busy, until the directory is removed.
fn detach(dir: &Path, command: impl Fn() -> bool) {
    until("a detached device", || {
        let is_detached = command();
        (fs::remove_dir(dir).is_ok() || !dir.exists()) && is_detached
    });
}

fn capacity(dir: &Path) -> u64 {
    let stat = rustix::fs::statvfs(dir).unwrap();
    stat.f_blocks * stat.f_frsize
}

/// Growing a mounted ext4 needs `CAP_SYS_RESOURCE`, which some sandboxes withhold.
fn can_grow_mounted_ext4() -> bool {
    let capabilities = rustix::thread::capabilities(None).unwrap();
    capabilities.effective.contains(rustix::thread::CapabilitySet::SYS_RESOURCE)
}

#[test]
fn clones_and_snapshots_mount_beside_their_origin() {
    on_nodes(|cluster| {
        for kind in ["ext4", "xfs", "btrfs"] {
            let name = volume(cluster, kind, "320MiB");
            let (_origin, dir) = mount(cluster, &name, kind);
            // Only the freeze flushes this file.
            fs::write(dir.join("cached"), "frozen").unwrap();
            cluster.run_at(0, &format!("snapshot create {name} clean --freeze"));
            // This file is durable only through the journal.
            fs::write(dir.join("synced"), "journalled").unwrap();
            File::open(dir.join("synced")).unwrap().sync_all().unwrap();
            cluster.run_at(0, &format!("snapshot create {name} unclean"));
            fs::write(dir.join("cached"), "later").unwrap();

            let copy = format!("copy-{name}");
            cluster.run_at(0, &format!("volume clone {name}@unclean {copy} --size 640MiB"));
            let (_clone, clone_dir) = mount(cluster, &copy, kind);
            assert_eq!(
                fs::read_to_string(clone_dir.join("synced")).unwrap(),
                "journalled",
                "{kind}"
            );
            fs::write(clone_dir.join("cached"), "clone").unwrap();
            if kind != "ext4" || can_grow_mounted_ext4() {
                assert!(capacity(&clone_dir) > capacity(&dir) + (256 << 20), "{kind}");
            }

            for snapshot in ["clean", "unclean"].map(|it| format!("{name}@{it}")) {
                let (_device, view) = mount(cluster, &snapshot, kind);
                cluster
                    .run_at(0, &format!("snapshot attach {snapshot} --mount {}", view.display()));
                assert_eq!(
                    fs::read_to_string(view.join("cached")).unwrap(),
                    "frozen",
                    "{snapshot}"
                );
                assert!(fs::write(view.join("new"), "").is_err());
                detach(&view, || cluster.cli(0, &["snapshot", "detach", &snapshot]).is_ok());
                cluster.run_at(0, &format!("snapshot delete {snapshot}"));
            }
            assert_eq!(fs::read_to_string(dir.join("cached")).unwrap(), "later");
            for (name, dir) in [(&copy, &clone_dir), (&name, &dir)] {
                detach(dir, || cluster.here(&["device", "detach", name]).is_ok());
            }
        }
    });
}

/// A control group like that of a systemd unit.
struct ControlGroup(PathBuf);

impl ControlGroup {
    /// Returns `None` in a container that may not create one.
    fn create(name: &str) -> Option<Self> {
        let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new);
        let dir = roots.iter().find(|root| root.join("cgroup.procs").exists())?.join(name);
        fs::create_dir(&dir).ok().map(|()| Self(dir))
    }

    fn members(&self) -> PathBuf {
        self.0.join("cgroup.procs")
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
fn a_frozen_file_system_is_thawed_however_the_command_ends() {
    on_nodes(|cluster| {
        let (name, slow) = (volume(cluster, "frozen", "64MiB"), volume(cluster, "slow", "8MiB"));
        let (device, dir) = mount(cluster, &name, "ext4");
        let thaw = Thaw(&dir);
        let is_frozen = || device.is_frozen().unwrap();
        // The hook stops the node that receives the request, which is not the device's node.
        let node = cluster.pids().unwrap()[2];
        let group = ControlGroup::create(&name);
        for (case, signal, timeout) in [
            ("killed", Signal::KILL, "10m"),
            ("with-guard", Signal::KILL, "10m"),
            ("interrupted", Signal::INT, "10m"),
            ("late", Signal::STOP, "2s"),
        ] {
            let mut create = command!(binary().unwrap(), "snapshot", "create", &slow);
            let members = group.as_ref().map_or("/dev/null".into(), ControlGroup::members);
            let before = format!("echo $PPID > {}; kill -STOP {node}", members.display());
            create.arg(case).arg("--data-dir").arg(cluster.dir(2));
            create.args(["--before", &before, "--freeze-timeout", timeout]);
            let mut create = Process(create.arg("--freeze-dir").arg(&dir).spawn().unwrap());
            until("the freeze", is_frozen);
            let pid = create.0.id().to_string();
            if case == "with-guard" {
                let guard = tools::run(&mut command!("pgrep", "--parent", &pid)).unwrap().out;
                let guard = Pid::from_raw(guard.trim().parse().unwrap()).unwrap();
                kill_process_group(guard, Signal::KILL).unwrap();
            } else if group.is_some() {
                let members = fs::read_to_string(&members).unwrap();
                assert_eq!(members.trim(), pid, "the guard would die with the control group");
            }
            kill_process(Pid::from_child(&create.0), signal).unwrap();
            until("the thaw", || !is_frozen());
            fs::write(dir.join("file"), "writable").unwrap();
            cluster.signal(2, Signal::CONT).unwrap();
            kill_process(Pid::from_child(&create.0), Signal::CONT).unwrap();
            assert!(!create.0.wait().unwrap().success());
        }
        // The snapshot that outlasted its freeze is not kept.
        assert!(!cluster.run_at(0, &format!("snapshot list {slow}")).contains("@late "));
        drop(thaw);
        detach(&dir, || cluster.here(&["device", "detach", &name]).is_ok());
    });
}

#[test]
fn a_clone_of_a_busy_postgres_has_exactly_the_transactions_before_its_snapshot() {
    clone_busy_postgres(1);
}

#[test]
fn a_clone_of_a_busy_postgres_on_stripes_has_exactly_the_transactions_before_its_snapshot() {
    clone_busy_postgres(4);
}

fn clone_busy_postgres(stripes: usize) {
    in_scratch(|dir| {
        let cluster = &started(Cluster::prepare(dir, Setup::three().divided(stripes)).unwrap());
        tools::succeed(&mut command!("chmod", "a+x", cluster.root())).unwrap();
        let name = striped_volume(cluster, "postgres", "512MiB", stripes);
        let (device, dir) = mount(cluster, &name, "ext4");
        let mut database = Database::make(&POSTGRES, &dir);
        database.start();
        let mut pgbench = load(&database.dir);
        let (stop, progress) = (AtomicBool::new(false), Progress::default());
        let acknowledged = || progress.acknowledged.load(SeqCst);
        let (before, after) = std::thread::scope(|threads| {
            threads.spawn(|| database.store(&stop, &progress));
            let operator = threads.spawn(|| {
                until("transactions", || acknowledged() >= 50);
                let before = acknowledged();
                cluster.run_at(0, &format!("snapshot create {name} busy"));
                let after = acknowledged();
                until("later transactions", || acknowledged() >= after + 20);
                (before, after)
            });
            let bounds = operator.join();
            stop.store(true, SeqCst);
            bounds.unwrap()
        });

        let copy = format!("copy-{name}");
        cluster.run_at(0, &format!("volume clone {name}@busy {copy}"));
        let (clone, clone_dir) = mount(cluster, &copy, "ext4");
        let mut cloned = Database::existing(&POSTGRES, &clone_dir);
        // These lock files name the original server, which is still running.
        for lock in ["data/postmaster.pid", ".s.PGSQL.5432.lock"] {
            fs::remove_file(cloned.dir.join(lock)).unwrap_or_default();
        }
        cloned.start();
        // Transaction `after + 1` may have begun before the command returned.
        let found = cloned.count();
        println!(
            "{before} acknowledged before the snapshot, {after} after it, {found} in the clone"
        );
        assert!((before..=after + 1).contains(&found));
        let balanced = "select count(*) > 0 and sum(delta) = (select sum(abalance) from pgbench_accounts) \
                        and sum(delta) = (select sum(bbalance) from pgbench_branches) from pgbench_history";
        let mut psql = (POSTGRES.client)(&cloned.dir);
        assert_eq!(tools::succeed(psql.args(["-c", balanced])).unwrap(), "t\n");
        check_postgres(&cloned.dir);
        assert!(pgbench.0.try_wait().unwrap().is_none(), "pgbench has ended with an error");
        drop((pgbench, cloned, database, clone, device));
    });
}
