//! Runs every job on every server, in rounds that alternate the order of the servers.

use crate::figures::fio::JobLength;
use crate::figures::{measure, median};
use crate::groups::{Group, alone, divide};
use crate::install::PERF;
use crate::job::fill;
use crate::machine::describe;
use crate::outcome::{Block, Column, Figures, Job, JobOutcome, JobResult, Machine, Outcome, Plan};
use crate::subject::{Layout, Subject, SubjectKind, holdfast};
use holdfast_tests::{Error, Result};
use std::fs;
use std::path::{Path, PathBuf};

/// The duration of the separate runs that count system calls.
const COUNT_S: f64 = 2.0;
/// Volume sizes are rounded down to a multiple of this.
pub(crate) const VOLUME_STEP_BYTES: u64 = 4 << 20;

/// When system calls are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyscallCounting {
    /// In a short run after the rounds, so that counting does not affect the other figures.
    Apart,
    /// During the timed rounds.
    Meanwhile,
    /// Not at all.
    Never,
}

/// What to compare.
#[derive(Clone, Debug)]
pub struct CompareOptions {
    /// The rounds, durations and working set size.
    pub plan: Plan,
    /// The systems to compare.
    pub kinds: Vec<SubjectKind>,
    /// The fio jobs to run on each.
    pub jobs: Vec<Job>,
    /// When system calls are counted.
    pub syscalls: SyscallCounting,
    /// Whether to run one server at a time, even if the disk has space for all.
    pub alone: bool,
    /// Whether to install what is missing.
    pub install: bool,
}

/// Runs the comparison and reports each step to `progress`. The data goes in `dir`, which must be
/// empty and is emptied afterwards.
///
/// A server's failure is recorded in the outcome and does not stop the run.
///
/// # Errors
/// There is too little free space, or files cannot be created or removed.
pub fn compare(
    dir: &Path,
    choice: &CompareOptions,
    progress: &mut dyn FnMut(&str),
) -> Result<Outcome> {
    let area_bytes = choice.plan.area_bytes;
    let mut absent = Vec::new();
    let mut present = Vec::new();
    if choice.syscalls != SyscallCounting::Never
        && let Err(reason) = PERF.ensure(choice.install, progress)
    {
        progress(&format!("system calls will not be counted: {reason}"));
    }
    for kind in &choice.kinds {
        let mut needs = kind.needs().iter();
        match needs.try_for_each(|needs| needs.ensure(choice.install, progress)) {
            Ok(()) => present.push(*kind),
            Err(reason) => absent.push(Column { absent: Some(reason), ..kind.column() }),
        }
    }
    let log_bytes = holdfast::log_bytes(&choice.plan.holdfast_args);
    let groups = match choice.alone {
        true => alone(&present),
        false => divide(&present, area_bytes, log_bytes, free_bytes(dir)?).map_err(Error::Tool)?,
    };
    let machine = describe(dir)?;
    let mut blocks = Vec::new();
    for group in groups {
        blocks.push(Run { dir, choice, machine: &machine, progress }.block(group)?);
    }
    match blocks.first_mut() {
        Some(block) => block.columns.extend(absent),
        None => return Err(Error::Tool("nobody is there to be measured".to_owned())),
    }
    Ok(Outcome { machine, plan: choice.plan.clone(), blocks, sustained: Vec::new(), scale: None })
}

/// Returns the free space on the file system of `dir`.
///
/// # Errors
/// `statvfs` fails.
pub(crate) fn free_bytes(dir: &Path) -> Result<u64> {
    let free = rustix::fs::statvfs(dir);
    let free = free.map_err(|error| Error::io("look for room")(error.into()))?;
    Ok(free.f_bavail * free.f_frsize)
}

struct Run<'a> {
    dir: &'a Path,
    choice: &'a CompareOptions,
    machine: &'a Machine,
    progress: &'a mut dyn FnMut(&str),
}

/// One server's results so far, indexed by job.
struct ServerResults {
    kind: SubjectKind,
    column: Column,
    results: Vec<JobResult>,
    syscalls: Vec<Option<f64>>,
}

impl ServerResults {
    fn new(kind: SubjectKind, jobs: &[Job], machine: &Machine) -> ServerResults {
        let column = Column { version: kind.version(machine), ..kind.column() };
        let result = JobResult {
            column: column.id.clone(),
            median: None,
            samples: Vec::new(),
            failed: None,
            ratio_to_qemu_nbd: None,
            ratio_to_floor: None,
        };
        let results = vec![result; jobs.len()];
        ServerResults { kind, column, results, syscalls: vec![None; jobs.len()] }
    }

    fn fail(&mut self, job: usize, error: &Error) {
        self.results[job].failed.get_or_insert_with(|| error.to_string());
    }

    /// Computes the medians. A server without any successful job is marked as absent.
    fn close(&mut self) {
        for (result, syscalls) in self.results.iter_mut().zip(&self.syscalls) {
            result.median = median(&result.samples);
            if let Some(median) = &mut result.median {
                median.syscalls_per_op = median.syscalls_per_op.or(*syscalls);
            }
        }
        if self.results.iter().all(|result| result.median.is_none()) {
            self.column.absent = self.results.iter().find_map(|result| result.failed.clone());
        }
    }
}

