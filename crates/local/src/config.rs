//! A node's startup configuration.

use crate::disk_parts::whole_of;
use holdfast_io::{BackendChoice, signature::Fingerprint};
use holdfast_meta::{FillLimits, Tags, VolumeName};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The complete configuration of a node. The command line takes its defaults from the constants
/// here.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where the node keeps its identity, the metadata group's state and its sockets.
    pub data_dir: PathBuf,
    /// The node's name, which is unique in the cluster. `None` uses the recorded name, or else the
    /// host's.
    pub name: Option<String>,
    /// The node uses volumes, but has no disks and never votes.
    pub is_compute: bool,
    /// The node's failure domain, which may be empty.
    pub zone: String,
    /// The listen address for peers; port 0 picks a free port. With `None`, the node accepts no
    /// peers and forms a single-node cluster.
    pub listen: Option<SocketAddr>,
    /// The `HOST:PORT` that is advertised to peers. `None` uses `listen`.
    pub advertise: Option<String>,
    /// The peer addresses through which the first start finds the cluster. If the list is empty or
    /// names only this node, the node forms a single-node cluster.
    pub seeds: Vec<String>,
    /// Those of the seeds at which no node needs to join.
    pub optional_seeds: Vec<String>,
    /// What the node does if no seed belongs to a cluster yet.
    pub bootstrap: holdfast_meta::BootstrapMode,
    /// The TCP listen address for NBD; port 0 picks a free port. `None` disables the listener.
    pub nbd: Option<SocketAddr>,
    /// The `HOST:PORT` that is advertised to NBD clients. `None` uses `nbd`.
    pub nbd_advertise: Option<String>,
    /// The Unix socket for NBD. `None` uses `nbd.sock` in the data directory.
    pub nbd_socket: Option<PathBuf>,
    pub iscsi: IscsiConfig,
    pub nvme: NvmeConfig,
    /// The TCP listen address of the management API. With `None`, the API is served only on the
    /// Unix socket in the data directory.
    pub api: Option<SocketAddr>,
    /// The `HOST:PORT` that is advertised to API clients. `None` uses `api`.
    pub api_advertise: Option<String>,
    /// The name or id of a group whose members may use the Unix sockets for NBD and the management
    /// API, in addition to the node's own user.
    pub socket_group: Option<String>,
    pub security: SecurityConfig,
    /// The memory budget for client requests. `None` derives it from the process's memory limit.
    pub client_bytes: Option<u64>,
    /// The node's disks. An empty list means the directory `disk` in the data directory.
    pub disks: Vec<DiskConfig>,
    pub store: StoreConfig,
    pub timing: TimingConfig,
    pub placement: PlacementConfig,
    /// The number of voters in the metadata group: 1, 3 or 5. `None` means 3, or 5 if the cluster
    /// has at least five nodes.
    pub voters: Option<u8>,
    /// Whether this node lets the cluster's feature level rise automatically.
    pub level_policy: holdfast_meta::LevelPolicy,
    /// A volume to attach to this node at startup. It is created if it does not exist.
    pub volume: Option<VolumeConfig>,
}

/// The settings of the iSCSI frontend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IscsiConfig {
    /// The listen address; port 0 picks a free port. `None` disables iSCSI.
    pub listen: Option<SocketAddr>,
    /// Whether the address is only a default. If so, the node starts without iSCSI when it is in
    /// use.
    pub optional: bool,
    /// The `HOST:PORT` that is advertised to initiators. `None` uses `listen`.
    pub advertise: Option<String>,
    /// Whether the medium is removable, so that initiators may eject it or prevent its removal.
    pub removable: bool,
    /// A file of CHAP names and secrets. With `None`, any initiator may log in.
    pub secrets: Option<PathBuf>,
}

