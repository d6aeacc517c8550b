//! Error responses, each with a cause and a remedy.

use serde::{Deserialize, Serialize};

/// The result of an operation, as a node computes it.
pub type ApiResult<T> = Result<T, ErrorBody>;

/// The body of every error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[error("{message}{}", if remedy.is_empty() { String::new() } else { format!("; {remedy}") })]
pub struct ErrorBody {
    /// The machine-readable class of the error.
    pub code: ErrorCode,
    /// The machine-readable reason within that class.
    #[serde(default)]
    pub reason: Reason,
    /// The human-readable cause.
    pub message: String,
    /// The human-readable remedy. Empty when the message makes it obvious.
    pub remedy: String,
}

/// The class of an error, which determines the HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ErrorCode {
    /// 400: the request is invalid.
    Invalid,
    /// 404: the resource does not exist.
    NotFound,
    /// 409: the request conflicts with the current state.
    Conflict,
    /// 503: the node cannot handle the request now, and nothing was changed.
    Unavailable,
    /// 504: the request timed out or its outcome is unknown. It may still take effect.
    Timeout,
    /// 500: an internal error.
    Internal,
    /// 401: the caller is not authenticated.
    Unauthorized,
    /// 403: the caller lacks permission.
    Forbidden,
    /// 413: the request body is too large.
    TooLarge,
    /// 429: too many tokens from the caller's address were rejected.
    TooManyTries,
}

/// The machine-readable reason for an error. Later releases may add values, but never change their
/// meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// 404: the volume does not exist, or no longer has the expected id.
    NoVolume,
    /// 404: there is no such node.
    NoNode,
    /// 404: there is no such disk.
    NoDisk,
    /// 404: the API has no such path.
    NoPath,
    /// 409: a volume, snapshot or group of that name exists with different parameters.
    Exists,
    /// 409: the volume is attached.
    Attached,
    /// 409: the volume is detached, or attached to a different node than expected.
    AttachedElsewhere,
    /// 409: the volume's attachment number is not the expected one.
    OtherAttachment,
    /// 409: the volume's epoch is not the expected one.
    OtherEpoch,
    /// 409: the volume is already larger than the requested size.
    WouldShrink,
    /// 409: the volume is being deleted.
    Deleting,
    /// 409: the change was made, but a concurrent request has undone it.
    Overtaken,
    /// 409: too few nodes or disks are eligible for the replicas.
    NoPlace,
    /// 409: the node or disk is still in use.
    InUse,
    /// 409: some node runs a release that does not support the operation.
    OldRelease,
    /// 404: there is no such snapshot, snapshot group or schedule.
    NoSnapshot,
    /// 409: too few of the volume's disks have free space for a snapshot, a revert or a clone.
    NoSpace,
    /// 409: the volume or the cluster has as many snapshots as it can have.
    LimitReached,
    /// 409: a snapshot, revert or clone that the request depends on is still in progress.
    InProgress,
    /// 400: the requested size is less than that of the clone's source.
    SmallerThanSource,
    /// 404: there is no such backup target.
    NoTarget,
    /// 404: the target has no such volume or backup, or cannot restore that time.
    NoBackup,
    /// 409: the promotion or the restore could lose writes, and the request does not accept that.
    WouldLoseData,
    /// 409: the volume has deletion protection.
    DeletionProtected,
    /// 503: the node has not finished its start.
    Starting,
    /// There is no more specific reason than the code.
    #[default]
    #[serde(other)]
    Other,
}

impl ErrorCode {
    /// The HTTP status for this error code (RFC 9110 §15).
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

    /// The error of a node whose start is not complete. `activity` completes "this node".
    #[must_use]
    pub fn starting(activity: &str, remedy: &str) -> Self {
        let message = format!("this node is still starting, and {activity}");
        Self::new(ErrorCode::Unavailable, message, remedy).because(Reason::Starting)
    }

    /// Sets the machine-readable reason.
    #[must_use]
    pub fn because(self, reason: Reason) -> Self {
        Self { reason, ..self }
    }
}
