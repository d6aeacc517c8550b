//! Decides what a request for a snapshot still has to do, and why it cannot. This module performs no I/O.

use super::CreateError;
use holdfast_api::types::ReplicaState;
use holdfast_cluster::peer::NodeReport;
use holdfast_meta::{
    Catalogue, Rejected, Snapshot, SnapshotLabel, SnapshotRejection, SnapshotStage, StripeRef,
    Volume, VolumeName,
};
use holdfast_types::{Epoch, NodeId, SnapshotId, VolumeId};
use std::collections::BTreeSet;

#[derive(Debug, PartialEq)]
pub(super) enum Request {
    /// An earlier request has finished these snapshots.
    Done(Vec<SnapshotId>),
    /// `begun` lists the intents that an earlier request has stored, if any.
    Take { volumes: Vec<Volume>, begun: Vec<SnapshotId> },
}

pub(super) fn request(
    catalogue: &Catalogue,
    ids: &[VolumeId],
    label: &SnapshotLabel,
) -> Result<Request, Rejected> {
    let volume = |id: &VolumeId| catalogue.volume(*id).cloned().ok_or(Rejected::NoVolume(*id));
    let volumes = ids.iter().map(volume).collect::<Result<Vec<_>, _>>()?;
    let existing = existing(catalogue, &volumes, label)?;
    let begun = existing.iter().map(|it| it.id).collect();
    if existing.is_empty() {
        volumes.iter().try_for_each(|volume| catalogue.check_new_snapshot(volume, label))?;
    } else if existing.iter().all(|it| it.lsn().is_some()) {
        return Ok(Request::Done(begun));
    }
    Ok(Request::Take { volumes, begun })
}

/// The snapshots that an earlier request for the same name and volumes has created or begun.
fn existing<'a>(
    catalogue: &'a Catalogue,
    volumes: &[Volume],
    label: &SnapshotLabel,
) -> Result<Vec<&'a Snapshot>, Rejected> {
    let (Some(name), Some(first)) = (&label.name, volumes.first()) else { return Ok(Vec::new()) };
    let (found, shown): (Vec<_>, _) = if label.group.is_some() {
        let group = catalogue.group_by_name(name);
        (group.into_iter().flat_map(|id| catalogue.group(id)).collect(), name.to_string())
    } else {
        let full_name = first.name.at(name);
        (catalogue.snapshot_by_name(&full_name).into_iter().collect(), full_name.into())
    };
    let covered: BTreeSet<_> = found.iter().map(|it| it.volume).collect();
    match found.is_empty() || covered == volumes.iter().map(|volume| volume.id).collect() {
        true => Ok(found),
        false => Err(SnapshotRejection::NameTaken(shown).into()),
    }
}

/// The refusal of a group whose snapshots do not fit together, if that must be known before any claim.
/// The trash would give way to its first volumes in vain, and a release would end the claim that all
/// snapshots of a volume share.
pub(super) fn group_refusal(volumes: &[Volume]) -> Option<CreateError> {
    let reserved = volumes.iter().filter(|it| it.has_reserved_space());
    let names = Vec::from_iter(reserved.map(|it| it.name.as_str()));
    (names.len() >= 2).then_some(CreateError::Reserved(format!(
        "the available disks cannot reserve space for the snapshots of all the volumes {}; add disks, \
         delete volumes or snapshots, or turn a reservation off",
        names.join(", ")
    )))
}

/// Refuses a snapshot of an attached volume whose engines cannot commit it.
pub(super) fn check_engine(
    catalogue: &Catalogue,
    volume: &Volume,
    report: &NodeReport,
) -> Result<(), CreateError> {
    let obstacle = volume.stripes().find_map(|it| engine_obstacle(catalogue, it, report));
    obstacle.map_or(Ok(()), |it| Err(CreateError::NotServing(volume.name.clone(), it)))
}

/// Why the stripe's engine could not commit a record now, according to the `report` of its node.
fn engine_obstacle(
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    report: &NodeReport,
) -> Option<String> {
    let Some(engine) = report.engine(stripe.id).filter(|it| it.serving) else {
        let reason = report.waiting.iter().find(|it| it.0.volume() == stripe.volume.id);
        return Some(reason.map_or_else(|| "has not started".to_owned(), |it| it.1.to_string()));
    };
    let needed =
        usize::from(catalogue.minimum_in_force(stripe)).max(stripe.set.members.len() / 2 + 1);
    // A slow member still commits.
    let states = engine.members.iter().map(|it| &it.state);
    let in_sync = states.filter(|it| it.is_current() || **it == ReplicaState::Slow).count();
    (in_sync < needed).then(|| format!("has {in_sync} replicas in sync, and needs {needed}"))
}

/// Refuses a snapshot of a detached volume that has too many replicas on `silent` nodes.
pub(super) fn check_minimum(
    catalogue: &Catalogue,
    volume: &Volume,
    silent: &BTreeSet<NodeId>,
) -> Result<(), CreateError> {
    for stripe in volume.stripes() {
        let minimum = catalogue.minimum_in_force(stripe);
        let running = stripe.set.all().filter(|it| !silent.contains(&it.node)).count();
        // A rebuild may still give the set its minimum.
        if running < usize::from(minimum) && running < stripe.set.all().count() {
            return Err(CreateError::BelowMinimum(volume.name.clone(), minimum));
        }
    }
    Ok(())
}

/// A snapshot that the engine of `epoch` has to log.
#[derive(Clone)]
pub(super) struct Intent {
    pub(super) id: SnapshotId,
    pub(super) label: Vec<u8>,
    pub(super) volume: VolumeId,
    pub(super) volume_name: VolumeName,
    epoch: Epoch,
    pub(super) has_clients: bool,
}

