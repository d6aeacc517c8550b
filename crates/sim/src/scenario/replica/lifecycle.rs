//! The main loop of the replica scenario. A *life* of the node consists of recovery, work and a
//! crash.

use super::{StopReason, World, crash::Crash, log_move::LogMove};
use crate::{
    counters::Counts,
    disk::Faults,
    invariants::Violation,
    plan::{Plan, Trim},
    rng::SimRng,
    trace::Trace,
};

/// Lives in a seed's run.
const LIVES: std::ops::Range<u64> = 4..9;
/// Turns of work in a life.
const TURNS: std::ops::Range<u64> = 1..1200;
/// Completions after the start of a life at which the power may fail early.
const EARLY_COMPLETIONS: std::ops::Range<u64> = 0..120;
/// The turns of work before the power cuts of [`enumerate`] begin. Some logs are still new then,
/// and others have wrapped around.
const WARM_UP_TURNS: std::ops::Range<u64> = 0..600;
/// The interval at which an apply pass and a checkpoint are requested during those cuts.
const TURNS_PER_APPLY_PASS: u64 = 25;
/// The percentage of work periods in which some reads are delayed until a write overtakes them.
const STARVING_PERCENT: u32 = 40;
/// The maximum number of recovery attempts that planned faults may interrupt.
const ATTEMPTS_MAX: u32 = 50;

/// Returns the plan of a seed. Each step is one life of the node.
#[must_use]
pub fn plan(seed: u64, trim: &Trim) -> Plan {
    let lives = SimRng::of(seed, "lives").within(LIVES);
    Plan { steps: trim.steps_of(lives, "a life"), until: TURNS.end, ..Plan::default() }
}

/// Runs one seed with its plan trimmed by `trim`.
pub fn run_seed(seed: u64, trim: &Trim, trace: Trace) -> (Counts, Result<(), Violation>) {
    let mut world = match World::new(seed, trace) {
        Ok(world) => world,
        Err(violation) => return (Counts::default(), Err(violation)),
    };
    world.turns_max = trim.until.unwrap_or(u64::MAX);
    let result = world.lives(seed, trim);
    (world.totals(), result)
}

impl World {
    fn totals(&mut self) -> Counts {
        let disk = self.disk.counts();
        self.counters.bit_flips = disk.bit_flips;
        self.counters.io_errors = disk.io_errors;
        self.counters.no_space = disk.no_space;
        self.counters.simulated_ms = self.now_ms;
        self.counters
    }

    fn lives(&mut self, seed: u64, trim: &Trim) -> Result<(), Violation> {
        for (number, _) in plan(seed, trim).steps {
            self.rng = SimRng::nth(seed, "life", number);
            if self.rng.percent(25) {
                self.disk.power_off_after(self.rng.within(EARLY_COMPLETIONS));
            }
            match self.life() {
                Ok(()) if self.rng.percent(20) => self.crash(Crash::Kill),
                Ok(()) | Err(StopReason::PowerLost) => self.crash(Crash::PowerCut),
                Err(StopReason::DiskFailed) => self.crash(Crash::Kill),
                Err(StopReason::Unreadable) => unreachable!("injected damage is always undone"),
                Err(StopReason::Violation(violation)) => return Err(violation),
            }
        }
        self.rng = SimRng::of(seed, "last");
        self.recover_and_verify()?;
        self.without_faults(Self::drain_and_check)?;
        self.without_faults(Self::verify_all)
    }

    /// Runs `stretch` on a disk that has no faults or planned power cuts.
    fn without_faults(
        &mut self,
        stretch: impl Fn(&mut Self) -> Result<(), StopReason>,
    ) -> Result<(), Violation> {
        match stretch(self) {
            Ok(()) => Ok(()),
            Err(StopReason::Violation(violation)) => Err(violation),
            Err(stop) => unreachable!("{stop:?} although no fault was injected"),
        }
    }

    /// Retries recovery until it succeeds, and verifies all data.
    fn recover_and_verify(&mut self) -> Result<(), Violation> {
        for _ in 0..ATTEMPTS_MAX {
            match self.recover() {
                Ok(()) => break,
                Err(StopReason::Violation(violation)) => return Err(violation),
                Err(StopReason::PowerLost) => {
                    self.counters.cuts_in_recovery += 1;
                    self.crash(Crash::PowerCut);
                }
                Err(StopReason::DiskFailed | StopReason::Unreadable) => self.crash(Crash::Kill),
            }
        }
        self.without_faults(Self::verify_all)
    }

    fn life(&mut self) -> Result<(), StopReason> {
        if self.rng.percent(15) {
            self.inspect_crashed()?;
        }
        if self.rng.percent(8) {
            self.damage_log()?;
        }
        if self.rng.percent(8) {
            self.disk.set_faults(Faults { read_errors: 5_000, ..Faults::NONE });
        }
        if let Err(stop) = self.recover() {
            self.counters.cuts_in_recovery += u64::from(matches!(stop, StopReason::PowerLost));
            return Err(stop);
        }
        self.disk.set_faults(Faults::NONE);
        if self.rng.percent(70) {
            self.verify_all()?;
        }
        if self.rng.percent(30) {
            self.drain_and_check()?;
            match self.rng.within(0..10) {
                0..3 => self.damage_data()?,
                3 => self.damage_superblock()?,
                _ => self.verify_all()?,
            }
        }
        if self.rng.percent(15) {
            let faults = self.draw_faults();
            self.disk.set_faults(faults);
        }
        self.work(TURNS)?;
        self.disk.set_faults(Faults::NONE);
        if self.rng.percent(20) {
            self.drain_and_check()?;
        }
        Ok(())
    }

