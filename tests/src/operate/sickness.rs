//! The faults that last for minutes, and how each is injected and repaired.

use crate::chaos::FaultKind;
use crate::chaos::injector::{FaultEdge, FaultInjector};
use crate::cluster::{Cluster, PEER_PORT};
use crate::netns::LARGE_PACKETS;
use crate::s3::{Faults, S3Server};
use crate::simulation::{control, is_simulated};
use crate::small_disk::SmallDisk;
use crate::{Error, Result, command, tools};
use std::fs;
use std::path::{Path, PathBuf};

/// A disk falls sick after this many writes, which suffice for its node to start.
pub(super) const HEALTHY_WRITES: usize = 1000;
const METADATA_DISK_BYTES: u64 = 128 << 20;
/// The delays of a link in each direction. Only the second exceeds a probe's timeout.
const DISTANT_MS: u32 = 15;
const CONGESTED_MS: u32 = 700;

/// A fault of one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Sickness {
    /// A disk completes no more writes.
    HungDisk,
    /// The link between the engine and a follower drops all packets.
    HungLink,
    /// A disk takes half a second for a request, on average.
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
    /// A node that does not lead the metadata group is killed.
    DeadNode,
    /// The bucket closes every connection.
    GoneBucket,
    /// The leader of the metadata group is killed.
    DeadLeader,
    /// A disk has no free space.
    FullDisk,
    /// A majority of the storage nodes is killed.
    LostMetadataQuorum,
    /// A node's file of wrapping keys is missing. The cluster is secure.
    MissingKeys,
    /// A node exchanges no packets with any other.
    IsolatedNode,
    /// Every write to a disk fails.
    FailedDisk,
    /// The file system of a node's data directory has no free space.
    FullDataDirectory,
    /// The bucket accepts requests, and answers none.
    HungBucket,
    /// A firewall on the link from the engine to a follower passes only established connections.
    NewConnections,
    /// The file system of a node's data directory is frozen, with its audit log, keys and metadata store.
    HungDataDirectory,
    /// No node has its file of wrapping keys. The cluster is secure.
    LostKeys,
}

/// A form of a [`Sickness`] that the product treats in its own way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Variant {
    Plain,
    /// The disk still completes writes.
    OnlyReads,
    /// The disk or the link takes about 30 ms, which breaks nothing.
    Mild,
    /// The disk of the next node is slow too.
    TwoDisks,
    /// The link delivers all packets, but too late for a probe.
    Congested,
    /// The link drops the packets above this size in both directions.
    Mtu(u32),
    /// The audit log's file system is frozen, and the log reader works.
    HungAudit,
    /// The audit log's file can be neither written nor read, and the log reader works.
    RefusingAudit,
}

