//! Prints results on standard output, and remarks on standard error.

use crate::failure::Failure;
use holdfast_io::output::{self, Importance};
use holdfast_types::text::printable_lines;
use std::{
    io::{self, Write},
    ops::ControlFlow,
};

/// Prints a command's result. A broken pipe, as from a pager that has quit, is not an error.
pub(crate) fn print(with: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<(), Failure> {
    print_more(with).map(drop)
}

/// Like `print`, for a command that prints repeatedly. Returns `Break` once the reader is gone.
pub(crate) fn print_more(
    with: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<ControlFlow<()>, Failure> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    match with(&mut out).and_then(|()| out.flush()) {
        Ok(()) => Ok(ControlFlow::Continue(())),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(ControlFlow::Break(())),
        Err(error) => Err(format!("cannot print: {error}").into()),
    }
}

/// Prints a message on standard error, and ignores a failure to write it.
pub(crate) fn remark(text: &str) {
    let line = format!("holdfast: {}\n", printable_lines(&holdfast_trust::redact(text)));
    output::write(Importance::Record, line.into_bytes());
    output::flush();
}
