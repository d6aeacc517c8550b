//! The liveness checks that must pass once the faults end.

use super::{
    audit,
    executor::WORLD,
    primary,
    volume::Role,
    world::{ProcessKind, Sim, World},
};
use crate::invariants::{
    Invariant::{self, I16RestorableTimesAreExact, I17BackupsAreComplete, I18CopiesAreExact},
    Violation, ensure,
};
use holdfast_backup::{Collection, Error, collect};

type Checked<T = ()> = Result<T, Violation>;

/// How long each condition may take. It is shorter than the shipper's interval for reading the
/// root.
const WAIT_S: u64 = 150;
/// How long to wait for the arrival of requests that were sent before the faults ended.
const IN_TRANSIT_MS: u64 = 40_000;

pub(super) async fn run(sim: &Sim) -> Checked {
    sim.note("faults end".to_owned());
    sim.with(|world| (world.quiescent, world.idle, world.ambush) = (true, true, None));
    sim.sleep(IN_TRANSIT_MS).await;
    let is_copying =
        |role: &Role| matches!(role, Role::Restore(_) | Role::Standby { promote: true, .. });
    let copies_end = || Ok(sim.with(|world| !world.volumes.iter().any(|it| is_copying(&it.role))));
    wait(sim, I18CopiesAreExact, "a restore or a promotion does not end", copies_end).await?;
    become_current(sim).await?;
    move_without_gap(sim).await?;
    let standby_is_current = |world: &mut World| {
        let (owner, other) = (&world.volumes[world.owner()], &world.volumes[1 - world.owner()]);
        !matches!(other.role, Role::Standby { .. })
            || other.state.difference_in(&owner.state, 0..u64::MAX).is_none()
    };
    let what = "the standby does not become equal to its source";
    wait(sim, I18CopiesAreExact, what, || Ok(sim.with(standby_is_current))).await?;
    audit::check_repository(sim, 4)?;
    collect_everything(sim).await
}

async fn wait(
    sim: &Sim,
    invariant: Invariant,
    what: &str,
    is_done: impl Fn() -> Checked<bool>,
) -> Checked {
    for _ in 0..WAIT_S / 5 {
        if is_done()? {
            return Ok(());
        }
        sim.sleep(5_000).await;
    }
    Err(Violation { invariant, what: format!("{WAIT_S} s after the faults, {what}") })
}

/// Waits until the shipper reports no lag, and the repository has the owner's state.
async fn become_current(sim: &Sim) -> Checked {
    let current = |world: &mut World| {
        let volume = &world.volumes[world.owner()];
        let engine = world.process(ProcessKind::Engine(world.owner()))?;
        let status = world.taps.get(&engine)?.shipment.as_ref()?.status();
        sim.note(format!("{engine}: {status:?}"));
        let is_current = status.behind_since_ms.is_none() && !status.needs_base;
        (is_current && status.error.is_none() && volume.jobs.is_empty())
            .then(|| volume.state.clone())
    };
    let is_current = || {
        let Some(state) = sim.with(current) else { return Ok(false) };
        Ok(audit::latest(sim)?.is_some_and(|latest| latest.difference(&state).is_none()))
    };
    wait(sim, I16RestorableTimesAreExact, "protection is not current", is_current).await
}

async fn move_without_gap(sim: &Sim) -> Checked {
    let before = audit::spans(sim).pop();
    sim.with(|world| world.idle = false);
    for _ in 0..2 {
        sim.pause(0..4_000).await;
        if let Some(engine) = sim.with(|world| world.process(ProcessKind::Engine(world.owner()))) {
            primary::move_cleanly(sim, engine);
        }
    }
    sim.with(|world| world.idle = true);
    sim.sleep(5_000).await;
    become_current(sim).await?;
    let after = audit::spans(sim).pop();
    let is_continued =
        before.as_ref().zip(after.as_ref()).is_some_and(|(a, b)| b.start() <= a.start());
    ensure(I16RestorableTimesAreExact, is_continued, || {
        format!("clean engine moves have left a gap between {before:?} and {after:?}")
    })
}

/// Collects once with the volume protected, and again when everything is deleted or has expired.
async fn collect_everything(sim: &Sim) -> Checked {
    let processes = sim.with(|world| {
        world.volumes.iter_mut().for_each(|volume| volume.role = Role::Unused);
        world.volumes.iter_mut().for_each(|volume| volume.jobs.clear());
        world.processes.clone()
    });
    processes.into_keys().for_each(|process| sim.exit(process));
    sim.sleep(sim.with(|world| 2 * world.skew_ms) + 1_000).await;
    let failed = |error: Error| Violation {
        invariant: I17BackupsAreComplete,
        what: format!("the collector fails without a fault: {error}"),
    };
    let repository = sim.repository(WORLD);
    let collection = Collection { grace_ms: 0, protected: true, force: true };
    collect(&repository, collection).await.map_err(failed)?;
    audit::check_no_garbage(sim)?;
    audit::check_repository(sim, 1)?;

    for backup in repository.root().await.map_err(failed)?.listed() {
        repository.delete_backup(backup.id).await.map_err(failed)?;
    }
    sim.sleep(2 * 86_400_000).await;
    let collection = Collection { grace_ms: 0, protected: false, force: false };
    collect(&repository, collection).await.map_err(failed)?;
    let is_data = |name: &&String| name.contains("/packs/") || name.contains("/log/");
    let left = sim.with(|world| world.objects.0.keys().find(is_data).cloned());
    ensure(I17BackupsAreComplete, left.is_none(), || format!("{left:?} was never collected"))
}
