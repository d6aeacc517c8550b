//! Stalls the reader of a daemon's standard error.

use super::{Daemon, Lines, STOP_MAX};
use crate::{Error, Result};
use rustix::fs::OFlags;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::PoisonError;

/// The state of the thread that reads standard error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Reader {
    #[default]
    Reading,
    /// It stalls after its next line.
    Stalling,
    Stalled,
}

impl Daemon {
    /// Stops reading the daemon's standard error, and fills the pipe with blank lines.
    ///
    /// # Errors
    /// The daemon has exited.
    pub fn stall_log(&self) -> Result<()> {
        // A new open file description has its own flags, so the daemon's writes still block.
        let (path, flags) = (format!("/proc/{}/fd/2", self.id()), OFlags::NONBLOCK.bits() as i32);
        let pipe = File::options().write(true).custom_flags(flags).open(path);
        let mut pipe = pipe.map_err(Error::io("open a daemon's standard error"))?;
        self.log.lock().reader = Reader::Stalling;
        pipe.write_all(b"\n").map_err(Error::io("wake the log reader"))?;
        let is_reading = |lines: &mut Lines| lines.reader != Reader::Stalled;
        let waited = self.log.changed.wait_timeout_while(self.log.lock(), STOP_MAX, is_reading);
        if waited.unwrap_or_else(PoisonError::into_inner).1.timed_out() {
            return Err(Error::Server("the log reader does not stall".to_owned()));
        }
        let page = " ".repeat(4095) + "\n";
        while pipe.write_all(page.as_bytes()).is_ok() {}
        Ok(())
    }

    /// Undoes [`Self::stall_log`].
    pub fn resume_log(&self) {
        self.log.lock().reader = Reader::Reading;
        self.log.changed.notify_all();
    }
}
