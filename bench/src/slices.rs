//! Time-sliced comparisons for noisy machines.
//!
//! The speed of a shared disk or host changes within seconds, so runs that alternate every few
//! seconds are not comparable. Here, all servers and their fio clients start together. Each pair
//! runs for 100 ms in turn while the others are stopped, so a server's background work falls in its
//! own slices. Only rates are meaningful, because latencies include the pauses.

use crate::compare::VOLUME_STEP_BYTES;
use crate::figures::{fio, fio::JobLength, measure, middle, rest};
use crate::job::fill;
use crate::outcome::Job;
use crate::subject::{Layout, Subject, SubjectKind};
use holdfast_tests::{Error, Result};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// A slice is much longer than a request, but short enough that no lease expires during three other
/// slices.
const SLICE: Duration = Duration::from_millis(100);
/// The maximum number of servers. More could pause a server long enough for its leases to expire.
pub const SERVERS_MAX: usize = 4;
/// The time for requests in flight to finish after a client or server is stopped.
const DRAIN: Duration = Duration::from_millis(5);
/// The run fails if fio overruns by this much, which means that a server is not answering.
const END_WITHIN: Duration = Duration::from_secs(60);

/// What to run.
#[derive(Clone, Debug)]
pub struct SliceOptions {
    /// The servers to compare. Ratios are relative to the first.
    pub kinds: Vec<SubjectKind>,
    /// The fio jobs to run.
    pub jobs: Vec<Job>,
    /// The number of rounds.
    pub rounds: u32,
    /// The total length of each server's slices, for one job in one round.
    pub seconds: f64,
    /// Bytes that the jobs touch.
    pub area_bytes: u64,
    /// Further arguments for every Holdfast node.
    pub holdfast_args: Vec<String>,
}

/// The results of one job.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// The workload that was measured.
    pub job: Job,
    /// For each round, each server's operations per second of its own slices.
    pub rounds: Vec<Vec<f64>>,
}

impl Row {
    /// The median of a server's rates.
    #[must_use]
    pub fn iops(&self, server: usize) -> f64 {
        middle(self.rounds.iter().map(|round| round[server]).collect())
    }

    /// The minimum, median and maximum of a server's per-round ratios to the first server.
    #[must_use]
    pub fn ratios(&self, server: usize) -> [f64; 3] {
        let all = || self.rounds.iter().map(|round| round[server] / round[0]);
        [all().fold(f64::INFINITY, f64::min), middle(all().collect()), all().fold(0.0, f64::max)]
    }
}

/// Runs the jobs with data below `dir`, and tells `progress` of every step.
///
/// # Errors
/// When a server or fio fails.
pub fn run(dir: &Path, ask: &SliceOptions, progress: &mut dyn FnMut(&str)) -> Result<Vec<Row>> {
    let empty = |job: &Job| Row { job: job.clone(), rounds: Vec::new() };
    let mut rows: Vec<Row> = ask.jobs.iter().map(empty).collect();
    for rows in rows.chunk_by_mut(|one, next| one.job.volumes == next.job.volumes) {
        let (volumes, step) = (rows[0].job.volumes, VOLUME_STEP_BYTES);
        let volume_bytes = ask.area_bytes / u64::from(volumes) / step * step;
        let (stage, mut subjects) = (dir.join(volumes.to_string()), Vec::new());
        for kind in &ask.kinds {
            progress(&format!("{}: {volumes} of {} MiB", kind.id(), volume_bytes >> 20));
            let (dir, holdfast_args) = (stage.join(kind.dir()), ask.holdfast_args.clone());
            fs::create_dir_all(&dir).map_err(Error::io("make a directory for a server"))?;
            let subject = kind.start(&Layout { dir, volumes, volume_bytes, holdfast_args })?;
            measure(&*subject, &fill(volumes), volume_bytes, JobLength::Once, false)?;
            subjects.push(subject);
        }
        for round in 1..=ask.rounds {
            for row in rows.iter_mut() {
                let rates = in_slices(&stage, &subjects, &row.job, volume_bytes, ask.seconds)?;
                progress(&format!("round {round}: {:<40} {rates:>8.0?}", row.job.title));
                row.rounds.push(rates);
            }
        }
        drop(subjects);
        fs::remove_dir_all(&stage).map_err(Error::io("remove the servers' data"))?;
    }
    Ok(rows)
}

