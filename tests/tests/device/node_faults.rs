//! What is done to three nodes while the first one's machine has applications on devices.

use crate::until;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster};
use holdfast_tests::small_disk::SmallDisk;
use holdfast_tests::{command, tools};
use serde_json::Value;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

/// The node that the devices are connected to.
pub(crate) const OWN: usize = 0;
/// The one that engines move to.
const OTHER: usize = 1;
/// The one whose disk can be filled.
pub(crate) const SMALL: usize = 2;

/// Where it happens.
pub(crate) struct FaultContext<'a> {
    pub(crate) cluster: &'a Cluster,
    /// That of the node [`SMALL`].
    pub(crate) disk: &'a SmallDisk,
    /// Each volume, and where it is mounted.
    pub(crate) mounts: &'a [(String, PathBuf)],
    /// How long a network stays cut, at least.
    pub(crate) cut: Duration,
    /// Returns when every application has had further answers.
    pub(crate) go_on: &'a dyn Fn(),
}

/// What it is called, and how it is done and undone.
pub(crate) type Fault = (&'static str, fn(&FaultContext<'_>));

/// In the order in which they are dealt: the last ones find the engines on another node.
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
        (scene.go_on)();
        scene.cluster.start(OTHER).unwrap();
    }),
    ("a replica's node is cut off", |scene| scene.cut_off(OTHER, scene.go_on)),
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
    /// Waits until every replica counts and follows again: the next blow may take any.
    pub(crate) fn recover(&self) {
        for (name, _) in self.mounts {
            let is_whole = |volume: &Value| following(volume) == self.cluster.len();
            let show = ["volume", "show", name];
            self.cluster.wait(OWN, &show, COME_UP_MAX, "all replicas", is_whole).unwrap();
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

    /// Others take what is free below it, and a file on a volume what it had in reserve, until its replica is left
    /// behind.
    fn fill_disk(&self) {
        let (name, mount) = &self.mounts[0];
        let to = format!("of={}", mount.join("bulk").display());
        until("a replica without room", || {
            self.disk.fill(0).unwrap();
            let mut write = command!("dd", "if=/dev/urandom", &to, "bs=1M", "count=16");
            tools::succeed(write.args(["oflag=append,direct", "conv=notrunc"])).unwrap();
            let volume = self.cluster.json(OWN, &["volume", "show", name]).unwrap();
            let disks = self.cluster.json(OWN, &["disk", "list"]).unwrap();
            let is_full = |disk: &Value| disk["used_percent"].as_u64() >= Some(99);
            following(&volume) < self.cluster.len() && disks.as_array().unwrap().iter().any(is_full)
        });
        (self.go_on)();
        self.disk.relieve().unwrap();
    }
}

/// How many of a volume's replicas count, and get what is written.
fn following(volume: &Value) -> usize {
    let replicas = volume["replicas"].as_array().into_iter().flatten();
    replicas.filter(|replica| replica["voter"] == true && replica["state"] == "streaming").count()
}
