//! Checks I16, I17 and I18 by reading the bucket as it is at one instant with the production
//! readers.

use super::{
    bucket::View,
    executor::{START_MS, lock, run_now},
    model::{BLOCK, State},
    world::{Sim, World},
};
use crate::invariants::{
    Anomaly,
    Invariant::{self, I16RestorableTimesAreExact, I17BackupsAreComplete, I18CopiesAreExact},
    Violation, ensure,
};
use futures_util::TryStreamExt as _;
use holdfast_backup::{
    Backup, Error, Held, Image, Point, Position, Progress, Repository, Timeline,
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, ops::RangeInclusive, sync::Arc};

type Checked<T = ()> = Result<T, Violation>;

struct Audit<'a> {
    sim: &'a Sim,
    view: Arc<View>,
    repository: Repository,
    timeline: Timeline,
}

/// A missing object violates I17, whatever was being read.
fn unreadable(invariant: Invariant, what: &str, error: &Error) -> Violation {
    let invariant =
        if matches!(error, Error::Missing(_)) { I17BackupsAreComplete } else { invariant };
    Violation { invariant, what: format!("{what} cannot be restored: {error}") }
}

fn wrong(invariant: Invariant, what: &str, how: &dyn std::fmt::Display) -> Violation {
    Violation { invariant, what: format!("{what} is wrong: {how}") }
}

/// The id of the backup that a point starts from.
fn origin(point: &Point) -> u64 {
    json!(point)["backup"].as_u64().unwrap_or(0)
}

impl<'a> Audit<'a> {
    fn new(sim: &'a Sim) -> Checked<Self> {
        let view = View::new(sim.with(|world| world.objects.clone()));
        *lock(&view.now_ms) = sim.now_ms();
        let repository = view.repository();
        let timeline = run_now(repository.timeline());
        let timeline = timeline.map_err(|it| unreadable(I17BackupsAreComplete, "the root", &it))?;
        Ok(Self { sim, view, repository, timeline })
    }

    /// Returns the root's array field `list` as JSON.
    fn stored(&self, list: &str) -> Vec<Value> {
        json!(*self.timeline.root)[list].as_array().cloned().unwrap_or_default()
    }

    /// All backups, including bases and those within their grace period.
    fn backups(&self) -> Vec<Backup> {
        let backups = self.stored("backups").into_iter().map(serde_json::from_value);
        backups.map(|it| it.unwrap_or_else(|error| unreachable!("{error}"))).collect()
    }

    fn read(&self, invariant: Invariant, what: &str, point: &Point) -> Checked<State> {
        let read = async {
            let image = Image::open(&self.repository, point.clone()).await?;
            image.read_all(&Progress::default()).try_collect::<Vec<_>>().await
        };
        let mut state = State::new(self.sim.params.layout, point.size_bytes / BLOCK);
        for (offset, data) in run_now(read).map_err(|it| unreadable(invariant, what, &it))? {
            state.write(offset, &data).map_err(|how| wrong(invariant, what, &how))?;
        }
        Ok(state)
    }

    fn check_backup(&self, backup: &Backup) -> Checked {
        let (sim, key, what) = (self.sim, (backup.id, backup.completed_ms), &backup.name);
        let (job, known) =
            sim.with(|it| (it.jobs[&backup.id].clone(), it.verified.get(&key).cloned()));
        let is_allowed = sim.with(|world| {
            world.histories[job.history]
                .final_backups
                .as_ref()
                .is_none_or(|it| it.contains(&backup.id))
        });
        ensure(I18CopiesAreExact, is_allowed, || format!("the old owner has added {what}"))?;
        if let Some(objects) = known {
            let lost = objects.iter().find(|it| !lock(&self.view.objects).0.contains_key(*it));
            return ensure(I17BackupsAreComplete, lost.is_none(), || {
                format!("{what} lacks {lost:?}")
            });
        }
        lock(&self.view.read).clear();
        let state = self.read(I17BackupsAreComplete, what, &backup.into())?;
        if let Some(how) = state.difference(&job.state) {
            return Err(wrong(I17BackupsAreComplete, what, &how));
        }
        sim.count(|it| &mut it.backups_verified);
        sim.with(|world| world.verified.insert(key, lock(&self.view.read).clone()));
        Ok(())
    }

    /// Picks a time in `span`. It prefers the span's ends and the times around writes, where bugs
    /// are most likely.
    fn pick_time(&self, span: &RangeInclusive<u64>) -> u64 {
        let sim = self.sim;
        let near_write = |world: &mut World| {
            let entries = world.histories.iter().flat_map(|history| &history.entries);
            let times =
                entries.flat_map(|it| [it.sent_ms.max(1) - 1, it.acked_ms.unwrap_or(0) + 1]);
            sim.pick(times.filter(|time_ms| span.contains(time_ms)))
        };
        let chosen = match sim.within(0..5) {
            0 => Some(*span.start()),
            1 => Some(*span.end()),
            2 | 3 => sim.with(near_write),
            _ => None,
        };
        chosen.unwrap_or_else(|| sim.within(*span.start()..span.end() + 1))
    }

