//! What a node is told at its start.

use holdfast_io::{BackendChoice, signature::Fingerprint};
use holdfast_meta::{FillLimits, Tags, VolumeName};
use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

/// Everything that a node is told. The defaults of the command line are the constants here.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where the node keeps its identity, the metadata group's state and its sockets.
    pub data_dir: PathBuf,
    /// Its name, unique in the cluster; `None` is the host's name.
    pub name: Option<String>,
    /// What fails together with it; may be empty.
    pub zone: String,
    /// Where other nodes connect; port 0 takes any free one. `None`: no other node can,
    /// and the node is a cluster by itself.
    pub listen: Option<SocketAddr>,
    /// What other nodes are told to connect to, `HOST:PORT`; `None` is `listen`.
    pub advertise: Option<String>,
    /// Where nodes of the cluster are found at the first start. None, or only itself: the
    /// node is a cluster by itself.
    pub seeds: Vec<String>,
    /// What it does when none of them knows a cluster.
    pub bootstrap: holdfast_meta::BootstrapMode,
    /// NBD over TCP; port 0 takes any free one; `None` is off.
    pub nbd: Option<SocketAddr>,
    /// What clients are told to connect to, `HOST:PORT`; `None` is `nbd`.
    pub nbd_advertise: Option<String>,
    /// NBD over a unix socket; `None` is `nbd.sock` in the data directory.
    pub nbd_socket: Option<PathBuf>,
    /// Volumes as iSCSI targets.
    pub iscsi: IscsiConfig,
    /// The NVMe/TCP frontend.
    pub nvme: NvmeConfig,
    /// The management API over TCP; `None` is off: the socket in the data directory remains.
    pub api: Option<SocketAddr>,
    /// What others are told to ask, `HOST:PORT`; `None` is `api`.
    pub api_advertise: Option<String>,
    /// Whose members may use the unix sockets for NBD and for the management API, beside the node's
    /// own user; a name or a number.
    pub socket_group: Option<String>,
    /// Who is let in.
    pub security: SecurityConfig,
    /// Bytes for clients' requests; `None` follows what the process may use.
    pub client_bytes: Option<u64>,
    /// Its disks; none stands for `disk` in the data directory.
    pub disks: Vec<DiskConfig>,
    /// How disks are laid out and run.
    pub store: StoreConfig,
    /// How long things may take.
    pub timing: TimingConfig,
    /// Where replicas are to go.
    pub placement: PlacementConfig,
    /// Voters that the metadata group keeps: 1, 3 or 5. `None`: 3, and 5 from five nodes on.
    pub voters: Option<u8>,
    /// Whether this node lets the cluster's feature level rise automatically.
    pub level_policy: holdfast_meta::LevelPolicy,
    /// A volume to create, if there is none of that name, and to attach here.
    pub volume: Option<VolumeConfig>,
}

/// Volumes as iSCSI targets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IscsiConfig {
    /// Where initiators connect; port 0 takes any free one; `None` is off.
    pub listen: Option<SocketAddr>,
    /// Nobody has asked for that very address: the node goes on without when it is taken.
    pub optional: bool,
    /// What initiators are told to connect to, `HOST:PORT`; `None` is `listen`.
    pub advertise: Option<String>,
    /// Initiators may eject the medium, and prevent that.
    pub removable: bool,
    /// A file with names and secrets for CHAP; `None`: everybody may log in.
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
    /// The allow-list of hosts. Without one, a secure cluster admits nobody, and any other cluster
    /// admits everybody.
    pub hosts: Option<PathBuf>,
}

/// Who is let in.
#[derive(Clone, Debug, Default)]
pub struct SecurityConfig {
    /// A cluster that this node forms is secure from its first moment.
    pub secure: bool,
    /// By which it joins one that is; or why that cannot be read, which counts only if it has not joined.
    pub join_token: Option<Result<holdfast_trust::Token, String>>,
    /// Plain NBD is served beyond loopback even so.
    pub nbd_plain: bool,
    /// What wraps the keys of volumes.
    pub wrapping_keys: Vec<holdfast_keys::KeySource>,
}

/// A disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskConfig {
    /// A directory or a raw block device.
    pub path: PathBuf,
    /// Bytes for slots at most; used when the disk is formatted.
    pub capacity_bytes: Option<u64>,
}

