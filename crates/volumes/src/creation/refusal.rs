//! Why a volume cannot be created, or cannot have the requested settings.

use holdfast_api::types::{ErrorBody, ErrorCode, Reason};
use holdfast_cluster::{Cluster, api::errors, volume_settings::BadSetting};
use holdfast_meta::{MEMBERS_MAX, Rejected, VolumeName};
use holdfast_types::{BLOCK_BYTES, STRIPES_MAX};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(transparent)]
    Setting(#[from] BadSetting),
    #[error(transparent)]
    Catalogue(#[from] Rejected),
    #[error("a volume's size must be a multiple of {BLOCK_BYTES} bytes, and {bytes} is not")]
    Size { bytes: u64, next_valid: u64 },
    #[error("a volume must have 1 to {STRIPES_MAX} stripes")]
    Stripes,
    #[error("a volume must have 1 to {MEMBERS_MAX} replicas")]
    Replicas,
    #[error("a volume named {0} exists, and {1}")]
    Exists(VolumeName, Difference),
    /// The replicas cannot be placed, and this many disks were left out because they are full.
    #[error("{cause}")]
    FullDisks { cause: Rejected, count: usize },
    #[error("the available disks of volume {0} cannot reserve its space")]
    Reservation(VolumeName),
    #[error("a clone has its source's logical block size of {0} bytes")]
    CloneBlockSize(u32),
    #[error("a clone of an unencrypted volume cannot be encrypted")]
    CloneEncryption,
}

/// How an existing volume differs from a request to create it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Difference {
    #[error("has a different source")]
    Source,
    #[error("has {0} bytes")]
    Size(u64),
    #[error("has blocks of {0} bytes")]
    BlockSize(u32),
    #[error("has another number of stripes")]
    Stripes,
    #[error("has {0} replicas")]
    Replicas(u8),
    #[error("has a minimum of {0} replicas")]
    Minimum(u8),
    #[error("is encrypted")]
    Encrypted,
    #[error("is not encrypted")]
    Unencrypted,
    #[error("has different placement rules")]
    Rules,
    #[error("has no reserved space")]
    Thin,
    #[error("has a different spread group")]
    SpreadGroup,
    #[error("has different settings")]
    Settings,
}

impl Refusal {
    /// The API's answer, with its code and its remedy.
    pub fn answer(self, cluster: &Cluster) -> ErrorBody {
        let message = self.to_string();
        match self {
            Self::Setting(bad) => bad.into(),
            Self::Catalogue(rejected) => errors::refused(cluster, rejected.into()),
            Self::Size { next_valid, .. } => {
                ErrorBody::new(ErrorCode::Invalid, message, format!("give {next_valid}"))
            }
            Self::Stripes | Self::Replicas | Self::CloneBlockSize(_) | Self::CloneEncryption => {
                ErrorBody::new(ErrorCode::Invalid, message, "")
            }
            Self::Exists(..) => ErrorBody::new(ErrorCode::Conflict, message, "choose another name")
                .because(Reason::Exists),
            Self::FullDisks { cause, count } => ErrorBody {
                remedy: format!(
                    "{count} disks are too full for a new replica; see `holdfast disk list`"
                ),
                ..errors::refused(cluster, cause.into())
            },
            Self::Reservation(_) => {
                let remedy = "add disks, or delete volumes or snapshots";
                ErrorBody::new(ErrorCode::Conflict, message, remedy).because(Reason::NoPlace)
            }
        }
    }
}
