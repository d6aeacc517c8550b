//! MariaDB without its doublewrite buffer, while all nodes and its own machine lose their power.
//!
//! Two servers run the same load through the same cuts. One has `--atomic-pages`, and must survive.
//! The control has the default ext4, and must tear, which shows that the cuts and the checks work.

mod mariadb;

use super::{atomic_pages::sysfs, databases::unmount, in_scratch, started, until, volume};
use holdfast_testkit::Wait;
use holdfast_tests::{
    cluster::{COME_UP_MAX, Cluster, Setup},
    command,
    device::Device,
    power_cut_fs::PowerCutFs,
    tools,
};
use mariadb::Server;
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
    process::{Pid, Signal, kill_process},
};
use std::{
    fs::File,
    path::{Path, PathBuf},
    time::Duration,
};

/// A run continues until the control has torn, but for no more than this many further cuts.
const EXTRA_CUTS_MAX: u64 = 80;
/// Half of this much space is freed in a fragmented file system.
const FRAGMENTED_BYTES: u64 = 320 << 20;
/// The transactions that each server commits before a cut. They dirty most of its buffer pool.
const TRANSACTIONS_MIN: u64 = 30;
/// The redo log has one write in flight at a time, so this many include a page.
const WRITES_IN_FLIGHT_MIN: u64 = 2;

#[test]
fn mariadb_without_doublewrite_survives_power_cuts_that_tear_the_control() {
    in_scratch(|dir| prove(dir, 3));
}

#[test]
#[ignore = "takes up to half an hour; prints the outcome of each cut"]
fn a_hundred_power_cuts() {
    in_scratch(|dir| prove(dir, 100));
}

/// A volume with a server's files.
struct Subject {
    name: String,
    mount: PathBuf,
    has_atomic_pages: bool,
}

impl Subject {
    fn attach<'a>(&self, cluster: &'a Cluster, node: usize) -> Device<'a> {
        let mut args = vec!["--mount", self.mount.to_str().unwrap(), "--take-over"];
        args.extend(self.has_atomic_pages.then_some("--atomic-pages"));
        Device::attach(cluster, node, &self.name, &args).unwrap()
    }

    /// Fills the file system, and frees every second unit of allocation. After long use, free space
    /// can be as scattered as that.
    fn fragment(&self) {
        let filler = File::create(self.mount.join("filler")).unwrap();
        let allocate = |mib: u64| fallocate(&filler, FallocateFlags::empty(), mib << 20, 1 << 20);
        assert_eq!((0..).find_map(|mib| allocate(mib).err()), Some(Errno::NOSPC));
        let unit = if self.has_atomic_pages { 64 << 10 } else { 4 << 10 };
        for offset in (0..FRAGMENTED_BYTES).step_by(2 * unit) {
            let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(&filler, punch, offset, unit as u64).unwrap();
        }
        filler.sync_all().unwrap();
    }
}

fn prove(dir: &Path, cuts_min: u64) {
    tools::succeed(&mut command!("chmod", "a+x", dir)).unwrap();
    let disks = ["a", "b", "c"].map(|name| PowerCutFs::new(dir, name).unwrap());
    let cluster = Cluster::prepare(dir, Setup::three()).unwrap();
    for (node, disk) in disks.iter().enumerate() {
        cluster.exchange_disk(node, disk.path().to_owned());
    }
    let cluster = &started(cluster);
    let template = mariadb::make_template(dir);
    let subjects = [("atomic", true), ("control", false)].map(|(name, has_atomic_pages)| Subject {
        name: volume(cluster, name, "512MiB"),
        mount: dir.join(name),
        has_atomic_pages,
    });
    let mounts = subjects.each_ref().map(|it| (it.name.clone(), it.mount.clone()));
    let mut devices = subjects.each_ref().map(|it| it.attach(cluster, 0));
    let mut servers = subjects.each_ref().map(|it| {
        it.fragment();
        Server::from_template(&template, &it.mount)
    });

    let (mut cuts, mut tears, mut losses) = (0, 0, 0);
    while cuts < cuts_min || tears == 0 {
        assert!(cuts < cuts_min + EXTRA_CUTS_MAX, "the control has not torn in {cuts} cuts");
        cuts += 1;
        servers.iter_mut().for_each(Server::start_load);
        until("transactions", || servers.iter_mut().all(|it| it.committed() >= TRANSACTIONS_MIN));
        // This moves the cut to another phase of the load.
        std::thread::sleep(Duration::from_millis(cuts * 37 % 300));
        cut_power(cluster, &disks, &devices);
        servers.iter_mut().for_each(Server::kill);
        unmount(&mounts);
        drop(devices);

        (0..cluster.len()).for_each(|node| cluster.start(node).unwrap());
        cluster.wait_formed().unwrap();
        // Every second cut is also a failover to another node.
        let node = (cuts / 2) as usize % cluster.len();
        devices = subjects.each_ref().map(|it| it.attach(cluster, node));
        let [atomic, control] = &mut servers;
        assert_eq!(atomic.torn_pages(), [], "cut {cuts} has torn a page");
        let transactions = atomic.recover().unwrap_or_else(|why| panic!("after cut {cuts}: {why}"));
        let (torn, recovered) = (control.torn_pages(), control.recover());
        println!(
            "cut {cuts}: atomic pages are intact with {transactions} transactions; the control has \
             the torn pages {torn:?}, and {}",
            if recovered.is_ok() { "recovers" } else { "is corrupt" }
        );
        assert!(
            recovered.is_ok() || !torn.is_empty(),
            "the control failed otherwise: {recovered:?}"
        );
        if !torn.is_empty() {
            (tears, losses) = (tears + 1, losses + u64::from(recovered.is_err()));
            control.kill();
            *control = Server::from_template(&template, &subjects[1].mount);
        }
    }
    println!("{cuts} cuts: the control tore in {tears}, and was corrupt after {losses}");
    drop(servers);
    unmount(&mounts);
}

/// Ends the nodes at once while the servers write pages. Their unflushed writes and the devices'
/// unanswered requests are discarded.
fn cut_power(cluster: &Cluster, disks: &[PowerCutFs], devices: &[Device<'_>]) {
    let helpers: Vec<u32> = devices.iter().map(|it| it.helper().unwrap()).collect();
    let is_writing = |device: &Device<'_>| {
        let counts = std::fs::read_to_string(sysfs(device).join("inflight")).unwrap();
        counts.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() >= WRITES_IN_FLIGHT_MIN
    };
    Wait::new(COME_UP_MAX, 1)
        .until("page writes on both devices", || devices.iter().all(is_writing));
    (0..cluster.len()).for_each(|node| cluster.signal(node, Signal::STOP).unwrap());
    (0..cluster.len()).for_each(|node| cluster.kill(node).unwrap());
    disks.iter().for_each(|disk| disk.cut_power().unwrap());
    for (device, helper) in devices.iter().zip(helpers) {
        kill_process(Pid::from_raw(helper.cast_signed()).unwrap(), Signal::INT).unwrap();
        device.wait("over", COME_UP_MAX).unwrap();
    }
}
