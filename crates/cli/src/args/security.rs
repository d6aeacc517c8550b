//! Who is let in: settings of a node, `holdfast token …` and `holdfast client …`.

use super::{ApiArgs, OutputArg, values::Span};
use clap::{Args, Subcommand, ValueEnum};
use holdfast_api::types::Role;
use holdfast_meta::VolumeName;
use std::path::PathBuf;

/// Settings of a node.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Security")]
pub(crate) struct SecurityArgs {
    /// Form a cluster that is secure from its first moment: by this node alone, and others join with a token. For one
    /// that runs there is `holdfast cluster secure`; either stays so without this setting.
    #[arg(long, env = "HOLDFAST_SECURE")]
    pub(crate) secure: bool,

    /// A file with the token by which this node joins a secure cluster (`holdfast token create`); it may be gone
    /// once the node has joined [default: the token in HOLDFAST_JOIN_TOKEN, if any]
    #[arg(long, value_name = "FILE", env = "HOLDFAST_JOIN_TOKEN_FILE")]
    pub(crate) join_token_file: Option<PathBuf>,

    /// In a secure cluster, serve NBD without TLS beyond loopback, too: whoever can connect can read and write.
    #[arg(long, env = "HOLDFAST_NBD_PLAIN")]
    pub(crate) nbd_plain: bool,
}

/// See [`Role`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleArg {
    /// nodes join the cluster with it.
    Join,
    /// everything.
    Admin,
    /// volumes and where they are; no keys, tokens, or removal of nodes and disks.
    Operator,
    /// looking.
    Viewer,
    /// seeing, attaching and detaching one volume.
    User,
}

impl From<RoleArg> for Role {
    fn from(role: RoleArg) -> Self {
        match role {
            RoleArg::Join => Self::Join,
            RoleArg::Admin => Self::Admin,
            RoleArg::Operator => Self::Operator,
            RoleArg::Viewer => Self::Viewer,
            RoleArg::User => Self::User,
        }
    }
}

/// `holdfast token …`
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Make a token, and print it. The cluster keeps only its hash.
    Create {
        /// Who has it, for the audit [default: made up]
        name: Option<String>,
        /// What it is good for.
        #[arg(long, value_enum, default_value_t = RoleArg::Join)]
        role: RoleArg,
        /// That of a user.
        #[arg(long, value_name = "NAME")]
        volume: Option<VolumeName>,
        /// After so long, such as 30m or 90d, or `never` [default: 1h for join, else 365d]
        #[arg(long, value_name = "TIME")]
        expires: Option<Span>,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    #[command(flatten)]
    Other(GrantCommand),
}

/// `holdfast client …`
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCommand {
    /// Make key and certificate with which a client opens volumes over NBD.
    Create {
        /// Who it is, for the audit.
        name: String,
        /// What it may open.
        #[arg(long, value_name = "NAME,…", value_delimiter = ',', required = true)]
        volume: Vec<VolumeName>,
        /// It may not write.
        #[arg(long)]
        read_only: bool,
        /// After so long, such as 90d, or `never` [default: 365d]
        #[arg(long, value_name = "TIME")]
        expires: Option<Span>,
        /// Gets ca-cert.pem, client-cert.pem and client-key.pem, as libnbd and QEMU look for them.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    #[command(flatten)]
    Other(GrantCommand),
}

/// What tokens and clients have in common.
#[derive(Debug, Subcommand)]
pub(crate) enum GrantCommand {
    /// Show all, without their secrets.
    List {
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Make one good for nothing, also on connections that are open.
    Revoke {
        /// Its name.
        name: String,
        #[command(flatten)]
        api: ApiArgs,
    },
}
