//! Runs `holdfast` commands against a cluster's nodes, and polls their output.

use super::Cluster;
use crate::daemon::binary;
use crate::{Error, Result, tools};
use serde_json::Value;
use std::ffi::OsString;
use std::process::Command;
use std::time::{Duration, Instant};

/// The default polling interval.
pub(super) const POLL: Duration = Duration::from_millis(50);

impl Cluster {
    /// Runs a client command against a node, and returns its standard output.
    ///
    /// # Errors
    /// The command fails. The error includes its output.
    pub fn cli(&self, index: usize, args: &[&str]) -> Result<String> {
        tools::succeed(&mut self.cli_command(index, args)?)
    }

    /// Runs a client command against a node, and returns its output whatever the exit code.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn try_cli(&self, index: usize, args: &[&str]) -> Result<tools::ToolOutput> {
        tools::run(&mut self.cli_command(index, args)?)
    }

    /// Runs a command on a stopped node's data, whatever its exit code.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn offline(&self, index: usize, args: &[OsString]) -> Result<tools::ToolOutput> {
        let mut command = Command::new(binary()?);
        tools::run(command.args(args).arg("--data-dir").arg(&self.nodes[index].dir))
    }

    /// Runs a command that contacts no node, and returns its standard output.
    ///
    /// # Errors
    /// The command fails. The error includes its output.
    pub fn here(&self, args: &[&str]) -> Result<String> {
        tools::succeed(Command::new(binary()?).args(args))
    }

    /// Runs a command that contacts no node, and parses its JSON output.
    ///
    /// # Errors
    /// The command fails, or its output is not JSON.
    pub fn json_here(&self, args: &[&str]) -> Result<Value> {
        let out = self.here(&[args, &["-o", "json"]].concat())?;
        serde_json::from_str(&out).map_err(|error| Error::Tool(format!("{error} in:\n{out}")))
    }

    fn cli_command(&self, index: usize, args: &[&str]) -> Result<Command> {
        let mut command = Command::new(binary()?);
        command.args(args).arg("--data-dir").arg(&self.nodes[index].dir);
        Ok(command)
    }

    /// A client command's answer as JSON.
    ///
    /// # Errors
    /// The command fails, or its output is not JSON.
    pub fn json(&self, index: usize, args: &[&str]) -> Result<Value> {
        let mut all = args.to_vec();
        all.extend(["-o", "json"]);
        let out = self.cli(index, &all)?;
        serde_json::from_str(&out).map_err(|error| Error::Tool(format!("{error} in:\n{out}")))
    }

    /// Repeats a command until its JSON output satisfies `done`.
    ///
    /// # Errors
    /// The wait exceeds `within`. The error includes the last output and the logs.
    pub fn wait(
        &self,
        index: usize,
        args: &[&str],
        within: Duration,
        what: &str,
        done: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let deadline = Instant::now() + within;
        loop {
            let answer = self.json(index, args);
            match answer {
                Ok(answer) if done(&answer) => return Ok(answer),
                other if Instant::now() > deadline => {
                    let last = other.map_or_else(|error| error.to_string(), |v| v.to_string());
                    let logs = self.logs();
                    return Err(Error::Server(format!("waited for: {what}\nlast: {last}\n{logs}")));
                }
                _ => std::thread::sleep(self.poll),
            }
        }
    }
}
