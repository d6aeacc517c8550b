//! Runs fio's NBD engine on a volume's export, and reads its JSON reports.

use crate::{failure::Failure, progress::Progress, shell};
use holdfast_device::Source;
use holdfast_io::net::Address;
use holdfast_node::uri;
use serde::Serialize;
use serde_json::Value;
use std::{
    io,
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader},
    process::Command,
    time::timeout,
};

pub(super) const REQUEST_BYTES_MAX: u64 = 1 << 20;
/// A job that completes no request for this long fails. A failover takes far less.
const STALL_MAX: Duration = Duration::from_secs(60);

pub(super) struct Job {
    pub(super) name: &'static str,
    /// The value of fio's `--rw`.
    pattern: &'static str,
    request: &'static str,
    /// The queue depth of each connection. A job of depth 1 measures latency, on one connection.
    pub(super) depth: u8,
}

pub(super) static FILL: Job = Job { name: "fill", pattern: "write", request: "1m", depth: 8 };
/// The reads come first, so that they do not compete with applying the random writes.
pub(super) static JOBS: [Job; 6] = [
    Job { name: "4k-randread-qd1", pattern: "randread", request: "4k", depth: 1 },
    Job { name: "4k-randread-qd32", pattern: "randread", request: "4k", depth: 32 },
    Job { name: "1m-read-qd8", pattern: "read", request: "1m", depth: 8 },
    Job { name: "1m-write-qd8", pattern: "write", request: "1m", depth: 8 },
    Job { name: "4k-randwrite-qd1", pattern: "randwrite", request: "4k", depth: 1 },
    Job { name: "4k-randwrite-qd32", pattern: "randwrite", request: "4k", depth: 32 },
];

#[derive(Debug, Default, Serialize)]
pub(super) struct Figures {
    pub(super) iops: f64,
    pub(super) bytes_per_s: u64,
    pub(super) mean_us: f64,
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
    bytes: u64,
}

impl Figures {
    /// Returns `None` for a report without a completed request, which has no percentiles.
    fn parse(report: &str, job: &Job) -> Option<Self> {
        let report: Value = serde_json::from_str(report).ok()?;
        let side = &report["jobs"][0][job.pattern.trim_start_matches("rand")];
        let micros = |path: &str| Some(side["lat_ns"].pointer(path)?.as_f64()? / 1000.0);
        Some(Self {
            iops: side["iops"].as_f64()?,
            bytes_per_s: side["bw_bytes"].as_u64()?,
            mean_us: micros("/mean")?,
            p50_us: micros("/percentile/50.000000")?,
            p99_us: micros("/percentile/99.000000")?,
            bytes: side["io_bytes"].as_u64()?,
        })
    }
}

pub(super) async fn check_installed() -> Result<(), String> {
    let cause = match Command::new("fio").arg("--enghelp=nbd").output().await {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(_) => "this fio has no NBD engine".to_owned(),
        Err(error) => format!("cannot run fio: {error}"),
    };
    Err(format!("{cause}; install the package fio, and on Fedora or RHEL also fio-engine-nbd"))
}

/// The target of all jobs.
pub(super) struct Fio {
    pub(super) source: Source,
    pub(super) size_bytes: u64,
    pub(super) connections: u8,
}

impl Fio {
    fn socket(&self) -> Option<&Path> {
        self.source.address.strip_prefix("unix:").map(Path::new)
    }

    /// Each connection gets its own part of the volume. Without a runtime, the job makes one pass.
    fn arguments(&self, job: &Job, runtime_s: Option<u32>, socket: Option<&Path>) -> Vec<String> {
        // The benchmark has no client certificate.
        let (plain, export) = (uri::TlsPolicy::default(), self.source.export());
        let uri = match socket {
            Some(socket) => plain.export(&Address::Unix(socket.into()), &export),
            None => plain.advertised_export(&self.source.address, &export).unwrap_or_default(),
        };
        let Job { name, pattern, request, depth } = job;
        let all = u64::from(self.connections);
        let part_bytes = self.size_bytes / all / REQUEST_BYTES_MAX * REQUEST_BYTES_MAX;
        let mut line = format!(
            "--name={name} --ioengine=nbd --uri={uri} --rw={pattern} --bs={request} --iodepth={depth}"
        );
        line += &if *depth == 1 || all == 1 {
            format!(" --size={}", part_bytes * all)
        } else {
            format!(" --size={part_bytes} --offset_increment={part_bytes} --numjobs={all}")
        };
        line.extend(runtime_s.map(|it| format!(" --time_based --runtime={it}")));
        // Threads end with fio when it is killed, whereas its child processes would not.
        line += " --thread --group_reporting --lat_percentiles=1";
        line.split(' ').map(str::to_owned).collect()
    }