/// The settings of the NVMe/TCP frontend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NvmeConfig {
    /// The listen address. Port 0 picks a free port, and `None` disables the frontend.
    pub listen: Option<SocketAddr>,
    /// The address is only a default, so the node starts without NVMe if it is in use.
    pub optional: bool,
    /// The `HOST:PORT` that hosts are told to connect to. The default is `listen`.
    pub advertise: Option<String>,
    /// The allow-list of hosts. Without one, a secure cluster admits no host, and any other cluster
    /// admits every host.
    pub hosts: Option<PathBuf>,
}

/// A join token that could not be read or parsed. The text names its file or variable.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnreadableToken(pub String);

/// The settings for authentication and encryption.
#[derive(Clone, Debug, Default)]
pub struct SecurityConfig {
    /// Whether a cluster that this node bootstraps is secure from the start.
    pub secure: bool,
    /// The token for joining a secure cluster, or the error from reading it. The error matters only
    /// if the node has not joined yet.
    pub join_token: Option<Result<holdfast_trust::Token, UnreadableToken>>,
    /// The file of that token. A compute node reads it again after the cluster has forgotten it.
    pub join_token_file: Option<PathBuf>,
    /// Whether a secure cluster still serves NBD without TLS on non-loopback addresses.
    pub nbd_plain: bool,
    /// The sources of the keys that wrap volume keys.
    pub wrapping_keys: Vec<holdfast_keys::KeySource>,
}

/// The location and size limit of a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskConfig {
    /// A directory or a raw block device.
    pub path: PathBuf,
    /// The maximum size of the data area, which applies when the disk is formatted.
    pub capacity_bytes: Option<u64>,
}

/// The layout and I/O settings of a node's disks.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The number of data plane threads; `None` follows the disks and the process's limits.
    pub shards: Option<u16>,
    /// The number of disks into which each new directory of [`Config::disks`] is divided.
    pub disk_parts: u16,
    /// The number of shards for each new disk. `None` leaves it whole.
    pub disk_shards: Option<u8>,
    pub backend: BackendChoice,
    /// The layout of the write-ahead logs. `None` derives it from each disk's size. An existing log
    /// with a different layout is converted online.
    pub log: Option<WalLayout>,
    /// A separate disk for the write-ahead logs. With `None`, each disk holds its own log.
    pub log_disk: Option<LogDisk>,
    /// The limit on data that is logged but not yet applied. `None` derives it from the
    /// process's memory limit. The log's size also limits this data.
    pub unapplied_bytes_max: Option<u64>,
    /// The limit of each disk's map cache. `None` derives it from the process's memory limit.
    pub map_cache_bytes: Option<u64>,
    /// The fingerprints of existing device contents that formatting may overwrite.
    pub overwrite: Vec<Fingerprint>,
    /// Faults to inject, for tests of the daemon as a process.
    pub fault: Option<String>,
}

/// A disk for the write-ahead logs of all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDisk {
    /// A directory on the log disk.
    pub path: PathBuf,
    /// Whether to move the logs in this directory back to their own disks.
    pub leave: bool,
}

/// The layout of a write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalLayout {
    /// The segment size, a multiple of 1 MiB.
    pub segment_bytes: u32,
    /// The number of segments, at least 4.
    pub segments: u32,
}

/// The settings for replica placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementConfig {
    /// The node votes in the metadata group, and gets no replicas.
    pub is_tie_breaker: bool,
    /// The node's placement tags.
    pub tags: Tags,
    /// The additional tags of each disk, by path.
    pub disk_tags: BTreeMap<PathBuf, Tags>,
    /// The fill limits of disks that have none of their own.
    pub fill_limits: FillLimits,
    /// Whether disks are rebalanced automatically.
    pub balance: bool,
}

impl PlacementConfig {
    /// The additional tags of the disk at `path`, or of the directory that it is a part of.
    #[must_use]
    pub fn tags_of_disk(&self, path: &Path) -> Option<&Tags> {
        self.disk_tags.get(path).or_else(|| self.disk_tags.get(whole_of(path)))
    }
}

