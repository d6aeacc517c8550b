//! The servers that are compared, each on storage of its own.
//!
//! - [`SubjectKind`]: who there is, and what is said of them in the report;
//! - [`Subject`]: one that runs.

pub mod bridged;
pub mod device;
pub mod floor;
pub mod holdfast;
pub mod qemu;
pub mod raw;

use crate::ceph::{self, Ceph};
use crate::install::{FIO, Prerequisites, QEMU, QEMU_ISCSI, TGT};
use crate::outcome::{BASELINE, Column, FLOOR, Machine};
use crate::sampling::Process;
use bridged::{Bridged, Protocol, Tgt, TgtGuarantees};
use clap::ValueEnum;
use holdfast_tests::Result;
use std::fmt::Debug;
use std::path::{Path, PathBuf};

/// A Holdfast node's write-ahead log by default.
pub const HOLDFAST_LOG_BYTES: u64 = 4 << 30;

/// A server that runs; it ends, and leaves only files behind, when dropped.
pub trait Subject: Debug {
    /// How fio reaches each of its volumes.
    fn volumes(&self) -> &[FioTarget];

    /// Its processes; none when there is no server.
    ///
    /// # Errors
    /// When one has ended.
    fn processes(&self) -> Result<Vec<Process>>;

    /// Waits until it has nothing left to do in the background, as far as it says so.
    ///
    /// # Errors
    /// When it does not come to rest.
    fn settle(&self) -> Result<()>;
}

/// How fio reaches a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FioTarget {
    /// Engine and address, the engine first.
    pub fio_args: Vec<String>,
    /// Variables that fio needs.
    pub environment: Vec<(String, String)>,
}

impl FioTarget {
    /// One on an NBD server's unix socket.
    #[must_use]
    pub fn nbd(export: &str, socket: &Path) -> FioTarget {
        FioTarget::nbd_uri(&format!("nbd+unix:///{export}?socket={}", socket.display()))
    }

    /// A file or a block device, past the page cache.
    #[must_use]
    pub fn direct(path: &Path) -> FioTarget {
        let name = format!("--filename={}", path.display());
        let args = ["--ioengine=io_uring", "--direct=1", &name].map(str::to_owned);
        FioTarget { fio_args: args.into(), environment: Vec::new() }
    }

    /// One at an NBD URI.
    #[must_use]
    pub fn nbd_uri(uri: &str) -> FioTarget {
        let fio_args = vec!["--ioengine=nbd".to_owned(), format!("--uri={uri}")];
        FioTarget { fio_args, environment: Vec::new() }
    }
}

/// What a server is to set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// A directory of its own, or one that it shares with those that do the same to the same files.
    pub dir: PathBuf,
    /// How many volumes.
    pub volumes: u32,
    /// Bytes of each.
    pub volume_bytes: u64,
    /// Further arguments of Holdfast's nodes.
    pub holdfast_args: Vec<String>,
}

impl Layout {
    /// The number of each volume.
    fn numbers(&self) -> std::ops::Range<u32> {
        0..self.volumes
    }
}

/// Who can take part, in the order of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum SubjectKind {
    /// Three Holdfast nodes with a replica each.
    HoldfastX3,
    /// The same in a secure cluster: with TLS between nodes.
    HoldfastTls,
    /// The same with encrypted volumes, and without TLS.
    HoldfastEncrypted,
    /// One Holdfast node.
    HoldfastX1,
    /// The system calls of a replicated write alone.
    Floor,
    /// The same, and a checksum of every block.
    FloorCrc,
    /// The files, without a server.
    Raw,
    /// qemu-nbd on one raw file: unreplicated.
    QemuNbd,
    /// QEMU's quorum driver over three qemu-nbd.
    Quorum,
    /// Ceph with three OSDs.
    Ceph,
    /// Three Holdfast nodes over NBD, behind a qemu-nbd.
    NbdBridge,
    /// The same volumes over iSCSI, behind a qemu-nbd.
    IscsiBridge,
    /// One Holdfast node over iSCSI, behind a qemu-nbd: unreplicated.
    IscsiX1Bridge,
    /// The floor over NBD, behind a qemu-nbd.
    FloorBridge,
    /// As `tgt-bridge`, but with what Holdfast promises: durable writes and a thin disk.
    TgtAlikeBridge,
    /// tgt on one raw file over iSCSI, behind a qemu-nbd: unreplicated.
    TgtBridge,
    /// Three Holdfast nodes by libnbd, to compare `device` with.
    Libnbd,
    /// The same volumes as block devices of this machine; needs root.
    Device,
}

