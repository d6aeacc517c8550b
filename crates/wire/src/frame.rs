//! The frame header, the frame kinds and their size limits.
//!
//! ```text
//!  0       2      3      4           8             12       16
//! ┌───────┬──────┬──────┬───────────┬─────────────┬────────┬──────┬─────────┐
//! │ magic │ ver. │ kind │ body len  │ payload len │ CRC-32 │ body │ payload │
//! └───────┴──────┴──────┴───────────┴─────────────┴────────┴──────┴─────────┘
//! ```
//!
//! The checksum covers the 12 bytes before it and the body. The payload is whole
//! blocks; their checksums are in the body. Both lengths are compared with the
//! kind's bounds before anything is allocated for them.

use crate::{FromReplica, ToReplica, catchup, peer};
use holdfast_types::BLOCK_BYTES;

/// Length of a header.
pub const HEADER_BYTES: usize = 16;
/// The first two bytes of every frame.
const MAGIC: u16 = u16::from_le_bytes(*b"HF");
/// Version of the header's layout and of every fixed body.
pub const FRAME_VERSION: u8 = 1;

/// The maximum body of a greeting, which holds ids, a version or a short error message.
const GREETING_BODY_MAX: u32 = 4 << 10;
/// The maximum body of a control message. The longest ones hold an epoch history (about ten bytes
/// per epoch), up to 8192 extents, or a list of fenced volumes.
const CONTROL_BODY_MAX: u32 = 1 << 20;
/// The maximum size of a fixed-layout body without a list.
const FIXED_BODY_MAX: u32 = 128;
/// The maximum body of a frame with records. It fits the 32 Ki records that an engine retains, and
/// a checksum for each block.
const RECORDS_BODY_MAX: u32 = 2 << 20;
/// The maximum payload of a frame with records or slots. An append carries at most 8 MiB plus one
/// record, and a catch-up response 4 MiB plus one record.
const RECORDS_PAYLOAD_MAX: u32 = 16 << 20;
/// The maximum payload of a read reply: the largest request, rounded out to whole blocks at both
/// ends.
const READ_PAYLOAD_MAX: u32 = (32 << 20) + 2 * BLOCK_BYTES as u32;
/// The maximum body of a read reply. It fits the largest read's list of pieces, and a checksum and
/// authentication metadata for each block.
const READ_BODY_MAX: u32 = 512 << 10;
/// The maximum body of a source's map list. It fits 1,024 snapshots with labels, and as many
/// ancestors as a cluster can have.
const MAPS_BODY_MAX: u32 = 16 << 20;
/// The maximum size of a metadata group message. The longest is a snapshot of the catalogue.
const META_BODY_MAX: u32 = 32 << 20;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $body:expr, $payload:expr;)*) => {
        /// The type of a frame's message. A kind's number never changes its meaning.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Kind { $($(#[$doc])* $name = $number,)* }

        impl Kind {
            /// Every frame kind.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// Returns the maximum body size in bytes.
            #[must_use]
            pub const fn body_max(self) -> u32 {
                match self { $(Self::$name => $body,)* }
            }

            /// Returns the maximum payload size in bytes.
            #[must_use]
            pub const fn payload_max(self) -> u32 {
                match self { $(Self::$name => $payload,)* }
            }
        }
    };
}

