//! Passes log lines to the queue of standard error.

use holdfast_io::output::{self, Importance};
use std::io;
use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

/// Chooses the importance of each line.
pub(crate) struct LogWriter;

/// The subscriber formats a whole line, and writes it with one call.
pub(crate) struct Line(Importance);

impl MakeWriter<'_> for LogWriter {
    type Writer = Line;

    fn make_writer(&self) -> Line {
        Line(Importance::Ordinary)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Line {
        Line(if event.target() == "audit" { Importance::Record } else { Importance::Ordinary })
    }
}

impl io::Write for Line {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        output::write(self.0, line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
