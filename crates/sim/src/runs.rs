//! Runs many seeds of a scenario in parallel, and sums their counters.

use crate::{
    counters::Counts,
    invariants::Violation,
    plan::{Plan, Trim},
    scenario::{self, cluster::DiskCapacity},
    trace::Trace,
};
use std::{
    fmt,
    ops::Range,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

/// A system under test, with its workload and faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// A whole replica, random crashes and faults.
    Replica,
    /// A whole replica, with a power cut after each disk completion.
    EveryCut,
    /// Successive engines over the same replicas, with messages in any order.
    Epochs,
    /// A whole cluster under all kinds of faults.
    Cluster,
    /// A cluster whose disks are nearly full.
    FullDisks,
    /// A cluster that is scrubbed continuously, and suffers bit rot at the end.
    Scrubs,
    /// An encrypted volume whose replicas are tampered with.
    Forgery,
    /// An NVMe host that fails over between paths while its commands are delayed.
    Nvme,
    /// The engines of a striped volume, whose threads run in any order.
    Stripes,
    /// A cluster without faults, whose clients rest most of the time.
    Calm,
    /// A cluster with divided drives, whose reads overflow.
    Divided,
    /// A cluster whose many volumes overload its capped disks.
    Capped,
    /// A cluster whose writers fill the logs of its capped disks, while one node crashes repeatedly.
    Paced,
}

/// Turns of an [`Scenario::EveryCut`] workload.
pub const EVERY_CUT_TURNS: u64 = 60;
/// The number of random tear patterns that are tried for each power cut.
pub const EVERY_CUT_TEARS: u64 = 2;

impl Scenario {
    /// Every scenario.
    pub const ALL: [Self; 13] = [
        Self::Replica,
        Self::EveryCut,
        Self::Epochs,
        Self::Cluster,
        Self::FullDisks,
        Self::Scrubs,
        Self::Forgery,
        Self::Nvme,
        Self::Stripes,
        Self::Calm,
        Self::Divided,
        Self::Capped,
        Self::Paced,
    ];

    /// Runs one seed.
    pub fn run(self, seed: u64, trace: Trace) -> (Counts, Result<(), Violation>) {
        self.run_trimmed(seed, &Trim::default(), trace)
    }

    /// Returns the plan of a seed, trimmed by `trim`.
    #[must_use]
    pub fn plan(self, seed: u64, trim: &Trim) -> Plan {
        match self {
            Self::Replica => scenario::replica::plan(seed, trim),
            Self::Epochs => scenario::epochs::plan(seed, trim),
            Self::Cluster | Self::Scrubs => {
                scenario::cluster::plan(seed, DiskCapacity::Drawn, trim)
            }
            Self::FullDisks => scenario::cluster::plan(seed, DiskCapacity::Little, trim),
            Self::Divided => scenario::cluster::plan(seed, DiskCapacity::Divided, trim),
            Self::Forgery => scenario::forgery::plan(trim),
            Self::Nvme => scenario::nvme::plan(trim),
            Self::Stripes => scenario::stripes::plan(trim),
            Self::Calm => scenario::cluster::calm::plan(trim),
            Self::Capped => scenario::cluster::capped::plan(trim),
            Self::Paced => scenario::cluster::paced::plan(trim),
            Self::EveryCut => Plan {
                steps: trim.steps_of(EVERY_CUT_TURNS * EVERY_CUT_TEARS, "a cut"),
                until: EVERY_CUT_TURNS,
                ..Plan::default()
            },
        }
    }

    /// Runs one seed with its plan trimmed by `trim`.
    pub fn run_trimmed(
        self,
        seed: u64,
        trim: &Trim,
        trace: Trace,
    ) -> (Counts, Result<(), Violation>) {
        match self {
            Self::Replica => scenario::replica::run_seed(seed, trim, trace),
            Self::Epochs => scenario::epochs::run_seed(seed, trim, trace),
            Self::Cluster => scenario::cluster::run_seed(seed, DiskCapacity::Drawn, trim, trace),
            Self::FullDisks => scenario::cluster::run_seed(seed, DiskCapacity::Little, trim, trace),
            Self::Divided => scenario::cluster::run_seed(seed, DiskCapacity::Divided, trim, trace),
            Self::Scrubs => scenario::cluster::run_scrubbed(seed, trim, trace),
            Self::Forgery => scenario::forgery::run_seed(seed, trim, trace),
            Self::Nvme => scenario::nvme::run_seed(seed, trim, trace),
            Self::Stripes => scenario::stripes::run_seed(seed, trim, &trace),
            Self::Calm => scenario::cluster::calm::run_seed(seed, trim, trace),
            Self::Capped => scenario::cluster::capped::run_seed(seed, trim, trace),
            Self::Paced => scenario::cluster::paced::run_seed(seed, trim, trace),
            Self::EveryCut => {
                let size = (EVERY_CUT_TURNS, EVERY_CUT_TEARS);
                scenario::replica::enumerate(seed, size, trim, trace)
            }
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Replica => "replica",
            Self::EveryCut => "every-cut",
            Self::Epochs => "epochs",
            Self::Cluster => "cluster",
            Self::FullDisks => "full-disks",
            Self::Scrubs => "scrubs",
            Self::Forgery => "forgery",
            Self::Nvme => "nvme",
            Self::Stripes => "stripes",
            Self::Calm => "calm",
            Self::Divided => "divided",
            Self::Capped => "capped",
            Self::Paced => "paced",
        })
    }
}

impl Scenario {
    /// Looks a scenario up by name. The name of a removed scenario selects the closest one.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "log" => Some(Self::Replica),
            "matching" | "reigns" => Some(Self::Epochs),
            _ => Self::ALL.into_iter().find(|scenario| scenario.to_string() == name),
        }
    }
}

/// A seed that failed.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The scenario that ran.
    pub scenario: Scenario,
    /// The seed that replays the failure.
    pub seed: u64,
    /// The violation that ended the run.
    pub violation: Violation,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "scenario {}, seed {}: {}", self.scenario, self.seed, self.violation)
    }
}

/// Runs seeds of `scenario` on `threads` threads, and returns the total counts and the failures in
/// seed order. It stops at the first failure unless `keep_going` is set. `on_start` is called for
/// each seed on the thread that runs it.
pub fn run_seeds(
    scenario: Scenario,
    seeds: Range<u64>,
    threads: usize,
    keep_going: bool,
    on_start: impl Fn(u64) + Sync,
) -> (Counts, Vec<Failure>) {
    let next = AtomicU64::new(seeds.start);
    let failed = AtomicBool::new(false);
    let sum = Mutex::new((Counts::default(), Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while keep_going || !failed.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    on_start(seed);
                    let (counts, result) = scenario.run(seed, Trace::default());
                    let Ok(mut sum) = sum.lock() else { break };
                    sum.0.add(&counts);
                    if let Err(violation) = result {
                        failed.store(true, Ordering::Relaxed);
                        sum.1.push(Failure { scenario, seed, violation });
                    }
                }
            });
        }
    });
    let (counts, mut failures) = sum.into_inner().unwrap_or_else(PoisonError::into_inner);
    failures.sort_by_key(|failure| failure.seed);
    (counts, failures)
}
