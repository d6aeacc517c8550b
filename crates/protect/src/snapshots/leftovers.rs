//! Removes what crashed requests, failed steps and cluster recoveries have left in the catalogue.

use super::create::is_void;
use holdfast_cluster::{
    APPLY_MAX, Cluster,
    runner::{Controller, Next, Schedule},
};
use holdfast_meta::{
    Catalogue, Command, ProposeError, Snapshot, SnapshotChange, SnapshotStage, Volume,
};
use holdfast_types::{SnapshotId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A provisional state is a leftover after this time. Only the wait for an apply pass takes longer.
pub(super) const LEFTOVER_AFTER: Duration = Duration::from_secs(90);
/// After a cluster recovery, a view may be confirmed this much later than its source volume. Both
/// are on the same disks, which report all their replicas in one pass.
const CONFIRMATION_LAG_MAX: Duration = Duration::from_secs(10);

/// When this leader first saw each possible leftover.
#[derive(Default)]
struct Leftovers {
    /// Provisional snapshots.
    snapshots: BTreeMap<SnapshotId, Instant>,
    /// Idle snapshot views, and deleted volumes whose revert has failed.
    volumes: BTreeMap<VolumeId, Instant>,
    /// Idle snapshot views whose replicas may be waiting for an apply pass.
    new_views: BTreeMap<VolumeId, Instant>,
    /// The views that [`unconfirmed_views`] lists.
    views: BTreeMap<VolumeId, Instant>,
}

/// Removes the leftovers, on the leader.
pub struct Sweeper {
    cluster: Cluster,
    leftovers: Leftovers,
}

impl Sweeper {
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster, leftovers: Leftovers::default() }
    }
}

impl Controller for Sweeper {
    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).on_leader(&self.cluster.leadership)
    }

    fn leadership_changed(&mut self, _: bool) {
        self.leftovers = Leftovers::default();
    }

    async fn pass(&mut self) -> Next {
        for command in self.leftovers.commands(&self.cluster.catalogue(), Instant::now()) {
            // The catalogue rejects a command if its target is in use by now.
            match self.cluster.propose(command).await {
                Ok(_) | Err(ProposeError::Rejected(_)) => {}
                Err(_) => return Next::Failed,
            }
        }
        Next::Idle
    }
}

impl Leftovers {
    fn commands(&mut self, catalogue: &Catalogue, now: Instant) -> Vec<Command> {
        let provisional = catalogue.provisional_snapshots().map(|it| it.id);
        let old = overdue(&mut self.snapshots, provisional, now, LEFTOVER_AFTER);
        let mut abandoned = BTreeSet::new();
        for snapshot in catalogue.provisional_snapshots() {
            let (id, group) = (snapshot.id, snapshot.label.group);
            if old.contains(&id)
                || is_hidden_in_deleted_volume(catalogue, snapshot)
                || matches!(snapshot.stage, SnapshotStage::Creating(epoch) if is_void(catalogue, id, epoch))
            {
                // A group is abandoned as a whole.
                let parts = group.map(|group| catalogue.group(group).map(|it| it.id).collect());
                abandoned.insert(parts.unwrap_or_else(|| vec![id]));
            }
        }
        let new_views = catalogue.idle_snapshot_views().filter(|it| !is_ready(it)).map(|it| it.id);
        let new_views = overdue(&mut self.new_views, new_views, now, APPLY_MAX + LEFTOVER_AFTER);
        let idle = catalogue.idle_snapshot_views().filter(|it| is_ready(it));
        let volumes = idle.chain(catalogue.unreverted_volumes());
        let volumes = overdue(&mut self.volumes, volumes.map(|it| it.id), now, LEFTOVER_AFTER);
        let views =
            overdue(&mut self.views, unconfirmed_views(catalogue), now, CONFIRMATION_LAG_MAX);
        let abandon = |parts| Command::Snapshot(SnapshotChange::Abandon(parts));
        let delete = |volume| Command::DeleteVolume { volume };
        let views =
            views.into_iter().flat_map(|volume| [Command::Detach { volume }, delete(volume)]);
        let volumes = volumes.into_iter().chain(new_views).map(delete);
        abandoned.into_iter().map(abandon).chain(volumes).chain(views).collect()
    }
}

/// Whether a majority of each stripe's replicas exists.
fn is_ready(volume: &Volume) -> bool {
    volume.stripes().all(|stripe| {
        stripe.set.members.iter().filter(|it| it.ready).count() > stripe.set.members.len() / 2
    })
}

/// Whether a snapshot was taken to clone a volume that has been deleted since. No user can see or
/// delete it, and it would keep the volume's replicas until one leader had lasted for the whole wait.
fn is_hidden_in_deleted_volume(catalogue: &Catalogue, snapshot: &Snapshot) -> bool {
    snapshot.label.name.is_none()
        && catalogue.volume(snapshot.volume).is_some_and(Volume::is_retained)
}

/// The views in a recovered catalogue that no replicas have confirmed, although their source volume
/// is confirmed and checked. A view that was detached after the export has no replicas, so it would
/// block its snapshot for ever. A view holds no data, and the next attach creates a new one.
fn unconfirmed_views(catalogue: &Catalogue) -> impl Iterator<Item = VolumeId> {
    let is_checked = |source: &Volume| !source.is_unconfirmed() && !source.snapshots_unchecked;
    catalogue.unconfirmed_snapshot_views().filter_map(move |view| {
        is_checked(catalogue.volume(view.view_origin()?.volume)?).then_some(view.id)
    })
}

