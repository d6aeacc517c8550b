//! A compute node and a restricted node, which join a cluster for a while. Their indices follow those
//! of the storage nodes, and [`Cluster::len`] does not count them.

use super::Cluster;
use crate::Result;
use crate::daemon::Daemon;
use std::ffi::OsStr;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;

impl Cluster {
    /// The compute node and, in a secure cluster, the restricted node.
    pub(crate) fn guests(&self) -> Range<usize> {
        self.len()..self.nodes.len()
    }

    pub(crate) fn is_restricted(&self, index: usize) -> bool {
        index > self.len()
    }

    /// The file with the token that a guest of a secure cluster joins with.
    pub(crate) fn guest_token(&self, index: usize) -> PathBuf {
        self.dir(index).with_extension("token")
    }

    /// Whether any node is set to run another program than the one under test.
    pub(crate) fn has_other_release(&self) -> bool {
        self.nodes.iter().any(|node| node.program.lock().is_ok_and(|it| it.is_some()))
    }

    /// Starts a process like the node's own, but with other values for some flags. An empty value
    /// leaves its flag out.
    pub(crate) fn start_guest_with(
        &self,
        index: usize,
        changes: &[(&str, &OsStr)],
    ) -> Result<Daemon> {
        let usual = self.command(index)?;
        let mut command = Command::new(usual.get_program());
        for (name, value) in usual.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let mut args = usual.get_args();
        while let Some(arg) = args.next() {
            if changes.iter().any(|it| arg == it.0) {
                args.next();
            } else {
                command.arg(arg);
            }
        }
        for (flag, value) in changes.iter().filter(|it| !it.1.is_empty()) {
            command.arg(flag).arg(value);
        }
        Daemon::spawn_command(command)
    }

    pub(super) fn guest_args(&self, index: usize, command: &mut Command) {
        let is_restricted = self.is_restricted(index);
        command.args(["--role", if is_restricted { "restricted" } else { "compute" }]);
        if !is_restricted {
            command.args(&self.setup.args);
        }
        if self.setup.secure {
            command.arg("--join-token-file").arg(self.guest_token(index));
        }
        if self.setup.secure && !is_restricted {
            let keys = format!("file:{}", self.wrapping_keys(index).display());
            command.args(["--wrapping-key", &keys]);
        }
    }
}
