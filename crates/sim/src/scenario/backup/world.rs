//! The state that all tasks of a run share, and the lifecycle of its processes.

use super::{
    bucket::Objects,
    executor::{Executor, Process, WORLD, lock},
    faults::Ambush,
    model::{History, Layout},
    primary::{self, Tap},
    restore, standby, store,
    uploader::{self, Job},
    volume::{Engine, Role, Volume},
};
use crate::{
    counters::Counts,
    invariants::{Invariant, Violation},
    rng::SimRng,
};
use futures_util::future::BoxFuture;
use holdfast_backup::{Host, Repository};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Deref,
    sync::{Arc, Mutex},
    time::Duration,
};

/// The nodes over which processes are spread. Each has its own clock.
pub(super) const NODES: u64 = 3;

/// The parameters that are drawn once from the seed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Params {
    pub(super) layout: Layout,
    pub(super) keep_ms: u64,
    pub(super) grace_ms: u64,
    /// The shipper's buffer.
    pub(super) buffer_bytes: u64,
    /// The percentage of requests that fail. The next two fields are the percentages of store
    /// requests and of volume requests that can take seconds.
    pub(super) failure_percent: u32,
    pub(super) slow_store_percent: u32,
    pub(super) slow_volume_percent: u32,
}

impl Params {
    fn draw(rng: &mut SimRng) -> Self {
        let mut pick = |choices: [u64; 4]| choices[rng.within(0..4) as usize];
        Self {
            layout: Layout::new(pick([4, 4, 7, 1024])),
            keep_ms: pick([5_000, 20_000, 60_000, 3_600_000]),
            grace_ms: pick([0, 0, 3_000, 20_000]),
            buffer_bytes: pick([64 << 10, 256 << 10, 1 << 20, 64 << 20]),
            failure_percent: pick([0, 1, 3, 8]) as u32,
            slow_store_percent: pick([0, 1, 3, 8]) as u32,
            slow_volume_percent: pick([0, 5, 15, 40]) as u32,
        }
    }
}

/// What a process does. The numbers index [`World::volumes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessKind {
    Engine(usize),
    Uploader(usize),
    Collector,
    /// An engine or an uploader that has a successor, but still runs.
    Replaced,
}

#[derive(Default)]
pub(super) struct World {
    pub(super) objects: Objects,
    /// The volumes of the two clusters, followed by restored ones.
    pub(super) volumes: Vec<Volume>,
    /// One history for each time that a volume became the repository's owner.
    pub(super) histories: Vec<History>,
    /// Every backup that was ever started, by id.
    pub(super) jobs: BTreeMap<u64, Job>,
    pub(super) processes: BTreeMap<Process, ProcessKind>,
    pub(super) taps: BTreeMap<Process, Tap>,
    /// The objects that each verified backup consists of, by its id and completion time.
    pub(super) verified: BTreeMap<(u64, u64), BTreeSet<String>>,
    pub(super) ambush: Option<Ambush>,
    /// The time until which the requests of each process are stalled.
    pub(super) stalled: BTreeMap<Process, u64>,
    pub(super) outage_until_ms: u64,
    pub(super) full_until_ms: u64,
    pub(super) clock_offsets_ms: [i64; NODES as usize],
    /// The largest error that any clock has had.
    pub(super) skew_ms: u64,
    /// Whether faults have ended, and whether clients have stopped too.
    pub(super) quiescent: bool,
    pub(super) idle: bool,
}

#[derive(Default)]
pub(super) struct Report {
    pub(super) counts: Counts,
    /// Events that are buffered for the trace, which is not `Send`.
    pub(super) notes: Vec<String>,
    pub(super) outcome: Option<Result<(), Violation>>,
}

/// A handle on a run. The traits of `holdfast_backup` require `Send`, but only one thread uses it.
#[derive(Clone)]
pub(super) struct Sim {
    pub(super) params: Params,
    executor: Arc<Executor>,
    world: Arc<Mutex<World>>,
    pub(super) report: Arc<Mutex<Report>>,
}

impl Deref for Sim {
    type Target = Executor;

    fn deref(&self) -> &Executor {
        &self.executor
    }
}

