//! Runs fio and reads its report.

pub(crate) mod job;
mod pace;

pub(crate) use job::Job;

use crate::busy::CpuTicks;
use crate::report::read;
use holdfast_tests::{Error, Result, command};
use pace::{Logs, Pace};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};
use tempfile::NamedTempFile;

/// fio is killed if it overruns its time by this much, because the server is not answering.
const OVERRUN_S: f64 = 60.0;
/// The time limit of a job that ends on another condition.
pub(crate) const UNLIMITED_S: f64 = 3600.0;
const POLL: Duration = Duration::from_millis(50);
/// The percentiles cover the total latency, because an I/O engine may spend time in submission.
const COMMON: &str = "--thread --randrepeat=0 --norandommap --unified_rw_reporting=both \
                      --lat_percentiles=1 --clat_percentiles=0 --percentile_list=50:95:99:99.9";

/// How fio reaches a volume.
#[derive(Clone, Debug)]
pub(crate) struct FioTarget {
    /// The arguments that select the I/O engine and then the address.
    pub(crate) fio_args: Vec<String>,
    pub(crate) environment: Vec<(String, String)>,
    pub(crate) bytes: u64,
}

impl FioTarget {
    pub(crate) fn nbd(uri: &str, bytes: u64) -> Self {
        let fio_args = vec!["--ioengine=nbd".into(), format!("--uri={uri}")];
        Self { fio_args, environment: Vec::new(), bytes }
    }

    /// A file or block device, accessed with direct I/O.
    pub(crate) fn direct(path: &Path, bytes: u64) -> Self {
        let name = format!("--filename={}", path.display());
        let fio_args = vec!["--ioengine=io_uring".into(), "--direct=1".into(), name];
        Self { fio_args, environment: Vec::new(), bytes }
    }
}

/// The condition that ends a job.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Length {
    /// One pass over every volume.
    Once,
    /// This many requests on each connection, but at most one pass.
    Requests(u64),
    Seconds(f64),
    /// Until both `bytes` and `seconds` are reached, but at most `seconds_max`. fio cannot require
    /// two minimums, so it reports its progress every second and is interrupted.
    Written {
        bytes: u64,
        seconds: f64,
        seconds_max: f64,
    },
}

impl Length {
    fn limit_s(self) -> Option<f64> {
        match self {
            Self::Once | Self::Requests(_) => None,
            Self::Seconds(limit) | Self::Written { seconds_max: limit, .. } => Some(limit),
        }
    }

    fn is_reached_early(self, so_far: &Figures) -> bool {
        let Self::Written { bytes, seconds, seconds_max } = self else { return false };
        // Allow for a status report that comes slightly early. Do not interrupt fio near its time
        // limit, because it mishandles a signal while it exits.
        let is_time = (seconds - 0.25..seconds_max - 1.5).contains(&so_far.seconds());
        is_time && so_far.written_bytes() >= bytes as f64
    }
}

/// fio's report. A figure that it lacks is NaN.
#[derive(Debug)]
pub(crate) struct Figures {
    job: Value,
    pub(crate) pace: Pace,
    /// How busy the machine was during the job.
    pub(crate) busy_percent: f64,
}

impl Figures {
    /// Parses the last JSON document, which may be surrounded by other text.
    fn parse(output: &str) -> Option<Self> {
        let last = &output[output.rfind("\n{\n").unwrap_or(0)..];
        let mut json: Value = serde_json::Deserializer::from_str(last).into_iter().next()?.ok()?;
        Some(Self {
            job: json.pointer_mut("/jobs/0")?.take(),
            pace: Pace::default(),
            busy_percent: f64::NAN,
        })
    }

    fn number(&self, path: &str) -> f64 {
        self.job.pointer(path).and_then(Value::as_f64).unwrap_or(f64::NAN)
    }

    pub(crate) fn seconds(&self) -> f64 {
        self.number("/mixed/runtime") / 1e3
    }

    pub(crate) fn requests(&self) -> f64 {
        self.number("/mixed/total_ios")
    }

    pub(crate) fn iops(&self) -> f64 {
        self.number("/mixed/iops")
    }

    pub(crate) fn megabytes_per_s(&self) -> f64 {
        self.number("/mixed/bw_bytes") / 1e6
    }

    pub(crate) fn written_bytes(&self) -> f64 {
        self.number("/write/io_bytes")
    }

    /// Percentile 50, 99 or 99.9 of the latency of `read`, `write`, `mixed` or `sync` requests.
    pub(crate) fn latency_us(&self, kind: &str, percentile: f64) -> f64 {
        self.number(&format!("/{kind}/lat_ns/percentile/{percentile:.6}")) / 1e3
    }

    pub(crate) fn longest_ms(&self) -> f64 {
        self.number("/mixed/lat_ns/max") / 1e6
    }
}

/// A running fio, which is killed when this is dropped.
pub(crate) struct Fio {
    child: Child,
    output: NamedTempFile,
    logs: Option<Logs>,
    length: Length,
    began: Instant,
    cpus: CpuTicks,
}