kinds! {
    /// A frame that carries [`peer::Hello`].
    Hello = 1, GREETING_BODY_MAX, 0;
    /// A frame that carries [`peer::Welcome`].
    Welcome = 2, GREETING_BODY_MAX, 0;
    /// A message of the metadata group, which this crate treats as opaque bytes.
    Meta = 3, META_BODY_MAX, 0;
    /// A frame that carries [`peer::LeaseRenewal`].
    Renew = 4, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`peer::LeaseGrant`].
    Grant = 5, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`ToReplica::Fence`].
    Fence = 16, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`ToReplica::Truncate`].
    Truncate = 17, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`ToReplica::Append`].
    Append = 18, RECORDS_BODY_MAX, RECORDS_PAYLOAD_MAX;
    /// A frame that carries [`ToReplica::Commit`].
    Commit = 19, FIXED_BODY_MAX, 0;
    /// A frame that carries [`ToReplica::Read`].
    Read = 20, FIXED_BODY_MAX, 0;
    /// A frame that carries [`ToReplica::Status`].
    Status = 21, FIXED_BODY_MAX, 0;
    /// A frame that carries [`ToReplica::Reserve`].
    Reserve = 22, FIXED_BODY_MAX, 0;
    /// A frame that carries [`ToReplica::Unreserve`].
    Unreserve = 23, FIXED_BODY_MAX, 0;
    /// A frame that carries [`ToReplica::CatchUp`].
    CatchUp = 24, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`ToReplica::Release`].
    Release = 25, FIXED_BODY_MAX, 0;
    /// A frame that carries [`FromReplica::Promised`].
    Promised = 32, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`FromReplica::Truncated`].
    Truncated = 33, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`FromReplica::Ack`].
    Ack = 34, FIXED_BODY_MAX, 0;
    /// A frame that carries [`FromReplica::Refused`].
    Refused = 35, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`FromReplica::ReadDone`].
    ReadDone = 36, READ_BODY_MAX, READ_PAYLOAD_MAX;
    /// A frame that carries [`FromReplica::StatusDone`].
    StatusDone = 37, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`FromReplica::Reserved`].
    Reserved = 38, FIXED_BODY_MAX, 0;
    /// A frame that carries [`FromReplica::Credits`].
    Credits = 39, FIXED_BODY_MAX, 0;
    /// A frame that carries [`FromReplica::CaughtUp`].
    CaughtUp = 40, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`catchup::CatchUpRequest`].
    Question = 48, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`catchup::CatchUpResponse::Opened`].
    Opened = 49, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`catchup::CatchUpResponse::Slots`].
    Slots = 50, RECORDS_BODY_MAX, RECORDS_PAYLOAD_MAX;
    /// A frame that carries [`catchup::CatchUpResponse::Records`].
    Records = 51, RECORDS_BODY_MAX, RECORDS_PAYLOAD_MAX;
    /// A frame that carries [`catchup::CatchUpResponse::Failed`].
    Failed = 52, CONTROL_BODY_MAX, 0;
    /// [`ToReplica::Fence`] of an encrypted volume.
    EncryptedFence = 26, CONTROL_BODY_MAX, 0;
    /// A frame that carries [`ToReplica::ReadAuth`].
    Stamps = 27, FIXED_BODY_MAX, 0;
    /// [`catchup::CatchUpResponse::Opened`] with a list of snapshots.
    OpenedWithMaps = 53, MAPS_BODY_MAX, 0;
    /// A frame that carries [`ToReplica::Load`].
    Load = 30, FIXED_BODY_MAX, 0;
    /// A frame that carries [`FromReplica::Share`].
    Share = 44, FIXED_BODY_MAX, 0;
    /// [`catchup::CatchUpResponse::Opened`] with lists of snapshots and reverts.
    OpenedWithReverts = 54, MAPS_BODY_MAX, 0;
    /// [`ToReplica::Load`] that asks for a report on the drive.
    LoadForReport = 31, FIXED_BODY_MAX, 0;
    /// [`FromReplica::Share`] with a report on the drive.
    ShareWithReport = 45, FIXED_BODY_MAX, 0;
}

/// The frame kinds that one side of a connection accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KindSet(u64);

impl KindSet {
    /// The first frame from the connecting node.
    pub const HELLO: Self = Self::of(&[Kind::Hello]);
    /// The first frame from the accepting node.
    pub const WELCOME: Self = Self::of(&[Kind::Welcome]);
    /// The frames that members of the metadata group exchange in both directions.
    pub const META: Self = Self::of(&[Kind::Meta]);
    /// The frames that a lease granter accepts.
    pub const RENEW: Self = Self::of(&[Kind::Renew]);
    /// The frames that a lease holder accepts.
    pub const GRANT: Self = Self::of(&[Kind::Grant]);
    /// The frames that a replica accepts from an engine.
    pub const TO_REPLICA: Self = Self::of(&[
        Kind::Fence,
        Kind::Truncate,
        Kind::Append,
        Kind::Commit,
        Kind::Read,
        Kind::Status,
        Kind::Reserve,
        Kind::Unreserve,
        Kind::CatchUp,
        Kind::Release,
        Kind::EncryptedFence,
        Kind::Stamps,
        Kind::Load,
        Kind::LoadForReport,
    ]);
    /// The frames that an engine accepts from a replica.
    pub const FROM_REPLICA: Self = Self::of(&[
        Kind::Promised,
        Kind::Truncated,
        Kind::Ack,
        Kind::Refused,
        Kind::ReadDone,
        Kind::StatusDone,
        Kind::Reserved,
        Kind::Credits,
        Kind::CaughtUp,
        Kind::Share,
        Kind::ShareWithReport,
    ]);
    /// The frames that a catch-up source accepts.
    pub const QUESTION: Self = Self::of(&[Kind::Question]);
    /// The frames that a catch-up sink accepts.
    pub const ANSWER: Self = Self::of(&[
        Kind::Opened,
        Kind::OpenedWithMaps,
        Kind::OpenedWithReverts,
        Kind::Slots,
        Kind::Records,
        Kind::Failed,
    ]);

