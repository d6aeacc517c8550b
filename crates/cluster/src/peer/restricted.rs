//! Everything that a restricted node can ask of a storage node, and the rule for each request
//! (ADR 0115). The messages are JSON, so a later release can add fields with defaults.

use holdfast_api::types::{ErrorBody, Status, VolumeStatus};
use holdfast_meta::LevelPolicy;
use holdfast_trust::{Fingerprint, RestrictedCertificate, SigningRequest, Token};
use holdfast_types::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The parts of a probe, each of which is echoed. The first exceeds a jumbo frame, and the second
/// fits one (ADR 0107). The last confirms that their echoes have arrived.
pub const PROBE_BYTES: [usize; 3] = [10 << 10, 4 << 10, 1];

/// A random id for one run of a restricted node's program, which tells copies of a data directory
/// apart. It is zero for release 0.8. A probe begins with it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProcessId(pub [u8; 16]);

/// What a restricted node says about its process (ADR 0124).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub id: ProcessId,
    pub standing: Standing,
}

/// The history of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// It has not opened a volume, or does not say so.
    #[default]
    Unused,
    /// It has opened a volume, so its machine may have cached data.
    Used,
    /// The leader has found it running beside the served process. It asks for nothing any more.
    Duplicate,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Lists the sender's key under `name`.
    Join { name: String, token: Token },
    /// Lists this key instead of the sender's, unless they are the same, and asks for its certificate.
    Renew(SigningRequest),
    /// Says that the sender is alive, and asks for its [`Directory`].
    Report {
        version: String,
        #[serde(default)]
        process: Process,
        #[serde(default)]
        level_policy: LevelPolicy,
    },
    /// Describes the sender and its volumes.
    Status,
    /// Describes one volume.
    Volume { volume: String },
    /// Records that the sender has replayed the file system's journal under this attachment.
    RecordReplay { volume: String, attachment: u64 },
    /// Turns the connection into an NBD connection that can open only this volume.
    Open {
        volume: String,
        attachment: Option<u64>,
        #[serde(default)]
        process: Process,
    },
    /// Joins the connection to the peer port of another storage node, which checks the sender itself.
    Tunnel { address: String },
    /// Turns the connection into one that echoes probes.
    Probe,
}

/// What the sender of a request must have.
pub enum Needs<'a> {
    /// A valid token for this name.
    Token(&'a str, &'a Token),
    /// A listed key.
    Membership,
    /// A listed key, and an attachment of this volume, with this number if there is one.
    Attachment(&'a str, Option<u64>),
}

impl Request {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn needs(&self) -> Needs<'_> {
        match self {
            Self::Join { name, token } => Needs::Token(name, token),
            Self::Renew(_)
            | Self::Report { .. }
            | Self::Status
            | Self::Tunnel { .. }
            | Self::Probe => Needs::Membership,
            Self::Volume { volume } | Self::RecordReplay { volume, .. } => {
                Needs::Attachment(volume, None)
            }
            Self::Open { volume, attachment, .. } => Needs::Attachment(volume, *attachment),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Certificate(RestrictedCertificate),
    Directory(Box<Directory>),
    Status(Box<Status>),
    Volume(Box<VolumeStatus>),
    /// The NBD handshake follows.
    Opened(Engine),
    /// The volume's engine is on another node.
    Elsewhere(Engine),
    Refused(ErrorBody),
}

/// What a restricted node knows of its cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct Directory {
    pub node: NodeId,
    pub name: String,
    /// The key that the catalogue lists for the node.
    pub key: Fingerprint,
    pub contacts: Contacts,
    pub leader: Leader,
    /// The engines of the node's volumes, by volume name.
    pub engines: BTreeMap<String, Engine>,
}

/// How to find and verify the storage nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contacts {
    pub authority: Fingerprint,
    /// The key generation of that authority.
    pub generation: u64,
    pub addresses: Vec<String>,
}

/// Where reports count, because only the leader of the metadata group tracks presence.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Leader {
    Here,
    At(String),
    Unknown,
}

/// The place of a volume's engine. Of two places, the one with the higher epoch is the later.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Engine {
    pub address: String,
    pub epoch: u64,
}
