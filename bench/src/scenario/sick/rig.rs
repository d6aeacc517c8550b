//! A cluster that is prepared for one fault.

use super::fault::{ENGINE, FOLLOWER, Fault, Loss, THIRD};
use crate::nodes::with_log;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, VOLUME};
use holdfast_tests::device::Thaw;
use holdfast_tests::injectors::{NameServer, ThrottledDisk, start_by_name};
use holdfast_tests::netns::LARGE_PACKETS;
use holdfast_tests::small_disk::SmallDisk;
use holdfast_tests::{Error, Result, command, tools};
use rustix::process::Signal;
use std::path::Path;

/// A volume that is attached during a fault, so that the node logs and resolves names.
pub(super) const EXTRA_VOLUME: &str = "extra";
/// The smallest default size of a log, which is the quickest to format.
const LOG_MIB: u64 = 64;
const NAME_SERVER: &str = "127.0.0.8";
const SLOWDOWN: f64 = 100.0;

pub(super) struct Rig {
    /// This field is first, so that the nodes end before their parts are removed.
    pub(super) cluster: Cluster,
    pub(super) fault: Fault,
    disks: Vec<ThrottledDisk>,
    name_servers: Vec<NameServer>,
    data_directory: Option<SmallDisk>,
}

impl Rig {
    /// Starts three nodes in `dir`, and attaches an empty volume.
    pub(super) fn start(dir: &Path, fault: Fault, node_args: &[String]) -> Result<Self> {
        let cluster = Cluster::prepare(dir, with_log(LOG_MIB, node_args).in_namespaces())?;
        let (disks, name_servers) = (Vec::new(), Vec::new());
        let mut rig = Self { cluster, fault, disks, name_servers, data_directory: None };
        (0..rig.cluster.len()).try_for_each(|node| rig.equip(dir, node))?;
        let cluster = &rig.cluster;
        cluster.bootstrap(|node| match fault {
            Fault::NameServer => start_by_name(cluster, node, &[NAME_SERVER]),
            _ => cluster.start(node),
        })?;
        rig.disks.iter().zip(cluster.pids()?).try_for_each(|(disk, id)| disk.admit(id))?;
        cluster.wait(ENGINE, &["status"], COME_UP_MAX, "formatted logs", |status| {
            !status["disks"].to_string().contains("new log")
        })?;
        if matches!(fault, Fault::Stop { replicas: 2 }) {
            cluster.cli(ENGINE, &["node", "cordon", cluster.name(THIRD)])?;
            cluster.cli(ENGINE, &["volume", "create", VOLUME, "--size=64MiB", "--replicas=2"])?;
            cluster.attach(ENGINE)?;
            cluster.cli(ENGINE, &["node", "uncordon", cluster.name(THIRD)])?;
        } else {
            cluster.create_volume(&["--size=64MiB"])?;
        }
        cluster.wait_healthy(ENGINE)?;
        Ok(rig)
    }

    fn equip(&mut self, dir: &Path, node: usize) -> Result<()> {
        let (cluster, disk) = (&self.cluster, dir.join(format!("disk{node}")));
        match self.fault {
            // Every node gets such a disk, so that none stands out before the fault.
            Fault::HungDisk(_) | Fault::SlowDisk(_) => {
                let disk = ThrottledDisk::new(&disk, 1 << 30)?;
                cluster.exchange_disk(node, disk.path().to_owned());
                self.disks.push(disk);
            }
            Fault::NameServer => {
                self.name_servers.push(NameServer::start(cluster, node, NAME_SERVER)?);
            }
            Fault::Metadata if node == ENGINE => {
                let mount = SmallDisk::new(dir, "fs", 256 << 20)?;
                let data = mount.path().join("data");
                std::fs::create_dir(&data)
                    .and_then(|()| std::os::unix::fs::symlink(&data, cluster.dir(node)))
                    .and_then(|()| std::fs::create_dir(&disk))
                    .map_err(Error::io("create a node's directories"))?;
                cluster.exchange_disk(node, disk);
                self.data_directory = Some(mount);
            }
            _ => {}
        }
        Ok(())
    }

    /// Begins the fault. `healthy_s` has the latencies of a read and of a write.
    pub(super) fn inject(&self, healthy_s: [f64; 2]) -> Result<()> {
        let cluster = &self.cluster;
        match self.fault {
            Fault::Control => Ok(()),
            Fault::HungDisk(node) => self.disks[node].hang(),
            Fault::SlowDisk(node) => {
                let [reads, writes] = healthy_s.map(|it| (it * SLOWDOWN).recip() as u32);
                eprintln!("  the disk is limited to {reads} reads and {writes} writes a second");
                self.disks[node].slow_down(reads, writes)
            }
            Fault::Link(loss) => self.lose(FOLLOWER, loss),
            Fault::NoQuorum(loss) => {
                self.lose(FOLLOWER, loss).and_then(|()| self.lose(THIRD, loss))
            }
            Fault::FrozenFollower => cluster.freeze(FOLLOWER),
            Fault::Stop { .. } => cluster.stop(FOLLOWER),
            Fault::LogReader => {
                cluster.stall_log(ENGINE)?;
                self.attach_extra_volume()
            }
            Fault::NameServer => {
                self.name_servers[ENGINE].set_down(true);
                self.attach_extra_volume()
            }
            Fault::Metadata => {
                if let Some(mount) = &self.data_directory {
                    tools::succeed(&mut command!("fsfreeze", "--freeze", mount.path()))?;
                }
                // The change makes the store write, even if it times out during an election.
                cluster.try_cli(THIRD, &["node", "tag", cluster.name(THIRD), "changed"]).map(drop)
            }
        }
    }

    fn lose(&self, follower: usize, loss: Loss) -> Result<()> {
        let network = self.cluster.network();
        match loss {
            Loss::All => network.cut(ENGINE, follower),
            Loss::Outbound => network.cut_one_way(ENGINE, follower),
            Loss::Inbound => network.cut_one_way(follower, ENGINE),
            Loss::Large => {
                [(ENGINE, follower), (follower, ENGINE)].into_iter().try_for_each(|(from, to)| {
                    network
                        .drop_at(to, &format!("ip saddr {} {LARGE_PACKETS}", network.address(from)))
                })
            }
        }
    }

    fn attach_extra_volume(&self) -> Result<()> {
        let (cluster, node) = (&self.cluster, self.cluster.name(ENGINE));
        cluster.cli(ENGINE, &["volume", "create", EXTRA_VOLUME, "--size=8MiB"])?;
        cluster.cli(ENGINE, &["volume", "attach", EXTRA_VOLUME, "--node", node]).map(drop)
    }

    /// Ends the fault, and is idempotent. A node that has stopped stays down.
    pub(super) fn repair(&self) -> Result<()> {
        self.name_servers.iter().for_each(|server| server.set_down(false));
        self.cluster.resume_log(ENGINE);
        self.data_directory.iter().for_each(|mount| drop(Thaw(mount.path())));
        match self.fault {
            Fault::Link(_) | Fault::NoQuorum(_) => self.cluster.network().heal(),
            Fault::FrozenFollower => self.cluster.signal(FOLLOWER, Signal::CONT),
            _ => self.disks.iter().try_for_each(ThrottledDisk::repair),
        }
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        // A node that waits for a disk or a file system cannot be killed.
        let _ = self.repair();
    }
}