impl Run<'_> {
    fn block(&mut self, group: Group) -> Result<Block> {
        let jobs = &self.choice.jobs;
        let mut entries: Vec<ServerResults> =
            group.kinds.iter().map(|kind| ServerResults::new(*kind, jobs, self.machine)).collect();
        if group.interleaved {
            self.all_jobs(&mut entries)?;
        } else {
            for entry in &mut entries {
                self.all_jobs(std::slice::from_mut(entry))?;
            }
        }
        entries.iter_mut().for_each(ServerResults::close);
        let outcome = |(index, job): (usize, &Job)| {
            let there = entries.iter().filter(|entry| entry.column.absent.is_none());
            let results = there.map(|entry| entry.results[index].clone()).collect();
            JobOutcome::new(job.clone(), results)
        };
        let jobs = jobs.iter().enumerate().map(outcome).collect();
        let columns = entries.into_iter().map(|entry| entry.column).collect();
        Ok(Block { title: group.title, interleaved: group.interleaved, columns, jobs })
    }

    /// Runs the jobs grouped by their number of volumes, with new storage for each group.
    fn all_jobs(&mut self, entries: &mut [ServerResults]) -> Result<()> {
        let mut volumes: Vec<u32> = self.choice.jobs.iter().map(|job| job.volumes).collect();
        volumes.sort_unstable();
        volumes.dedup();
        volumes.into_iter().try_for_each(|volumes| self.stage(entries, volumes))
    }

    /// Starts the servers with this number of volumes, and runs the matching jobs.
    fn stage(&mut self, entries: &mut [ServerResults], volumes: u32) -> Result<()> {
        let jobs = self.choice.jobs.iter().enumerate();
        let jobs: Vec<(usize, &Job)> = jobs.filter(|(_, job)| job.volumes == volumes).collect();
        let step = VOLUME_STEP_BYTES;
        let volume_bytes = self.choice.plan.area_bytes / u64::from(volumes) / step * step;
        let mut running: Vec<(&mut ServerResults, Box<dyn Subject>)> = Vec::new();
        for entry in entries {
            match self.start(entry.kind, volumes, volume_bytes) {
                Ok(subject) => running.push((entry, subject)),
                Err(error) => {
                    (self.progress)(&format!("{}: {error}", entry.kind.id()));
                    jobs.iter().for_each(|(index, _)| entry.fail(*index, &error));
                }
            }
        }
        for round in 0..self.choice.plan.rounds {
            for (index, job) in &jobs {
                // Reverse the order of the servers in every other round.
                let turns = running.iter_mut();
                let turns: Vec<_> =
                    if round % 2 == 0 { turns.collect() } else { turns.rev().collect() };
                for (entry, subject) in turns {
                    let length = self.length(job);
                    let counts = self.choice.syscalls == SyscallCounting::Meanwhile;
                    let heading = format!("round {}: {}", round + 1, job.title);
                    match measure(&**subject, job, volume_bytes, length, counts) {
                        Ok((figures, why_not)) => {
                            self.tell(&heading, entry.kind, &figures);
                            entry.results[*index].samples.push(figures);
                            entry.column.no_syscalls = why_not;
                        }
                        Err(error) => {
                            (self.progress)(&format!("{heading} {}: {error}", entry.kind.id()));
                            entry.fail(*index, &error);
                        }
                    }
                }
            }
        }
        if self.choice.syscalls == SyscallCounting::Apart {
            (self.progress)("counting system calls");
            let length = JobLength::seconds(COUNT_S.min(self.choice.plan.seconds));
            for (index, job) in &jobs {
                for (entry, subject) in &mut running {
                    if entry.column.no_syscalls.is_some() {
                        continue;
                    }
                    match measure(&**subject, job, volume_bytes, length, true) {
                        Ok((figures, why_not)) => {
                            entry.syscalls[*index] = figures.syscalls_per_op;
                            entry.column.no_syscalls = why_not;
                        }
                        Err(error) => entry.column.no_syscalls = Some(error.to_string()),
                    }
                }
            }
        }
        // Stop all servers before removing a directory, because two may share one.
        let ended: Vec<SubjectKind> = running.into_iter().map(|(entry, _)| entry.kind).collect();
        ended.into_iter().try_for_each(|kind| remove(&self.dir_of(kind)))
    }

    fn dir_of(&self, kind: SubjectKind) -> PathBuf {
        self.dir.join(kind.dir())
    }

    /// Starts a server and fills its volumes.
    fn start(
        &mut self,
        kind: SubjectKind,
        volumes: u32,
        volume_bytes: u64,
    ) -> Result<Box<dyn Subject>> {
        let dir = self.dir_of(kind);
        (self.progress)(&format!("{}: {volumes} of {} MiB", kind.id(), volume_bytes >> 20));
        fs::create_dir_all(&dir).map_err(Error::io("make a directory for a server"))?;
        let holdfast_args = self.choice.plan.holdfast_args.clone();
        let subject = kind.start(&Layout { dir, volumes, volume_bytes, holdfast_args })?;
        measure(&*subject, &fill(volumes), volume_bytes, JobLength::Once, false)?;
        Ok(subject)
    }

    fn length(&self, job: &Job) -> JobLength {
        let plan = &self.choice.plan;
        if let Some(count) = job.operations.or(plan.operations) {
            return JobLength::Operations(count);
        }
        match if job.writes() { plan.logged_bytes } else { 0 } {
            0 => JobLength::seconds(plan.seconds),
            written_bytes => JobLength::Until {
                seconds: plan.seconds,
                written_bytes,
                seconds_max: plan.seconds_max.max(plan.seconds),
            },
        }
    }

    fn tell(&mut self, heading: &str, kind: SubjectKind, figures: &Figures) {
        (self.progress)(&format!(
            "{heading:<48} {:<18} {:>8.0} IOPS {:>8.1} MB/s in {:>5.1} s",
            kind.id(),
            figures.iops,
            figures.megabytes_per_s,
            figures.seconds
        ));
    }
}

fn remove(dir: &Path) -> Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::io(format!("remove {}", dir.display()))(error))
        }
        _ => Ok(()),
    }
}