    fn check_time(&self, time_ms: u64) -> Checked<(Point, State)> {
        let invariant = I16RestorableTimesAreExact;
        let what = format!("the listed time {} ms", time_ms as i64 - START_MS as i64);
        let point = run_now(self.timeline.at(time_ms));
        let point = point.map_err(|error| unreadable(invariant, &what, &error))?;
        let state = self.read(invariant, &what, &point)?;
        self.sim.count(|it| &mut it.times_verified);
        self.sim.with(|world| {
            let history = &world.histories[world.jobs[&origin(&point)].history];
            let found = history.find(&state, time_ms, world.skew_ms);
            let first = found.map_err(|how| wrong(invariant, &what, &how))?[0];
            ensure(I18CopiesAreExact, history.promoted_at.is_none_or(|last| first <= last), || {
                format!("{what} has writes of the old owner that the promoted standby lacks")
            })
        })?;
        Ok((point, state))
    }
}

pub(super) fn spans(sim: &Sim) -> Vec<RangeInclusive<u64>> {
    sim.check(Audit::new(sim)).map(|audit| audit.timeline.spans()).unwrap_or_default()
}

/// Checks every backup, and `times` random points in each restorable span.
pub(super) fn check_repository(sim: &Sim, times: usize) -> Checked {
    let audit = Audit::new(sim)?;
    audit.backups().iter().try_for_each(|backup| audit.check_backup(backup))?;
    for span in audit.timeline.spans() {
        (0..times).try_for_each(|_| audit.check_time(audit.pick_time(&span)).map(drop))?;
    }
    Ok(())
}

/// Checks that garbage collection has kept every unexpired time of the restorable spans `before`.
pub(super) fn check_retention(sim: &Sim, before: &[RangeInclusive<u64>]) -> Checked {
    let cutoff_ms = sim.now_ms() + sim.with(|world| world.skew_ms) - sim.params.keep_ms;
    let after = spans(sim);
    let kept = before.iter().filter(|span| *span.end() >= cutoff_ms);
    let is_listed = |time_ms: u64| after.iter().any(|span| span.contains(&time_ms));
    let mut ends = kept.flat_map(|span| [cutoff_ms.max(*span.start()), *span.end()]);
    ensure(I16RestorableTimesAreExact, ends.all(is_listed), || {
        format!(
            "a collector has cut {before:?} to {after:?}, although only {cutoff_ms} has expired"
        )
    })
}

/// A backup or a time that can be restored, and its verified contents.
pub(super) fn pick_point(sim: &Sim) -> Checked<Option<(Point, State)>> {
    let audit = Audit::new(sim)?;
    if let Some(backup) = sim.pick(audit.timeline.root.listed()).filter(|_| sim.percent(30)) {
        return Ok(Some((backup.into(), sim.with(|world| world.jobs[&backup.id].state.clone()))));
    }
    sim.pick(audit.timeline.spans()).map(|it| audit.check_time(audit.pick_time(&it))).transpose()
}

/// The newest state in the repository, if its log reaches that far.
pub(super) fn latest(sim: &Sim) -> Checked<Option<State>> {
    let audit = Audit::new(sim)?;
    if !audit.timeline.is_last_run_restorable() {
        return Ok(None);
    }
    let (invariant, what) = (I16RestorableTimesAreExact, "the newest state");
    let point = run_now(audit.timeline.latest()).map_err(|it| unreadable(invariant, what, &it))?;
    audit.read(invariant, what, &point).map(Some)
}

/// Checks that `volume` holds the state that its promotion reports, and ends the earlier histories.
pub(super) fn check_promotion(sim: &Sim, volume: usize, held: &Held) -> Checked {
    let backups: BTreeSet<_> = Audit::new(sim)?.backups().iter().map(|it| it.id).collect();
    let (backup, has_log) = (held.backup, matches!(held.position, Position::Log { .. }));
    let checked = sim.with(|world| {
        for history in &mut world.histories {
            history.final_backups.get_or_insert_with(|| backups.clone());
        }
        let (state, job) = (&world.volumes[volume].state, &world.jobs[&backup]);
        let history = &mut world.histories[job.history];
        history.promoted_at = match has_log {
            true => history.find(state, held.time_ms, world.skew_ms)?.pop(),
            false => history.entries.iter().position(|entry| entry.lsn == job.backup.lsn),
        };
        state.difference(&job.state).filter(|_| !has_log).map(Anomaly).map_or(Ok(()), Err)
    });
    checked.map_err(|how| wrong(I18CopiesAreExact, "a promoted standby", &how))
}

/// Checks that every pack belongs to a backup or an open writer, and every log object to a run.
pub(super) fn check_no_garbage(sim: &Sim) -> Checked {
    let audit = Audit::new(sim)?;
    let mut needed = BTreeSet::new();
    for backup in audit.backups() {
        audit.check_backup(&backup)?;
        sim.with(|world| needed.extend(world.verified[&(backup.id, backup.completed_ms)].clone()));
    }
    // A cancelled upload can leave a writer, which keeps its parent's packs until it is abandoned.
    let (has_writers, runs) = (!audit.stored("writers").is_empty(), audit.stored("runs"));
    let is_in_run = |name: &str| {
        let number = name.rsplit('/').next().and_then(|it| u64::from_str_radix(it, 16).ok());
        runs.iter().any(|run| {
            run["start"]["next"].as_u64() <= number
                && (number < run["head"]["next"].as_u64() || Some(run) == runs.last())
        })
    };
    let is_garbage = |name: &&String| {
        name.contains("/packs/") && !has_writers && !needed.contains(*name)
            || name.contains("/log/") && !is_in_run(name)
    };
    let garbage = lock(&audit.view.objects).0.keys().find(is_garbage).cloned();
    ensure(I17BackupsAreComplete, garbage.is_none(), || {
        format!("the collector has left {garbage:?}")
    })
}