impl Fio {
    pub(crate) fn run(job: Job, volumes: &[FioTarget], length: Length) -> Result<Figures> {
        Self::start(job, volumes, length)?.wait()
    }

    pub(crate) fn start(job: Job, volumes: &[FioTarget], length: Length) -> Result<Self> {
        let logs = job.by_second.then(Logs::prepare).transpose()?;
        let mut fio = command!("fio", "--output-format=json", "--group_reporting", "--eta=never");
        fio.args(matches!(length, Length::Written { .. }).then_some("--status-interval=1"));
        for volume in volumes {
            let Job { rw, block_kib, depth, connections, .. } = job;
            let part = volume.bytes / connections;
            let mut args = format!(
                "{COMMON} --rw={rw} --bs={block_kib}k --iodepth={depth} --numjobs={connections} \
                 --size={part} --offset_increment={part}"
            );
            if let Length::Requests(count) = length {
                args += &format!(" --number_ios={count}");
            } else if let Some(seconds) = length.limit_s() {
                args += &format!(" --time_based --runtime={:.0}ms", seconds * 1e3);
            }
            fio.arg("--name=load").args(&volume.fio_args).args(args.split(' ')).args(job.extra);
            fio.args(logs.iter().flat_map(Logs::arguments)).envs(volume.environment.clone());
        }
        let output = NamedTempFile::new().map_err(Error::io("create fio's output file"))?;
        let child = output.reopen().and_then(|file| fio.stdin(Stdio::null()).stdout(file).spawn());
        let child = child.map_err(Error::io("run fio"))?;
        Ok(Self { child, output, logs, length, began: Instant::now(), cpus: CpuTicks::now() })
    }

    pub(crate) fn has_ended(&mut self) -> Result<bool> {
        let ended = self.child.try_wait().map_err(Error::io("wait for fio"))?.is_some();
        let limit_s = self.length.limit_s().unwrap_or(UNLIMITED_S) + OVERRUN_S;
        if !ended && self.began.elapsed().as_secs_f64() > limit_s {
            return Err(Error::Server("the server does not answer fio".to_owned()));
        }
        Ok(ended)
    }

    pub(crate) fn signal(&mut self, signal: Signal) -> Result<()> {
        // Do not signal a reaped process, whose pid may have been reused.
        if self.has_ended()? {
            return Ok(());
        }
        let sent = kill_process(Pid::from_child(&self.child), signal);
        sent.map_err(|error| Error::io("signal fio")(error.into()))
    }

    /// Ends the job early.
    pub(crate) fn stop(mut self) -> Result<Figures> {
        self.signal(Signal::INT)?;
        self.length = Length::Seconds(self.began.elapsed().as_secs_f64());
        self.wait()
    }

    pub(crate) fn wait(mut self) -> Result<Figures> {
        while !self.has_ended()? {
            std::thread::sleep(POLL);
            let so_far = Figures::parse(&read(self.output.path())?);
            if so_far.is_some_and(|so_far| self.length.is_reached_early(&so_far)) {
                return self.stop();
            }
        }
        let output = read(self.output.path())?;
        // fio exits with 128 after a clean interruption.
        let is_clean = self.child.wait().is_ok_and(|it| matches!(it.code(), Some(0 | 128)));
        let mut figures = Figures::parse(&output)
            .filter(|it| is_clean && it.job["error"] == 0 && it.requests() > 0.0)
            .ok_or_else(|| Error::Tool(format!("fio failed:\n{output}")))?;
        // A single pass only fills a volume.
        if !matches!(self.length, Length::Once) {
            figures.busy_percent = self.cpus.end_load();
        }
        if let Some(logs) = &self.logs {
            figures.pace = logs.read(figures.requests() as u64, figures.seconds())?;
        }
        Ok(figures)
    }
}

impl Drop for Fio {
    fn drop(&mut self) {
        // This fails only if fio has already exited.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = r#"fio: connected to NBD server
{
  "jobs":[{"write":{"io_bytes":8192}, "mixed":{"runtime":2000, "iops":100.5, "bw_bytes":2000000,
  "total_ios":7, "lat_ns":{"percentile":{"99.900000":9500}}}}]
}"#;

    #[test]
    fn parses_a_fio_report() {
        let it = Figures::parse(OUTPUT).unwrap();
        assert_eq!((it.iops(), it.megabytes_per_s(), it.requests()), (100.5, 2.0, 7.0));
        assert!(it.latency_us("mixed", 99.9) == 9.5 && it.latency_us("sync", 99.9).is_nan());
        assert!(Figures::parse("fio: failed").is_none());
    }

    #[test]
    fn a_job_runs_until_its_minimum_time_and_bytes_are_reached() {
        let so_far = Figures::parse(OUTPUT).unwrap();
        let reached = |(bytes, seconds, seconds_max)| {
            Length::Written { bytes, seconds, seconds_max }.is_reached_early(&so_far)
        };
        let cases = [(8192, 2.0, 9.0), (8193, 2.0, 9.0), (8192, 3.0, 9.0), (8192, 2.0, 2.0)];
        assert_eq!(cases.map(reached), [true, false, false, false]);
    }
}
