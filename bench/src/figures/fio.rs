//! Runs fio on a server's volumes and reads what it measured.
//!
//! fio can stop after a time or a number of bytes, but cannot require both. A write job therefore
//! starts with its maximum duration and reports its progress every second. It is interrupted once
//! it has reached both minimums, and fio then prints its final report.

use super::pace::Logs;
use crate::outcome::{Figures, Job, Latency};
use crate::sampling::cpu_of_ended_children;
use crate::subject::FioTarget;
use holdfast_tests::{Error, Result};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

/// A tolerance, because fio's first status report covers slightly less than a second.
const STATUS_SLACK_S: f64 = 0.25;
/// fio is not interrupted this close to its time limit, because it mishandles a signal while
/// exiting.
const ENDING_S: f64 = 1.5;
/// The number of fio's output lines that can be buffered.
const LINES_WAITING: usize = 1 << 10;
/// fio is killed if it overruns by this much, which happens when a server stops answering.
const END_WITHIN: Duration = Duration::from_secs(60);
/// fio's exit status after a clean interruption.
const INTERRUPTED: i32 = 128;

/// The condition that ends a job.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum JobLength {
    /// Once over every volume.
    Once,
    /// This many requests on each connection, but at most one pass over the volume.
    Operations(u64),
    /// Until both a minimum time and a minimum number of written bytes are reached.
    Until {
        /// The minimum duration.
        seconds: f64,
        /// The minimum that the client must write.
        written_bytes: u64,
        /// The maximum duration.
        seconds_max: f64,
    },
}

impl JobLength {
    /// For `seconds` and no longer.
    #[must_use]
    pub fn seconds(seconds: f64) -> JobLength {
        JobLength::Until { seconds, written_bytes: 0, seconds_max: seconds }
    }

    /// Whether the job needs periodic status reports from fio.
    fn is_watched(self) -> bool {
        matches!(self, JobLength::Until { written_bytes: 1.., .. })
    }

    /// Whether fio has reached both minimums and must be interrupted.
    fn is_over(self, job: &Value) -> bool {
        let JobLength::Until { seconds, written_bytes, seconds_max } = self else { return false };
        let ran_s = job["mixed"]["runtime"].as_f64().unwrap_or(0.0) / 1e3;
        let written = job["write"]["io_bytes"].as_u64().unwrap_or(0);
        let is_enough = ran_s + STATUS_SLACK_S >= seconds && written >= written_bytes;
        self.is_watched() && is_enough && ran_s + ENDING_S < seconds_max
    }
}

/// Runs `job` on `volumes`, each of `volume_bytes`. The figures of the server's processes are left out.
///
/// # Errors
/// When fio fails, or a server does not answer it.
pub fn run(
    job: &Job,
    volumes: &[FioTarget],
    volume_bytes: u64,
    length: JobLength,
) -> Result<Figures> {
    let logs = job.by_second.then(|| Logs::prepare(job)).transpose()?;
    let further: Vec<_> = logs.iter().flat_map(Logs::arguments).collect();
    let fio = command(job, volumes, volume_bytes, length, &further);
    let before = cpu_of_ended_children()?;
    let last = answer(fio, length)?;
    let cpu = cpu_of_ended_children()?.saturating_sub(before);
    let mut figures = read(&last, job)?;
    figures.client_cpu_us_per_op = cpu.as_secs_f64() * 1e6 / figures.operations.max(1) as f64;
    figures.pace = logs.map(|logs| logs.read(figures.operations, figures.seconds)).transpose()?;
    Ok(figures)
}

/// Builds the fio command for `job`, with `further` arguments for each volume.
pub(crate) fn command(
    job: &Job,
    volumes: &[FioTarget],
    volume_bytes: u64,
    length: JobLength,
    further: &[impl AsRef<OsStr>],
) -> Command {
    let mut fio = Command::new("fio");
    fio.args(["--output-format=json", "--group_reporting"]);
    if length.is_watched() {
        fio.arg("--status-interval=1");
    }
    for (index, volume) in volumes.iter().enumerate() {
        fio.arg(format!("--name=volume{index}")).args(&volume.fio_args);
        fio.args(arguments(job, volume_bytes, length)).args(further);
        fio.envs(volume.environment.iter().map(|(name, value)| (name, value)));
    }
    fio
}

