//! A fio client that runs for a time, or until it is stopped.

use holdfast_tests::{Error, Result};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::process::{Child, Command, Stdio};

/// A running fio. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Client(Option<Child>);

/// The results of a client.
#[derive(Debug)]
pub(crate) struct ClientReport(Value);

impl Client {
    /// Starts fio on an NBD URI, with further `options`.
    pub(crate) fn start(uri: &str, options: &str, seconds: f64) -> Result<Self> {
        let common = "--name=client --ioengine=nbd --thread --randrepeat=0 --time_based \
                      --lat_percentiles=1 --output-format=json";
        let mut fio = Command::new("fio");
        fio.args(common.split_whitespace()).args(options.split_whitespace());
        fio.args([format!("--uri={uri}"), format!("--runtime={:.0}ms", seconds * 1000.0)]);
        Ok(Self(Some(fio.stdout(Stdio::piped()).spawn().map_err(Error::io("run fio"))?)))
    }

    /// Ends the client early.
    pub(crate) fn stop(self) -> Result<ClientReport> {
        if let Some(child) = &self.0 {
            // It may have ended already.
            let _ = kill_process(Pid::from_child(child), Signal::INT);
        }
        self.wait()
    }

    pub(crate) fn wait(mut self) -> Result<ClientReport> {
        let Some(child) = self.0.take() else { unreachable!("a client ends once") };
        let output = child.wait_with_output().map_err(Error::io("wait for fio"))?;
        let text = String::from_utf8_lossy(&output.stdout);
        // Its NBD engine prints a line first.
        let json = &text[text.find('{').unwrap_or(0)..];
        let mut values = serde_json::Deserializer::from_str(json).into_iter::<Value>();
        match values.next().and_then(|json| json.ok()).map(|mut json| json["jobs"][0].take()) {
            Some(job) if job["error"] == 0 => Ok(ClientReport(job)),
            _ => Err(Error::Tool(format!("fio failed:\n{text}"))),
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

impl ClientReport {
    /// The p99 latency of `read` or `write` requests.
    pub(crate) fn p99_ms(&self, kind: &str) -> f64 {
        self.0[kind]["lat_ns"]["percentile"]["99.000000"].as_f64().unwrap_or(f64::NAN) / 1e6
    }

    /// The latency of the slowest `read` or `write` request.
    pub(crate) fn longest_ms(&self, kind: &str) -> f64 {
        self.0[kind]["lat_ns"]["max"].as_f64().unwrap_or(f64::NAN) / 1e6
    }

    /// Reads and writes per second.
    pub(crate) fn iops(&self) -> f64 {
        ["read", "write"].iter().filter_map(|kind| self.0[kind]["iops"].as_f64()).sum()
    }
}
