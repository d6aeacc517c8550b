//! The faults that three nodes suffer while applications use devices on the first one.

use super::until;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster};
use holdfast_tests::small_disk::SmallDisk;
use holdfast_tests::{command, tools};
use serde_json::Value;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

/// The node that the devices are connected to.
pub(crate) const OWN: usize = 0;
/// The node to which engines move.
const OTHER: usize = 1;
/// The node whose disk can be filled.
pub(crate) const SMALL: usize = 2;

/// The cluster and the devices that a fault acts on.
pub(crate) struct FaultContext<'a> {
    pub(crate) cluster: &'a Cluster,
    /// The file system of the node [`SMALL`].
    pub(crate) disk: &'a SmallDisk,
    /// Each volume, and where it is mounted.
    pub(crate) mounts: &'a [(String, PathBuf)],
    /// The minimum duration of a partition.
    pub(crate) cut: Duration,
    /// Waits until every application has made further progress.
    pub(crate) await_progress: &'a dyn Fn(),
}

/// A fault's name, and the function that injects and undoes it.
pub(crate) type Fault = (&'static str, fn(&FaultContext<'_>));

/// All faults, in the order of injection. The last ones expect the engines on another node.
pub(crate) const ALL: [Fault; 9] = [
    ("nothing", |scene| sleep(scene.cut / 4)),
    ("its node is killed and started", |scene| {
        scene.cluster.kill(OWN).unwrap();
        scene.cluster.start(OWN).unwrap();
    }),
    ("its node is stopped and started", |scene| {
        scene.cluster.stop(OWN).unwrap();
        scene.cluster.start(OWN).unwrap();
    }),
    ("a replica's node is killed", |scene| {
        scene.cluster.kill(OTHER).unwrap();
        (scene.await_progress)();
        scene.cluster.start(OTHER).unwrap();
    }),
    ("a replica's node is cut off", |scene| scene.cut_off(OTHER, scene.await_progress)),
    ("its node is cut off", |scene| scene.cut_off(OWN, &|| {})),
    ("a replica's disk is full", |scene| scene.fill_disk()),
    ("the engine moves", |scene| {
        for (name, _) in scene.mounts {
            scene.cluster.cli(OWN, &["volume", "move", name, scene.cluster.name(OTHER)]).unwrap();
        }
    }),
    ("the engine's node is cut off", |scene| scene.cut_off(OTHER, &|| {})),
];

impl FaultContext<'_> {
    /// Waits until every replica votes and is streaming, because the next fault may hit any of
    /// them.
    pub(crate) fn recover(&self) {
        for (name, _) in self.mounts {
            let is_healthy = |volume: &Value| in_sync_voters(volume) == self.cluster.len();
            let show = ["volume", "show", name];
            self.cluster.wait(OWN, &show, COME_UP_MAX, "all replicas", is_healthy).unwrap();
        }
    }

    fn cut_off(&self, node: usize, meanwhile: &dyn Fn()) {
        let network = self.cluster.network();
        for other in (0..self.cluster.len()).filter(|other| *other != node) {
            network.cut(node, other).unwrap();
        }
        sleep(self.cut);
        meanwhile();
        network.heal().unwrap();
    }

    /// Fills the small file system with ballast, and writes to a volume until the disk's reserve is
    /// used up and its replica falls behind.
    fn fill_disk(&self) {
        let (name, mount) = &self.mounts[0];
        let to = format!("of={}", mount.join("bulk").display());
        until("a replica without free space", || {
            self.disk.fill(0).unwrap();
            let mut write = command!("dd", "if=/dev/urandom", &to, "bs=1M", "count=16");
            tools::succeed(write.args(["oflag=append,direct", "conv=notrunc"])).unwrap();
            let volume = self.cluster.show_at(OWN, &format!("volume show {name}"));
            let disks = self.cluster.show_at(OWN, "disk list");
            let is_full = |disk: &Value| disk["used_percent"].as_u64() >= Some(99);
            in_sync_voters(&volume) < self.cluster.len()
                && disks.as_array().unwrap().iter().any(is_full)
        });
        (self.await_progress)();
        self.disk.undo_fill().unwrap();
    }
}

/// Returns the number of replicas that vote and are streaming.
fn in_sync_voters(volume: &Value) -> usize {
    let replicas = volume["replicas"].as_array().into_iter().flatten();
    replicas.filter(|replica| replica["voter"] == true && replica["state"] == "streaming").count()
}