impl Sickness {
    pub(super) fn variants(self) -> &'static [Variant] {
        use Variant::{Congested, HungAudit, Mild, Mtu, OnlyReads, Plain, RefusingAudit, TwoDisks};
        match self {
            Self::StalledLog => &[Plain, HungAudit, RefusingAudit],
            Self::LargePackets => &[Plain, Plain, Mtu(700), Mtu(1400)],
            _ if !is_simulated() => &[Plain],
            Self::HungDisk => &[Plain, Plain, Plain, OnlyReads],
            Self::SlowDisk => &[Plain, Mild, TwoDisks],
            Self::HungLink => &[Plain, Plain, Mild, Congested],
            _ => &[Plain],
        }
    }

    /// Whether the fault begins after [`HEALTHY_WRITES`], and ends only with its node's process.
    /// A simulated drive falls sick at once instead, and for reads too.
    pub(super) fn follows_writes(self) -> bool {
        matches!(self, Self::HungDisk | Self::SlowDisk | Self::FailedDisk) && !is_simulated()
    }

    /// Whether [`super::Event::QuietFaults`] can hold it. The others need a load, or much time.
    #[must_use]
    pub fn can_be_quiet(self, is_simulated: bool) -> bool {
        !self.is_of_bucket() && self != Self::FullDisk && (is_simulated || !self.is_of_disk())
    }

    /// Whether [`super::Event::Interruptions`] can begin it at a chosen moment, and it then hinders a change.
    #[must_use]
    pub fn can_be_short(self, is_simulated: bool) -> bool {
        let is_sudden = self.can_be_quiet(is_simulated) || self.is_of_bucket();
        is_sudden && self != Self::StalledLog && !self.is_of_keys()
    }

    /// Whether a compute node or a restricted node can have this fault.
    pub(super) fn can_hit_guest(self) -> bool {
        use Sickness::{DeadNode, FrozenFollower, IsolatedNode};
        self.is_of_link() || matches!(self, DeadNode | FrozenFollower | IsolatedNode)
    }

    pub(super) fn is_of_disk(self) -> bool {
        matches!(self, Self::HungDisk | Self::SlowDisk | Self::FailedDisk | Self::FullDisk)
    }

    pub(super) fn is_of_link(self) -> bool {
        matches!(
            self,
            Self::HungLink | Self::OneWayLink | Self::LargePackets | Self::NewConnections
        )
    }

    pub(super) fn is_of_network(self) -> bool {
        self.is_of_link() || matches!(self, Self::LostQuorum | Self::IsolatedNode)
    }

    pub(super) fn is_of_keys(self) -> bool {
        matches!(self, Self::MissingKeys | Self::LostKeys)
    }

    pub(super) fn freezes_files(self) -> bool {
        matches!(self, Self::HungMetadata | Self::HungDataDirectory)
    }

    /// Whether the node's metadata store takes no writes.
    pub(super) fn stops_store(self) -> bool {
        self.freezes_files() || self == Self::FullDataDirectory
    }

    pub(super) fn is_of_bucket(self) -> bool {
        matches!(self, Self::GoneBucket | Self::HungBucket)
    }

    /// Whether the sick nodes do not run.
    pub(super) fn is_of_process(self) -> bool {
        use Sickness::{CleanStop, DeadLeader, DeadNode, FrozenFollower, LostMetadataQuorum};
        matches!(self, CleanStop | FrozenFollower | DeadNode | DeadLeader | LostMetadataQuorum)
    }
}

/// A sickness and its place. The methods that take the injector block.
#[derive(Clone, Copy, Debug)]
pub(super) struct SickPart {
    pub(super) kind: Sickness,
    pub(super) variant: Variant,
    /// A storage node or a guest.
    pub(super) node: usize,
    /// The storage node that serves the canary, and the other end of a sick link.
    pub(super) engine: usize,
    /// The number of storage nodes.
    pub(super) nodes: usize,
}

impl SickPart {
    pub(super) fn sick_nodes(self) -> impl Iterator<Item = usize> {
        let count = match self.kind {
            Sickness::LostMetadataQuorum => self.nodes / 2 + 1,
            Sickness::LostKeys => self.nodes,
            _ if self.variant == Variant::TwoDisks => 2,
            kind => usize::from(!kind.is_of_bucket()),
        };
        (0..count)
            .map(move |at| if at == 0 { self.node } else { (self.node + at) % self.nodes })
            .chain((self.kind == Sickness::LostKeys).then_some(self.nodes))
    }

    pub(super) fn is_of_guest(self) -> bool {
        self.node >= self.nodes
    }

    pub(super) fn is_of_restricted(self) -> bool {
        self.node > self.nodes
    }

    pub(super) fn is_of_audit(self) -> bool {
        matches!(self.variant, Variant::HungAudit | Variant::RefusingAudit)
    }

    /// Whether the part answers some requests, or answers late, so that no node can stop waiting for it.
    pub(super) fn is_halfway(self) -> bool {
        self.kind == Sickness::SlowDisk
            || matches!(self.variant, Variant::OnlyReads | Variant::Congested)
    }

    /// The directory that needs a file system of its own.
    fn moved_dir(self, cluster: &Cluster) -> Option<PathBuf> {
        match self.kind {
            Sickness::HungMetadata => Some(cluster.dir(self.node).join("meta")),
            _ if self.variant == Variant::HungAudit => Some(cluster.dir(self.node).join("audit")),
            kind if kind.stops_store() => Some(cluster.dir(self.node).to_owned()),
            _ => None,
        }
    }