/// How disks are laid out and run.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The number of data plane threads; `None` follows the disks and the process's limits.
    pub shards: Option<u16>,
    /// The number of disks into which each new directory of [`Config::disks`] is divided.
    pub disk_parts: u16,
    /// What carries their I/O out.
    pub backend: BackendChoice,
    /// Shape of the write-ahead logs; `None` goes by each disk's size. A log that has another
    /// takes it while the disk is in use.
    pub log: Option<WalLayout>,
    /// Where the write-ahead logs are, if not each on its own disk.
    pub log_disk: Option<LogDisk>,
    /// Logged and not yet applied, at most; `None`: what the log takes, and memory allows.
    pub unapplied_bytes_max: Option<u64>,
    /// What devices may hold and be formatted all the same.
    pub overwrite: Vec<Fingerprint>,
    /// Faults to inject, for tests of the daemon as a process.
    pub fault: Option<String>,
}

/// A disk for the write-ahead logs of all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDisk {
    /// A directory on it.
    pub path: PathBuf,
    /// The logs that are there come back to their own disks.
    pub leave: bool,
}

/// Shape of a write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalLayout {
    /// Bytes of a segment; a multiple of 1 MiB.
    pub segment_bytes: u32,
    /// Segments; at least 4.
    pub segments: u32,
}

/// Where replicas are to go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementConfig {
    /// What the node is tagged with.
    pub tags: Tags,
    /// What its disks are tagged with beside that, by path.
    pub disk_tags: BTreeMap<PathBuf, Tags>,
    /// How full disks may get that have no limits of their own.
    pub fill_limits: FillLimits,
    /// Whether disks are evened out by themselves.
    pub balance: bool,
}

impl Default for PlacementConfig {
    fn default() -> Self {
        let (tags, disk_tags) = (Tags::new(), BTreeMap::new());
        Self { tags, disk_tags, fill_limits: FillLimits::default(), balance: true }
    }
}

/// How long things may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimingConfig {
    /// Length of the leases that this node grants.
    pub lease_ms: u64,
    /// A replica that has not kept up for so long is taken out of its set.
    pub shrink_after_ms: u64,
    /// For so long a busy shard looks for news before it sleeps.
    pub poll_us: u64,
    /// A replica that was away for so long is built anew elsewhere, and another node votes instead of one
    /// that was.
    pub replace_after_ms: u64,
    /// How often replicas are read and compared in the background, and how fast.
    pub scrub: ScrubConfig,
    /// A request that waits longer is answered with an error; 0 waits for ever.
    pub io_timeout_ms: u64,
    /// How often the leader of the metadata group is heard.
    pub heartbeat_ms: u64,
    /// How long it may be silent before another is elected: at least, at most.
    pub election_ms: (u64, u64),
}

impl Default for TimingConfig {
    fn default() -> Self {
        Self {
            lease_ms: 1000,
            shrink_after_ms: 5000,
            poll_us: 100,
            replace_after_ms: 600_000,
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
    /// Its name.
    pub name: VolumeName,
    /// Its size if it is created; if it exists, it must have this size.
    pub size_bytes: Option<u64>,
    /// Its logical block size if it is created. An existing volume must have this block size.
    pub logical_block_bytes: Option<u32>,
}

impl VolumeConfig {
    /// Size of a volume when none is given.
    pub const SIZE_BYTES_DEFAULT: u64 = 1 << 30;
    /// Logical block size when none is given: what every client can address.
    pub const LOGICAL_BLOCK_BYTES_DEFAULT: u32 = 512;
}

impl Config {
    /// The port that IANA registered for NBD.
    pub const NBD_PORT_DEFAULT: u16 = 10809;
    /// The port that IANA registered for iSCSI.
    pub const ISCSI_PORT_DEFAULT: u16 = 3260;
    /// The port that IANA registered for NVMe over Fabrics.
    pub const NVME_PORT_DEFAULT: u16 = 4420;
    /// Where nodes listen for each other.
    pub const PEER_PORT_DEFAULT: u16 = 10819;
    /// Where the management API is over TCP.
    pub const API_PORT_DEFAULT: u16 = 10829;

    /// The disks, the one that stands for none included.
    #[must_use]
    pub fn disks(&self) -> Vec<DiskConfig> {
        match self.disks.is_empty() {
            true => vec![DiskConfig { path: self.data_dir.join("disk"), capacity_bytes: None }],
            false => self.disks.clone(),
        }
    }
}

/// How often, and how fast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubConfig {
    /// Each volume is read again after so long.
    pub every_ms: u64,
    /// Bytes of each replica that are read in a second at most.
    pub bytes_per_s: u64,
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self { every_ms: 14 * 86_400_000, bytes_per_s: u64::MAX }
    }
}

/// The most shards that a node runs. Each has its own buffers and receives every lease grant.
pub const SHARDS_MAX: u16 = 64;

/// Format of the directory as a whole; its parts carry versions of their own.
/// 1 was a node by itself, whose catalogue was one file.
pub const FORMAT_VERSION: u32 = 2;
