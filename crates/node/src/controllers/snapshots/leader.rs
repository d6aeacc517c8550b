//! The leader's part: it runs the snapshot and backup schedules, and looks for [`Leftovers`] once a second.

use super::{create::create, leftovers::Leftovers};
use crate::{
    clock::{compact_time, now, now_s},
    cluster::{Cluster, PROPOSE_MAX},
    controllers::backups::start::{self, BackupRequest},
};
use holdfast_meta::{
    BackupChange, BackupKind, Catalogue, Command, Schedule, SnapshotLabel, SnapshotName, Volume,
};
use holdfast_types::VolumeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::task::JoinSet;

/// The scheduled snapshots that are created at the same time. Many are due at each full hour.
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
        if cluster.meta.status().leader != Some(cluster.me.id) {
            // Running snapshots may finish, because the next leader asks for the same names.
            leader.tasks.detach_all();
            leader = Leader::default();
            continue;
        }
        let catalogue = cluster.catalogue();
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
    /// When each volume with a schedule is due, in Unix time. Both hold the same entries.
    due: BTreeMap<VolumeId, u64>,
    queue: BTreeSet<(u64, VolumeId)>,
    running: BTreeSet<VolumeId>,
    tasks: JoinSet<(VolumeId, Result<(), String>)>,
    /// When to try again, for the volumes whose last scheduled snapshot has failed.
    failing: BTreeMap<VolumeId, u64>,
    leftovers: Leftovers,
}

impl Leader {
    /// Updates a volume's place in the queue.
    fn plan(&mut self, id: VolumeId) {
        if let Some(due_s) = self.due.remove(&id) {
            self.queue.remove(&(due_s, id));
        }
        let schedules = self.seen.volume(id).into_iter().flat_map(schedules);
        match schedules.map(|schedule| schedule.due_s()).min() {
            Some(due_s) if !self.running.contains(&id) => {
                let due_s = due_s.max(self.failing.get(&id).copied().unwrap_or(0));
                self.due.insert(id, due_s);
                self.queue.insert((due_s, id));
            }
            Some(_) => {}
            None => _ = self.failing.remove(&id),
        }
    }

    fn start_due(&mut self, cluster: &Cluster) {
        while self.running.len() < RUNNING_MAX
            && let Some(&(_, volume)) = self.queue.first().filter(|(due_s, _)| *due_s <= now_s())
        {
            self.queue.pop_first();
            self.running.insert(volume);
            let cluster = cluster.clone();
            self.tasks.spawn(async move { (volume, run_schedules(&cluster, volume).await) });
        }
    }

    fn ended(&mut self, cluster: &Cluster, id: VolumeId, result: Result<(), String>) {
        self.running.remove(&id);
        let was_failing = self.failing.remove(&id).is_some();
        if let Some(volume) = self.seen.volume(id) {
            let name = &volume.name;
            match result {
                Ok(()) if was_failing => {
                    cluster.events.record(format!("volume {name}: its schedules succeed again"));
                }
                Ok(()) => {}
                Err(cause) => {
                    let intervals = schedules(volume).map(|schedule| schedule.interval_s);
                    self.failing.insert(id, now_s() + intervals.fold(RETRY_S, u64::min));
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

/// A volume's snapshot and backup schedules. They rest while its data is arriving.
fn schedules(volume: &Volume) -> impl Iterator<Item = &Schedule> {
    let backups = volume.backup_schedules.values().map(|it| &it.schedule);
    volume.schedules.values().chain(backups).filter(|_| volume.inflow().is_none())
}

/// Runs each of a volume's schedules that is due. Missed runs are not made up.
async fn run_schedules(cluster: &Cluster, volume: VolumeId) -> Result<(), String> {
    let barrier = cluster.meta.read_barrier(PROPOSE_MAX).await;
    let failed = |what: &str, cause| format!("a scheduled {what} failed, and is retried: {cause}");
    barrier.map_err(|error| failed("run", error.to_string()))?;
    let snapshots =
        take_snapshots(cluster, volume).await.map_err(|cause| failed("snapshot", cause));
    snapshots.and(start_backups(cluster, volume).await.map_err(|cause| failed("backup", cause)))
}

async fn take_snapshots(cluster: &Cluster, volume: VolumeId) -> Result<(), String> {
    let mut result = Ok(());
    let schedules = cluster.volume(volume).map(|it| it.schedules).unwrap_or_default();
    for (name, schedule) in schedules.into_iter().filter(|(_, it)| it.due_s() <= now_s()) {
        let snapshot = timed_name(&name, &schedule)?;
        let label = SnapshotLabel {
            name: Some(snapshot.clone()),
            schedule: Some(name.clone()),
            ..Default::default()
        };
        let created = create(cluster, &[volume], &label).await;
        let has_advanced =
            cluster.volume(volume).is_none_or(|it| it.schedules.get(&name) != Some(&schedule));
        match created {
            Err(error) => result = Err(error.to_string()),
            Ok(_) if !has_advanced => result = Err(format!("another snapshot is named {snapshot}")),
            Ok(_) => {}
        }
    }
    result
}

async fn start_backups(cluster: &Cluster, volume: VolumeId) -> Result<(), String> {
    let mut result = Ok(());
    let schedules = cluster.volume(volume).map(|it| it.backup_schedules).unwrap_or_default();
    for (name, it) in schedules.into_iter().filter(|(_, it)| it.schedule.due_s() <= now_s()) {
        let (backup, kind) = (timed_name(&name, &it.schedule)?, BackupKind::Scheduled(name));
        // A backup that takes longer than the interval delays the next one.
        if cluster
            .catalogue()
            .backup_jobs(volume, &it.target)
            .iter()
            .any(|(_, job)| job.kind == kind)
        {
            result = Err("the previous one is still being uploaded".to_owned());
            continue;
        }
        let request = BackupRequest { target: it.target, name: backup, kind, full: false };
        if let Err(error) = start::from_volumes(cluster, &[volume], &request).await {
            result = Err(error.to_string());
            let note = BackupChange::NoteError {
                volume,
                target: request.target,
                error: error.to_string(),
            };
            // The event has the same text if this fails.
            let _ = cluster.propose(Command::Backup(note)).await;
        }
    }
    result
}

/// `SCHEDULE-YYYYMMDD-HHMMSS`, with the start of the current interval in UTC.
fn timed_name(name: &SnapshotName, schedule: &Schedule) -> Result<SnapshotName, String> {
    let time = compact_time(schedule.interval_start_s(now_s()));
    let name = time.and_then(|time| format!("{name}-{time}").parse().ok());
    name.ok_or_else(|| "the clock is outside the calendar".to_owned())
}
