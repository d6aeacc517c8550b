//! Decides what a request to delete, undelete or purge a volume does. This module performs no I/O.

use holdfast_api::types::{
    ApiResult, ErrorBody, ErrorCode, PurgeVolume, Reason, TRASH_S_DEFAULT, TrashVolume,
};
use holdfast_cluster::{api::errors, peer::NodeReport};
use holdfast_local::clock::format_time;
use holdfast_meta::{
    Catalogue, Command, FeatureLevel, LifecyclePhase, ReplicaMember, SnapshotChange, Stripe,
    TrashTerm, Volume, VolumeName,
};
use holdfast_types::{ReplicaId, advice};

/// The most volumes of one name that an error lists.
const NAMED_MAX: usize = 5;

#[derive(Debug, PartialEq)]
pub(super) enum Deletion {
    Trash {
        keep_s: u64,
    },
    Purge,
    Delete,
    /// The volume is deleted already. See [`abandon_check`].
    AbandonCheck,
}

/// `name` is how the request calls the volume.
pub(super) fn deletion(
    catalogue: &Catalogue,
    volume: &Volume,
    name: &str,
    trash: Option<TrashVolume>,
) -> ApiResult<Deletion> {
    let is_kept = volume.keeps_only_snapshots() && !catalogue.is_forgettable(volume);
    let is_for_good = trash.as_ref().is_none_or(|it| it.keep_s == Some(0));
    if is_kept && is_for_good && catalogue.awaits_only_snapshot_check(volume) {
        return Ok(Deletion::AbandonCheck);
    }
    if volume.name.is_snapshot_view() || is_kept {
        let message = format!("{name} is not a volume that can be deleted");
        let remedy = "delete the snapshots instead (holdfast snapshot delete)";
        return Err(ErrorBody::new(ErrorCode::Invalid, message, remedy));
    }
    let default_s = catalogue.default_trash_s().filter(|it| *it > 0);
    let keep_s = match trash {
        Some(trash) => trash.keep_s.or(default_s).unwrap_or(TRASH_S_DEFAULT),
        None if volume.is_in_trash() => {
            let message = format!("volume {name} is in the trash already");
            let remedy = "to delete it for good, run `holdfast volume purge`";
            return Err(conflict(message, remedy).because(Reason::Deleting));
        }
        None => default_s.unwrap_or(0),
    };
    Ok(match keep_s {
        1.. if !volume.keeps_only_snapshots() => Deletion::Trash { keep_s },
        _ if volume.is_in_trash() => Deletion::Purge,
        _ => Deletion::Delete,
    })
}

/// Whether `voter` is known to be gone, given the answer of its node. Silence and an absent or failed
/// disk are no evidence.
pub(super) fn is_gone(
    catalogue: &Catalogue,
    voter: &ReplicaMember,
    report: Option<&NodeReport>,
) -> bool {
    let lacks_it = |report: &NodeReport| {
        report.disks.iter().any(|it| it.disk == voter.disk && it.failure.is_none())
            && report.replica(voter.replica).is_none()
    };
    catalogue.drive(voter.disk.drive()).is_none() || report.is_some_and(lacks_it)
}

/// Ends the snapshot check of a deleted volume, and thus the volume, if all voters of a stripe are
/// `gone`. Any voter that is left may hold snapshots that the catalogue has forgotten.
pub(super) fn abandon_check(volume: &Volume, gone: &[ReplicaId]) -> ApiResult<Command> {
    let is_gone = |stripe: &Stripe| stripe.set.members.iter().all(|it| gone.contains(&it.replica));
    if !volume.stripes.iter().any(is_gone) {
        let message =
            format!("volume {} is deleted, but its replicas may still hold snapshots", volume.id);
        let remedy = format!(
            "start its nodes if they are down, and wait for the check of its snapshots; if the \
             check does not end, run `{}`",
            advice::recover(&volume.id.to_string())
        );
        return Err(conflict(message, &remedy).because(Reason::Deleting));
    }
    Ok(Command::Snapshot(SnapshotChange::Checked {
        stripe: volume.id.first_stripe(),
        epoch: volume.epoch,
        found: Vec::new(),
        lost: Vec::new(),
        complete: true,
    }))
}

/// The claim of a reservation takes seconds. An undeletion lifts the volume's term meanwhile, so that it
/// can neither expire nor give way.
pub(super) fn term_to_suspend(volume: &Volume, level: FeatureLevel) -> Option<TrashTerm> {
    volume.trash_term().filter(|_| volume.settings.reserve && level >= FeatureLevel::V9)
}

pub(super) enum Undeletion<'a> {
    /// The volume leaves the trash under this name.
    Restore(&'a Volume, VolumeName),
    /// An earlier request has undeleted the volume of this name.
    Repeated(VolumeName),
}

pub(super) fn undeletion<'a>(
    catalogue: &'a Catalogue,
    text: &str,
    new_name: Option<VolumeName>,
) -> ApiResult<Undeletion<'a>> {
    // Only an id shows that a request is a retry. A name may have meant a volume that has expired.
    if let Some(live) = text.parse().ok().and_then(|id| catalogue.volume(id))
        && live.phase == LifecyclePhase::Active
        && live.is_listed()
        && new_name.as_ref().is_none_or(|it| *it == live.name)
    {
        return Ok(Undeletion::Repeated(live.name.clone()));
    }
    let volume = find(catalogue, text)?;
    let name = new_name.unwrap_or_else(|| volume.name.clone());
    if catalogue.by_name(&name).is_some() {
        let message = format!("a volume named {name} exists");
        let remedy = format!("choose another name ({})", advice::undelete_as(&volume.id));
        return Err(conflict(message, &remedy).because(Reason::Exists));
    }
    Ok(Undeletion::Restore(volume, name))
}