/// Parses the figures from the complete output of a [`command`].
pub(crate) fn figures_in(text: &str, job: &Job) -> Result<Figures> {
    // fio may print other text before the JSON document.
    let document = text.find("{\n").and_then(|at| serde_json::from_str::<Value>(&text[at..]).ok());
    match document {
        Some(document) if document["jobs"][0]["error"] == 0 => read(&document, job),
        _ => Err(Error::Tool(format!("fio has failed:\n{text}"))),
    }
}

fn arguments(job: &Job, volume_bytes: u64, length: JobLength) -> Vec<String> {
    let part = volume_bytes / u64::from(job.connections);
    let mut args = vec![
        format!("--rw={}", job.rw),
        format!("--bs={}", job.block_bytes),
        format!("--iodepth={}", job.depth),
        format!("--numjobs={}", job.connections),
        format!("--size={part}"),
        format!("--offset_increment={part}"),
        "--randrepeat=0".to_owned(),
        "--norandommap".to_owned(),
        "--unified_rw_reporting=both".to_owned(),
        // Measure total latency, because an I/O engine may spend time in submission.
        "--lat_percentiles=1".to_owned(),
        "--clat_percentiles=0".to_owned(),
        "--percentile_list=50:99:99.9".to_owned(),
    ];
    if let Some(reads) = job.reads_percent {
        args.push(format!("--rwmixread={reads}"));
    }
    if job.skewed {
        args.push("--random_distribution=zoned:90/10:10/90".to_owned());
    }
    if job.fsync_every > 0 {
        args.push(format!("--fsync={}", job.fsync_every));
    }
    match length {
        JobLength::Once => {}
        JobLength::Operations(count) => args.push(format!("--number_ios={count}")),
        JobLength::Until { seconds_max, .. } => {
            args.push("--time_based".to_owned());
            args.push(format!("--runtime={}ms", (seconds_max * 1e3).ceil()));
        }
    }
    args
}

/// Runs fio, interrupts it when `length` is reached, and returns its final report.
fn answer(mut fio: Command, length: JobLength) -> Result<Value> {
    fio.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = fio.spawn().map_err(Error::io("run fio"))?;
    let (Some(stdout), Some(mut stderr)) = (child.stdout.take(), child.stderr.take()) else {
        return Err(Error::Tool("fio: no pipes".to_owned()));
    };
    let errors = std::thread::spawn(move || {
        let mut text = String::new();
        // A read error only shortens the error message.
        let _ = stderr.read_to_string(&mut text);
        text
    });
    let (sender, lines) = sync_channel(LINES_WAITING);
    std::thread::spawn(move || {
        let lines = BufReader::new(stdout).lines().map_while(std::result::Result::ok);
        // The receiver is dropped after fio is killed.
        lines.take_while(|line| sender.send(line.clone()).is_ok()).for_each(drop);
    });
    let last = follow(&child, &lines, length);
    if last.is_err() {
        // This fails only if fio has already exited.
        let _ = child.kill();
    }
    let status = child.wait().map_err(Error::io("wait for fio"))?;
    let (last, errors) = (last?, errors.join().unwrap_or_default());
    match (status.code(), last) {
        (Some(0 | INTERRUPTED), Some(last)) if last["jobs"][0]["error"] == 0 => Ok(last),
        (_, last) => {
            let last = last.map(|last| last["jobs"][0]["error"].to_string());
            let last = last.unwrap_or_else(|| "nothing".to_owned());
            Err(Error::Tool(format!("{fio:?}: {status}\njob error: {last}\n{errors}")))
        }
    }
}

/// Reads fio's JSON reports, interrupts it once `length` is reached, and returns the last report.
fn follow(child: &Child, lines: &Receiver<String>, length: JobLength) -> Result<Option<Value>> {
    let mut deadline = match length {
        JobLength::Once | JobLength::Operations(_) => None,
        JobLength::Until { seconds_max, .. } => {
            Some(Instant::now() + Duration::from_secs_f64(seconds_max) + END_WITHIN)
        }
    };
    let (mut last, mut text, mut interrupted) = (None, String::new(), false);
    loop {
        let line = match deadline {
            None => lines.recv().ok(),
            Some(at) => {
                use std::sync::mpsc::RecvTimeoutError::{Disconnected, Timeout};
                match lines.recv_timeout(at.saturating_duration_since(Instant::now())) {
                    Ok(line) => Some(line),
                    Err(Disconnected) => None,
                    Err(Timeout) => return Err(Error::Server("fio gets no answer".to_owned())),
                }
            }
        };
        let Some(line) = line else { return Ok(last) };
        // A document's outer braces are in the first column. fio may print other text between
        // documents.
        if line == "{" {
            text.clear();
        }
        text.push_str(&line);
        if line != "}" {
            continue;
        }
        let document: Value = serde_json::from_str(&text)
            .map_err(|error| Error::Tool(format!("fio: {error} in:\n{text}")))?;
        if !interrupted && length.is_over(&document["jobs"][0]) {
            interrupted = true;
            deadline = Some(Instant::now() + END_WITHIN);
            // fio may have just exited.
            let _ = kill_process(Pid::from_child(child), Signal::INT);
        }
        last = Some(document);
    }
}