    pub(super) fn command_line(&self, job: &Job, runtime_s: u32) -> String {
        let arguments = self.arguments(job, Some(runtime_s), self.socket());
        arguments.iter().fold("fio".to_owned(), |line, it| line + " " + &shell::word(it))
    }

    /// Runs a job and shows its progress. Dropping the future kills fio.
    pub(super) async fn run(&self, job: &Job, runtime_s: Option<u32>) -> Result<Figures, Failure> {
        let failed = |cause: io::Error| format!("the fio job {} failed: {cause}", job.name);
        let mut command = Command::new("fio");
        // The full path may be longer than a socket address can be.
        if let Some(dir) = self.socket().and_then(Path::parent) {
            command.current_dir(dir);
        }
        let socket = self.socket().and_then(Path::file_name).map(Path::new);
        command.args(["--output-format=json", "--status-interval=1", "--eta=never"]);
        command.args(self.arguments(job, runtime_s, socket));
        // Ctrl-C must not reach fio, which would report its shortened job as a success.
        command.process_group(0).kill_on_drop(true);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(failed)?;
        let (Some(stdout), Some(mut stderr)) = (child.stdout.take(), child.stderr.take()) else {
            unreachable!("both streams are piped")
        };
        let (progress, started, mut errors) = (Progress::new(job.name), Instant::now(), Vec::new());
        let show = |bytes: u64| {
            progress.set(match runtime_s {
                Some(runtime_s) => 100.0 * started.elapsed().as_secs_f64() / f64::from(runtime_s),
                None => 100.0 * bytes as f64 / self.size_bytes as f64,
            });
        };
        let (figures, _, status) = tokio::try_join!(
            last_report(stdout, job, STALL_MAX, show),
            stderr.read_to_end(&mut errors),
            child.wait()
        )
        .map_err(failed)?;
        if status.success() && figures.bytes > 0 {
            return Ok(figures);
        }
        let errors = String::from_utf8_lossy(&errors);
        let cause = errors.lines().next().unwrap_or("it reported no result");
        Err(failed(io::Error::other(format!("{cause} ({status})"))).into())
    }
}

/// Follows the cumulative reports that fio prints among other lines, until its output ends.
async fn last_report(
    output: impl AsyncRead + Unpin,
    job: &Job,
    stall_max: Duration,
    show: impl Fn(u64),
) -> io::Result<Figures> {
    let mut lines = BufReader::new(output).lines();
    let (mut report, mut last, mut advanced) = (String::new(), Figures::default(), Instant::now());
    loop {
        let next = timeout(stall_max.saturating_sub(advanced.elapsed()), lines.next_line()).await;
        let Ok(next) = next else {
            let seconds = stall_max.as_secs();
            let cause = format!("no request completed for {seconds} s; see `holdfast explain`");
            return Err(io::Error::other(cause));
        };
        let Some(line) = next? else { return Ok(last) };
        if line == "{" {
            report.clear();
        }
        report += &line;
        if line == "}"
            && let Some(figures) = Figures::parse(&report, job)
        {
            if figures.bytes > last.bytes {
                advanced = Instant::now();
            }
            show(figures.bytes);
            last = figures;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_job_without_progress_fails() {
        let (_open, output) = tokio::io::duplex(1);
        let stalled = last_report(output, &FILL, Duration::from_millis(10), drop).await;
        assert!(stalled.unwrap_err().to_string().contains("no request completed"));
    }
}
