//! What a node grants its clients.

use clap::{Args, ValueEnum, value_parser};
use std::path::PathBuf;

/// Heading of what concerns clients.
pub(crate) const CLIENTS: &str = "Clients";

/// Less is not enough for a few of the largest requests.
pub(crate) const CLIENT_MEMORY_MIB_MIN: u64 = 64;

/// A disk's medium, as SCSI has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Medium {
    /// It stays where it is.
    Fixed,
    /// Initiators can eject it, and lock it.
    Removable,
}

/// Settings that concern clients, which the quick start hands to each of its nodes.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = CLIENTS)]
pub(crate) struct ClientArgs {
    /// MiB for clients' connections and requests, all together; what does not fit waits [default: a
    /// quarter of the memory that the process may use, 64 to 4096]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(CLIENT_MEMORY_MIB_MIN as i64..=1_048_576), env = "HOLDFAST_CLIENT_MEMORY_MIB")]
    pub(crate) client_memory_mib: Option<u32>,

    /// A file with the names and secrets (CHAP) of iSCSI initiators that may log in, in lines such as
    /// `initiator app1 0f1e2d3c4b5a6978`; read at each login. With `target NAME SECRET` the node shows who it is, too
    /// [default: everybody may]
    #[arg(long, value_name = "FILE", env = "HOLDFAST_ISCSI_SECRETS")]
    pub(crate) iscsi_secrets: Option<PathBuf>,

    /// What iSCSI initiators are told of the medium. One that they may eject and lock is for those that expect it:
    /// Linux fails requests to such a disk whenever it has logged in again
    #[arg(long, value_name = "MEDIUM", value_enum, default_value_t = Medium::Fixed, env = "HOLDFAST_ISCSI_MEDIUM")]
    pub(crate) iscsi_medium: Medium,

    /// A group, by name or number, whose members may use the unix sockets for NBD and for the
    /// management API, beside the user that the node runs as: they can read, write and delete every
    /// volume
    #[arg(long, value_name = "GROUP", env = "HOLDFAST_SOCKET_GROUP")]
    pub(crate) socket_group: Option<String>,

    /// Where the keys are that wrap those of encrypted volumes: `file:PATH`, `env:NAME` or `vault:URL`. The first wraps,
    /// all unwrap. A node without any holds replicas of such volumes, and serves none.
    // Text, because clap would repeat a key that was given in place of its source.
    #[arg(
        long,
        value_name = "SOURCE,…",
        value_delimiter = ',',
        env = "HOLDFAST_WRAPPING_KEY",
        hide_env_values = true
    )]
    pub(crate) wrapping_key: Vec<String>,
}
