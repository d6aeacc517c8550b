//! Decides what has outlived its retention or its grace period.

use super::Collection;
use crate::{
    Backup, Purpose, Root, Timeline,
    clock::{Now, is_future},
    root::Run,
};
use std::collections::{BTreeMap, BTreeSet};

/// A writer is closed after this long without a checkpoint. If it still runs, it starts again.
const ABANDONED_MS: u64 = 86_400_000;

/// How late a state may have arisen, given the dates of the states around it.
#[derive(Clone, Copy)]
struct Bound {
    time_ms: u64,
    /// Whether the state or a later one has a plausible date.
    is_known: bool,
}

/// Bounds the times of consecutive states. A date is implausible if it is in the future or precedes
/// that of an older state, and the next plausible date then takes its place.
fn bounds(dates: impl Iterator<Item = u64>, now: Now) -> Vec<Bound> {
    let mut floor_ms = 0;
    let bound = |date_ms: u64| {
        let is_known = !now.precedes(date_ms) && !is_future(floor_ms, date_ms);
        floor_ms = if is_known { floor_ms.max(date_ms) } else { floor_ms };
        Bound { time_ms: date_ms.max(floor_ms), is_known }
    };
    let (mut bounds, mut next) = (dates.map(bound).collect::<Vec<_>>(), None);
    for bound in bounds.iter_mut().rev() {
        next = Some(*bound).filter(|it| it.is_known).or(next);
        *bound = next.unwrap_or(*bound);
    }
    bounds
}

/// Deletes expired bases, and removes what has been deleted for the grace period. `runs` have their
/// current heads.
pub(super) fn expire(root: &mut Root, runs: &[Run], collection: Collection, now: Now) {
    let cutoff_ms = now.earliest_ms.saturating_sub(root.keep_ms);
    // Include the root's runs. A shipper may have started one since `runs` was read, and its bases
    // would otherwise seem to belong to no run.
    let started = root.runs.iter().filter(|run| runs.iter().all(|it| it.id != run.id));
    let all: Vec<_> = runs.iter().chain(started).cloned().collect();
    let marks = bounds(all.iter().flat_map(|run| [run.start.time_ms, run.head.time_ms]), now);
    let ends = marks.into_iter().skip(1).step_by(2).map(|bound| bound.time_ms);
    let ends: BTreeMap<_, _> = all.iter().map(|run| run.id).zip(ends).collect();

    let expired = expired_bases(root, &all, &ends, collection, now);
    for base in root.backups.iter_mut().filter(|backup| expired.contains(&backup.id)) {
        base.deleted_ms = Some(now.latest_ms);
    }
    restart_misdated_periods(root, now);
    let is_over = |at_ms: u64| {
        collection.grace_ms == 0 || at_ms.saturating_add(collection.grace_ms) <= now.earliest_ms
    };
    root.garbage +=
        root.backups.extract_if(.., |it| it.deleted_ms.is_some_and(is_over)).count() as u64;
    root.close_writers(|writer| writer.updated_ms.saturating_add(ABANDONED_MS) <= now.earliest_ms);
    root.close_orphaned_writers();
    let is_purged = root.keep_ms == 0;
    let is_useless = |stored: &mut Run| {
        runs.iter().any(|run| run.id == stored.id)
            && (stored.closed || !collection.protected)
            && (ends[&stored.id] < cutoff_ms || is_purged && stored.closed)
            && !root.backups.iter().any(|backup| stored.has_base(backup))
    };
    let removed: Vec<_> = root.runs.extract_if(.., is_useless).collect();
    for run in runs.iter().filter(|run| removed.iter().any(|it| it.id == run.id)) {
        root.log_floor = root.log_floor.max(run.head.next);
        root.garbage += 1;
    }
}

/// Whether an expiry at `now` would keep other states than one by the wall clock of `own` alone.
pub(super) fn differs_from_wall_clock(
    timeline: &Timeline,
    collection: Collection,
    own: Now,
    now: Now,
) -> bool {
    let preview = |now: Now| {
        let mut root = Root::clone(&timeline.root);
        expire(&mut root, &timeline.runs, collection, now);
        (root.live().count(), root.backups.len(), root.writers.len(), root.runs.len())
    };
    preview(now) != preview(own.unchecked())
}

/// The ids of the bases that no time within the retention needs. `ends` has the end of each run.
fn expired_bases(
    root: &Root,
    runs: &[Run],
    ends: &BTreeMap<u64, u64>,
    collection: Collection,
    now: Now,
) -> BTreeSet<u64> {
    let cutoff_ms = now.earliest_ms.saturating_sub(root.keep_ms);
    let taken = bounds(root.backups.iter().map(|backup| backup.taken_ms), now);
    let taken: BTreeMap<_, _> = root.backups.iter().map(|backup| backup.id).zip(taken).collect();
    let is_base = |backup: &&Backup| backup.purpose == Purpose::Base;
    let newest =
        root.intact().rfind(|it| is_base(it) && root.is_on_main_line(it.id)).map(|it| it.id);
    let has_expired = |base: &&Backup| {
        let run = runs.iter().rfind(|run| run.has_base(base));
        let is_replaced = |run: &Run| {
            root.intact().any(|it| {
                run.has_base(it)
                    && base.lsn < it.lsn
                    && it.lsn <= run.head.lsn
                    && taken[&it.id].is_known
                    && taken[&it.id].time_ms <= cutoff_ms
            })
        };
        let end_ms = run.map_or(0, |run| ends[&run.id]).max(taken[&base.id].time_ms);
        // Treat the bases of an open run as current, because the run can resume however long it has
        // been idle.
        let is_current = Some(base.id) == newest || run.is_some_and(|run| !run.closed);
        run.is_some_and(is_replaced) || end_ms < cutoff_ms && !(collection.protected && is_current)
    };
    root.live().filter(is_base).filter(has_expired).map(|it| it.id).collect()
}

/// Restarts the grace periods and the timeouts of writers that began at an impossible time.
fn restart_misdated_periods(root: &mut Root, now: Now) {
    for backup in &mut root.backups {
        let precedes_upload = |deleted_ms| {
            is_future(backup.completed_ms, deleted_ms) && backup.completed_ms <= now.latest_ms
        };
        if backup.deleted_ms.is_some_and(|at_ms| now.precedes(at_ms) || precedes_upload(at_ms)) {
            backup.deleted_ms = Some(now.latest_ms);
        }
    }
    for writer in root.writers.iter_mut().filter(|writer| now.precedes(writer.updated_ms)) {
        writer.updated_ms = now.latest_ms;
    }
}
