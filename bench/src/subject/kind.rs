//! The servers that `--peers` can name, and what they need.

use crate::install::{CEPH, FIO, Prerequisites, QEMU, QEMU_ISCSI, TGT};
use clap::ValueEnum;

/// A *bridge* is a qemu-nbd in front of a server, so that fio's side is equal for all protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, ValueEnum)]
pub(crate) enum Kind {
    // Holdfast's kinds come first, because their numbers select their loopback addresses.
    /// Three Holdfast nodes with a replica each
    HoldfastX3,
    /// Three nodes with TLS between them
    HoldfastTls,
    /// Three nodes with encrypted volumes
    HoldfastEncrypted,
    /// Three nodes of the program that HOLDFAST_OTHER_BIN names
    HoldfastOther,
    /// One Holdfast node
    HoldfastX1,
    /// Three nodes over NBD, behind qemu-nbd
    NbdBridge,
    /// Three nodes over iSCSI, behind qemu-nbd
    IscsiBridge,
    /// One node over iSCSI, behind qemu-nbd
    IscsiX1Bridge,
    /// The same as holdfast-x3
    Libnbd,
    /// Three nodes whose volumes are block devices; needs root
    Device,
    /// Only the system calls of a durable write to three copies
    Floor,
    /// The floor with a checksum of every block
    FloorCrc,
    /// The floor behind qemu-nbd
    FloorBridge,
    /// Direct I/O to a file; one copy, not durable
    Raw,
    /// qemu-nbd with direct I/O; one copy, not durable
    QemuNbd,
    /// QEMU's quorum driver over three qemu-nbd; not durable
    Quorum,
    /// Ceph RBD with three durable copies on BlueStore
    Ceph,
    /// tgt behind qemu-nbd; one copy, durable and thin
    TgtAlikeBridge,
    /// tgt behind qemu-nbd; one copy, not durable
    TgtBridge,
    /// A server of `--running`
    #[value(skip)]
    Running,
}

impl Kind {
    pub(crate) fn id(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub(crate) fn copies(self) -> u64 {
        match self {
            Self::HoldfastX1 | Self::IscsiX1Bridge | Self::Raw | Self::QemuNbd => 1,
            Self::TgtAlikeBridge | Self::TgtBridge => 1,
            _ => 3,
        }
    }

    pub(crate) fn needs(self) -> &'static [Prerequisites] {
        match self {
            Self::QemuNbd | Self::Quorum | Self::NbdBridge | Self::FloorBridge => &[FIO, QEMU],
            Self::IscsiBridge | Self::IscsiX1Bridge => &[FIO, QEMU, QEMU_ISCSI],
            Self::TgtAlikeBridge | Self::TgtBridge => &[FIO, QEMU, QEMU_ISCSI, TGT],
            Self::Ceph => &[FIO, CEPH],
            _ => &[FIO],
        }
    }

    /// An upper estimate of the disk space for a working set, with Holdfast logs of `log_bytes`.
    pub(crate) fn space_bytes(self, area_bytes: u64, log_bytes: u64) -> u64 {
        /// The size of a floor's log, and Holdfast's allowance for slots that are not freed yet.
        const EXTRA: u64 = 512 << 20;
        match self {
            Self::Floor | Self::FloorCrc | Self::FloorBridge => area_bytes + 3 * EXTRA,
            Self::Raw | Self::QemuNbd | Self::TgtAlikeBridge | Self::TgtBridge => area_bytes,
            Self::Quorum => 3 * area_bytes,
            Self::Ceph => crate::ceph::required_space_bytes(area_bytes),
            // Maps and checkpoints take less than 1/64 of the data.
            _ => self.copies() * (area_bytes + area_bytes / 64 + log_bytes + EXTRA),
        }
    }
}