impl Intent {
    /// The epoch that the snapshot is bound to now. It rises if the engine skips epochs before it starts.
    pub(super) fn epoch(&self, catalogue: &Catalogue) -> Epoch {
        match catalogue.snapshot(self.id.whole()).map(|it| it.stage) {
            Some(SnapshotStage::Creating(epoch)) => epoch,
            _ => self.epoch,
        }
    }

    /// The snapshot on each further stripe, whose engine has logged it together with the first.
    pub(super) fn further_stripes(&self) -> impl Iterator<Item = Self> {
        self.id.stripes().skip(1).map(|id| Self { id, label: Vec::new(), ..self.clone() })
    }
}

/// Returns `None` if a concurrent request has finished the snapshots, which it does for all at once.
pub(super) fn intents(
    catalogue: &Catalogue,
    ids: &[SnapshotId],
) -> Result<Option<Vec<Intent>>, Rejected> {
    let mut intents = Vec::new();
    for &id in ids {
        let snapshot = catalogue.snapshot(id).filter(|it| it.stage != SnapshotStage::Deleting);
        let snapshot = snapshot.ok_or(SnapshotRejection::NoSnapshot(id))?;
        let SnapshotStage::Creating(epoch) = snapshot.stage else { return Ok(None) };
        let has_clients = catalogue.volume(snapshot.volume).is_some_and(|it| it.attached.is_some());
        let (volume, volume_name) = (snapshot.volume, snapshot.volume_name.clone());
        let (id, label) = (snapshot.id, snapshot.label.to_bytes());
        intents.push(Intent { id, label, volume, volume_name, epoch, has_clients });
    }
    Ok(Some(intents))
}

/// Whether a snapshot must not be logged any more: it was deleted, or the engine of `epoch` has been
/// replaced or detached. No later command would delete a record whose snapshot is forgotten.
pub(crate) fn is_void(catalogue: &Catalogue, id: SnapshotId, epoch: Epoch) -> bool {
    let snapshot = catalogue.snapshot(id).filter(|it| it.stage != SnapshotStage::Deleting);
    let volume = snapshot.and_then(|it| catalogue.volume(it.volume));
    volume.is_none_or(|it| it.epoch > epoch || catalogue.engine_node(it).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, begin_snapshot, copy, one_volume, take_snapshot};
    use holdfast_meta::{Command, FeatureLevel, ProgressChange};

    #[test]
    fn an_intent_follows_an_engine_that_skips_epochs_from_level_9_on() {
        for (level, bound) in [(FeatureLevel::V8, 1), (FeatureLevel::V9, 8)] {
            let (mut catalogue, id) = (one_volume(), SnapshotId::from_u128(1));
            catalogue.apply(&Command::RaiseFeatureLevel { level }).unwrap();
            begin_snapshot(&mut catalogue, 1, Some("a"));
            let intent = intents(&catalogue, &[id]).unwrap().unwrap().remove(0);
            let (volume, node, last) = (VOLUME, copy(1).node, Epoch::new(7));
            let skip = ProgressChange::SkipEpochs { volume, node, last };
            catalogue.apply(&Command::Progress(skip)).unwrap();
            catalogue.apply(&Command::GrantEpoch { volume, node, expected: last }).unwrap();
            assert_eq!(intent.epoch(&catalogue), Epoch::new(bound));
            assert_eq!(is_void(&catalogue, id, Epoch::new(bound)), level == FeatureLevel::V8);
        }
    }

    #[test]
    fn a_repeated_request_continues_where_the_first_one_stopped() {
        let (mut catalogue, id) = (one_volume(), SnapshotId::from_u128);
        take_snapshot(&mut catalogue, 1, Some("done"));
        begin_snapshot(&mut catalogue, 2, Some("begun"));
        let plan = |name: &str| {
            let label = SnapshotLabel { name: name.parse().ok(), ..SnapshotLabel::default() };
            request(&catalogue, &[VOLUME], &label).unwrap()
        };
        let take = |begun| Request::Take {
            volumes: vec![catalogue.volume(VOLUME).unwrap().clone()],
            begun,
        };
        assert_eq!(plan("done"), Request::Done(vec![id(1)]));
        assert_eq!(plan("begun"), take(vec![id(2)]));
        assert_eq!(plan("new"), take(Vec::new()));
        let count = |n| intents(&catalogue, &[id(n)]).map(|it| it.map(|it| it.len()));
        assert_eq!(
            [1, 2, 3].map(count),
            [Ok(None), Ok(Some(1)), Err(SnapshotRejection::NoSnapshot(id(3)).into())]
        );
    }

    #[test]
    fn a_detached_volume_needs_its_minimum_on_running_nodes() {
        let catalogue = one_volume();
        let is_allowed = |silent| {
            let silent = (1..=silent).map(|n| copy(n).node).collect();
            check_minimum(&catalogue, catalogue.volume(VOLUME).unwrap(), &silent).is_ok()
        };
        assert_eq!([2, 3].map(is_allowed), [true, false]);
    }

    #[test]
    fn only_a_group_with_several_reservations_is_checked_as_a_whole() {
        let plain =
            holdfast_fixtures::one_volume().volume(holdfast_fixtures::VOLUME).unwrap().clone();
        let mut reserved = plain.clone();
        reserved.settings.reserve = true;
        for (group, expected) in [
            ([&plain, &plain], false),
            ([&plain, &reserved], false),
            ([&reserved, &reserved], true),
        ] {
            assert_eq!(group_refusal(&group.map(Volume::clone)).is_some(), expected);
        }
    }
}
