//! The faults in which a part fails halfway, and the conditions that may name each.

use super::site::text;
use crate::chaos::FaultKind;
use crate::chaos::injector::{FaultEdge, FaultInjector};
use crate::cluster::{Cluster, PEER_PORT};
use crate::device::Thaw;
use crate::netns::LARGE_PACKETS;
use crate::small_disk::SmallDisk;
use crate::{Error, Result, command, tools};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// A disk falls sick after this many writes, which suffice for its node to start.
pub(super) const HEALTHY_WRITES: usize = 1000;
const METADATA_DISK_BYTES: u64 = 128 << 20;
/// The causes that call a part sick. The others describe consequences, such as a rebuild.
const BLAMES: [&str; 8] = [
    "node-down",
    "network-partition",
    "slow-network",
    "disk-failed",
    "slow-disk",
    "replica-behind",
    "dependency",
    "metadata-quorum",
];

/// A fault of one part. Campaigns take them in pairs, so slow and quick ones alternate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Sickness {
    /// A disk completes no more writes.
    HungDisk,
    /// The link between the engine and a follower drops all packets.
    HungLink,
    /// A disk takes half a second for a write, on average.
    SlowDisk,
    /// A follower stops cleanly.
    CleanStop,
    /// The file system of a node's metadata store is frozen.
    HungMetadata,
    /// A follower can connect to the engine's node, but not the reverse.
    OneWayLink,
    /// No large packet of the engine's node arrives anywhere, so writes find no quorum.
    LostQuorum,
    /// A follower's process is frozen.
    FrozenFollower,
    /// Nothing reads a node's standard error.
    StalledLog,
    /// The link from the engine to a follower drops large packets.
    LargePackets,
}

impl Sickness {
    pub(super) fn is_of_disk(self) -> bool {
        matches!(self, Self::HungDisk | Self::SlowDisk)
    }

    pub(super) fn is_of_link(self) -> bool {
        matches!(self, Self::HungLink | Self::OneWayLink | Self::LargePackets)
    }
}

/// Whether a condition calls a part of some node sick.
pub(super) fn is_blame(condition: &Value) -> bool {
    BLAMES.contains(&text(&condition["cause"]))
        && condition["severity"] != "info"
        && condition["symptom"] != true
        && condition["node"].is_string()
}

/// A sickness and its place. The methods that take the injector block.
#[derive(Clone, Copy, Debug)]
pub(super) struct SickPart {
    pub(super) kind: Sickness,
    pub(super) node: usize,
    /// The node that serves the client.
    pub(super) engine: usize,
}

impl SickPart {
    /// Whether a condition names this part. Either end stands for a link.
    pub(super) fn is_named_by(self, cluster: &Cluster, condition: &Value) -> bool {
        let (cause, summary) = (text(&condition["cause"]), text(&condition["summary"]));
        let is_at = |node: usize| condition["node"] == cluster.name(node);
        let fits = match self.kind {
            Sickness::HungDisk | Sickness::SlowDisk => cause == "slow-disk",
            Sickness::CleanStop | Sickness::FrozenFollower => cause == "node-down",
            Sickness::HungMetadata => cause == "dependency" && summary.contains("metadata store"),
            Sickness::StalledLog => cause == "dependency" && summary.contains("log reader"),
            Sickness::HungLink
            | Sickness::OneWayLink
            | Sickness::LargePackets
            | Sickness::LostQuorum => cause == "network-partition",
        };
        fits && (is_at(self.node) || (self.kind.is_of_link() && is_at(self.engine)))
    }

    /// Whether a condition blames a healthy part. The sick node's replicas may well fall behind.
    pub(super) fn is_mistaken_by(self, cluster: &Cluster, condition: &Value) -> bool {
        let is_effect =
            condition["cause"] == "replica-behind" && condition["node"] == cluster.name(self.node);
        is_blame(condition) && !is_effect && !self.is_named_by(cluster, condition)
    }