/// A server and its fio client. Dropping this resumes the server and kills fio.
struct SlicedServer {
    fio: Child,
    servers: Vec<Pid>,
    awake: Duration,
}

impl SlicedServer {
    fn has_ended(&mut self) -> Result<bool> {
        Ok(self.fio.try_wait().map_err(Error::io("wait for fio"))?.is_some())
    }

    fn signal_fio(&mut self, signal: Signal) -> Result<()> {
        // The pid of a reaped process may have been reused.
        if !self.has_ended()? {
            send(Pid::from_child(&self.fio), signal)?;
        }
        Ok(())
    }

    fn signal_servers(&self, signal: Signal) -> Result<()> {
        self.servers.iter().try_for_each(|server| send(*server, signal))
    }

    fn slice(&mut self) -> Result<()> {
        self.signal_servers(Signal::CONT)?;
        let began = Instant::now();
        self.signal_fio(Signal::CONT)?;
        sleep(SLICE);
        self.signal_fio(Signal::STOP)?;
        self.awake += began.elapsed();
        sleep(DRAIN);
        self.signal_servers(Signal::STOP)?;
        sleep(DRAIN);
        Ok(())
    }
}

impl Drop for SlicedServer {
    fn drop(&mut self) {
        // These calls fail only for processes that have exited.
        self.servers.iter().for_each(|server| drop(send(*server, Signal::CONT)));
        let _ = self.fio.kill();
        let _ = self.fio.wait();
    }
}

fn send(to: Pid, signal: Signal) -> Result<()> {
    kill_process(to, signal).map_err(|error| Error::io("signal a process")(error.into()))
}

/// Each server's rate while it ran.
fn in_slices(
    dir: &Path,
    subjects: &[Box<dyn Subject>],
    job: &Job,
    volume_bytes: u64,
    seconds: f64,
) -> Result<Vec<f64>> {
    // The duration is a whole number of cycles, so every fio gets the same number of slices.
    let cycles = (seconds / SLICE.as_secs_f64()).ceil();
    let length = (SLICE + 2 * DRAIN).mul_f64(cycles * subjects.len() as f64);
    let said = |nth: usize| dir.join(format!("fio-{nth}.json"));
    let mut turns = Vec::new();
    for (nth, subject) in subjects.iter().enumerate() {
        let pids = subject.processes()?.into_iter();
        let servers = pids.filter_map(|process| Pid::from_raw(process.id.cast_signed())).collect();
        let length = JobLength::seconds(length.as_secs_f64());
        let mut fio = fio::command(job, subject.volumes(), volume_bytes, length, &["--thread"]);
        let out = fs::File::create(said(nth)).map_err(Error::io("make a file for fio"))?;
        let fio = fio.stdin(Stdio::null()).stdout(out).spawn().map_err(Error::io("run fio"))?;
        let mut turn = SlicedServer { fio, servers, awake: Duration::ZERO };
        turn.signal_fio(Signal::STOP)?;
        turns.push(turn);
    }
    let (began, mut ended) = (Instant::now(), 0);
    while ended < turns.len() {
        if began.elapsed() > length + END_WITHIN {
            return Err(Error::Server("fio gets no answer".to_owned()));
        }
        ended = 0;
        for turn in &mut turns {
            turn.slice()?;
            ended += usize::from(turn.has_ended()?);
        }
    }
    let all = began.elapsed();
    let shares: Vec<f64> = turns.into_iter().map(|turn| turn.awake.div_duration_f64(all)).collect();
    subjects.iter().try_for_each(|subject| rest(&**subject, job.writes()))?;
    let rate = |(nth, share): (usize, f64)| {
        let text = fs::read_to_string(said(nth)).map_err(Error::io("read what fio said"))?;
        // fio's own rate is inaccurate, because it may notice its time limit a cycle late.
        Ok(fio::figures_in(&text, job)?.operations as f64 / (length.as_secs_f64() * share))
    };
    shares.into_iter().enumerate().map(rate).collect()
}