    fn draw_faults(&mut self) -> Faults {
        match self.rng.within(0..4) {
            0 => Faults { read_errors: 10_000, ..Faults::NONE },
            1 => Faults { write_errors: 3_000, ..Faults::NONE },
            2 => Faults { sync_errors: 100_000, ..Faults::NONE },
            _ => Faults { allocate_errors: 300_000, ..Faults::NONE },
        }
    }

    fn work(&mut self, turns: std::ops::Range<u64>) -> Result<(), StopReason> {
        let eager = self.rng.within(20..95) as u32;
        let starves = self.rng.percent(STARVING_PERCENT);
        self.node().starve_reads(starves);
        let mut log_move = LogMove::draw(&mut self.rng);
        let turns = self.rng.within(turns);
        for turn in 0..self.turns_max {
            if turn >= turns && !log_move.is_awaited(&self.node().disk_store, turn - turns) {
                break;
            }
            while self.rng.percent(eager) {
                self.act()?;
            }
            self.turn_with_move(&mut log_move)?;
        }
        self.node().starve_reads(false);
        Ok(())
    }

    /// Returns a copy of this world as it would be after a power cut now.
    pub(super) fn fork(&self, seed: u64) -> Self {
        let in_checkpoint = self.node.as_ref().is_some_and(|node| node.observer.in_checkpoint());
        let disk = self.disk.power_cut(seed);
        let counts = Counts {
            cuts: 1,
            cuts_in_checkpoint: u64::from(in_checkpoint),
            changes_torn: disk.counts().torn,
            ..Counts::default()
        };
        Self {
            params: self.params.clone(),
            disk,
            model: self.model.clone(),
            rng: SimRng::of(seed, "fork"),
            trace: self.trace.clone(),
            pool: self.pool.clone(),
            node: None,
            now_ms: self.now_ms,
            turns_max: self.turns_max,
            damaged: false,
            counters: counts,
        }
    }

    /// After a cut: recovers, perhaps through a second cut, and checks everything.
    pub(super) fn after_cut(&mut self, second: bool) -> Result<(), Violation> {
        if self.rng.percent(25) {
            self.without_faults(Self::inspect_crashed)?;
        }
        if second {
            self.disk.power_off_after(self.rng.within(EARLY_COMPLETIONS));
        }
        let first_life = self
            .recover()
            .and_then(|()| self.verify_all())
            .and_then(|()| self.drain_and_check())
            .and_then(|()| self.verify_all());
        match first_life {
            Ok(()) => return Ok(()),
            Err(StopReason::Violation(violation)) => return Err(violation),
            Err(StopReason::DiskFailed | StopReason::Unreadable) => {
                unreachable!("no fault was injected")
            }
            Err(StopReason::PowerLost) => {
                self.counters.cuts_in_recovery += 1;
                self.crash(Crash::PowerCut);
            }
        }
        self.recover_and_verify()?;
        self.without_faults(Self::drain_and_check)?;
        self.without_faults(Self::verify_all)
    }
}

/// Runs `turns` turns of a workload. After each disk completion, it checks `tears` different
/// outcomes of a power cut, some with a second cut during recovery.
pub fn enumerate(
    seed: u64,
    (turns, tears): (u64, u64),
    trim: &Trim,
    trace: Trace,
) -> (Counts, Result<(), Violation>) {
    let mut world = match World::new(seed, trace) {
        Ok(world) => world,
        Err(violation) => return (Counts::default(), Err(violation)),
    };
    let result = world.enumerate(trim.turns(turns), tears, trim);
    (world.totals(), result)
}

impl World {
    fn enumerate(&mut self, turns: u64, tears: u64, trim: &Trim) -> Result<(), Violation> {
        self.recover_and_verify()?;
        self.without_faults(|world| world.work(WARM_UP_TURNS))?;
        for turn in 0..turns {
            if turn % TURNS_PER_APPLY_PASS == 0 {
                self.node().disk_store.drain();
            }
            while self.rng.percent(70) {
                self.without_faults(Self::act)?;
            }
            self.without_faults(|world| world.turn().map(|_| ()))?;
            for tear in (0..tears).filter(|tear| trim.keeps((turn * tears + tear) as usize)) {
                let mut fork = self.fork(turn << 8 | tear);
                let result = fork.after_cut((turn + tear).is_multiple_of(3));
                self.counters.add(&fork.counters);
                result.map_err(|violation| Violation {
                    what: format!("cut at turn {turn}, tear {tear}: {}", violation.what),
                    ..violation
                })?;
            }
        }
        Ok(())
    }
}