    fn metadata_dir(self, cluster: &Cluster) -> PathBuf {
        cluster.dir(self.node).join("meta")
    }

    /// Restarts the node if the fault needs that. Returns the file system to which its metadata has
    /// moved, if any.
    pub(super) fn prepare(self, injector: &FaultInjector) -> Result<Option<SmallDisk>> {
        let cluster = &injector.cluster;
        let slow =
            |hold_ms: u32| format!("slow-write={HEALTHY_WRITES}..{},hold={hold_ms}", u32::MAX);
        let (faults, disk) = match self.kind {
            Sickness::HungDisk => (Some(slow(100_000_000)), None),
            Sickness::SlowDisk => (Some(slow(1000)), None),
            Sickness::HungMetadata => {
                let name = format!("metadata{}", super::volume::serial());
                (None, Some(SmallDisk::new(cluster.root(), &name, METADATA_DISK_BYTES)?))
            }
            _ => return Ok(None),
        };
        injector.stop(self.node)?;
        if let Some(disk) = &disk {
            let dir = self.metadata_dir(cluster);
            move_dir(&dir, &disk.disk())?;
            std::os::unix::fs::symlink(disk.disk(), dir).map_err(Error::io("link the metadata"))?;
        }
        injector.start(self.node, faults.as_deref())?;
        Ok(disk)
    }

    pub(super) fn begin(self, injector: &FaultInjector) -> Result<()> {
        let (cluster, network) = (&injector.cluster, injector.cluster.network());
        let drop_at = |node: usize, packets: &str| {
            network.drop_at(node, &format!("ip saddr {} {packets}", network.address(self.engine)))
        };
        match self.kind {
            // The client's writes bring these about.
            Sickness::HungDisk | Sickness::SlowDisk => Ok(()),
            Sickness::HungLink => network.cut(self.engine, self.node),
            Sickness::OneWayLink => drop_at(self.node, &format!("tcp dport {PEER_PORT}")),
            Sickness::LargePackets => drop_at(self.node, LARGE_PACKETS),
            Sickness::LostQuorum => {
                (0..cluster.len()).try_for_each(|it| drop_at(it, LARGE_PACKETS))
            }
            Sickness::CleanStop => injector.stop(self.node),
            Sickness::FrozenFollower => {
                injector.apply_edge(&FaultKind::Pause(self.node), FaultEdge::Begins)
            }
            Sickness::StalledLog => cluster.stall_log(self.node),
            Sickness::HungMetadata => {
                // Without the link, this would freeze the file system of the machine.
                let moved = self
                    .metadata_dir(cluster)
                    .read_link()
                    .map_err(Error::io("find the metadata"))?;
                tools::succeed(&mut command!("fsfreeze", "--freeze", moved)).map(drop)
            }
        }
    }

    /// Ends the fault, unless it is that of a disk. This is idempotent.
    pub(super) fn repair(self, injector: &FaultInjector) -> Result<()> {
        if self.kind == Sickness::HungMetadata {
            drop(Thaw(&self.metadata_dir(&injector.cluster)));
        }
        injector.cluster.resume_log(self.node);
        injector.heal()
    }

    /// Undoes [`Self::prepare`], which returned `disk`.
    pub(super) fn restore(self, injector: &FaultInjector, disk: Option<SmallDisk>) -> Result<()> {
        self.repair(injector)?;
        if self.kind.is_of_disk() || disk.is_some() {
            injector.kill(self.node)?;
        }
        if let Some(disk) = disk {
            let dir = self.metadata_dir(&injector.cluster);
            std::fs::remove_file(&dir).map_err(Error::io("unlink the metadata"))?;
            move_dir(&disk.disk(), &dir)?;
        }
        injector.start(self.node, None)
    }
}

/// Moves a directory between file systems.
fn move_dir(from: &Path, to: &Path) -> Result<()> {
    tools::succeed(&mut command!("mv", from, to)).map(drop)
}
