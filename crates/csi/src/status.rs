//! Converts errors to gRPC statuses.

use holdfast_api::{
    client::ClientError,
    types::{ErrorCode, Reason},
};
use holdfast_device::Error;
use tonic::{Code, Status};

/// Converts a refusal from a node's API, or a failure to reach it.
pub(crate) fn of_api(error: &ClientError) -> Status {
    let code = match error {
        ClientError::NotRunning { .. } | ClientError::NoAnswer { .. } => Code::Unavailable,
        ClientError::Refused(body) => match (body.reason, body.code) {
            (Reason::Exists, _) => Code::AlreadyExists,
            (Reason::NoPlace | Reason::NoSpace | Reason::LimitReached, _) => {
                Code::ResourceExhausted
            }
            // NotFound would tell the caller that its volume or snapshot is gone.
            (Reason::NoTarget, _) => Code::FailedPrecondition,
            (Reason::WouldShrink | Reason::SmallerThanSource, _) => Code::OutOfRange,
            (Reason::Overtaken | Reason::Deleting | Reason::InProgress, _) => Code::Aborted,
            // Let the caller retry: during an upgrade, the node can be older than the driver.
            (Reason::NoPath, _) => Code::Unavailable,
            (_, ErrorCode::Invalid | ErrorCode::TooLarge) => Code::InvalidArgument,
            (_, ErrorCode::NotFound) => Code::NotFound,
            (_, ErrorCode::Conflict) => Code::FailedPrecondition,
            (_, ErrorCode::Unavailable) => Code::Unavailable,
            (_, ErrorCode::Timeout) => Code::DeadlineExceeded,
            (_, ErrorCode::Internal) => Code::Internal,
            (_, ErrorCode::Unauthorized | ErrorCode::TooManyTries) => Code::Unauthenticated,
            (_, ErrorCode::Forbidden) => Code::PermissionDenied,
        },
    };
    Status::new(code, error.to_string())
}

/// Converts the error of a device operation.
pub(crate) fn of_device(error: &Error) -> Status {
    let code = match error {
        Error::NeedsRoot => Code::PermissionDenied,
        Error::OtherVolume(_)
        | Error::NoListener(_)
        | Error::NotEncrypted(_)
        | Error::NotEmpty { .. }
        | Error::Taken { .. }
        | Error::InUse { .. } => Code::FailedPrecondition,
        Error::System { .. } | Error::Program(_) | Error::Helper(_) => Code::Internal,
    };
    Status::new(code, error.to_string())
}

/// Whether the volume does not exist.
pub(crate) fn is_no_volume(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(body) if body.reason == Reason::NoVolume)
}

/// Whether the snapshot or group does not exist.
pub(crate) fn is_no_snapshot(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(body) if body.reason == Reason::NoSnapshot)
}

/// Whether the target has no such backup.
pub(crate) fn is_no_backup(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(body) if body.reason == Reason::NoBackup)
}

/// Returns the error for a request that lacks a required field.
pub(crate) fn missing(what: &str) -> Status {
    Status::invalid_argument(format!("the request has no {what}"))
}