    /// Renames the sick nodes' files of wrapping keys.
    fn hide_keys(self, cluster: &Cluster, hides: bool) -> Result<()> {
        self.sick_nodes().try_for_each(|node| {
            let usual = cluster.wrapping_keys(node);
            let hidden = usual.with_extension("hidden");
            let renamed = if hides { fs::rename(usual, hidden) } else { fs::rename(hidden, usual) };
            renamed.map_err(Error::io("rename the wrapping keys"))
        })
    }

    /// Puts a directory in the place of the audit log's file.
    fn block_audit_log(self, cluster: &Cluster, blocks: bool) -> Result<()> {
        let usual = cluster.dir(self.node).join("audit/changes.0.jsonl");
        let hidden = usual.with_extension("hidden");
        let moved = match blocks {
            true => fs::rename(&usual, hidden).and_then(|()| fs::create_dir(usual)),
            false => fs::remove_dir(&usual).and_then(|()| fs::rename(hidden, usual)),
        };
        moved.map_err(Error::io("exchange the audit log"))
    }

    /// Restarts the node if the fault needs that. Returns the file system to which its files have
    /// moved, if any.
    pub(super) fn prepare(self, injector: &FaultInjector) -> Result<Option<SmallDisk>> {
        let (cluster, later) = (&injector.cluster, format!("{HEALTHY_WRITES}..{}", u32::MAX));
        let faults = match self.kind {
            kind if kind.is_of_disk() && is_simulated() => return Ok(None),
            Sickness::HungDisk => Some(format!("slow-write={later},hold=100000000")),
            Sickness::SlowDisk => Some(format!("slow-write={later},hold=1000")),
            Sickness::FailedDisk => Some(format!("eio-write={later}")),
            _ if self.moved_dir(cluster).is_some() => None,
            _ => return Ok(None),
        };
        injector.stop(self.node)?;
        let disk = self.moved_dir(cluster).map(|dir| -> Result<_> {
            let name = format!("metadata{}", super::volume::serial());
            let disk = SmallDisk::new(cluster.root(), &name, METADATA_DISK_BYTES)?;
            move_dir(&dir, &disk.disk())?;
            std::os::unix::fs::symlink(disk.disk(), dir).map_err(Error::io("link the metadata"))?;
            Ok(disk)
        });
        let disk = disk.transpose()?;
        injector.start(self.node, faults.as_deref())?;
        Ok(disk)
    }