/// The volume that a request may purge.
pub(super) fn purge<'a>(
    catalogue: &'a Catalogue,
    text: &str,
    wanted: PurgeVolume,
) -> ApiResult<&'a Volume> {
    let volume = find(catalogue, text)?;
    if wanted.if_stay.is_some_and(|it| volume.stay_in_trash() != Some(it)) {
        let message = format!(
            "precondition failed: volume {} has been deleted again since, or got a new time",
            volume.name
        );
        return Err(conflict(message, "see `holdfast volume list --deleted`"));
    }
    Ok(volume)
}

/// The one volume in the trash that has this id or name.
fn find<'a>(catalogue: &'a Catalogue, text: &str) -> ApiResult<&'a Volume> {
    let name: VolumeName = errors::parse(text)?;
    if let Some(volume) = text.parse().ok().and_then(|id| catalogue.trash().find(|it| it.id == id))
    {
        return Ok(volume);
    }
    let found: Vec<_> = catalogue.trash().filter(|it| it.name == name).collect();
    let describe = |it: &&Volume| match it.trash_term() {
        Some(term) => format!("{} (deleted at {})", it.id, time(term.since_s)),
        None => it.id.to_string(),
    };
    match found.len() {
        0 => {
            let message = format!("there is no volume {text} in the trash");
            let remedy =
                "see `holdfast volume list --deleted`, and `holdfast events` for purged volumes";
            Err(ErrorBody::new(ErrorCode::NotFound, message, remedy).because(Reason::NoVolume))
        }
        1 => Ok(found[0]),
        count => {
            let newest =
                Vec::from_iter(found.iter().rev().take(NAMED_MAX).map(describe)).join(", ");
            let message =
                format!("the trash has {count} volumes named {text}, newest first: {newest}");
            Err(conflict(message, "name one by its id; see `holdfast volume list --deleted`"))
        }
    }
}

fn conflict(message: String, remedy: &str) -> ErrorBody {
    ErrorBody::new(ErrorCode::Conflict, message, remedy)
}

pub(super) fn time(at_s: u64) -> String {
    format_time(at_s.saturating_mul(1000)).replace(".000Z", "Z")
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, after};
    use holdfast_meta::TrashChange;

    fn trashed() -> (Catalogue, Volume) {
        after(&[Command::Trash(TrashChange::Put { volume: VOLUME, now_s: 1, keep_s: 60 })])
    }

    #[test]
    fn the_term_decides_how_a_volume_is_deleted() {
        let keep = |keep_s| Some(TrashVolume { keep_s });
        for ((catalogue, volume), trash, expected) in [
            (after(&[]), keep(Some(0)), Ok(Deletion::Delete)),
            (after(&[]), keep(Some(5)), Ok(Deletion::Trash { keep_s: 5 })),
            (trashed(), keep(Some(0)), Ok(Deletion::Purge)),
            (trashed(), None, Err(Reason::Deleting)),
        ] {
            assert_eq!(
                deletion(&catalogue, &volume, "demo", trash).map_err(|it| it.reason),
                expected
            );
        }
    }

    #[test]
    fn a_deleted_volume_stops_waiting_for_its_check_only_without_any_replica() {
        let check = Command::Snapshot(SnapshotChange::RequestCheck(VOLUME));
        let (mut catalogue, volume) = after(&[check, Command::DeleteVolume { volume: VOLUME }]);
        assert_eq!(deletion(&catalogue, &volume, "demo", None).ok(), Some(Deletion::AbandonCheck));
        assert!(abandon_check(&volume, &[]).is_err());

        let all = Vec::from_iter(volume.stripes[0].set.members.iter().map(|it| it.replica));
        assert!(abandon_check(&volume, &all[1..]).is_err());
        let longer = Some(TrashVolume { keep_s: Some(60) });
        assert!(deletion(&catalogue, &volume, "demo", longer).is_err());
        let (voter, without_disks) = (&volume.stripes[0].set.members[0], NodeReport::default());
        assert!([None, Some(&without_disks)].iter().all(|it| !is_gone(&catalogue, voter, *it)));

        catalogue.apply(&abandon_check(&volume, &all).unwrap()).unwrap();
        assert_eq!(catalogue.volume(VOLUME).unwrap().phase, LifecyclePhase::Deleting);
    }

    #[test]
    fn only_an_id_makes_an_undeletion_a_retry() {
        let id = VOLUME.to_string();
        for ((catalogue, _), text, expected) in [
            (trashed(), "demo", Ok(false)),
            (trashed(), &id, Ok(false)),
            (after(&[]), &id, Ok(true)),
            (after(&[]), "demo", Err(Reason::NoVolume)),
        ] {
            let planned = undeletion(&catalogue, text, None).map_err(|it| it.reason);
            assert_eq!(planned.map(|it| matches!(it, Undeletion::Repeated(_))), expected, "{text}");
        }
    }
}