    /// Creates a set of exactly these kinds.
    #[must_use]
    pub const fn of(kinds: &[Kind]) -> Self {
        let (mut bits, mut at) = (0, 0);
        while at < kinds.len() {
            bits |= 1 << kinds[at] as u8;
            at += 1;
        }
        Self(bits)
    }

    /// Returns whether `kind` is in the set.
    #[must_use]
    pub const fn contains(self, kind: Kind) -> bool {
        self.0 & (1 << kind as u8) != 0
    }
}

/// A message between two nodes.
#[derive(Debug)]
pub enum Frame {
    /// Opens a connection.
    Hello(peer::Hello),
    /// Accepts or refuses a connection.
    Welcome(peer::Welcome),
    /// A message of the metadata group, which this crate treats as opaque bytes.
    Meta(Vec<u8>),
    /// A request to extend the sender's leases.
    Renew(peer::LeaseRenewal),
    /// The reply to a renewal, which extends the leases.
    Grant(peer::LeaseGrant),
    /// Engine to replica.
    ToReplica(ToReplica),
    /// Replica to engine.
    FromReplica(FromReplica),
    /// A catch-up request from a sink to its source.
    Question(catchup::CatchUpRequest),
    /// A catch-up source's response to its sink.
    Answer(catchup::CatchUpResponse),
}

/// The reason why a frame could not be decoded or encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The magic bytes are wrong, so the peer speaks another protocol.
    #[error("the peer does not speak Holdfast's node protocol; check the address")]
    Magic,
    /// The frame has an unsupported version.
    #[error(
        "received frame version {0}, but this node supports {FRAME_VERSION}; run the same release on every node"
    )]
    Version(u8),
    /// The kind is unknown, or is not allowed on this connection.
    #[error("unexpected frame of kind {0}")]
    Kind(u8),
    /// The body or the payload exceeds the limit for its kind.
    #[error(
        "{kind:?} with a body of {body_bytes} and a payload of {payload_bytes} bytes is out of bounds"
    )]
    TooLarge {
        /// The kind of the rejected frame.
        kind: Kind,
        /// The length of the frame's body in bytes.
        body_bytes: u64,
        /// The length of the frame's payload in bytes.
        payload_bytes: u64,
    },
    /// The header or the body was corrupted in transit.
    #[error("{0:?} does not match its checksum")]
    Checksum(Kind),
    /// A payload block was corrupted in transit.
    #[error("block {block} of the payload of {kind:?} does not match its checksum")]
    Payload {
        /// The kind of the rejected frame.
        kind: Kind,
        /// The index of the corrupt block within the payload, from 0.
        block: usize,
    },
    /// The frame is not a valid message of its kind.
    #[error("{kind:?} is malformed: {why}")]
    Malformed {
        /// The kind of the rejected frame.
        kind: Kind,
        /// A description of the defect.
        why: String,
    },
}

