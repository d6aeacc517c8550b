//! Why a command failed, and its exit code.

use crate::print::remark;
use holdfast_api::client::ClientError;
use holdfast_types::text::printable;
use std::{fmt, process::ExitCode};

/// `doctor` found warnings, but no failure.
pub(crate) const WARNINGS: u8 = 3;
/// A replica differs from another.
pub(crate) const DIFFERENT: u8 = 3;
/// Replicas could not all be compared, and those that could are identical.
pub(crate) const INCOMPLETE: u8 = 4;

/// The arguments or settings are invalid.
const USAGE: u8 = 2;

/// One line for standard error that names the cause and what to do.
#[derive(Debug)]
pub(crate) struct Failure {
    message: String,
    code: ExitCode,
}

impl Failure {
    /// Creates a usage error.
    pub(crate) fn usage(message: String) -> Self {
        Self { message, code: ExitCode::from(USAGE) }
    }

    /// Prints the error, and returns the exit code.
    pub(crate) fn report(&self) -> ExitCode {
        remark(&self.to_string());
        self.code
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self { message, code: ExitCode::FAILURE }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        printable(&error.to_string()).into_owned().into()
    }
}

impl From<holdfast_backup::Error> for Failure {
    fn from(error: holdfast_backup::Error) -> Self {
        printable(&error.to_string()).into_owned().into()
    }
}
