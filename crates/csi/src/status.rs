//! Converts errors to gRPC statuses.

use holdfast_api::{
    client::ClientError,
    types::{ErrorCode, Reason},
};
use holdfast_device::Error;
use tonic::{Code, Status};

/// Converts a refusal from a node's API, or a failure to reach it.
pub(crate) fn of_api(error: ClientError) -> Status {
    let code = match &error {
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
pub(crate) fn of_device(error: Error) -> Status {
    let code = match error {
        Error::NeedsRoot => Code::PermissionDenied,
        Error::OtherVolume(_)
        | Error::NoListener(_)
        | Error::NotEncrypted(_)
        | Error::NotEmpty { .. }
        | Error::TearsPages { .. }
        | Error::Taken { .. }
        | Error::InUse { .. } => Code::FailedPrecondition,
        Error::System { .. } | Error::Program(_) | Error::Helper(_) => Code::Internal,
    };
    Status::new(code, error.to_string())
}

/// Returns `None` if the node has refused the request for the reason `absent`.
pub(crate) fn found<T>(
    answer: Result<T, ClientError>,
    absent: Reason,
) -> Result<Option<T>, Status> {
    match answer {
        Err(ClientError::Refused(body)) if body.reason == absent => Ok(None),
        answer => answer.map(Some).map_err(of_api),
    }
}

/// Refuses a request in which a required text is empty.
pub(crate) fn require(text: &str, what: &str) -> Result<(), Status> {
    if text.is_empty() { Err(missing(what)) } else { Ok(()) }
}

/// Returns the error for a request that lacks a required field.
pub(crate) fn missing(what: &str) -> Status {
    Status::invalid_argument(format!("the request has no {what}"))
}