impl Frame {
    /// Returns the kind that identifies this message in a frame header.
    #[must_use]
    pub fn kind(&self) -> Kind {
        use catchup::CatchUpResponse;
        match self {
            Self::Hello(_) => Kind::Hello,
            Self::Welcome(_) => Kind::Welcome,
            Self::Meta(_) => Kind::Meta,
            Self::Renew(_) => Kind::Renew,
            Self::Grant(_) => Kind::Grant,
            Self::ToReplica(message) => match message {
                ToReplica::Fence(fence, _) if fence.encrypted => Kind::EncryptedFence,
                ToReplica::Fence(..) => Kind::Fence,
                ToReplica::Truncate(_) => Kind::Truncate,
                ToReplica::Append(_) => Kind::Append,
                ToReplica::Commit(_) => Kind::Commit,
                ToReplica::Read { .. } => Kind::Read,
                ToReplica::ReadAuth { .. } => Kind::Stamps,
                ToReplica::Status { .. } => Kind::Status,
                ToReplica::Reserve { .. } => Kind::Reserve,
                ToReplica::Unreserve { .. } => Kind::Unreserve,
                ToReplica::CatchUp(_) => Kind::CatchUp,
                ToReplica::Release(_) => Kind::Release,
                ToReplica::Load(load) if load.wants_report => Kind::LoadForReport,
                ToReplica::Load(_) => Kind::Load,
            },
            Self::FromReplica(message) => match message {
                FromReplica::Promised(_) => Kind::Promised,
                FromReplica::Truncated(_) => Kind::Truncated,
                FromReplica::Ack(_) => Kind::Ack,
                FromReplica::Refused(..) => Kind::Refused,
                FromReplica::ReadDone { .. } => Kind::ReadDone,
                FromReplica::StatusDone { .. } => Kind::StatusDone,
                FromReplica::Reserved { .. } => Kind::Reserved,
                FromReplica::Credits { .. } => Kind::Credits,
                FromReplica::Share(share) if share.drive.is_some() => Kind::ShareWithReport,
                FromReplica::Share(_) => Kind::Share,
                FromReplica::CaughtUp(..) => Kind::CaughtUp,
            },
            Self::Question(_) => Kind::Question,
            Self::Answer(answer) => match answer {
                CatchUpResponse::Opened(opened) if opened.maps.is_empty() => Kind::Opened,
                CatchUpResponse::Opened(opened) if opened.maps.reverts.is_empty() => {
                    Kind::OpenedWithMaps
                }
                CatchUpResponse::Opened(_) => Kind::OpenedWithReverts,
                CatchUpResponse::Slots { .. } => Kind::Slots,
                CatchUpResponse::Records { .. } => Kind::Records,
                CatchUpResponse::Failed(_) => Kind::Failed,
            },
        }
    }
}

/// A parsed header whose lengths are within the limits of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) kind: Kind,
    pub(crate) body_bytes: usize,
    pub(crate) payload_bytes: usize,
    crc: u32,
}

impl Header {
    /// Parses a header. It rejects kinds outside `kinds` and lengths that exceed the limits.
    pub(crate) fn parse(bytes: &[u8; HEADER_BYTES], kinds: KindSet) -> Result<Self, FrameError> {
        let word = |at: usize| {
            u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        if u16::from_le_bytes([bytes[0], bytes[1]]) != MAGIC {
            return Err(FrameError::Magic);
        }
        if bytes[2] != FRAME_VERSION {
            return Err(FrameError::Version(bytes[2]));
        }
        let kind = Kind::from_number(bytes[3]).filter(|kind| kinds.contains(*kind));
        let kind = kind.ok_or(FrameError::Kind(bytes[3]))?;
        let (body, payload) = (word(4), word(8));
        check_lengths(kind, u64::from(body), u64::from(payload))?;
        if !(payload as usize).is_multiple_of(BLOCK_BYTES) {
            let why = "its payload is not whole blocks".to_owned();
            return Err(FrameError::Malformed { kind, why });
        }
        let (body_bytes, payload_bytes) = (body as usize, payload as usize);
        Ok(Self { kind, body_bytes, payload_bytes, crc: word(12) })
    }

    /// Verifies the checksum of the header and the body.
    pub(crate) fn verify(
        &self,
        header: &[u8; HEADER_BYTES],
        body: &[u8],
    ) -> Result<(), FrameError> {
        if crc(&header[..12], body) == self.crc {
            Ok(())
        } else {
            Err(FrameError::Checksum(self.kind))
        }
    }

    /// Builds the header for a message.
    pub(crate) fn make(
        kind: Kind,
        body: &[u8],
        payload_bytes: usize,
    ) -> Result<[u8; HEADER_BYTES], FrameError> {
        check_lengths(kind, body.len() as u64, payload_bytes as u64)?;
        let mut header = [0; HEADER_BYTES];
        header[..2].copy_from_slice(&MAGIC.to_le_bytes());
        header[2] = FRAME_VERSION;
        header[3] = kind as u8;
        header[4..8].copy_from_slice(&(body.len() as u32).to_le_bytes());
        header[8..12].copy_from_slice(&(payload_bytes as u32).to_le_bytes());
        let crc = crc(&header[..12], body);
        header[12..].copy_from_slice(&crc.to_le_bytes());
        Ok(header)
    }
}

fn check_lengths(kind: Kind, body_bytes: u64, payload_bytes: u64) -> Result<(), FrameError> {
    if body_bytes > u64::from(kind.body_max()) || payload_bytes > u64::from(kind.payload_max()) {
        return Err(FrameError::TooLarge { kind, body_bytes, payload_bytes });
    }
    Ok(())
}

fn crc(header: &[u8], body: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(header);
    crc.update(body);
    crc.finalize()
}