impl SubjectKind {
    /// All of them.
    pub fn all() -> impl Iterator<Item = SubjectKind> {
        SubjectKind::value_variants().iter().copied()
    }

    /// Stable name.
    #[must_use]
    pub fn id(self) -> &'static str {
        match self {
            SubjectKind::HoldfastX3 => "holdfast-x3",
            SubjectKind::HoldfastX1 => "holdfast-x1",
            SubjectKind::HoldfastTls => "holdfast-tls",
            SubjectKind::HoldfastEncrypted => "holdfast-encrypted",
            SubjectKind::Floor => FLOOR,
            SubjectKind::FloorCrc => "floor-crc",
            SubjectKind::Raw => "raw",
            SubjectKind::QemuNbd => BASELINE,
            SubjectKind::Quorum => "quorum",
            SubjectKind::Ceph => "ceph",
            SubjectKind::NbdBridge => "nbd-bridge",
            SubjectKind::IscsiBridge => "iscsi-bridge",
            SubjectKind::IscsiX1Bridge => "iscsi-x1-bridge",
            SubjectKind::FloorBridge => "floor-bridge",
            SubjectKind::TgtAlikeBridge => "tgt-alike-bridge",
            SubjectKind::TgtBridge => "tgt-bridge",
            SubjectKind::Libnbd => "libnbd",
            SubjectKind::Device => "device",
        }
    }

    /// What the report says of it.
    #[must_use]
    pub fn column(self) -> Column {
        let (title, copies, durable, setup) = match self {
            SubjectKind::HoldfastX3 => {
                let setup = "three node processes, TCP on loopback between them, default settings";
                ("Holdfast, 3 replicas", 3, true, setup)
            }
            SubjectKind::HoldfastTls => {
                let setup = "three more nodes, after `holdfast cluster secure`";
                ("with TLS between nodes", 3, true, setup)
            }
            SubjectKind::HoldfastEncrypted => {
                let setup = "three more nodes, without TLS; volumes created with `--encrypted`";
                ("with encryption", 3, true, setup)
            }
            SubjectKind::HoldfastX1 => {
                ("Holdfast, 1 replica", 1, true, "one process, default settings")
            }
            SubjectKind::Floor => {
                let setup = "three processes of the bench that send, log and acknowledge, and do nothing \
                             else; what is written is not read back";
                ("floor, 3 copies", 3, true, setup)
            }
            SubjectKind::FloorCrc => {
                ("floor with checksums", 3, true, "the floor, and CRC-32 of every block")
            }
            SubjectKind::Raw => (
                "raw file",
                1,
                false,
                "fio io_uring, O_DIRECT, on the files of qemu-nbd; no server",
            ),
            SubjectKind::QemuNbd => {
                ("qemu-nbd", 1, false, "a raw file for each volume, cache=none, aio=io_uring")
            }
            SubjectKind::Quorum => {
                let setup = "quorum driver, vote-threshold=2, read-pattern=fifo, over three qemu-nbd \
                             (cache=none, aio=io_uring) on unix sockets";
                ("QEMU quorum, 3 copies", 3, false, setup)
            }
            SubjectKind::Ceph => ("Ceph RBD, 3 copies", ceph::COPIES, true, ceph::SETUP),
            SubjectKind::NbdBridge => (
                "Holdfast over NBD, bridged",
                3,
                true,
                "three nodes, and a qemu-nbd in front of each volume",
            ),
            SubjectKind::IscsiBridge => {
                let setup = "the same volumes over iSCSI, and the same qemu-nbd in front";
                ("Holdfast over iSCSI, bridged", 3, true, setup)
            }
            SubjectKind::IscsiX1Bridge => {
                let setup = "one node, and the same qemu-nbd in front";
                ("Holdfast over iSCSI, 1 replica, bridged", 1, true, setup)
            }
            SubjectKind::FloorBridge => {
                ("floor, bridged", 3, true, "the floor over NBD, and the same qemu-nbd in front")
            }
            SubjectKind::TgtAlikeBridge => {
                let setup = "tgtd on a raw file for each volume (rdwr, O_DIRECT, O_SYNC, thin), and the same qemu-nbd in front";
                ("tgt over iSCSI, durable and thin, bridged", 1, true, setup)
            }
            SubjectKind::TgtBridge => {
                let setup = "tgtd on a raw file for each volume (rdwr, O_DIRECT), and the same qemu-nbd in front";
                ("tgt over iSCSI, bridged", 1, false, setup)
            }
            SubjectKind::Libnbd => {
                ("Holdfast by libnbd", 3, true, "three nodes, fio on the first one's socket")
            }
            SubjectKind::Device => {
                let setup = "the same volumes by `holdfast device attach`; fio io_uring, O_DIRECT";
                ("Holdfast as a device", 3, true, setup)
            }
        };
        Column {
            id: self.id().to_owned(),
            title: title.to_owned(),
            copies,
            durable,
            version: None,
            setup: setup.to_owned(),
            absent: None,
            no_syscalls: None,
        }
    }

    /// Its directory below a block's. The raw files are those of qemu-nbd, which keeps nothing of them in memory.
    #[must_use]
    pub fn dir(self) -> &'static str {
        match self {
            SubjectKind::Raw | SubjectKind::QemuNbd => "plain",
            // One cluster for both.
            SubjectKind::NbdBridge | SubjectKind::IscsiBridge => "bridged",
            SubjectKind::Libnbd | SubjectKind::Device => "device",
            kind => kind.id(),
        }
    }

    /// Its version, where `machine` or the program itself says so.
    #[must_use]
    pub fn version(self, machine: &Machine) -> Option<String> {
        let program = match self {
            SubjectKind::HoldfastX3
            | SubjectKind::HoldfastTls
            | SubjectKind::HoldfastEncrypted
            | SubjectKind::HoldfastX1
            | SubjectKind::IscsiX1Bridge
            | SubjectKind::NbdBridge
            | SubjectKind::IscsiBridge
            | SubjectKind::Libnbd
            | SubjectKind::Device => "holdfast",
            SubjectKind::Floor | SubjectKind::FloorCrc | SubjectKind::FloorBridge => {
                return Some(env!("CARGO_PKG_VERSION").to_owned());
            }
            SubjectKind::Raw => "fio",
            SubjectKind::QemuNbd
            | SubjectKind::Quorum
            | SubjectKind::TgtAlikeBridge
            | SubjectKind::TgtBridge => "qemu-nbd",
            SubjectKind::Ceph => return ceph::version(),
        };
        let (_, version) = machine.versions.iter().find(|(name, _)| name == program)?;
        Some(version.clone())
    }

    /// Whether it does all of its rounds while no other server is up.
    #[must_use]
    pub fn is_apart(self) -> bool {
        self == SubjectKind::Ceph
    }

    /// Whether it takes part without being asked for.
    #[must_use]
    pub fn is_usual(self) -> bool {
        matches!(
            self,
            SubjectKind::HoldfastX3
                | SubjectKind::Floor
                | SubjectKind::Raw
                | SubjectKind::QemuNbd
                | SubjectKind::Quorum
                | SubjectKind::Ceph
        )
    }

    /// The programs that it takes.
    #[must_use]
    pub fn needs(self) -> &'static [Prerequisites] {
        match self {
            SubjectKind::HoldfastX3
            | SubjectKind::HoldfastX1
            | SubjectKind::Floor
            | SubjectKind::FloorCrc
            | SubjectKind::Raw => &[FIO],
            SubjectKind::HoldfastTls
            | SubjectKind::HoldfastEncrypted
            | SubjectKind::Libnbd
            | SubjectKind::Device => &[FIO],
            SubjectKind::QemuNbd | SubjectKind::Quorum => &[FIO, QEMU],
            SubjectKind::Ceph => &[FIO, ceph::NEEDS],
            SubjectKind::NbdBridge | SubjectKind::FloorBridge => &[FIO, QEMU],
            SubjectKind::IscsiBridge | SubjectKind::IscsiX1Bridge => &[FIO, QEMU, QEMU_ISCSI],
            SubjectKind::TgtAlikeBridge | SubjectKind::TgtBridge => &[FIO, QEMU, QEMU_ISCSI, TGT],
        }
    }

    /// Bytes of disk that it takes for `area_bytes`, rounded up, where a Holdfast node has a log of `log_bytes`.
    #[must_use]
    pub fn required_space_bytes(self, area_bytes: u64, log_bytes: u64) -> u64 {
        /// What is written to fresh slots before old ones are free, twice what may be unapplied.
        const HOLDFAST_BESIDES: u64 = 512 << 20;
        /// Maps and checkpoints are below one part in so many.
        const HOLDFAST_MAPS: u64 = 64;
        /// Of three processes.
        const FLOOR_LOGS: u64 = 3 * (512 << 20);
        let holdfast = area_bytes + area_bytes / HOLDFAST_MAPS + log_bytes + HOLDFAST_BESIDES;
        match self {
            SubjectKind::HoldfastX3 | SubjectKind::NbdBridge | SubjectKind::IscsiBridge => {
                3 * holdfast
            }
            SubjectKind::Libnbd | SubjectKind::Device => 3 * holdfast,
            SubjectKind::HoldfastTls | SubjectKind::HoldfastEncrypted => 3 * holdfast,
            SubjectKind::HoldfastX1 | SubjectKind::IscsiX1Bridge => holdfast,
            SubjectKind::Floor | SubjectKind::FloorCrc | SubjectKind::FloorBridge => {
                area_bytes + FLOOR_LOGS
            }
            SubjectKind::Raw
            | SubjectKind::QemuNbd
            | SubjectKind::TgtAlikeBridge
            | SubjectKind::TgtBridge => area_bytes,
            SubjectKind::Quorum => 3 * area_bytes,
            SubjectKind::Ceph => ceph::required_space_bytes(area_bytes),
        }
    }

    /// Starts it.
    ///
    /// # Errors
    /// When it does not serve.
    pub fn start(self, layout: &Layout) -> Result<Box<dyn Subject>> {
        Ok(match self {
            SubjectKind::HoldfastX3 => Box::new(holdfast::Nodes::three(layout)?),
            SubjectKind::HoldfastTls => Box::new(holdfast::Nodes::three_with_tls(layout)?),
            SubjectKind::HoldfastEncrypted => {
                Box::new(holdfast::Nodes::three_with_encryption(layout)?)
            }
            SubjectKind::HoldfastX1 => Box::new(holdfast::Nodes::one(layout)?),
            SubjectKind::Floor | SubjectKind::FloorCrc => {
                Box::new(floor::Floor::start(layout, self == SubjectKind::FloorCrc)?)
            }
            SubjectKind::FloorBridge => Box::new(floor::Floor::bridged(layout)?),
            SubjectKind::Raw => Box::new(raw::Raw::new(layout)?),
            SubjectKind::QemuNbd => Box::new(qemu::Plain::start(layout)?),
            SubjectKind::Quorum => Box::new(qemu::Quorum::start(layout)?),
            SubjectKind::Ceph => Box::new(Ceph::start(layout)?),
            SubjectKind::NbdBridge => Box::new(Bridged::start(layout, Protocol::Nbd)?),
            SubjectKind::IscsiBridge => Box::new(Bridged::start(layout, Protocol::Iscsi)?),
            SubjectKind::IscsiX1Bridge => Box::new(Bridged::single(layout)?),
            SubjectKind::TgtAlikeBridge => Box::new(Tgt::start(layout, TgtGuarantees::AsHoldfast)?),
            SubjectKind::TgtBridge => Box::new(Tgt::start(layout, TgtGuarantees::None)?),
            SubjectKind::Libnbd => Box::new(device::DeviceSubject::by_libnbd(layout)?),
            SubjectKind::Device => Box::new(device::DeviceSubject::by_devices(layout)?),
        })
    }
}
