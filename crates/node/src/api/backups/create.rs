//! Starts backups of volumes, a snapshot or a group.

use super::{Opened, failed, invalid, propose, stored};
use crate::{
    api::{errors, preconditions, snapshots},
    clock::{compact_time, now_s},
    controllers::backups::start::{self, BackupRequest},
};
use holdfast_api::types::{BackupStatus, CreateBackup, ErrorBody, ErrorCode, Expect, Reason};
use holdfast_meta::{
    BackupChange, BackupKind, FeatureLevel, GROUP_VOLUMES_MAX, Snapshot, SnapshotName, Volume,
};
use holdfast_types::VolumeId;

pub(super) async fn create(
    opened: &Opened<'_>,
    expect: &Expect,
    create: CreateBackup,
) -> Result<Vec<BackupStatus>, ErrorBody> {
    let context = opened.context;
    opened.writable()?;
    // Another copy's backup of the same name must not pass for this one.
    for volume in sources(opened, &create)?.0 {
        context.backups.compare_lines(volume.id, &opened.name).await.map_err(failed)?;
    }
    let (mut volumes, snapshots) = sources(opened, &create)?;
    volumes.iter().try_for_each(|it| preconditions::check(&context.cluster, it, expect))?;
    if create.fork {
        for volume in &mut volumes {
            fork(opened, volume).await?;
        }
    }
    let given = create.name.as_deref().map(errors::parse::<SnapshotName>).transpose()?;
    let name = given.or_else(|| snapshots.first().and_then(|it| it.label.name.clone()));
    let mut at_s = now_s();
    let name = loop {
        let timed = || compact_time(at_s).and_then(|time| time.parse().ok());
        let candidate = name
            .clone()
            .or_else(timed)
            .ok_or_else(|| invalid("the clock is outside the calendar"))?;
        let found = existing(opened, &volumes, &snapshots, &candidate).await?;
        match (found.len(), &name) {
            (0, _) => break candidate,
            // The generated name is taken, so try the next second's. Each unnamed request must get
            // its own backup.
            (_, None) => at_s += 1,
            (count, Some(_)) if count == volumes.len() => return Ok(found),
            (_, Some(_)) => return Err(taken(&candidate)),
        }
    };
    let request = BackupRequest {
        target: opened.name.clone(),
        name,
        kind: BackupKind::Manual,
        full: create.full,
    };
    let started = match &snapshots[..] {
        [] => {
            start::from_volumes(
                &context.cluster,
                &volumes.iter().map(|it| it.id).collect::<Vec<_>>(),
                &request,
            )
            .await
        }
        some => {
            start::from_snapshots(
                &context.cluster,
                &some.iter().map(|it| it.id).collect::<Vec<_>>(),
                &request,
            )
            .await
        }
    };
    started.map_err(|error| snapshots::failed(&context.cluster, error))?;
    existing(opened, &volumes, &snapshots, &request.name).await
}

/// Switches the volume to a new stored volume if its current stored volume has another owner.
async fn fork(opened: &Opened<'_>, volume: &mut Volume) -> Result<(), ErrorBody> {
    let (node, target) = (opened.context, &opened.name);
    let root = opened.target.repository(volume.repository(target)).root().await.map_err(failed)?;
    if root.check_owner(node.backups.owner(volume.id)).is_ok() {
        return Ok(());
    }
    errors::require_level(&node.cluster, FeatureLevel::V6).await?;
    let repository = VolumeId::random();
    let relink = BackupChange::Relink {
        volume: volume.id,
        target: target.clone(),
        repository,
        keep_s: None,
    };
    propose(node, relink).await?;
    volume.backups.repositories.insert(target.clone(), repository);
    node.cluster.events.record(format!(
        "volume {}: its backups in {target} continue in the new stored volume {repository}",
        volume.name
    ));
    Ok(())
}

/// Resolves the volumes and snapshots to back up. A backup of current contents has no snapshots
/// yet.
fn sources(
    opened: &Opened<'_>,
    create: &CreateBackup,
) -> Result<(Vec<Volume>, Vec<Snapshot>), ErrorBody> {
    let catalogue = opened.context.cluster.catalogue();
    let named: Vec<String> = match (&create.group, &create.sources[..]) {
        (Some(group), []) => {
            let id = snapshots::groups::find(&catalogue, group)?;
            catalogue.group(id).map(|snapshot| snapshot.id.to_string()).collect()
        }
        (None, [snapshot]) if snapshot.contains('@') => vec![snapshot.clone()],
        (None, names)
            if (1..=GROUP_VOLUMES_MAX).contains(&names.len()) && !names.concat().contains('@') =>
        {
            let names: std::collections::BTreeSet<_> = names.iter().collect();
            let volumes =
                names.into_iter().map(|name| errors::volume(&opened.context.cluster, name));
            return Ok((volumes.collect::<Result<_, _>>()?, Vec::new()));
        }
        _ => {
            return Err(invalid(format!(
                "give one snapshot, one group, or 1 to {GROUP_VOLUMES_MAX} volumes"
            )));
        }
    };
    named
        .iter()
        .map(|text| snapshots::find(&catalogue, text).map(|(snapshot, volume)| (volume, snapshot)))
        .collect()
}

/// The running and complete backups named `name` of those volumes that have one.
async fn existing(
    opened: &Opened<'_>,
    volumes: &[Volume],
    snapshots: &[Snapshot],
    name: &SnapshotName,
) -> Result<Vec<BackupStatus>, ErrorBody> {
    let (catalogue, mut found) = (opened.context.cluster.catalogue(), Vec::new());
    for (at, volume) in volumes.iter().enumerate() {
        let id = volume.repository(&opened.name);
        let status = match stored::running(&catalogue, &opened.name, &id.to_string(), name.as_str())
        {
            Some(running) => Some(running.status),
            None => {
                let stored = opened.read(id).await.map_err(failed)?;
                let root = &stored.timeline.root;
                root.check_owner(opened.context.backups.owner(volume.id)).map_err(failed)?;
                root.backup(name.as_str())
                    .map(|backup| stored::describe(&opened.name, &stored, backup))
            }
        };
        // A snapshot name can be reused, and the old snapshot's backup must not be mistaken for a
        // backup of the new snapshot.
        let is_other = |it: &BackupStatus| {
            snapshots.get(at).is_some_and(|own| own.label.created_ms != it.taken_ms)
        };
        if status.as_ref().is_some_and(is_other) {
            return Err(taken(name));
        }
        found.extend(status);
    }
    Ok(found)
}

fn taken(name: &SnapshotName) -> ErrorBody {
    let message = format!("a backup named {name} exists, and has a different source");
    ErrorBody::new(ErrorCode::Conflict, message, "choose another name with --name")
        .because(Reason::Exists)
}
