//! Shorthands for tests, which panic on failure. A command is a line of words without quoting.

#![allow(clippy::unwrap_used)]

use super::{COME_UP_MAX, Cluster, Setup, VOLUME};
use crate::tools::ToolOutput;
use serde_json::Value;

/// A temporary directory that is kept if its test fails.
#[derive(Debug)]
pub(super) struct Scratch(tempfile::TempDir);

impl Drop for Scratch {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.disable_cleanup(true);
            eprintln!("The cluster's files are in {}.", self.0.path().display());
        }
    }
}

impl Cluster {
    /// Prepares a cluster in a temporary directory, without starting any node.
    pub fn temporary(setup: Setup) -> Cluster {
        let dir = tempfile::Builder::new().prefix("holdfast-cluster-").tempdir().unwrap();
        let mut cluster = Cluster::prepare(dir.path(), setup).unwrap();
        cluster.scratch = Some(Scratch(dir));
        cluster
    }

    /// Starts a temporary cluster without volumes.
    pub fn formed(setup: Setup) -> Cluster {
        let cluster = Cluster::temporary(setup);
        cluster.bootstrap(|node| cluster.start(node)).unwrap();
        cluster
    }

    /// Runs a command against a node, whatever its exit code.
    pub fn ask(&self, node: usize, line: &str) -> ToolOutput {
        self.try_cli(node, &Vec::from_iter(line.split_whitespace())).unwrap()
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub fn run_at(&self, node: usize, line: &str) -> String {
        self.ask(node, line).exits(0, "").out
    }

    /// Like [`Self::run_at`], with JSON output.
    #[track_caller]
    pub fn show_at(&self, node: usize, line: &str) -> Value {
        self.json(node, &Vec::from_iter(line.split_whitespace())).unwrap()
    }

    /// Repeats a command until its JSON output satisfies `done`.
    #[track_caller]
    pub fn until_at(&self, node: usize, line: &str, done: impl Fn(&Value) -> bool) -> Value {
        match self.wait(node, &Vec::from_iter(line.split_whitespace()), COME_UP_MAX, line, done) {
            Ok(found) => found,
            Err(error) => panic!("{error}"),
        }
    }

    /// Waits until the status of [`VOLUME`] satisfies `done`.
    #[track_caller]
    pub fn until_volume(&self, node: usize, done: impl Fn(&Value) -> bool) -> Value {
        self.until_at(node, &format!("volume show {VOLUME}"), done)
    }

    /// Like [`Self::wait_status_healthy`].
    #[track_caller]
    pub fn until_status_is_healthy(&self, node: usize) {
        if let Err(error) = self.wait_status_healthy(node) {
            panic!("{error}");
        }
    }

    /// Returns the NBD URI of a volume at a node's Unix socket.
    pub fn unix(&self, node: usize, volume: &str) -> String {
        format!("nbd+unix:///{volume}?socket={}/nbd.sock", self.dir(node).display())
    }

    /// Deletes a stopped node's metadata and its copies of the catalogue.
    pub fn lose_metadata(&self, node: usize) {
        for part in ["meta", "catalogue"] {
            std::fs::remove_dir_all(self.dir(node).join(part)).unwrap();
        }
    }
}
