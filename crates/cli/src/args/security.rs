//! Access control: a node's security settings, `holdfast token …` and `holdfast client …`.

use super::{ApiArgs, CallArgs, typed, values::DurationArg};
use clap::{Args, Subcommand};
use holdfast_api::types::Role;
use holdfast_meta::VolumeName;
use std::path::PathBuf;

/// Settings of a node.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Security")]
pub(crate) struct SecurityArgs {
    /// Form a new, secure cluster on this node alone; other nodes join with a token. For a running
    /// cluster, use `holdfast cluster secure`. A secure cluster stays secure without this setting.
    #[arg(long, env = "HOLDFAST_SECURE")]
    pub(crate) secure: bool,

    /// A file with the token for joining a secure cluster (`holdfast token create`). A storage
    /// node needs it only once, and a compute node again after --forget-after
    /// [default: the token in HOLDFAST_JOIN_TOKEN, if any]
    #[arg(long, value_name = "FILE", env = "HOLDFAST_JOIN_TOKEN_FILE")]
    pub(crate) join_token_file: Option<PathBuf>,

    /// In a secure cluster, also serve NBD without TLS on non-loopback addresses. Anyone who can
    /// connect can read and write.
    #[arg(long, env = "HOLDFAST_NBD_PLAIN")]
    pub(crate) nbd_plain: bool,
}

/// `holdfast token …`
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it. The cluster stores only its hash.
    Create {
        /// The token's name in the audit log [default: generated]
        name: Option<String>,
        /// What the token permits.
        #[arg(long, value_enum, default_value_t = Role::Join)]
        role: Role,
        /// The volume that a token with the role `user` may access.
        #[arg(long, value_name = "NAME")]
        volume: Option<VolumeName>,
        /// The name under which a token with the role `restricted` lets a node join.
        #[arg(long, value_name = "NAME")]
        node: Option<String>,
        /// Lifetime, such as 30m, 90d or `never` [default: 1h for join, otherwise 365d]
        #[arg(long, value_name = "TIME")]
        expires: Option<DurationArg>,
        #[command(flatten)]
        call: CallArgs,
    },
    #[command(flatten)]
    Other(GrantCommand),
}

/// `holdfast client …`
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCommand {
    /// Create a key and certificate with which a client opens volumes over NBD.
    Create {
        /// The client's name in the audit log.
        name: String,
        /// The volumes that the client may open.
        #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = typed::item::<VolumeName>, required = true)]
        volume: Vec<VolumeName>,
        /// Allow only reads.
        #[arg(long)]
        read_only: bool,
        /// Lifetime, such as 90d or `never` [default: 365d]
        #[arg(long, value_name = "TIME")]
        expires: Option<DurationArg>,
        /// Directory for ca-cert.pem, client-cert.pem and client-key.pem, the names that libnbd and
        /// QEMU expect.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        #[command(flatten)]
        call: CallArgs,
    },
    #[command(flatten)]
    Other(GrantCommand),
}

/// What tokens and clients have in common.
#[derive(Debug, Subcommand)]
pub(crate) enum GrantCommand {
    /// List the issued credentials, without their secrets.
    List(CallArgs),
    /// Revoke a credential. This also applies to open connections.
    Revoke {
        /// The name of the token or client.
        name: String,
        #[command(flatten)]
        api: ApiArgs,
    },
}
