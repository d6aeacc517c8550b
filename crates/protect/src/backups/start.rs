//! Starts backups: takes their snapshots if necessary, and stores their jobs.

use crate::snapshots::{
    self,
    create::{CreateError, create},
    members::snapshot_view_of,
};
use holdfast_cluster::Cluster;
use holdfast_local::clock::now_ms;
use holdfast_meta::{
    BACKUP_LABEL, BackupChange, BackupJob, BackupKind, Command, Rejected, SnapshotChange,
    SnapshotLabel, SnapshotName, SnapshotRejection, TargetName,
};
use holdfast_types::{SnapshotId, VolumeId};

/// The parameters that are common to the backups of one request.
pub(crate) struct BackupRequest {
    pub(crate) target: TargetName,
    pub(crate) name: SnapshotName,
    pub(crate) kind: BackupKind,
    pub(crate) full: bool,
}

/// Backs up the current contents of `volumes`, at one instant.
pub(crate) async fn from_volumes(
    cluster: &Cluster,
    volumes: &[VolumeId],
    request: &BackupRequest,
) -> Result<(), CreateError> {
    let catalogue = cluster.catalogue();
    for &id in volumes {
        let volume = catalogue.volume(id).ok_or(Rejected::NoVolume(id))?;
        let checked = catalogue.check_new_backup(volume, &request.target, &request.name);
        checked.map_err(Rejected::from)?;
    }
    let label = SnapshotLabel {
        name: format!("backup-{:08x}", random() as u32).parse().ok(),
        labels: [(BACKUP_LABEL.to_owned(), request.target.to_string())].into(),
        group: (volumes.len() > 1).then(SnapshotId::default),
        ..SnapshotLabel::default()
    };
    let ids = create(cluster, volumes, &label).await?;
    let begun = from_snapshots(cluster, &ids, request).await;
    if begun.is_err() {
        // The deletion is rejected if the jobs were stored despite the error. If it fails for
        // another reason, the next backup cleans up.
        let _ = snapshots::propose(cluster, SnapshotChange::Delete(ids)).await;
    }
    begun
}

/// Backs up one snapshot, or those of a group.
pub(crate) async fn from_snapshots(
    cluster: &Cluster,
    ids: &[SnapshotId],
    request: &BackupRequest,
) -> Result<(), CreateError> {
    let (catalogue, started_ms) = (cluster.catalogue(), now_ms());
    let find = |&id: &SnapshotId| {
        let found = catalogue.snapshot(id).and_then(|it| Some((it, catalogue.volume(it.volume)?)));
        found.ok_or(Rejected::Snapshot(SnapshotRejection::NoSnapshot(id)))
    };
    let sources = ids.iter().map(find).collect::<Result<Vec<_>, _>>()?;
    let names = sources.iter().map(|(_, volume)| volume.name.clone());
    let group: Vec<_> = names.filter(|_| ids.len() > 1).collect();
    let mut jobs = Vec::new();
    for (snapshot, volume) in sources {
        // Prefer the node of the volume's engine, which has the key, as the view's first member.
        // The snapshot view's engine starts there.
        let near = catalogue.engine_node(volume).unwrap_or(cluster.me.id);
        let job = BackupJob {
            id: random(),
            target: request.target.clone(),
            name: request.name.clone(),
            kind: request.kind.clone(),
            group: group.clone(),
            full: request.full,
            started_ms,
        };
        jobs.push((snapshot_view_of(cluster, snapshot, volume, near).await?, job));
    }
    cluster.propose(Command::Backup(BackupChange::Begin(jobs))).await?;
    Ok(())
}

pub(super) fn random() -> u64 {
    use holdfast_backup::Host as _;
    u128::from_le_bytes(holdfast_backup::SystemHost.random()) as u64
}
