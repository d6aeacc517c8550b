//! Runs `holdfast` commands against a cluster's nodes, and polls their output.

use super::{COME_UP_MAX, Cluster};
use crate::daemon::binary;
use crate::{Error, Result, tools};
use holdfast_testkit::Wait;
use serde_json::Value;
use std::ffi::OsString;
use std::process::Command;
use std::time::Duration;

/// The default polling interval.
pub(super) const POLL: Duration = Duration::from_millis(75);

/// The timeout for one poll, which equals the command line's timeout for a read.
const POLL_MAX: Duration = Duration::from_secs(10);

/// The metrics of the whole cluster change only with a survey, which has this interval.
const ALERTS_POLL_MS: u64 = 2000;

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

    /// Prepares a client command against a node.
    ///
    /// # Errors
    /// The program cannot be found.
    pub fn cli_command(&self, index: usize, args: &[&str]) -> Result<Command> {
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

    /// Like [`Self::json`], but asks the API for the commands that print its response unchanged.
    /// Starting a process for each poll would take a third of a core.
    fn poll_once(&self, index: usize, args: &[&str]) -> Result<Value> {
        // A node of an older release is polled through the command line, which fills in the fields
        // that such a node omits.
        let is_current = self.nodes[index].program.lock().is_ok_and(|it| it.is_none());
        let path = match args {
            ["status"] if is_current => "/v1/status".to_owned(),
            ["volume", "show", name] if is_current => format!("/v1/volumes/{name}"),
            [kind @ ("volume" | "node" | "disk"), "list"] if is_current => format!("/v1/{kind}s"),
            _ => return self.json(index, args),
        };
        // The request runs on its own thread, because the caller may be inside a runtime already.
        let get = || {
            tools::block_on(async {
                tokio::time::timeout(POLL_MAX, self.request(index, "GET", &path, &Value::Null))
                    .await
            })
        };
        match std::thread::scope(|threads| threads.spawn(get).join()) {
            Ok(Ok(Ok(answer))) => Ok(answer),
            failure => Err(Error::Server(format!("{failure:?}"))),
        }
    }

    /// Waits until `status` calls the cluster healthy and lists no condition but notes on an upgrade,
    /// and until no alert is pending or firing.
    ///
    /// # Errors
    /// The wait times out.
    pub fn wait_status_healthy(&self, index: usize) -> Result<()> {
        let is_note = |it: &Value| it["severity"] == "info" && it["cause"] == "upgrade";
        let is_healthy = |status: &Value| {
            status["conditions"].as_array().is_some_and(|all| all.iter().all(is_note))
                && self.cli(index, &["status"]).is_ok_and(|out| out.starts_with("healthy"))
        };
        let status = self.wait(index, &["status"], COME_UP_MAX, "a healthy status", is_healthy)?;
        Wait::new(COME_UP_MAX, ALERTS_POLL_MS).retry(|| self.check_alerts(&status, &[]))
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
        let outcome = Wait::new(within, self.poll.as_millis() as u64).retry(|| {
            let answer = self.poll_once(index, args).map_err(|error| error.to_string())?;
            if done(&answer) { Ok(answer) } else { Err(answer.to_string()) }
        });
        outcome.map_err(|last| {
            Error::Server(format!("waited for: {what}\nlast: {last}\n{}", self.logs()))
        })
    }
}
