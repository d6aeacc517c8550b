//! The steps of a seed's plan: faults, and the commands of operators.

use super::{
    executor::Process,
    primary::{self, Op},
    restore, standby, uploader,
    volume::Role,
    world::{NODES, ProcessKind, Sim},
};
use crate::rng::SimRng;
use holdfast_backup::{Collection, Purpose, collect};

/// Steps happen within this time.
pub(super) const DURATION_MS: u64 = 120_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Crash,
    CleanMove,
    /// A process is replaced but keeps running.
    Zombie,
    /// The requests of a process are held up.
    Stall,
    /// The next process that writes an object of this kind is interrupted at that point.
    Ambush(Ambush),
    Outage,
    FullStore,
    TapOverflow,
    ClockJump,
    Backup,
    Base,
    CancelBackup,
    DeleteBackup,
    DeleteSnapshot,
    Revert,
    Grow,
    Collect,
    Restore,
    /// See [`standby::advance`].
    Standby,
}

/// The repository directory in which the next write triggers a fault.
pub(super) type Ambush = &'static str;

/// Each step with its weight.
const STEPS: [(Step, usize); 21] = [
    (Step::Crash, 4),
    (Step::CleanMove, 3),
    (Step::Zombie, 3),
    (Step::Stall, 2),
    (Step::Ambush("/packs/"), 2),
    (Step::Ambush("/roots/"), 3),
    (Step::Ambush("/log/"), 2),
    (Step::Outage, 1),
    (Step::FullStore, 1),
    (Step::TapOverflow, 1),
    (Step::ClockJump, 1),
    (Step::Backup, 4),
    (Step::Base, 3),
    (Step::CancelBackup, 1),
    (Step::DeleteBackup, 2),
    (Step::DeleteSnapshot, 1),
    (Step::Revert, 1),
    (Step::Grow, 1),
    (Step::Collect, 6),
    (Step::Restore, 2),
    (Step::Standby, 4),
];

/// Draws the steps and their times, in order. Each seed omits some kinds of step, so that the
/// others reach deeper states.
pub(super) fn draw(seed: u64) -> Vec<(u64, Step)> {
    let mut rng = SimRng::of(seed, "backup plan");
    let mut kinds = vec![Step::Collect];
    for (step, weight) in STEPS {
        if rng.percent(if step == Step::ClockJump { 35 } else { 75 }) {
            kinds.extend([step].repeat(weight));
        }
    }
    let count = rng.within(20..70);
    let step = |_| (rng.within(0..DURATION_MS), kinds[rng.within(0..kinds.len() as u64) as usize]);
    let mut steps: Vec<_> = (0..count).map(step).collect();
    steps.sort_by_key(|(time_ms, _)| *time_ms);
    steps
}