    /// `disk` is the result of [`Self::prepare`].
    pub(super) fn begin(
        self,
        injector: &FaultInjector,
        bucket: &S3Server,
        disk: Option<&SmallDisk>,
    ) -> Result<()> {
        let (cluster, network) = (&injector.cluster, injector.cluster.network());
        let drop_between = |from: usize, to: usize, packets: &str| {
            network.drop_at(to, &format!("ip saddr {} {packets}", network.address(from)))
        };
        // A guest opens most of its connections itself.
        let drop_on_link = |packets: &str| match self.is_of_guest() {
            true => drop_between(self.node, self.engine, packets),
            false => drop_between(self.engine, self.node, packets),
        };
        let mut others = (0..cluster.guests().end).filter(|it| *it != self.node);
        let inject = |fault| injector.apply_edge(&fault, FaultEdge::Begins);
        match self.variant {
            Variant::Plain | Variant::TwoDisks => {}
            Variant::OnlyReads => {
                return injector.with_disk(self.node, |it| set_health(it.path(), "unreadable"));
            }
            Variant::Mild if self.kind.is_of_disk() => {
                return injector.with_disk(self.node, |it| set_health(it.path(), "sluggish"));
            }
            Variant::Mild => return network.delay(self.engine, self.node, DISTANT_MS),
            Variant::Congested => return network.delay(self.engine, self.node, CONGESTED_MS),
            Variant::Mtu(bytes) => {
                let packets = format!("meta length > {bytes}");
                drop_between(self.node, self.engine, &packets)?;
                return drop_between(self.engine, self.node, &packets);
            }
            Variant::HungAudit => return disk.map_or(Ok(()), SmallDisk::freeze),
            Variant::RefusingAudit => return self.block_audit_log(cluster, true),
        }
        match self.kind {
            Sickness::HungDisk if is_simulated() => injector.with_disk(self.node, SmallDisk::hang),
            Sickness::SlowDisk if is_simulated() => {
                self.sick_nodes().try_for_each(|it| injector.with_disk(it, SmallDisk::slow_down))
            }
            Sickness::FailedDisk if is_simulated() => {
                injector.with_disk(self.node, SmallDisk::fail)
            }
            Sickness::HungDisk | Sickness::SlowDisk | Sickness::FailedDisk => Ok(()),
            Sickness::FullDisk => inject(FaultKind::Full(self.node)),
            Sickness::HungLink => network.cut(self.engine, self.node),
            Sickness::OneWayLink => drop_on_link(&format!("tcp dport {PEER_PORT}")),
            Sickness::LargePackets => drop_on_link(LARGE_PACKETS),
            Sickness::NewConnections => drop_on_link("tcp flags == syn"),
            Sickness::LostQuorum => {
                others.try_for_each(|it| drop_between(self.node, it, LARGE_PACKETS))
            }
            Sickness::IsolatedNode => others.try_for_each(|it| network.cut(self.node, it)),
            Sickness::CleanStop => injector.stop(self.node),
            Sickness::FrozenFollower => inject(FaultKind::Pause(self.node)),
            Sickness::DeadNode | Sickness::DeadLeader | Sickness::LostMetadataQuorum => {
                self.sick_nodes().try_for_each(|it| injector.kill(it))
            }
            Sickness::StalledLog => cluster.stall_log(self.node),
            Sickness::HungMetadata | Sickness::HungDataDirectory => {
                disk.map_or(Ok(()), SmallDisk::freeze)
            }
            Sickness::FullDataDirectory => disk.map_or(Ok(()), |it| it.fill(0)),
            Sickness::MissingKeys | Sickness::LostKeys => self.hide_keys(cluster, true),
            Sickness::GoneBucket | Sickness::HungBucket => {
                let hung = self.kind == Sickness::HungBucket;
                bucket.set(|it| (it.hung, it.outage) = (hung, !hung));
                Ok(())
            }
        }
    }

    /// Undoes [`Self::begin`].
    pub(super) fn repair(
        self,
        injector: &FaultInjector,
        bucket: &S3Server,
        disk: Option<&SmallDisk>,
    ) -> Result<()> {
        match (self.kind, disk) {
            (kind, Some(disk)) if kind.freezes_files() || self.is_of_audit() => disk.thaw()?,
            _ if self.is_of_audit() => self.block_audit_log(&injector.cluster, false)?,
            (Sickness::FullDataDirectory, Some(disk)) => disk.undo_fill()?,
            (kind, _) if kind.is_of_keys() => self.hide_keys(&injector.cluster, false)?,
            (kind, _) if kind.follows_writes() => injector.kill(self.node)?,
            (Sickness::HungDisk | Sickness::SlowDisk, _) => {
                self.sick_nodes().try_for_each(|it| injector.with_disk(it, SmallDisk::thaw))?
            }
            (Sickness::FailedDisk, _) => {
                injector.kill(self.node)?;
                injector.with_disk(self.node, SmallDisk::thaw)?;
            }
            _ => {}
        }
        bucket.set(|it| *it = Faults::default());
        injector.cluster.resume_log(self.node);
        injector.heal()?;
        // A guest is not among the nodes that healing restarts.
        injector.thaw(self.node).and_then(|()| injector.start(self.node, None))
    }

    /// Returns the files that [`Self::prepare`] has moved to `disk`.
    pub(super) fn restore(self, injector: &FaultInjector, disk: Option<&SmallDisk>) -> Result<()> {
        let Some((disk, dir)) = disk.zip(self.moved_dir(&injector.cluster)) else { return Ok(()) };
        injector.kill(self.node)?;
        fs::remove_file(&dir).map_err(Error::io("unlink the metadata"))?;
        move_dir(&disk.disk(), &dir)?;
        injector.start(self.node, None)
    }
}

/// Sets the health of the simulated drive that holds `path`.
pub(super) fn set_health(path: &Path, health: &str) -> Result<()> {
    control(&format!("drive {} {health}", path.display()))
}

/// Moves a directory between file systems.
fn move_dir(from: &Path, to: &Path) -> Result<()> {
    tools::succeed(&mut command!("mv", from, to)).map(drop)
}
