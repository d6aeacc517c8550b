//! Errors: each says what happened and what to do.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Any answer that is not a success.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema, thiserror::Error)]
#[error("{message}{}", if remedy.is_empty() { String::new() } else { format!("; {remedy}") })]
pub struct ErrorBody {
    /// For programs: which kind of error it is.
    pub code: ErrorCode,
    /// For programs: which one of them.
    #[serde(default)]
    pub reason: Reason,
    /// For people: the cause.
    pub message: String,
    /// For people: what to do. Empty when the cause says it.
    pub remedy: String,
}

/// What kind of error it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ErrorCode {
    /// The request makes no sense: 400.
    Invalid,
    /// What it names is not there: 404.
    NotFound,
    /// It contradicts the state of things: 409.
    Conflict,
    /// The node cannot do it now, and nothing was changed: 503.
    Unavailable,
    /// It was not done within the time that a request may take, or nobody can say whether
    /// it was; it may still happen: 504.
    Timeout,
    /// A fault of the program: 500.
    Internal,
    /// It is not known who asks: 401.
    Unauthorized,
    /// Who asks may not do that: 403.
    Forbidden,
    /// The request's body is too long: 413.
    TooLarge,
    /// Too many tokens from that address have failed: 429.
    TooManyTries,
}

/// What is wrong, as far as programs may want to know. Words are added, and never change their meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// 404: there is no such volume, or no such one any more.
    NoVolume,
    /// 404: there is no such node.
    NoNode,
    /// 404: there is no such disk.
    NoDisk,
    /// 404: the API has no such path.
    NoPath,
    /// 409: there is a volume of that name, and it is another one than was asked for.
    Exists,
    /// 409: the volume is attached.
    Attached,
    /// 409: the volume is attached to another node than expected, or to none.
    AttachedElsewhere,
    /// 409: the volume has another attachment than expected.
    OtherAttachment,
    /// 409: another epoch is in force than expected.
    OtherEpoch,
    /// 409: the volume is larger than that already.
    WouldShrink,
    /// 409: the volume is being deleted.
    Deleting,
    /// 409: what was asked for was done, and somebody has undone it meanwhile.
    Overtaken,
    /// 409: there are too few places for replicas.
    NoPlace,
    /// 409: a node or disk still holds something.
    InUse,
    /// 409: not all nodes run a release that can do that.
    OldRelease,
    /// The code says all.
    #[default]
    #[serde(other)]
    Other,
}

impl ErrorCode {
    /// The HTTP status that carries it (RFC 9110 §15).
    #[must_use]
    pub fn http_status(self) -> u16 {
        match self {
            Self::Invalid => 400,
            Self::NotFound => 404,
            Self::Conflict => 409,
            Self::Unavailable => 503,
            Self::Timeout => 504,
            Self::Internal => 500,
            Self::Unauthorized => 401,
            Self::Forbidden => 403,
            Self::TooLarge => 413,
            Self::TooManyTries => 429,
        }
    }
}

impl ErrorBody {
    /// An error with its remedy.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        let reason = Reason::Other;
        Self { code, reason, message: message.into(), remedy: remedy.into() }
    }

    /// With what programs want to know.
    #[must_use]
    pub fn because(self, reason: Reason) -> Self {
        Self { reason, ..self }
    }
}
