//! Starts the schedules that are due, on the metadata leader.

use crate::schedules;
use holdfast_cluster::{
    Cluster,
    peer::{Subject, TaskKind},
    runner::{Controller, Jobs, Next, Schedule},
};
use holdfast_local::clock::{now, now_s};
use holdfast_meta::Catalogue;
use holdfast_types::VolumeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The number of scheduled snapshots that are created at the same time. Many are due at each full
/// hour.
const RUNNING_MAX: usize = 16;
/// The pause after a scheduled snapshot has failed, unless its interval is shorter.
const RETRY_S: u64 = 60;

pub struct Scheduler {
    cluster: Cluster,
    agenda: Agenda,
    runs: Jobs<VolumeId, Result<(), schedules::ScheduleError>>,
}

impl Scheduler {
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster, agenda: Agenda::default(), runs: Jobs::default() }
    }

    fn report_failures(&self) {
        let failing = self.agenda.failing.iter();
        let errors = failing.map(|(id, (_, cause))| (Subject::Volume(*id), cause.clone()));
        self.cluster.failures.set(TaskKind::Schedule, errors.collect());
    }
}

impl Controller for Scheduler {
    fn schedule(&self) -> Schedule {
        Schedule::on_signal(self.runs.ended()).on_leader(&self.cluster.leadership)
    }

    fn leadership_changed(&mut self, _: bool) {
        // Running snapshots may finish, because the next leader asks for the same names.
        self.runs.detach_all();
        self.agenda = Agenda::default();
        self.report_failures();
    }

    async fn pass(&mut self) -> Next {
        let (now_s, before_s) = (now_s(), self.agenda.now_s);
        if now_s != before_s {
            self.report_failures();
        }
        // The results come first, so that the catalogue includes the runs that have ended.
        let ended = self.runs.collect();
        self.agenda.follow(self.cluster.catalogue(), now_s);
        for (volume, result) in ended {
            let event = self.agenda.ended(volume, result.err().map(|it| it.to_string()));
            event.into_iter().for_each(|it| self.cluster.events.record(it));
        }
        while let Some(volume) = self.agenda.start_next() {
            let cluster = self.cluster.clone();
            self.runs.start(volume, async move { schedules::run_due(&cluster, volume).await });
        }
        Next::Within(Duration::from_secs(1) - Duration::from_nanos(now().subsec_nanos().into()))
    }
}

/// Decides which volume's schedules run next. It performs no I/O.
#[derive(Default)]
struct Agenda {
    seen: Arc<Catalogue>,
    /// The Unix time for which the queue is planned.
    now_s: u64,
    /// The Unix time at which each volume with a schedule is due. `queue` has the same entries,
    /// ordered by time.
    due: BTreeMap<VolumeId, u64>,
    queue: BTreeSet<(u64, VolumeId)>,
    running: BTreeSet<VolumeId>,
    /// When to try again and why, for the volumes whose last scheduled run has failed.
    failing: BTreeMap<VolumeId, (u64, String)>,
}

impl Agenda {
    fn follow(&mut self, catalogue: Arc<Catalogue>, now_s: u64) {
        self.set_time(now_s);
        let seen = std::mem::replace(&mut self.seen, catalogue.clone());
        catalogue.changed_volumes(&seen).for_each(|volume| self.plan(volume));
    }

    /// Plans every volume again if the clock was set back, because its times may now lie far ahead.
    fn set_time(&mut self, now_s: u64) {
        if now_s < std::mem::replace(&mut self.now_s, now_s) {
            self.failing.values_mut().for_each(|(retry_s, _)| *retry_s = now_s);
            let planned: Vec<_> = self.due.keys().copied().collect();
            planned.into_iter().for_each(|volume| self.plan(volume));
        }
    }

    /// Updates a volume's position in the queue.
    fn plan(&mut self, id: VolumeId) {
        if let Some(due_s) = self.due.remove(&id) {
            self.queue.remove(&(due_s, id));
        }
        let active = schedules::active(&self.seen, id);
        match active.iter().map(|(_, it)| schedules::due_s(it, self.now_s)).min() {
            Some(due_s) if !self.running.contains(&id) => {
                // The failing schedule may have been changed or removed.
                if due_s > self.now_s {
                    self.failing.remove(&id);
                }
                let due_s = due_s.max(self.failing.get(&id).map_or(0, |(retry_s, _)| *retry_s));
                self.due.insert(id, due_s);
                self.queue.insert((due_s, id));
            }
            Some(_) => {}
            None => _ = self.failing.remove(&id),
        }
    }

    fn start_next(&mut self) -> Option<VolumeId> {
        let &(due_s, volume) = self.queue.first()?;
        if due_s > self.now_s || self.running.len() >= RUNNING_MAX {
            return None;
        }
        self.queue.pop_first();
        self.running.insert(volume);
        Some(volume)
    }

    /// Returns an event if the volume's schedules have begun or ceased to fail.
    fn ended(&mut self, id: VolumeId, error: Option<String>) -> Option<String> {
        self.running.remove(&id);
        let was_failing = self.failing.remove(&id).is_some();
        let event = self.seen.volume(id).and_then(|volume| {
            let name = &volume.name;
            let Some(cause) = error else {
                return was_failing.then(|| format!("volume {name}: its schedules succeed again"));
            };
            let intervals = volume.all_schedules().map(|(_, it)| it.schedule.interval_s);
            self.failing
                .insert(id, (self.now_s + intervals.fold(RETRY_S, u64::min), cause.clone()));
            (!was_failing).then(|| {
                tracing::warn!(volume = %id, %name, cause, "a schedule failed");
                format!("volume {name}: {cause}")
            })
        });
        self.plan(id);
        event
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, one_volume};
    use holdfast_meta::{BackupChange, Command, ScheduleAction, ScheduleSpec};

    #[test]
    fn a_failed_run_is_reported_once_and_repeated_after_a_pause() {
        let schedule = holdfast_meta::Schedule { interval_s: 3600, keep: 2, last_s: 3600 };
        let spec =
            Some(Box::new(ScheduleSpec { target: None, schedule, options: Default::default() }));
        let (mut catalogue, key) =
            (one_volume(), (ScheduleAction::Snapshot, "hourly".parse().unwrap()));
        let put = BackupChange::PutSchedule { volume: Some(VOLUME), key, spec };
        catalogue.apply(&Command::Backup(put)).unwrap();
        let (catalogue, mut agenda) = (Arc::new(catalogue), Agenda::default());
        let events = [7199, 7200, 7259, 7260].map(|now_s| {
            agenda.follow(catalogue.clone(), now_s);
            agenda.start_next().map(|volume| agenda.ended(volume, Some("it failed".to_owned())))
        });
        assert_eq!(
            events,
            [None, Some(Some("volume demo: it failed".to_owned())), None, Some(None)]
        );
    }
}
