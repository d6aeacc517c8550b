//! What commands show on standard output, and say beside it on standard error.

use holdfast_types::text::printable_lines;
use std::{
    io::{self, Write},
    ops::ControlFlow,
};

/// Prints what a command found. A pager that was left early is no failure.
pub(crate) fn print(with: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<(), String> {
    print_more(with).map(drop)
}

/// The same for a command that goes on: breaks off when nobody reads any more.
pub(crate) fn print_more(
    with: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<ControlFlow<()>, String> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    match with(&mut out).and_then(|()| out.flush()) {
        Ok(()) => Ok(ControlFlow::Continue(())),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(ControlFlow::Break(())),
        Err(error) => Err(format!("cannot print: {error}")),
    }
}

/// One line beside what is shown. Whoever closed standard error does not want to be told.
pub(crate) fn remark(text: &str) {
    let _ = writeln!(io::stderr(), "holdfast: {}", printable_lines(&holdfast_trust::redact(text)));
}
