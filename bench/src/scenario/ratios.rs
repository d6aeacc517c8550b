//! Time-sliced comparisons for noisy machines.
//!
//! The speed of a shared disk or host changes within seconds, so runs that alternate every few
//! seconds are not comparable. Here, all servers and their fio clients start together. Each pair
//! runs for 100 ms in turn while the others are stopped, so a server's background work falls in its
//! own slices. Only rates are meaningful, because latencies include the pauses.

use super::{Options, Scenario, Table};
use crate::fio::{Fio, Job, Length, job};
use crate::sampling::Process;
use crate::subject::Subject;
use holdfast_tests::{Error, Result};
use rustix::process::{Pid, Signal, kill_process};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "ratios",
    about: "Compare the rates of two to four servers in slices of 0.1 s, on a noisy machine",
    options: "area=4GiB peers=floor,holdfast-x3 jobs node_args",
    run,
};

const SLICE: Duration = Duration::from_millis(100);
/// More servers could pause one long enough for its leases to expire.
const SERVERS_MAX: usize = 4;
/// The time for requests in flight to finish after a client or server is stopped.
const DRAIN: Duration = Duration::from_millis(5);

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let Options { peers, area, node_args, .. } = options;
    if !(2..=SERVERS_MAX).contains(&peers.len()) {
        return Err(Error::Tool(format!("--peers needs 2 to {SERVERS_MAX} different servers")));
    }
    let columns: Vec<_> = peers.iter().map(|kind| kind.id()).collect();
    let jobs = job::select(&options.jobs, options.smoke)?;
    if let Some((name, _)) = jobs.iter().find(|(_, job)| job.after_snapshot) {
        return Err(Error::Tool(format!("ratios takes no snapshots; run {name} with compare")));
    }
    for jobs in jobs.chunk_by(|a, b| a.1.volumes == b.1.volumes) {
        let start = |kind| Subject::start(kind, dir, jobs[0].1.volumes, area.0, node_args);
        let subjects = peers.iter().copied().map(start).collect::<Result<Vec<_>>>()?;
        for (name, job) in (0..options.rounds).flat_map(|_| jobs) {
            let rates = in_slices(&subjects, *job, options.seconds)?;
            table.compare(&format!("{name}, IOPS"), &columns, &rates);
            subjects.iter().try_for_each(Subject::settle)?;
        }
    }
    Ok(())
}

/// A server's processes, which are resumed when this is dropped.
struct Pausable(Vec<Process>);

impl Pausable {
    fn signal(&self, signal: Signal) {
        for pid in self.0.iter().filter_map(|process| Pid::from_raw(process.id.cast_signed())) {
            // This fails only if the server has exited, which fio reports.
            let _ = kill_process(pid, signal);
        }
    }
}

impl Drop for Pausable {
    fn drop(&mut self) {
        self.signal(Signal::CONT);
    }
}

/// Returns each server's rate while it ran.
fn in_slices(subjects: &[Subject], job: Job, seconds: f64) -> Result<Vec<f64>> {
    // The duration is a whole number of cycles, so every fio gets the same number of slices.
    let slices = (seconds / SLICE.as_secs_f64()).ceil() * subjects.len() as f64;
    let (length_s, mut turns) = ((SLICE + 2 * DRAIN).as_secs_f64() * slices, Vec::new());
    for subject in subjects {
        let server = Pausable(subject.processes()?);
        let mut fio = Fio::start(job, &subject.volumes, Length::Seconds(length_s))?;
        fio.signal(Signal::STOP)?;
        turns.push((server, fio, Duration::ZERO));
    }
    let (began, mut running) = (Instant::now(), true);
    while std::mem::take(&mut running) {
        for (server, fio, awake) in &mut turns {
            server.signal(Signal::CONT);
            let resumed = Instant::now();
            fio.signal(Signal::CONT)?;
            sleep(SLICE);
            fio.signal(Signal::STOP)?;
            *awake += resumed.elapsed();
            sleep(DRAIN);
            server.signal(Signal::STOP);
            sleep(DRAIN);
            running |= !fio.has_ended()?;
        }
    }
    let all = began.elapsed();
    // fio's own rate is inaccurate, because it may notice its time limit a cycle late.
    let rate = |(_, fio, awake): (_, Fio, Duration)| {
        Ok(fio.wait()?.requests() / (length_s * awake.div_duration_f64(all)))
    };
    turns.into_iter().map(rate).collect()
}