fn read(document: &Value, job: &Job) -> Result<Figures> {
    let measured = &document["jobs"][0];
    let bad = |what: &str| Error::Tool(format!("fio: no {what} in:\n{measured:#}"));
    let number = |value: &Value, what: &str| value.as_f64().ok_or_else(|| bad(what));
    let count = |value: &Value, what: &str| value.as_u64().ok_or_else(|| bad(what));
    let latency = |side: &Value| -> Result<Latency> {
        let us = |value: &Value| Ok(number(value, "latency")? / 1e3);
        let latency = &side["lat_ns"];
        let percentile = |name: &str| us(&latency["percentile"][name]);
        Ok(Latency {
            mean_us: us(&latency["mean"])?,
            p50_us: percentile("50.000000")?,
            p99_us: percentile("99.000000")?,
            p99_9_us: percentile("99.900000")?,
        })
    };
    let all = &measured["mixed"];
    let operations = count(&all["total_ios"], "count")?;
    if operations == 0 {
        return Err(bad("operation"));
    }
    Ok(Figures {
        seconds: number(&all["runtime"], "runtime")? / 1e3,
        operations,
        written_bytes: count(&measured["write"]["io_bytes"], "bytes")?,
        iops: number(&all["iops"], "rate")?,
        megabytes_per_s: number(&all["bw_bytes"], "rate")? / 1e6,
        latency: latency(all)?,
        flush: (job.fsync_every > 0).then(|| latency(&measured["sync"])).transpose()?,
        ..Figures::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job;

    fn document() -> Value {
        let lat =
            r#"{"mean":5000,"percentile":{"50.000000":4000,"99.000000":9000,"99.900000":9500}}"#;
        let text = format!(
            r#"{{"jobs":[{{"error":0,"write":{{"io_bytes":8192}},"sync":{{"lat_ns":{lat}}},
            "mixed":{{"runtime":2000,"iops":100.5,"bw_bytes":2000000,"total_ios":7,"lat_ns":{lat}}}}}]}}"#
        );
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn parses_a_fio_report() {
        let jobs = job::all();
        let flushes = jobs.iter().find(|job| job.fsync_every > 0).unwrap();
        let figures = read(&document(), flushes).unwrap();
        assert_eq!((figures.iops, figures.megabytes_per_s, figures.operations), (100.5, 2.0, 7));
        assert_eq!((figures.seconds, figures.written_bytes), (2.0, 8192));
        let latency = figures.latency;
        assert_eq!((latency.p50_us, latency.p99_us, latency.p99_9_us), (4.0, 9.0, 9.5));
        assert_eq!(figures.flush, Some(latency));
        assert!(read(&Value::Null, flushes).is_err());
        assert_eq!(read(&document(), &jobs[0]).unwrap().flush, None);
    }

    #[test]
    fn a_job_runs_until_its_minimum_time_and_bytes_are_reached() {
        let job = &document()["jobs"][0];
        let until = |seconds, written_bytes, seconds_max| JobLength::Until {
            seconds,
            written_bytes,
            seconds_max,
        };
        let length = |seconds, written_bytes| until(seconds, written_bytes, 9.0);
        assert!(length(2.0, 8192).is_over(job));
        assert!(!length(2.0, 8193).is_over(job));
        assert!(!length(3.0, 8192).is_over(job));
        // These jobs reach their time limit without an interruption.
        assert!(!until(2.0, 8192, 2.0).is_over(job));
        assert!(!JobLength::seconds(2.0).is_over(job));
    }

    #[test]
    fn connections_share_the_volume() {
        let jobs = job::all();
        let many = jobs.iter().find(|job| job.connections == 4).unwrap();
        let args = arguments(many, 1 << 20, JobLength::seconds(0.3));
        for arg in ["--size=262144", "--offset_increment=262144", "--numjobs=4", "--runtime=300ms"]
        {
            assert!(args.iter().any(|other| other == arg), "{arg} in {args:?}");
        }
    }
}
