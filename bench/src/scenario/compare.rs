//! Runs every job on every server, in rounds that alternate the order of the servers.

use super::{Options, Scenario, Table};
use crate::fio::{Figures, Job, Length, job};
use crate::install::PERF;
use crate::logs::log_bytes;
use crate::sampling::Sample;
use crate::subject::{Kind, RunningPeer, Subject, other_program};
use crate::syscalls;
use crate::work_dir::usable_bytes;
use holdfast_tests::{Error, Result, command, tools};
use std::collections::HashMap;
use std::path::Path;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "compare",
    about: "Run the same fio jobs on several servers; ratios are to the floor, or else to the first",
    options: "seconds=10 area=4GiB peers=holdfast-x3,floor,raw,qemu-nbd,quorum,ceph running jobs logged \
              snapshot_command seconds_max also_single no_install no_syscalls node_args",
    run,
};

/// The length of the separate runs that count system calls, because counting slows the server.
const COUNT_S: f64 = 2.0;
const SMOKE_REQUESTS: u64 = 200;

type Metric = fn(&Figures, &Sample) -> f64;
const METRICS: [(&str, Metric); 9] = [
    ("IOPS", |fio, _| fio.iops()),
    ("MB/s", |fio, _| fio.megabytes_per_s()),
    ("p50 µs", |fio, _| fio.latency_us("mixed", 50.0)),
    ("p99 µs", |fio, _| fio.latency_us("mixed", 99.0)),
    ("p99.9 µs", |fio, _| fio.latency_us("mixed", 99.9)),
    ("flush p99 µs", |fio, _| fio.latency_us("sync", 99.0)),
    ("CPU µs", |fio, used| used.cpu_s * 1e6 / fio.requests()),
    ("bytes per byte", |fio, used| used.written_bytes / fio.written_bytes()),
    ("peak MiB", |_, used| used.peak_mib),
];

