//! Clusters that are secure from their creation.

use super::{COME_UP_MAX, Cluster};
use crate::{Error, Result};
use std::path::PathBuf;
use std::process::Command;

/// A line for a file of wrapping keys.
#[must_use]
pub fn wrapping_key() -> String {
    format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>())
}

impl Cluster {
    /// The file with a node's wrapping keys.
    #[must_use]
    pub fn wrapping_keys(&self, index: usize) -> PathBuf {
        self.dir(index).with_extension("wrapping")
    }

    /// The file with the token that nodes join with.
    #[must_use]
    pub fn join_token(&self) -> PathBuf {
        self.root.join("join-token")
    }

    /// Gives all nodes these wrapping keys.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn give_wrapping_keys(&self, keys: &[&str]) -> Result<()> {
        let give = |index| std::fs::write(self.wrapping_keys(index), keys.join("\n"));
        (0..self.nodes.len()).try_for_each(give).map_err(Error::io("write wrapping keys"))
    }

    /// Starts the first node with `start`, and creates the join token for the others.
    ///
    /// # Errors
    /// The node does not start.
    pub fn found(&self, start: impl FnOnce(usize) -> Result<()>) -> Result<()> {
        self.give_wrapping_keys(&[&wrapping_key()])?;
        start(0)?;
        self.wait(0, &["status"], COME_UP_MAX, "keys", |status| {
            status["security"]["secure"] == true
        })?;
        let token = self.cli(0, &["token", "create", "nodes"])?;
        std::fs::write(self.join_token(), token).map_err(Error::io("write a token"))
    }

    pub(super) fn secure_args(&self, index: usize, command: &mut Command) {
        command.arg("--wrapping-key").arg(format!("file:{}", self.wrapping_keys(index).display()));
        match index {
            0 => command.args(["--secure", "--form", "alone"]),
            _ => command.arg("--join-token-file").arg(self.join_token()),
        };
    }
}
