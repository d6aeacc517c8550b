//! Notices that another copy of this cluster has given a live volume's name to another stored volume
//! (ADR 0123). A new cluster would take that one for the successor, unless this cluster answers.

use super::{Backups, Stamp, settings, witness::writer_of};
use holdfast_backup::Result;
use holdfast_meta::{FeatureLevel, TargetName, Volume};
use holdfast_types::VolumeId;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// The pause after each stored volume, which bounds the number of requests.
const TICK: Duration = Duration::from_secs(1);
/// The pause between two rounds. It is short if all targets are directories, whose listings cost nothing.
const ROUND_INTERVAL: Duration = Duration::from_secs(60);

/// How long the name of a stored volume in a bucket is remembered. An undelete can change it.
const NAMES_MAX: Duration = Duration::from_secs(3600);

/// The name that each stored volume without a writer had when it was last read. It is `None` for
/// those of other clusters.
type Names = BTreeMap<(TargetName, VolumeId), Option<String>>;

/// On the leader, visits the stored volumes that no volume writes to, until it is dropped.
pub(super) async fn run(backups: &Backups) {
    let (cluster, mut names, mut since) = (&backups.cluster, Names::new(), Instant::now());
    loop {
        let catalogue = cluster.catalogue();
        let is_free = catalogue.backup_targets().all(|(_, it)| it.url.starts_with("file://"));
        drop(catalogue);
        sleep(if is_free { 2 * TICK } else { ROUND_INTERVAL }).await;
        let catalogue = cluster.catalogue();
        let targets = catalogue.backup_targets().map(|(name, _)| name.clone());
        let targets: Vec<_> = targets.filter(|it| catalogue.writable_target(it).is_ok()).collect();
        let is_active = cluster.meta.status().leader == Some(cluster.me.id)
            && catalogue.feature_level() >= FeatureLevel::V9;
        drop(catalogue);
        if is_free || since.elapsed() >= NAMES_MAX {
            names.retain(|_, name| name.is_none());
            since = Instant::now();
        }
        names.retain(|(target, _), _| is_active && targets.contains(target));
        for target in targets.iter().filter(|_| is_active) {
            // The checks report damage, and the probe of the target reports any other failure.
            let _ = visit_all(backups, target, &mut names).await;
        }
    }
}

async fn visit_all(backups: &Backups, target: &TargetName, names: &mut Names) -> Result<()> {
    let has_live_volume = |name: &str| holder(backups, target, name).is_some();
    let uses_target = |it: &Volume| it.backups.targets.contains_key(target);
    if !backups.cluster.catalogue().volumes_with_backups().any(uses_target) {
        return Ok(());
    }
    let ids = backups.targets.open(target).await?.repositories().await?;
    names.retain(|(of, id), _| of != target || ids.contains(id));
    for id in ids {
        let key = (target.clone(), id);
        let is_written =
            writer_of(&backups.cluster.catalogue(), target, id).is_some_and(settings::is_live);
        if is_written
            || names.get(&key).is_some_and(|it| !it.as_deref().is_some_and(has_live_volume))
        {
            continue;
        }
        match visit(backups, target, id).await {
            Ok(Visit::Empty) => {}
            Ok(Visit::Named(name)) => drop(names.insert(key, name)),
            Err(error) if error.is_data_loss() => drop(names.insert(key, None)),
            Err(error) => return Err(error),
        }
        sleep(TICK).await;
    }
    Ok(())
}

enum Visit {
    /// The stored volume has no name yet.
    Empty,
    Named(Option<String>),
}

fn holder(backups: &Backups, target: &TargetName, name: &str) -> Option<Volume> {
    let catalogue = backups.cluster.catalogue();
    let is_writer = |it: &&Volume| settings::is_live(it) && it.backups.targets.contains_key(target);
    catalogue.by_name(&name.parse().ok()?).filter(is_writer).cloned()
}

async fn visit(backups: &Backups, target: &TargetName, id: VolumeId) -> Result<Visit> {
    let opened = backups.targets.open(target).await?;
    let root = opened.repository(id).root().await?;
    let (Some(owner), Some(name)) = (root.owner, root.settings["name"].as_str()) else {
        return Ok(Visit::Empty);
    };
    if owner != backups.owner(owner.volume) {
        return Ok(Visit::Named(None));
    }
    let (now, named) = (Stamp::now(backups), Visit::Named(Some(name.to_owned())));
    // Only the older process answers, so two copies do not answer each other for ever.
    let Some(volume) = holder(backups, target, name).filter(|it| {
        it.id != owner.volume && now.has_older_writer_than(&Stamp::of(&root.settings))
    }) else {
        return Ok(named);
    };
    let repository = opened.repository(volume.repository(target));
    let own = repository.root().await?;
    if own.settings["name"] == name
        && Stamp::of(&own.settings)
            .is_succeeded_by(&Stamp::of(&root.settings), volume.trash_version)
        && !settings::may_be_of_a_copy(backups, &volume, &repository).await?
    {
        let restate = |it: &mut serde_json::Value| settings::update(it, &volume, target, &now);
        repository.update_settings(backups.owner(volume.id), restate).await?;
        backups.cluster.events.record(format!(
            "volume {name}: another copy of this cluster has stored a volume of this name in \
             {target}, as {id}; purge it unless it is needed, or a new cluster may need an id"
        ));
    }
    Ok(named)
}
