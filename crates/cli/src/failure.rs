//! Why a command failed, and its exit code.

use crate::print::remark;
use holdfast_api::{
    client::ClientError,
    types::{ErrorBody, ErrorCode},
};
use holdfast_types::text::{printable, printable_lines};
use serde_json::json;
use std::{fmt, io::Write as _, process::ExitCode};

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
    /// The error in the API's terms, if it has one of the API's codes.
    body: Option<ErrorBody>,
}

impl Failure {
    /// Creates a usage error.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        let message = message.into();
        let body = Some(ErrorBody::new(ErrorCode::Invalid, &message, ""));
        Self { message, code: ExitCode::from(USAGE), body }
    }

    /// Creates the error for a node that cannot be reached.
    pub(crate) fn unavailable(message: String) -> Self {
        Self { body: Some(ErrorBody::new(ErrorCode::Unavailable, &message, "")), ..message.into() }
    }

    /// Prints the error, and returns the exit code.
    pub(crate) fn report(&self) -> ExitCode {
        if wants_json() {
            // A closed standard error leaves nowhere to report the failure.
            let _ = writeln!(std::io::stderr(), "{}", self.json());
        } else {
            remark(&self.message);
        }
        self.code
    }

    fn json(&self) -> serde_json::Value {
        let clean = |text: &str| printable_lines(&holdfast_trust::redact(text)).into_owned();
        let body = self.body.as_ref();
        json!({
            "code": body.map_or(json!("failed"), |it| json!(it.code)),
            "reason": body.map(|it| it.reason).unwrap_or_default(),
            "message": clean(body.map_or(&self.message, |it| &it.message)),
            "remedy": clean(body.map_or("", |it| &it.remedy)),
        })
    }
}

/// Whether the command line has `-o json`. This reads the raw arguments, because they may not parse.
pub(crate) fn wants_json() -> bool {
    let words = std::env::args_os().map(|it| it.to_string_lossy().to_lowercase());
    let mut words = words.take_while(|it| it != "--");
    while let Some(word) = words.next() {
        // Short switches can precede the flag, as in `-wo json`.
        let short =
            || word.strip_prefix('-')?.trim_start_matches(['f', 'n', 'w', 'y']).strip_prefix('o');
        match word.strip_prefix("--output").or_else(short) {
            Some("") => return words.next().is_some_and(|it| it == "json"),
            Some("json" | "=json") => return true,
            _ => {}
        }
    }
    false
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self { message, code: ExitCode::FAILURE, body: None }
    }
}

impl From<&str> for Failure {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let message = printable(&error.to_string()).into_owned();
        let body = match error {
            ClientError::Refused(body) => body,
            ClientError::NotRunning { .. } => return Self::unavailable(message),
            ClientError::NoAnswer { .. } => ErrorBody::new(ErrorCode::Timeout, &message, ""),
        };
        Self { body: Some(body), ..message.into() }
    }
}

impl From<holdfast_backup::Error> for Failure {
    fn from(error: holdfast_backup::Error) -> Self {
        printable(&error.to_string()).into_owned().into()
    }
}
