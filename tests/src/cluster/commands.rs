//! Commands of the program against a cluster's nodes, and waiting for what they answer.

use super::Cluster;
use crate::daemon::binary;
use crate::{Error, Result, tools};
use serde_json::Value;
use std::ffi::OsString;
use std::process::Command;
use std::time::{Duration, Instant};

/// Between looks at whether something has come to be.
pub(super) const POLL: Duration = Duration::from_millis(50);

impl Cluster {
    /// Runs a client command against a node; its standard output.
    ///
    /// # Errors
    /// When it fails, with what it said.
    pub fn cli(&self, index: usize, args: &[&str]) -> Result<String> {
        tools::succeed(&mut self.cli_command(index, args)?)
    }

    /// The same, whatever the exit code.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn try_cli(&self, index: usize, args: &[&str]) -> Result<tools::ToolOutput> {
        tools::run(&mut self.cli_command(index, args)?)
    }

    /// Runs a command on a stopped node's data, whatever its exit code.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn offline(&self, index: usize, args: &[OsString]) -> Result<tools::ToolOutput> {
        let mut command = Command::new(binary()?);
        tools::run(command.args(args).arg("--data-dir").arg(&self.nodes[index].dir))
    }

    /// Runs a command that concerns no node; its standard output.
    ///
    /// # Errors
    /// When it fails, with what it said.
    pub fn here(&self, args: &[&str]) -> Result<String> {
        tools::succeed(Command::new(binary()?).args(args))
    }

    /// The same for one that answers with JSON.
    ///
    /// # Errors
    /// When it fails, or says something else.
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
    /// When it fails, or says something else.
    pub fn json(&self, index: usize, args: &[&str]) -> Result<Value> {
        let mut all = args.to_vec();
        all.extend(["-o", "json"]);
        let out = self.cli(index, &all)?;
        serde_json::from_str(&out).map_err(|error| Error::Tool(format!("{error} in:\n{out}")))
    }

    /// Waits until `done` says so of what the node answers to `args`.
    ///
    /// # Errors
    /// With the last answer and the logs, when it does not in `within`.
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
