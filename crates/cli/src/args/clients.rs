//! The settings that concern a node's clients.

use super::typed;
use clap::{Args, ValueEnum};
use std::path::PathBuf;

/// The help heading of the client settings.
pub(crate) const CLIENTS: &str = "Clients";

/// The minimum memory budget, which holds a few of the largest requests.
pub(crate) const CLIENT_MEMORY_MIB_MIN: u64 = 64;

/// A disk's medium, as SCSI has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Medium {
    /// a non-removable disk.
    Fixed,
    /// initiators can eject and lock it.
    Removable,
}

/// Settings that concern clients, which the quick start hands to each of its nodes.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = CLIENTS)]
pub(crate) struct ClientArgs {
    /// Total memory in MiB for client connections and requests. Requests wait when it is exhausted
    /// [default: a quarter of the process's memory limit, from 64 to 4096]
    #[arg(long, value_name = "N", value_parser = typed::mebibytes(CLIENT_MEMORY_MIB_MIN as u32..=1_048_576), env = "HOLDFAST_CLIENT_MEMORY_MIB")]
    pub(crate) client_memory_mib: Option<u32>,

    /// A file with the CHAP names and secrets of the iSCSI initiators that may log in, in lines
    /// such as `initiator app1 0f1e2d3c4b5a6978`. It is read at each login. A line `target NAME
    /// SECRET` enables mutual CHAP [default: no authentication]
    #[arg(long, value_name = "FILE", env = "HOLDFAST_ISCSI_SECRETS")]
    pub(crate) iscsi_secrets: Option<PathBuf>,

    /// The medium type reported to iSCSI initiators. Use `removable` only for initiators that need
    /// it, because Linux fails requests to a removable disk whenever it logs in again.
    #[arg(long, value_name = "MEDIUM", value_enum, default_value_t = Medium::Fixed, env = "HOLDFAST_ISCSI_MEDIUM")]
    pub(crate) iscsi_medium: Medium,

    /// A file that lists the NVMe hosts that may connect, in lines of the form `HOST-NQN VOLUMES
    /// [HOST-SECRET [CONTROLLER-SECRET]]`. It is read for each connection [default: every host, or
    /// none in a secure cluster]
    #[arg(long, value_name = "FILE", env = "HOLDFAST_NVME_HOSTS")]
    pub(crate) nvme_hosts: Option<PathBuf>,

    /// A group, by name or number, that may use the NBD and management API sockets in addition to
    /// the node's user. Its members can read, write and delete every volume.
    #[arg(long, value_name = "GROUP", env = "HOLDFAST_SOCKET_GROUP")]
    pub(crate) socket_group: Option<String>,

    /// Sources of the keys that wrap the keys of encrypted volumes: `file:PATH`, `env:NAME` or
    /// `vault:URL`. The first key wraps, and any of them unwraps. A node without one can store
    /// replicas of encrypted volumes but cannot serve them.
    // This is parsed later, because clap's error would print a key that was given in place of its
    // source.
    #[arg(
        long,
        value_name = "SOURCE,…",
        value_delimiter = ',',
        value_parser = typed::item::<String>,
        env = "HOLDFAST_WRAPPING_KEY",
        hide_env_values = true
    )]
    pub(crate) wrapping_key: Vec<String>,
}