pub(super) fn take(sim: &Sim, step: Step) {
    sim.note(format!("step {step:?}"));
    let pick = |fits: fn(ProcessKind) -> bool| {
        sim.with(|it| sim.pick(it.processes.iter().filter(|it| fits(*it.1)).map(|it| *it.0)))
    };
    let is_primary =
        |at: &usize| sim.with(|world| matches!(world.volumes[*at].role, Role::Primary));
    let at = sim.pick((0..2).filter(is_primary)).unwrap_or(0);
    let until_ms = sim.now_ms() + sim.within(0..15_000);
    match step {
        Step::Crash => pick(|_| true).into_iter().for_each(|process| crash(sim, process)),
        Step::CleanMove => {
            if let Some(process) =
                pick(|process_kind| matches!(process_kind, ProcessKind::Engine(_)))
            {
                primary::move_cleanly(sim, process);
            }
        }
        Step::Zombie => {
            if let Some(process) =
                pick(|it| matches!(it, ProcessKind::Engine(_) | ProcessKind::Uploader(_)))
            {
                primary::depose(sim, process);
            }
        }
        Step::Stall => pick(|_| true).into_iter().for_each(|process| stall(sim, process)),
        Step::Ambush(directory) => sim.with(|world| world.ambush = Some(directory)),
        Step::Outage => sim.with(|world| world.outage_until_ms = until_ms),
        Step::FullStore => sim.with(|world| world.full_until_ms = until_ms),
        Step::TapOverflow => sim.with(|world| {
            sim.pick(world.taps.values_mut()).into_iter().for_each(primary::Tap::drop_buffer);
        }),
        Step::ClockJump => sim.with(|world| {
            let offset_ms = sim.within(0..10_000) as i64 - 5_000;
            world.clock_offsets_ms[sim.within(0..NODES) as usize] = offset_ms;
            world.skew_ms = world.skew_ms.max(offset_ms.unsigned_abs());
        }),
        Step::Backup => {
            let scheduled = Purpose::Scheduled { schedule: "often".to_owned(), keep: 1 };
            uploader::begin(sim, at, if sim.percent(50) { scheduled } else { Purpose::Manual });
        }
        Step::Base => drop(uploader::begin(sim, at, Purpose::Base)),
        Step::CancelBackup => {
            let Some(id) = sim.with(|world| world.volumes[at].jobs.pop_front()) else { return };
            if let Some(process) = sim.with(|world| world.process(ProcessKind::Uploader(at))) {
                primary::depose(sim, process);
            }
            sim.count(|it| &mut it.backups_cancelled);
            if sim.with(|world| world.jobs[&id].backup.purpose != Purpose::Base) {
                uploader::delete(sim, id);
            }
        }
        Step::DeleteBackup => {
            let id = sim.with(|world| {
                let listed = world.jobs.values().filter(|it| it.backup.purpose != Purpose::Base);
                sim.pick(listed.map(|job| job.backup.id))
            });
            id.into_iter().for_each(|id| uploader::delete(sim, id));
        }
        Step::DeleteSnapshot => sim.with(|world| {
            let volume = &mut world.volumes[at];
            volume.snapshots.retain(|id, _| volume.jobs.contains(id) || sim.percent(30));
        }),
        Step::Revert => sim.with(|world| {
            let id = sim.pick(world.volumes[at].snapshots.keys().copied());
            if id.is_some_and(|id| world.execute(sim, at, Op::Revert(id))) {
                sim.count(|it| &mut it.reverts);
            }
        }),
        Step::Grow => sim.with(|world| {
            let sizes = world.volumes[at].state.size_blocks..sim.params.layout.sizes().end;
            world.execute(sim, at, Op::Grow(sim.within(sizes)));
        }),
        Step::Collect => (0..sim.within(1..3)).for_each(|_| start_collector(sim)),
        Step::Restore => restore::begin(sim),
        Step::Standby => standby::advance(sim),
    }
}

fn crash(sim: &Sim, process: Process) {
    sim.count(|it| &mut it.kills);
    sim.exit(process);
}

fn stall(sim: &Sim, process: Process) {
    sim.with(|world| world.stalled.insert(process, sim.now_ms() + sim.within(0..20_000)));
}

/// Starts a garbage collector with its own cache. It may overlap with other collectors, as those of
/// two clusters do.
fn start_collector(sim: &Sim) {
    let (process, collector) = (sim.new_process(ProcessKind::Collector), sim.clone());
    let collection =
        Collection { grace_ms: sim.params.grace_ms, protected: true, force: sim.percent(60) };
    sim.spawn(process, async move {
        collector.pause(0..300).await;
        let collected = collect(&collector.repository(process), collection).await;
        collector.note(format!("{process}: the collector returns {collected:?}"));
        collector.exit(process);
    });
}

/// Interrupts `process`, which is about to write the object `name`, if a fault is armed for that
/// object's directory.
pub(super) fn spring_ambush(sim: &Sim, process: Process, name: &str) {
    let process_kind = sim.with(|world| {
        let process_kind = *world.processes.get(&process)?;
        world.ambush.take_if(|directory| name.contains(*directory)).map(|_| process_kind)
    });
    let Some(process_kind) = process_kind else { return };
    // The fault delays either this write or the requests that follow it.
    let (is_held, later) = (sim.percent(50), sim.clone());
    if is_held {
        stall(sim, process);
    }
    sim.spawn(super::executor::WORLD, async move {
        if !is_held {
            stall(&later, process);
        }
        let is_unchanged = later.with(|world| world.processes.get(&process) == Some(&process_kind));
        match later.within(0..5) {
            0 => crash(&later, process),
            1 if is_unchanged && process_kind != ProcessKind::Collector => {
                primary::depose(&later, process)
            }
            2 => standby::advance(&later),
            _ => start_collector(&later),
        }
    });
}