/// Records when each key in `present` was first seen, and returns those that are older than `wait`.
fn overdue<K: Ord + Copy>(
    since: &mut BTreeMap<K, Instant>,
    present: impl Iterator<Item = K>,
    now: Instant,
    wait: Duration,
) -> BTreeSet<K> {
    *since = present.map(|key| (key, since.get(&key).copied().unwrap_or(now))).collect();
    since.iter().filter(|(_, at)| now - **at >= wait).map(|(key, _)| *key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{
        VOLUME, begin_snapshot as begin, copy, one_volume, take_snapshot as take,
    };
    use holdfast_meta::{LifecyclePhase, NewClone, PlacementRules, ReplicaMember, VolumeName};
    use holdfast_types::{Epoch, ReplicaId};

    const VIEW: VolumeId = VolumeId::from_u128(2);

    fn id(n: u128) -> SnapshotId {
        SnapshotId::from_u128(n)
    }

    fn apply(catalogue: &mut Catalogue, change: SnapshotChange) {
        catalogue.apply(&Command::Snapshot(change)).unwrap();
    }

    fn abandon(n: u128) -> Command {
        Command::Snapshot(SnapshotChange::Abandon(vec![id(n)]))
    }

    /// Returns the commands after 90 s, and checks that there are none a second earlier.
    fn after_the_wait(catalogue: &Catalogue) -> Vec<Command> {
        let (mut leftovers, start) = (Leftovers::default(), Instant::now());
        let mut at = |seconds| leftovers.commands(catalogue, start + Duration::from_secs(seconds));
        assert!(at(0).is_empty() && at(89).is_empty());
        at(90)
    }

    #[test]
    fn unfinished_and_hidden_snapshots_are_abandoned_and_named_ones_stay() {
        let mut catalogue = one_volume();
        take(&mut catalogue, 1, Some("kept"));
        take(&mut catalogue, 2, None);
        begin(&mut catalogue, 3, Some("unfinished"));
        assert_eq!(after_the_wait(&catalogue), [abandon(2), abandon(3)]);
    }

    #[test]
    fn an_intent_is_void_at_once_when_it_is_deleted_or_its_engine_is_replaced() {
        let mut catalogue = one_volume();
        begin(&mut catalogue, 1, Some("a"));
        let mut deleted = catalogue.clone();
        apply(&mut deleted, SnapshotChange::Delete(vec![id(1)]));
        assert!(is_void(&deleted, id(1), Epoch::new(1)));
        for (epoch, commands) in [(0, Vec::new()), (1, vec![abandon(1)])] {
            let (node, expected) = (copy(1).node, Epoch::new(epoch));
            catalogue.apply(&Command::GrantEpoch { volume: VOLUME, node, expected }).unwrap();
            assert_eq!(Leftovers::default().commands(&catalogue, Instant::now()), commands);
        }
    }

    #[test]
    fn a_hidden_snapshot_does_not_keep_a_deleted_volume() {
        let mut catalogue = one_volume();
        take(&mut catalogue, 1, None);
        catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
        assert_eq!(Leftovers::default().commands(&catalogue, Instant::now()), [abandon(1)]);
        catalogue.apply(&abandon(1)).unwrap();
        assert_eq!(catalogue.volume(VOLUME).unwrap().phase, LifecyclePhase::Deleting);
    }

    #[test]
    fn a_view_is_deleted_only_after_it_was_idle_for_the_whole_wait() {
        let mut catalogue = one_volume();
        take(&mut catalogue, 1, Some("a"));
        let mut volume = catalogue.volume(VOLUME).unwrap().summary();
        (volume.id, volume.name) =
            (VIEW.first_stripe(), VolumeName::parse_with_snapshot("demo@a").unwrap());
        volume.set.members =
            vec![ReplicaMember { replica: ReplicaId::from_u128(9), ready: false, ..copy(1) }];
        let new = NewClone { snapshot: id(1), volume, rules: PlacementRules::default() };
        apply(&mut catalogue, SnapshotChange::Clone(Box::new(new)));
        assert!(after_the_wait(&catalogue).is_empty(), "its replica waits for an apply pass");
        let (stripe, replica) = (VIEW.first_stripe(), ReplicaId::from_u128(9));
        catalogue.apply(&Command::ReplicaReady { stripe, replica }).unwrap();
        assert_eq!(after_the_wait(&catalogue), [Command::DeleteVolume { volume: VIEW }]);

        let mut attached = catalogue.clone();
        let attach = Command::Attach {
            volume: VIEW,
            node: copy(1).node,
            access: holdfast_meta::Access::Unnumbered { read_only: true },
        };
        attached.apply(&attach).unwrap();
        let (mut leftovers, start) = (Leftovers::default(), Instant::now());
        for (seconds, state) in [(0, &catalogue), (100, &attached), (200, &catalogue)] {
            assert!(leftovers.commands(state, start + Duration::from_secs(seconds)).is_empty());
        }
    }

    #[test]
    fn the_failed_revert_of_a_deleted_volume_is_repeated() {
        let mut catalogue = one_volume();
        take(&mut catalogue, 1, Some("a"));
        let delete = Command::DeleteVolume { volume: VOLUME };
        catalogue.apply(&delete).unwrap();
        assert!(after_the_wait(&catalogue).is_empty());
        let (volume, epoch, snapshot) = (VOLUME, Epoch::ZERO, id(1));
        let end = SnapshotChange::EndRevert { volume, epoch, snapshot, succeeded: false };
        apply(&mut catalogue, end);
        assert_eq!(after_the_wait(&catalogue), [delete]);
    }
}
