//! A daemon with a directory and ports of its own, for one test.

use crate::daemon::{Daemon, Options, Serving, binary};
use crate::released::FileReleaseGuard;
use crate::{Error, Result, tools};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A running daemon and its directory.
#[derive(Debug)]
pub struct Fixture {
    /// The daemon, which is killed before its directory is removed.
    pub daemon: Daemon,
    /// The addresses at which the daemon serves.
    pub serving: Serving,
    /// The options with which the daemon was started.
    pub options: Options,
    _released: FileReleaseGuard,
    dir: tempfile::TempDir,
}

impl Fixture {
    /// Starts a daemon with a small log and `args`.
    ///
    /// # Errors
    /// The daemon does not become ready.
    pub fn start<'a>(args: impl IntoIterator<Item = &'a str>) -> Result<Fixture> {
        Fixture::start_as(|data_dir| Options::new(data_dir).with_small_log().with(args))
    }

    /// Starts a daemon with the options that `options` returns for a new data directory.
    ///
    /// # Errors
    /// The daemon does not become ready.
    pub fn start_as(options: impl FnOnce(PathBuf) -> Options) -> Result<Fixture> {
        let dir = tempfile::Builder::new()
            .prefix("holdfast-")
            .tempdir()
            .map_err(Error::io("make a directory"))?;
        let options = options(dir.path().join("data"));
        let (daemon, serving) = Daemon::start(&options)?;
        Ok(Fixture {
            daemon,
            serving,
            _released: FileReleaseGuard(options.data_dir.clone()),
            options,
            dir,
        })
    }

    /// The volume's NBD URI over TCP.
    ///
    /// # Panics
    /// The daemon was started without TCP.
    #[must_use]
    pub fn tcp(&self) -> &str {
        let Some(uri) = &self.serving.tcp else { panic!("the daemon was started without TCP") };
        uri
    }

    /// The volume's NBD URI over the daemon's Unix socket.
    #[must_use]
    pub fn unix(&self) -> &str {
        &self.serving.unix
    }

    /// A path beside the data directory.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The data directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.options.data_dir
    }

    /// Starts the daemon again on the same data, after a stop or a kill.
    ///
    /// # Errors
    /// The daemon does not become ready.
    pub fn start_again(&mut self) -> Result<()> {
        (self.daemon, self.serving) = Daemon::start(&self.options)?;
        Ok(())
    }

    /// Stops the daemon cleanly, and starts it on the same data.
    ///
    /// # Errors
    /// The daemon does not stop, or does not become ready again.
    pub fn restart(&mut self) -> Result<()> {
        self.daemon.stop()?;
        self.start_again()
    }

    /// `holdfast WORDS --data-dir DIR`, whatever its exit code.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn holdfast(&self, words: &[&str]) -> Result<tools::ToolOutput> {
        let mut command = Command::new(binary()?);
        command.args(words).arg("--data-dir").arg(self.data_dir());
        tools::run(&mut command)
    }

    /// Like [`Self::holdfast`], for a line of words without quoting.
    pub fn ask(&self, line: &str) -> tools::ToolOutput {
        self.holdfast(&Vec::from_iter(line.split(' '))).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        self.ask(line).exits(0, "").out
    }

    /// Like [`Self::run`], with JSON output.
    #[track_caller]
    pub fn show(&self, line: &str) -> serde_json::Value {
        let out = self.run(&format!("{line} -o json"));
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}"))
    }

    /// `holdfast status -o json`.
    ///
    /// # Errors
    /// When the daemon does not answer, or not with JSON.
    pub fn status(&self) -> Result<serde_json::Value> {
        let output = self.holdfast(&["status", "-o", "json"])?;
        serde_json::from_str(&output.out)
            .map_err(|error| Error::Tool(format!("{error}: {output:?}")))
    }
}