impl Sim {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            params: Params::draw(&mut SimRng::of(seed, "backup parameters")),
            executor: Arc::new(Executor::new(SimRng::of(seed, "backup schedule"))),
            world: Arc::default(),
            report: Arc::default(),
        }
    }

    /// Runs `change` with the world locked. A nested call would deadlock.
    pub(super) fn with<T>(&self, change: impl FnOnce(&mut World) -> T) -> T {
        change(&mut lock(&self.world))
    }

    pub(super) fn note(&self, text: String) {
        lock(&self.report).notes.push(text);
    }

    pub(super) fn count(&self, counter: impl FnOnce(&mut Counts) -> &mut u64) {
        *counter(&mut lock(&self.report).counts) += 1;
    }

    /// Ends the run if `result` is a violation.
    pub(super) fn check<T>(&self, result: Result<T, Violation>) -> Option<T> {
        result.map_err(|it| _ = lock(&self.report).outcome.get_or_insert(Err(it))).ok()
    }

    pub(super) fn fail(&self, invariant: Invariant, what: String) {
        self.check::<()>(Err(Violation { invariant, what }));
    }

    /// The time that the clock of `process` shows.
    pub(super) fn wall_ms(&self, process: Process) -> u64 {
        let offset_ms = self.with(|world| world.clock_offsets_ms[(process % NODES) as usize]);
        self.now_ms().saturating_add_signed(offset_ms)
    }

    pub(super) fn host(&self, process: Process) -> Arc<dyn Host> {
        Arc::new(SimHost(self.clone(), process))
    }

    /// The repository as `process` reaches it, with an empty cache.
    pub(super) fn repository(&self, process: Process) -> Repository {
        let store = Arc::new(store::Client { sim: self.clone(), process });
        super::bucket::repository(store, self.host(process))
    }

    pub(super) fn new_process(&self, process_kind: ProcessKind) -> Process {
        let process = self.serial();
        self.with(|world| world.processes.insert(process, process_kind));
        self.note(format!("process {process} starts as {process_kind:?}"));
        process
    }

    /// Starts the next engine of a volume, unless it has one.
    pub(super) fn start_engine(&self, volume: usize) {
        if self.with(|world| world.process(ProcessKind::Engine(volume)).is_some()) {
            return;
        }
        let (epoch, role) = self.with(|world| {
            world.volumes[volume].epoch += 1;
            (world.volumes[volume].epoch, world.volumes[volume].role.clone())
        });
        let engine = || {
            let process = self.new_process(ProcessKind::Engine(volume));
            Engine { sim: self.clone(), volume, epoch, process }
        };
        match role {
            Role::Primary => primary::start(&engine(), true),
            Role::Standby { position, .. } => standby::start(&engine(), position),
            Role::Restore(restore) => restore::start(&engine(), *restore),
            Role::Unused => {}
        }
    }

    /// Marks `process` as replaced without stopping it, and schedules the start of its successor.
    pub(super) fn replace(&self, process: Process) {
        let process_kind = self.with(|world| {
            world
                .processes
                .get_mut(&process)
                .map(|process_kind| std::mem::replace(process_kind, ProcessKind::Replaced))
        });
        let sim = self.clone();
        self.spawn(WORLD, async move {
            sim.pause(0..if sim.percent(70) { 50 } else { 3_000 }).await;
            match process_kind {
                Some(ProcessKind::Engine(volume)) => sim.start_engine(volume),
                Some(ProcessKind::Uploader(volume)) => uploader::start(&sim, volume),
                Some(ProcessKind::Collector | ProcessKind::Replaced) | None => {}
            }
        });
    }

    /// Ends `process`. Its requests to the store still arrive.
    pub(super) fn exit(&self, process: Process) {
        self.note(format!("process {process} ends"));
        self.replace(process);
        self.kill(process);
        self.with(|world| (world.processes.remove(&process), world.taps.remove(&process)));
    }
}

impl World {
    pub(super) fn process(&self, process_kind: ProcessKind) -> Option<Process> {
        self.processes.iter().find(|(_, it)| **it == process_kind).map(|(process, _)| *process)
    }
}

struct SimHost(Sim, Process);

impl Host for SimHost {
    fn now_ms(&self) -> u64 {
        self.0.wall_ms(self.1)
    }

    fn monotonic_ms(&self) -> u64 {
        self.0.now_ms()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        self.0.sleep(time.as_millis() as u64)
    }

    fn random(&self) -> [u8; 16] {
        (u128::from(self.0.serial()) << 64 | u128::from(self.0.within(0..u64::MAX))).to_le_bytes()
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        let pause = self.0.pause(0..3);
        self.0.spawn(self.1, async move {
            pause.await;
            work();
        });
    }
}
