//! Notices that another copy of this cluster has given a live volume's name to another stored volume
//! (ADR 0123). A new cluster would take that one for the successor, unless this cluster answers.

use super::{Backups, Stamp, settings, witness::writer_of};
use holdfast_backup::{Result, Root};
use holdfast_cluster::runner::{Controller, Next, Schedule};
use holdfast_meta::{FeatureLevel, TargetName, Volume};
use holdfast_types::VolumeId;
use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

/// The pause after each stored volume, which bounds the number of requests.
const TICK: Duration = Duration::from_secs(1);
/// The pause between two rounds. It is short if all targets are directories, whose listings cost nothing.
const ROUND_INTERVAL: Duration = Duration::from_secs(60);

/// How long the name of a stored volume in a bucket is remembered. An undelete can change it.
const NAMES_MAX: Duration = Duration::from_secs(3600);

/// The name that each stored volume without a writer had when it was last read. It is `None` for
/// those of other clusters.
type Names = BTreeMap<(TargetName, VolumeId), Option<String>>;

/// On the leader, visits the stored volumes that no volume writes to, one in each pass.
pub struct Namesakes {
    backups: Backups,
    names: Names,
    names_since: Instant,
    /// The rest of the round. A target without an id is still to be listed.
    round: VecDeque<(TargetName, Option<VolumeId>)>,
}

impl Controller for Namesakes {
    fn schedule(&self) -> Schedule {
        Schedule::every(2 * TICK).on_leader(&self.backups.cluster.leadership)
    }

    async fn pass(&mut self) -> Next {
        if self.round.is_empty() {
            self.plan_round();
        }
        let mut pause = Duration::ZERO;
        if let Some((target, id)) = self.round.pop_front() {
            let visited = match id {
                None => self.list(&target).await.map(|()| Duration::ZERO),
                Some(id) => self.visit_if_unknown(&target, id).await,
            };
            match visited {
                Ok(needed) => pause = needed,
                // The checks report damage, and the probe of the target reports any other failure.
                Err(_) => self.round.retain(|it| it.0 != target),
            }
        }
        Next::After(match (self.round.is_empty(), self.backups.has_only_directories()) {
            (false, _) => pause,
            (true, true) => pause + 2 * TICK,
            (true, false) => pause + ROUND_INTERVAL,
        })
    }
}

impl Namesakes {
    pub fn new(backups: Backups) -> Self {
        Self { backups, names: Names::new(), names_since: Instant::now(), round: VecDeque::new() }
    }

    fn plan_round(&mut self) {
        let catalogue = self.backups.cluster.catalogue();
        let is_watched = |target: &TargetName| {
            catalogue.feature_level() >= FeatureLevel::V9
                && catalogue.writable_target(target).is_ok()
        };
        if self.backups.has_only_directories() || self.names_since.elapsed() >= NAMES_MAX {
            self.names.retain(|_, name| name.is_none());
            self.names_since = Instant::now();
        }
        self.names.retain(|(target, _), _| is_watched(target));
        for (target, _) in catalogue.backup_targets().filter(|it| is_watched(it.0)) {
            if catalogue.volumes_with_backups().any(|it| it.backups.targets.contains_key(target)) {
                self.round.push_back((target.clone(), None));
            }
        }
    }

    async fn list(&mut self, target: &TargetName) -> Result<()> {
        let ids = self.backups.targets.open(target).await?.repositories().await?;
        self.names.retain(|(of, id), _| of != target || ids.contains(id));
        ids.into_iter().rev().for_each(|id| self.round.push_front((target.clone(), Some(id))));
        Ok(())
    }

    /// Whether a stored volume has no live writer, and may have the name of a live volume.
    fn needs_visit(&self, key @ (target, id): &(TargetName, VolumeId)) -> bool {
        let has_live_volume = |name: &str| holder(&self.backups, target, name).is_some();
        let is_harmless = |name: &Option<String>| !name.as_deref().is_some_and(has_live_volume);
        !writer_of(&self.backups.cluster.catalogue(), target, *id).is_some_and(settings::is_live)
            && !self.names.get(key).is_some_and(is_harmless)
    }

    /// Returns the pause that the visit requires.
    async fn visit_if_unknown(&mut self, target: &TargetName, id: VolumeId) -> Result<Duration> {
        let key = (target.clone(), id);
        if !self.needs_visit(&key) {
            return Ok(Duration::ZERO);
        }
        match visit(&self.backups, target, id).await {
            Ok(Visit::Empty) => {}
            Ok(Visit::Named(name)) => drop(self.names.insert(key, name)),
            Err(error) if error.is_data_loss() => drop(self.names.insert(key, None)),
            Err(error) => return Err(error),
        }
        Ok(TICK)
    }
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
    let now = Stamp::now(backups);
    let (visit, rival) = judge(backups, target, &root, &now);
    let Some(volume) = rival else { return Ok(visit) };
    let (repository, name) = (opened.repository(volume.repository(target)), &volume.name);
    let is_of_a_copy = |own: &Root| settings::are_of_a_copy(own, &volume);
    if is_mistaken_for_successor(&root, &*repository.root().await?, &volume)
        && !backups.may_be_of_a_copy(volume.id, &repository, is_of_a_copy).await?
    {
        let restate = |it: &mut serde_json::Value| settings::update(it, &volume, target, &now);
        repository.update_settings(backups.owner(volume.id), restate).await?;
        backups.cluster.events.record(format!(
            "volume {name}: another copy of this cluster has stored a volume of this name in \
             {target}, as {id}; purge it unless it is needed, or a new cluster may need an id"
        ));
    }
    Ok(visit)
}

/// The name of the stored volume with this `root`, and the live volume that should answer it, if any.
fn judge(
    backups: &Backups,
    target: &TargetName,
    root: &Root,
    now: &Stamp,
) -> (Visit, Option<Volume>) {
    let Some(name) = root.settings["name"].as_str().filter(|_| root.owner.is_some()) else {
        return (Visit::Empty, None);
    };
    let Some(owner) = backups.own_volume(root) else { return (Visit::Named(None), None) };
    // Only the older process answers, so two copies do not answer each other for ever.
    let answers =
        |it: &Volume| it.id != owner && now.has_older_writer_than(&Stamp::of(&root.settings));
    (Visit::Named(Some(name.to_owned())), holder(backups, target, name).filter(answers))
}

/// Whether readers take the `other` root for the successor of the `own` one of `volume`.
fn is_mistaken_for_successor(other: &Root, own: &Root, volume: &Volume) -> bool {
    own.settings["name"] == other.settings["name"]
        && Stamp::of(&own.settings)
            .is_succeeded_by(&Stamp::of(&other.settings), volume.trash_version)
}