/// The results so far. A server's failure does not stop the measurement of the others.
#[derive(Default)]
struct Results {
    rounds: HashMap<(&'static str, String, u32), (Figures, Sample)>,
    syscalls: Vec<(&'static str, String, f64)>,
    /// Why system calls cannot be counted.
    uncounted: Option<Error>,
    failures: Vec<String>,
}

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let (jobs, install) = (job::select(&options.jobs, options.smoke)?, !options.no_install);
    let (mut kinds, mut results) = (Vec::new(), Results::default());
    for kind in &options.peers {
        match kind.needs().iter().try_for_each(|needs| needs.ensure(install)) {
            Ok(()) => kinds.push(*kind),
            Err(error) => table.notes.push(format!("{} was not measured: {error}", kind.id())),
        }
    }
    kinds.sort_by_key(|kind| *kind != Kind::Floor);
    results.uncounted = if options.no_syscalls { None } else { PERF.ensure(install).err() };
    let copies = 1 + u64::from(jobs.iter().any(|(_, job)| job.after_snapshot));
    let space =
        |kind: Kind| kind.space_bytes(copies * options.area.0, log_bytes(&options.node_args));
    let groups = divide(&kinds, space, usable_bytes(dir)?)?;
    if kinds.contains(&Kind::HoldfastOther) {
        let version = tools::succeed(&mut command!(other_program()?, "--version"))?;
        table.notes.push(format!("{} is {}.", Kind::HoldfastOther.id(), version.trim()));
    }
    // A snapshot would slow the later rounds of other jobs down.
    let volumes = |job: Job| (job.volumes, job.after_snapshot);
    // The running peers need no space here, and join the first group, to which the ratios refer.
    let mut running = &options.running[..];
    for group in &groups {
        if groups.len() > 1 {
            let ids: Vec<_> = group.iter().map(|kind| kind.id()).collect();
            table.notes.push(format!("These ran apart from the others: {}.", ids.join(", ")));
        }
        for jobs in jobs.chunk_by(|a, b| volumes(a.1) == volumes(b.1)) {
            results.measure(options, dir, group, running, jobs);
        }
        running = &[];
    }
    let names = options.running.iter().map(|peer| peer.name.clone());
    let columns: Vec<_> = kinds.iter().map(|kind| kind.id()).chain(names).collect();
    for (unit, metric) in METRICS {
        for (name, _) in &jobs {
            for round in 0..options.rounds {
                let all = columns.iter().map(|id| results.rounds.get(&(*name, id.clone(), round)));
                let busy = all.clone().flatten().map(|(fio, _)| fio.busy_percent);
                table.set_busy(busy.fold(f64::NAN, f64::max));
                let values = all.map(|it| it.map_or(f64::NAN, |(fio, used)| metric(fio, used)));
                table.compare(&format!("{name}, {unit}"), &columns, &values.collect::<Vec<_>>());
            }
        }
    }
    // A count does not depend on the speed of the machine.
    table.meter = None;
    for (name, column, calls) in results.syscalls {
        table.record(&format!("{name}, system calls"), &column, calls);
    }
    table.notes.extend(results.uncounted.map(|why| format!("System calls are missing: {why}")));
    if results.failures.is_empty() { Ok(()) } else { Err(Error::Tool(results.failures.join("\n"))) }
}

impl Results {
    /// Runs jobs that have the same number of volumes on new instances of the servers.
    fn measure(
        &mut self,
        options: &Options,
        dir: &Path,
        kinds: &[Kind],
        running: &[RunningPeer],
        jobs: &[(&'static str, Job)],
    ) {
        let (volumes, mut subjects) = (jobs[0].1.volumes, Vec::new());
        for &kind in kinds {
            match Subject::start(kind, dir, volumes, options.area.0, &options.node_args) {
                Ok(subject) => subjects.push(subject),
                Err(error) => self.failures.push(format!("{}: {error}", kind.id())),
            }
        }
        for peer in running.iter().filter(|_| volumes == 1) {
            match Subject::of_running(peer, dir, options.area.0) {
                Ok(subject) => subjects.push(subject),
                Err(error) => self.failures.push(format!("{}: {error}", peer.name)),
            }
        }
        for round in 0..options.rounds {
            for &(name, job) in jobs {
                for subject in &subjects {
                    let step = format!("round {}, {name}, {}", round + 1, subject.name);
                    let ready = match job.after_snapshot {
                        true => subject.replace_snapshot(options.snapshot_command.as_deref()),
                        false => Ok(()),
                    };
                    match ready.and_then(|()| subject.measure(job, length(options, job))) {
                        Ok(measured) => {
                            eprintln!("{step}: {:.0} IOPS", measured.0.iops());
                            self.rounds.insert((name, subject.name.clone(), round), measured);
                        }
                        Err(error) => self.failures.push(format!("{step}: {error}")),
                    }
                }
            }
            subjects.reverse();
        }
        // A smoke run counts only for reads, which leave no background work to wait for.
        for &(name, job) in jobs.iter().filter(|(_, job)| !(options.smoke && job.writes())) {
            for subject in
                subjects.iter().filter(|it| !matches!(it.kind, Kind::Raw | Kind::Running))
            {
                if options.no_syscalls || self.uncounted.is_some() {
                    return;
                }
                let load = || subject.measure(job, Length::Seconds(COUNT_S.min(options.seconds)));
                match subject.processes().and_then(|all| syscalls::count(&all, load)) {
                    Ok(((fio, _), n)) => {
                        self.syscalls.push((name, subject.name.clone(), n / fio.requests()))
                    }
                    Err(error) => self.uncounted = Some(error),
                }
            }
        }
    }
}

fn length(options: &Options, job: Job) -> Length {
    let (bytes, seconds) = (options.logged.as_u64(), options.seconds);
    if options.smoke {
        Length::Requests(SMOKE_REQUESTS)
    } else if job.writes() && bytes > 0 {
        Length::Written { bytes, seconds, seconds_max: options.seconds_max.max(seconds) }
    } else {
        Length::Seconds(seconds)
    }
}

/// Divides the servers into groups that fit on the disk together.
fn divide(kinds: &[Kind], space: impl Fn(Kind) -> u64, usable: u64) -> Result<Vec<Vec<Kind>>> {
    let mut groups: Vec<Vec<Kind>> = Vec::new();
    for &kind in kinds {
        if space(kind) > usable {
            let (id, mib) = (kind.id(), space(kind) >> 20);
            return Err(Error::Tool(format!("{id} needs {mib} MiB; change --area or --dir")));
        }
        let fits = |group: &&mut Vec<Kind>| {
            group.iter().copied().chain([kind]).map(&space).sum::<u64>() <= usable
        };
        match groups.iter_mut().find(fits) {
            Some(group) => group.push(kind),
            None => groups.push(vec![kind]),
        }
    }
    if groups.is_empty() { Err(Error::Tool("no server can run".to_owned())) } else { Ok(groups) }
}

#[cfg(test)]
mod tests {
    use super::Kind::{Ceph, Floor, Quorum, Raw};
    use super::*;

    #[test]
    fn servers_take_turns_if_they_fit_together() {
        let groups = |usable| divide(&[Floor, Quorum, Ceph, Raw], Kind::copies, usable);
        assert_eq!(groups(99).unwrap(), [vec![Floor, Quorum, Ceph, Raw]]);
        assert_eq!(groups(4).unwrap(), [vec![Floor, Raw], vec![Quorum], vec![Ceph]]);
        assert!(groups(2).unwrap_err().to_string().contains("floor needs"));
    }
}
