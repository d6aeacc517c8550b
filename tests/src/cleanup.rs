//! Undoes changes to the kernel's state, even if this process is killed.

use crate::{Error, Result, command};
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Stdio};

const SCRIPT: &str = r#"all=; while read -r line; do all="$line; $all"; done; eval "$all""#;

/// A shell that runs its commands in reverse order when this is dropped, or when this process dies.
#[derive(Debug)]
pub(crate) struct Cleanup(Child);

impl Cleanup {
    /// Starts the shell. Its commands refer to `args` as `$1` and so on.
    pub(crate) fn new(args: &[&std::path::Path]) -> Result<Self> {
        let mut shell = command!("sh", "-c", SCRIPT, "cleanup");
        // Its own process group keeps the shell from receiving the signals for this process.
        shell.args(args).process_group(0).stdin(Stdio::piped()).stdout(Stdio::null());
        shell.spawn().map(Self).map_err(Error::io("start a shell"))
    }

    pub(crate) fn defer(&self, line: &str) -> Result<()> {
        let written = self.0.stdin.as_ref().map_or(Ok(()), |mut pipe| writeln!(pipe, "{line}"));
        written.map_err(Error::io("register a cleanup"))
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        // Waiting closes the shell's input. The shell reports its own errors.
        let _ = self.0.wait();
    }
}
