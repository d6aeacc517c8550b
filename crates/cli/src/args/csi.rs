//! `holdfast csi`

use super::{ApiArgs, values::Span};
use clap::{Args, ValueEnum};
use std::{path::PathBuf, str::FromStr};

/// See [`Command::Csi`](super::Command::Csi).
#[derive(Debug, Args)]
pub(crate) struct CsiArgs {
    /// The socket that orchestrators connect to.
    #[arg(
        long,
        value_name = "unix:PATH",
        default_value = "unix:///csi/csi.sock",
        env = "CSI_ENDPOINT"
    )]
    pub(crate) endpoint: Socket,
    /// What to serve: volumes of the whole cluster, those of this machine, or both.
    #[arg(long, value_enum, default_value_t = CsiPart::All)]
    pub(crate) part: CsiPart,
    /// Take a volume from a node that no other has heard of for so long, if it is wanted elsewhere. It is shut out
    /// then, dead or not. A node that restarts needs a few seconds.
    #[arg(long, value_name = "TIME", default_value = "10s")]
    pub(crate) gone_after: Span,
    /// Make devices only through `holdfast device keep`, so that they outlive this container.
    #[arg(long)]
    pub(crate) keeper: bool,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// What a driver serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum CsiPart {
    /// both.
    All,
    /// volumes are made, attached, grown and deleted; needs no privileges.
    Controller,
    /// volumes are shown to containers of this machine; needs root.
    Node,
}

/// A socket's path, with or without `unix:` before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Socket(pub(crate) PathBuf);

impl FromStr for Socket {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let path = text.strip_prefix("unix:").unwrap_or(text);
        let path = path.strip_prefix("//").unwrap_or(path);
        if path.is_empty() || path.contains("://") {
            return Err(format!("{text:?} is no socket; write unix:///csi/csi.sock"));
        }
        Ok(Self(path.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_written_as_orchestrators_do() {
        for text in ["unix:///csi/csi.sock", "unix:/csi/csi.sock", "/csi/csi.sock"] {
            assert_eq!(text.parse(), Ok(Socket("/csi/csi.sock".into())), "{text}");
        }
        assert!(
            "tcp://0.0.0.0:1".parse::<Socket>().is_err() && "unix://".parse::<Socket>().is_err()
        );
    }
}
