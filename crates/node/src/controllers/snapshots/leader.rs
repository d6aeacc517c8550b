//! The snapshot work of the metadata leader, which starts due schedules and looks for [`Leftovers`]
//! once a second.

use super::leftovers::Leftovers;
use crate::{
    clock::{now, now_s},
    cluster::Cluster,
    controllers::schedules,
    peer::{Subject, TaskKind},
};
use holdfast_meta::Catalogue;
use holdfast_types::VolumeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::task::JoinSet;

/// The number of scheduled snapshots that are created at the same time. Many are due at each full
/// hour.
const RUNNING_MAX: usize = 16;
/// The pause after a scheduled snapshot has failed, unless its interval is shorter.
const RETRY_S: u64 = 60;

/// Runs until it is dropped, and acts only while this node leads the metadata group.
pub(crate) async fn run(cluster: Cluster) {
    let mut leader = Leader::default();
    loop {
        let to_next_second =
            Duration::from_secs(1) - Duration::from_nanos(now().subsec_nanos().into());
        let ended = tokio::select! {
            () = tokio::time::sleep(to_next_second) => None,
            Some(Ok(ended)) = leader.tasks.join_next() => Some(ended),
        };
        if ended.is_none() {
            let errors =
                leader.failing.iter().map(|(id, (_, cause))| (Subject::Volume(*id), cause.clone()));
            cluster.failures.set(TaskKind::Schedule, errors.collect());
        }
        if cluster.meta.status().leader != Some(cluster.me.id) {
            // Running snapshots may finish, because the next leader asks for the same names.
            leader.tasks.detach_all();
            leader = Leader::default();
            continue;
        }
        let catalogue = cluster.catalogue();
        leader.set_time(now_s());
        let seen = std::mem::replace(&mut leader.seen, catalogue.clone());
        catalogue.changed_volumes(&seen).for_each(|volume| leader.plan(volume));
        match ended {
            Some((volume, result)) => leader.ended(&cluster, volume, result),
            None => leader.leftovers.remove(&cluster, &catalogue).await,
        }
        leader.start_due(&cluster);
    }
}

#[derive(Default)]
struct Leader {
    seen: Arc<Catalogue>,
    /// The Unix time for which the queue is planned.
    now_s: u64,
    /// The Unix time at which each volume with a schedule is due. `queue` has the same entries,
    /// ordered by time.
    due: BTreeMap<VolumeId, u64>,
    queue: BTreeSet<(u64, VolumeId)>,
    running: BTreeSet<VolumeId>,
    tasks: JoinSet<(VolumeId, Result<(), schedules::ScheduleError>)>,
    /// When to try again and why, for the volumes whose last scheduled run has failed.
    failing: BTreeMap<VolumeId, (u64, String)>,
    leftovers: Leftovers,
}

impl Leader {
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
        match schedules::active(&self.seen, id)
            .iter()
            .map(|(_, it)| schedules::due_s(it, self.now_s))
            .min()
        {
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

    fn start_due(&mut self, cluster: &Cluster) {
        while self.running.len() < RUNNING_MAX
            && let Some(&(_, volume)) = self.queue.first().filter(|(due_s, _)| *due_s <= self.now_s)
        {
            self.queue.pop_first();
            self.running.insert(volume);
            let cluster = cluster.clone();
            self.tasks.spawn(async move { (volume, schedules::run_due(&cluster, volume).await) });
        }
    }

    fn ended(
        &mut self,
        cluster: &Cluster,
        id: VolumeId,
        result: Result<(), schedules::ScheduleError>,
    ) {
        self.running.remove(&id);
        let was_failing = self.failing.remove(&id).is_some();
        if let Some(volume) = self.seen.volume(id) {
            let name = &volume.name;
            match result {
                Ok(()) if was_failing => {
                    cluster.events.record(format!("volume {name}: its schedules succeed again"));
                }
                Ok(()) => {}
                Err(error) => {
                    let cause = error.to_string();
                    let intervals = volume.all_schedules().map(|(_, it)| it.schedule.interval_s);
                    self.failing.insert(
                        id,
                        (self.now_s + intervals.fold(RETRY_S, u64::min), cause.clone()),
                    );
                    if !was_failing {
                        tracing::warn!(volume = %id, %name, cause, "a schedule failed");
                        cluster.events.record(format!("volume {name}: {cause}"));
                    }
                }
            }
        }
        self.plan(id);
    }
}