impl Default for PlacementConfig {
    fn default() -> Self {
        Self {
            tags: Tags::new(),
            disk_tags: BTreeMap::new(),
            fill_limits: FillLimits::default(),
            balance: true,
            is_tie_breaker: false,
        }
    }
}

/// A node's timeouts and intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimingConfig {
    /// Length of the leases that this node grants.
    pub lease_ms: u64,
    /// How long a replica may lag before it is removed from its replica set.
    pub shrink_after_ms: u64,
    /// How long a busy shard polls for work before it sleeps.
    pub poll_us: u64,
    /// How long a replica may be unreachable before it is rebuilt elsewhere. An unreachable voter
    /// of the metadata group is replaced after the same time.
    pub replace_after_ms: u64,
    /// How long an idle compute node may be unreachable before the cluster forgets it.
    pub forget_after_ms: u64,
    pub scrub: ScrubConfig,
    /// The time after which a client request fails. 0 disables the timeout.
    pub io_timeout_ms: u64,
    /// The Raft heartbeat interval of the metadata group.
    pub heartbeat_ms: u64,
    /// The minimum and maximum Raft election timeout.
    pub election_ms: (u64, u64),
}

impl Default for TimingConfig {
    fn default() -> Self {
        Self {
            lease_ms: 1000,
            shrink_after_ms: 5000,
            poll_us: 100,
            replace_after_ms: 600_000,
            forget_after_ms: 600_000,
            scrub: ScrubConfig::default(),
            io_timeout_ms: 0,
            heartbeat_ms: 150,
            election_ms: (600, 1200),
        }
    }
}

/// The volume of a quick start.
#[derive(Clone, Debug)]
pub struct VolumeConfig {
    /// The name under which the volume is looked up or created.
    pub name: VolumeName,
    /// The size of a new volume. An existing volume must have this size.
    pub size_bytes: Option<u64>,
    /// The logical block size of a new volume. An existing volume must have this block size.
    pub logical_block_bytes: Option<u32>,
}

impl VolumeConfig {
    /// Size of a volume when none is given.
    pub const SIZE_BYTES_DEFAULT: u64 = 1 << 30;
    /// The default logical block size, which every client supports.
    pub const LOGICAL_BLOCK_BYTES_DEFAULT: u32 = 512;
}

impl Config {
    /// The port that IANA registered for NBD.
    pub const NBD_PORT_DEFAULT: u16 = 10809;
    /// The port that IANA registered for iSCSI.
    pub const ISCSI_PORT_DEFAULT: u16 = 3260;
    /// The port that IANA registered for NVMe over Fabrics.
    pub const NVME_PORT_DEFAULT: u16 = 4420;
    /// The default port for connections between nodes.
    pub const PEER_PORT_DEFAULT: u16 = 10819;
    /// The default TCP port of the management API.
    pub const API_PORT_DEFAULT: u16 = 10829;

    /// Returns the configured disks, or the default disk of a storage node that has none.
    #[must_use]
    pub fn disks(&self) -> Vec<DiskConfig> {
        match self.disks.is_empty() {
            _ if self.is_compute => Vec::new(),
            // A former storage node keeps its disk open, because it may still have replicas.
            _ if self.placement.is_tie_breaker => {
                self.disks.iter().filter(|it| it.path.exists()).cloned().collect()
            }
            true => vec![DiskConfig { path: self.data_dir.join("disk"), capacity_bytes: None }],
            false => self.disks.clone(),
        }
    }
}

/// The interval and rate limit of background scrubs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubConfig {
    /// The interval between two scrubs of a volume.
    pub every_ms: u64,
    /// The maximum read rate for each replica.
    pub bytes_per_s: u64,
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self { every_ms: 14 * 86_400_000, bytes_per_s: u64::MAX }
    }
}

/// The most shards that a node runs. Each has its own buffers and receives every lease grant.
pub const SHARDS_MAX: u16 = 64;

/// The format version of the data directory, whose parts also have their own versions. Version 1
/// was a standalone node with its catalogue in a single file.
pub const FORMAT_VERSION: u32 = 2;
