//! A *share* exports the file system of a volume over NFS 4 (ADR 0063).
//!
//! ```text
//! client ─ NFS ─ gate ─ NFS-Ganesha ─ file system ─ device ─ volume
//!                └─ private network namespace ─┘
//! ```
//!
//! The machine that holds the volume's attachment is the server, so the volume's fencing also fences
//! the share. [`Server`] claims the attachment and serves it, and [`client`] mounts a share.

mod address;
mod claim;
pub mod client;
mod ganesha;
mod gate;
mod presence;
mod probe;
mod server;
mod slot;

pub use address::FloatingAddress;
pub use claim::Role;
pub use gate::Access;
pub use ipnet::IpNet;
pub use server::{SIZE_LABEL, Server, Settings};
pub use slot::{owns, remove_leftovers};

use holdfast_api::client::ClientError;
use holdfast_device::Fs;
use serde::{Deserialize, Serialize};
use std::io;

/// A volume, and how its server formats and mounts it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Share {
    /// The volume's name. Clients mount the path `/NAME`.
    pub volume: String,
    /// The volume's id, which rules out a later volume of that name.
    pub volume_id: String,
    /// The file system for an empty volume.
    pub fs: Fs,
    /// Options for `mkfs`.
    pub make_options: Vec<String>,
    /// Options for the server's mount of the volume.
    pub mount_options: Vec<String>,
}

/// Why a share cannot be served or mounted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A node refused a request, or did not answer.
    #[error(transparent)]
    Api(#[from] ClientError),
    /// The volume's device or file system failed.
    #[error(transparent)]
    Device(#[from] holdfast_device::Error),
    /// A system call failed.
    #[error("cannot {0}: {1}")]
    System(&'static str, #[source] io::Error),
    /// A transient condition, which may clear without intervention.
    #[error("{0}")]
    Waiting(String),
    /// The condition lasts until an administrator changes something.
    #[error("{0}")]
    Refused(String),
}

/// Returns a closure for `map_err` that reports the failure of the operation `what`.
fn cannot<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> Error {
    move |error| Error::System(what, error.into())
}
