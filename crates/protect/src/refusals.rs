//! The API errors that all of this crate's operations share.

use holdfast_api::types::{ErrorBody, ErrorCode};

pub(crate) fn invalid(message: impl Into<String>) -> ErrorBody {
    ErrorBody::new(ErrorCode::Invalid, message, "")
}

pub(crate) fn conflict(message: impl Into<String>, remedy: impl Into<String>) -> ErrorBody {
    ErrorBody::new(ErrorCode::Conflict, message, remedy)
}
