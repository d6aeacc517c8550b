//! Runs external programs: the file system tools and cryptsetup.

use crate::Error;
use std::{
    io::{self, Write as _},
    process::{Command, Stdio},
};

/// Runs a program, and fails unless its exit code is in `success_codes`.
pub(crate) fn run(command: &mut Command, success_codes: &[i32]) -> Result<(), Error> {
    feed(command, &[], success_codes)
}

/// Like `run`, with `input` on standard input. The input must fit into a pipe's buffer.
pub(crate) fn feed(
    command: &mut Command,
    input: &[u8],
    success_codes: &[i32],
) -> Result<(), Error> {
    let program = command.get_program().to_string_lossy().into_owned();
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = command.spawn().and_then(|mut child| {
        if let Some(mut stdin) = child.stdin.take() {
            // If the program exits without reading, its own error is reported.
            let _ = stdin.write_all(input);
        }
        child.wait_with_output()
    });
    let output = output.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Error::Program(format!("{program} is not installed")),
        _ => Error::Program(format!("cannot run {program}: {error}")),
    })?;
    if output.status.code().is_some_and(|code| success_codes.contains(&code)) {
        return Ok(());
    }
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    let text: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    Err(Error::Program(format!("{program} failed ({}): {}", output.status, text.join("; "))))
}
