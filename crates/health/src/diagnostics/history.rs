//! Carries start times and the progress of tasks from one survey to the next.

use super::diagnosis::{Conditions, Evidence};
use holdfast_api::types::Cause;
use holdfast_cluster::peer::{HealthHistory, Onset, Subject, Task, TaskKind, Topic};
use holdfast_types::{DriveId, NodeId};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The survey records an event when a condition with one of these causes starts or ends.
/// Controllers record the events for other causes.
const ANNOUNCED: [Cause; 6] = [
    Cause::NodeDown,
    Cause::NetworkPartition,
    Cause::DiskFailed,
    Cause::SlowDisk,
    Cause::DrainStuck,
    Cause::Clock,
];
/// A longer time between two surveys is a step of the clock.
const SURVEY_GAP_MS_MAX: u64 = 3_600_000;
/// A disk gets this time to open before an event calls it failed. Its node records the cause at once.
const OPENING_MS_MAX: u64 = 30_000;

/// The unfinished work that a survey has found.
pub(crate) type Tasks = BTreeMap<(Subject, TaskKind), Task>;

/// Adds a survey to the history in `evidence`. Returns its conditions and the events to record.
/// `elapsed` is the monotonic time since the previous survey, so no clock step stalls a task or
/// hides that it has stalled.
pub(crate) fn advance(
    evidence: &mut Evidence,
    mut tasks: Tasks,
    elapsed: Duration,
) -> (Conditions, Vec<String>) {
    let (mut before, at_ms) = (evidence.history.clone(), evidence.now_ms);
    if at_ms.checked_sub(before.at_ms).is_none_or(|gap_ms| gap_ms > SURVEY_GAP_MS_MAX) {
        follow_step(Arc::make_mut(&mut before), at_ms);
    }
    for (key, task) in &mut tasks {
        let earlier = before.tasks.get(key);
        task.total = task.total.max(earlier.map_or(0, |it| it.total));
        let unchanged = earlier.filter(|it| it.mark == task.mark);
        let idle_ms = unchanged.map_or(0, |it| before.idle_ms(it) + elapsed.as_millis() as u64);
        task.progressed_ms = at_ms.saturating_sub(idle_ms);
    }
    // Without its node's vitals, a disk's operations have neither completed nor stalled for longer.
    for (key, task) in &before.tasks {
        if matches!(key, (Subject::Disk(id), TaskKind::DiskIo) if lacks_vitals(evidence, id)) {
            let progressed_ms = at_ms.saturating_sub(before.idle_ms(task));
            tasks.insert(key.clone(), Task { progressed_ms, ..task.clone() });
        }
    }
    evidence.history = HealthHistory { at_ms, tasks, onsets: before.onsets.clone() }.into();
    let conditions = Conditions::of(evidence);
    let (mut onsets, mut events) = (BTreeMap::new(), Vec::new());
    let is_unopened = |id: &DriveId| evidence.disks.get(id).is_some_and(|it| it.is_unopened);
    for entry in conditions.entries() {
        let condition = &entry.condition;
        let known = before.onsets.get(&entry.key).cloned();
        let mut onset = known.unwrap_or(Onset { since_ms: condition.since_ms, announced: None });
        let may_be_opening = at_ms.saturating_sub(onset.since_ms) < OPENING_MS_MAX
            && matches!(&entry.subject, Subject::Disk(id) if is_unopened(id));
        if onset.announced.is_none() && !may_be_opening {
            onset.announced = ANNOUNCED.contains(&condition.cause).then(|| {
                let first = condition.evidence.first();
                let detail = first.map(|it| format!(" ({}: {})", it.label, it.value));
                let summary = condition.summary.trim_end_matches('.');
                events.push(format!("{summary}{}", detail.unwrap_or_default()));
                (entry.subject.clone(), condition.summary.clone())
            });
        }
        onsets.insert(entry.key.clone(), onset);
    }
    for (key, onset) in &before.onsets {
        let is_hidden = |id| evidence.disks.get(id).is_some_and(|disk| !evidence.is_up(disk.node));
        match onset.announced.as_ref().filter(|_| !onsets.contains_key(key)) {
            // Keep a disk's condition while its state is unknown, instead of reporting it as resolved.
            Some((Subject::Disk(id), _)) if is_hidden(id) || lacks_vitals(evidence, id) => {
                _ = onsets.insert(key.clone(), onset.clone())
            }
            Some((_, summary)) => events.push(format!("resolved: {summary}")),
            None => {}
        }
    }
    Arc::make_mut(&mut evidence.history).onsets = onsets;
    (conditions, events)
}

/// The copy of `leader`'s history from which a successor continues. The leader's events about its own fault
/// may be out of reach by then, so the successor records them again.
pub(crate) fn inherited(mut history: HealthHistory, leader: NodeId) -> HealthHistory {
    for onset in history.onsets.values_mut() {
        onset.announced.take_if(|(subject, _)| *subject == Subject::Node(leader));
    }
    history
}

fn lacks_vitals(evidence: &Evidence, drive: &DriveId) -> bool {
    evidence.disks.get(drive).is_some_and(|it| evidence.is_late(it.node, Topic::Vitals))
}

/// Moves the start times to a clock that reads `now_ms`, and keeps the age of each condition.
fn follow_step(history: &mut HealthHistory, now_ms: u64) {
    for onset in history.onsets.values_mut() {
        onset.since_ms = now_ms.saturating_sub(history.at_ms.saturating_sub(onset.since_ms));
    }
}
