//! Deletes volumes, and lists, undeletes and purges those in the trash (ADR 0105).

use super::{Grounds, purge};
use holdfast_api::types::{
    DeletedVolume, ErrorBody, ErrorCode, Expect, PurgeVolume, Reason, TRASH_S_DEFAULT, TrashVolume,
    UndeleteVolume,
};
use holdfast_cluster::{
    Cluster, Scope,
    api::{errors, preconditions},
};
use holdfast_local::clock::format_time;
use holdfast_meta::{
    Catalogue, Command, FeatureLevel, LifecyclePhase, StripeRef, TrashChange, Volume, VolumeName,
};
use holdfast_types::{ReplicaId, advice};
use std::collections::{BTreeMap, BTreeSet};

/// The most volumes of one name that an error lists.
const NAMED_MAX: usize = 5;

/// Deletes a volume that is not attached. Without `trash`, the cluster's default decides how.
pub async fn delete(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    trash: Option<TrashVolume>,
) -> Result<(), ErrorBody> {
    let volume = match preconditions::volume(cluster, name, expect).await {
        // A deletion by id is idempotent: the caller's volume is already gone.
        Err(error) if error.reason == Reason::NoVolume && expect.if_id.is_some() => return Ok(()),
        found => found?,
    };
    let catalogue = cluster.catalogue();
    if volume.name.is_snapshot_view()
        || volume.keeps_only_snapshots() && !catalogue.is_forgettable(&volume)
    {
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
            return Err(
                ErrorBody::new(ErrorCode::Conflict, message, remedy).because(Reason::Deleting)
            );
        }
        None => default_s.unwrap_or(0),
    };
    if keep_s > 0 && !volume.keeps_only_snapshots() {
        let now_s = cluster.clock.read().now_s;
        let put = TrashChange::Put { volume: volume.id, now_s, keep_s };
        preconditions::propose(cluster, &volume, expect, Command::Trash(put)).await?;
        let until = time(now_s.saturating_add(keep_s));
        cluster.events.record(format!(
            "volume {}: deleted; it stays in the trash until {until}, unless its space is needed",
            volume.name
        ));
    } else if volume.is_in_trash() {
        preconditions::compare(cluster, &volume, expect)?;
        purge(cluster, &volume, Grounds::REQUEST)
            .await
            .map_err(|error| errors::refused(cluster, error))?;
    } else {
        let command = Command::DeleteVolume { volume: volume.id };
        preconditions::propose(cluster, &volume, expect, command).await?;
        if cluster.volume(volume.id).is_some_and(|it| it.keeps_only_snapshots()) {
            cluster.events.record(format!(
                "volume {name}: deleted; its snapshots stay, and keep using space"
            ));
        }
    }
    Ok(())
}

pub async fn list(cluster: &Cluster) -> Vec<DeletedVolume> {
    let catalogue = cluster.latest_catalogue().await;
    let nodes: BTreeSet<_> = catalogue.trash().flat_map(Volume::nodes).collect();
    let spaces = cluster.disk_space(&Scope::everything(nodes)).await;
    let used = spaces.into_iter().flat_map(|it| it.replicas).collect();
    let describe = |volume: &Volume| {
        let (number, term) = (volume.trash_entry()?.number, volume.trash_term());
        Some(DeletedVolume {
            name: volume.name.to_string(),
            id: volume.id.to_string(),
            number,
            size_bytes: volume.size_bytes,
            used_bytes: used_bytes(volume, &used),
            deleted_ms: term.map(|it| it.since_s.saturating_mul(1000)),
            expires_ms: term.map(|it| it.since_s.saturating_add(it.keep_s).saturating_mul(1000)),
            snapshots: catalogue.snapshots_of(volume.id).filter(|it| it.is_listed()).count() as u32,
            labels: volume.settings.labels.clone(),
            replicas: volume.stripes.iter().map(|it| it.set.members.len() as u8).min(),
            stay: volume.stay_in_trash(),
        })
    };
    catalogue.trash().filter_map(describe).collect()
}

/// The sum of each stripe's largest replica, if one of each is in `used`.
pub fn used_bytes(volume: &Volume, used: &BTreeMap<ReplicaId, u64>) -> Option<u64> {
    let largest =
        |it: StripeRef<'_>| it.set.all().filter_map(|it| used.get(&it.replica).copied()).max();
    volume.stripes().map(largest).sum()
}

/// Returns the volume's name, and a notice for the caller. `lost_settings` describes what a volume that
/// was in the trash has come back without.
pub async fn undelete(
    cluster: &Cluster,
    text: &str,
    wanted: UndeleteVolume,
    lost_settings: fn(&Catalogue, &Volume) -> Option<String>,
) -> Result<(VolumeName, Option<String>), ErrorBody> {
    let new_name: Option<VolumeName> = wanted.name.as_deref().map(errors::parse).transpose()?;
    errors::catch_up(cluster).await?;
    let catalogue = cluster.catalogue();
    // Only an id shows that a request is a retry. A name may have meant a volume that has expired.
    if let Some(live) = text.parse().ok().and_then(|id| catalogue.volume(id))
        && live.phase == LifecyclePhase::Active
        && live.is_listed()
        && new_name.as_ref().is_none_or(|it| *it == live.name)
    {
        return Ok((
            live.name.clone(),
            Some("the volume is not deleted; nothing to do".to_owned()),
        ));
    }
    let volume = find(&catalogue, text)?;
    let name = new_name.unwrap_or_else(|| volume.name.clone());
    if catalogue.by_name(&name).is_some() {
        let remedy = format!(
            "choose another name ({undelete_as})",
            undelete_as = advice::undelete_as(&volume.id)
        );
        return Err(ErrorBody::new(
            ErrorCode::Conflict,
            format!("a volume named {name} exists"),
            remedy,
        )
        .because(Reason::Exists));
    }
    let command = Command::Trash(TrashChange::Undelete { volume: volume.id, name: name.clone() });
    preconditions::rehearse(cluster, &volume, &Expect::default(), &command)?;
    // A task continues if the client disconnects, which would otherwise leave the volume held.
    let task = tokio::spawn(pin_and_undelete(cluster.clone(), volume.clone(), command));
    let unknown = |_| errors::refused(cluster, holdfast_meta::ProposeError::Unknown);
    let thinned = task.await.map_err(unknown)??;
    let renamed = if name == volume.name { String::new() } else { format!(" as {name}") };
    let missing = lost_settings(&cluster.catalogue(), &volume);
    let notice = crate::creation::both(missing, thinned);
    let notice = crate::creation::both(notice, missing_replicas(&volume, &name));
    let lost = notice.as_ref().map(|it| format!("; {it}")).unwrap_or_default();
    cluster
        .events
        .record(format!("volume {}: undeleted from the trash{renamed}{lost}", volume.name));
    Ok((name, notice))
}

/// Proposes `undelete`, and returns a notice if the volume has lost its reservation. The claim of a
/// reservation takes seconds, during which the volume is held, so that it can neither expire nor give way.
async fn pin_and_undelete(
    cluster: Cluster,
    volume: Volume,
    undelete: Command,
) -> Result<Option<String>, ErrorBody> {
    let propose = async |command| {
        cluster.propose(command).await.map_err(|error| errors::refused(&cluster, error))
    };
    let must_pin = volume.settings.reserve && cluster.meta.feature_level() >= FeatureLevel::V9;
    let term = volume.trash_term().filter(|_| must_pin);
    if term.is_some() {
        propose(Command::Trash(TrashChange::SetTerm(volume.id, None))).await?;
    }
    let undeleted = async {
        let thinned = crate::provisioning::reclaim(&cluster, &volume, &undelete).await?;
        propose(undelete.clone()).await.map(|_| thinned)
    };
    let undeleted = undeleted.await;
    if undeleted.is_err() && term.is_some() {
        // If this fails too, the volume stays held, which `volume list --deleted` shows.
        let _ = propose(Command::Trash(TrashChange::SetTerm(volume.id, term))).await;
    }
    undeleted
}

/// Says that an undeleted volume has given up replicas, and what that means for its writes.
fn missing_replicas(volume: &Volume, name: &VolumeName) -> Option<String> {
    let reduced = volume.stripes().filter(|it| it.given_up.is_some());
    let left = reduced.map(|it| it.set.members.len()).min()?;
    let (wanted, minimum) = (volume.settings.replicas, volume.min_replicas());
    let rebuilt = format!(
        "it has kept {left} of {wanted} replicas, and the others are rebuilt when disks have space"
    );
    Some(match left < usize::from(minimum) {
        true => format!(
            "{rebuilt}; writes wait until it has {minimum}, unless you lower its minimum ({})",
            advice::resume_writes(name, &left, &volume.id, &minimum)
        ),
        false => rebuilt,
    })
}

/// The one volume in the trash that has this id or name.
fn find(catalogue: &Catalogue, text: &str) -> Result<Volume, ErrorBody> {
    let name: VolumeName = errors::parse(text)?;
    let by_id = text.parse().ok().and_then(|id| catalogue.trash().find(|it| it.id == id));
    let found: Vec<_> = by_id
        .map_or_else(|| catalogue.trash().filter(|it| it.name == name).collect(), |it| vec![it]);
    let describe = |it: &&Volume| match it.trash_term() {
        Some(term) => format!("{} (deleted at {})", it.id, time(term.since_s)),
        None => it.id.to_string(),
    };
    match found[..] {
        [only] => Ok(only.clone()),
        [] => {
            let remedy =
                "see `holdfast volume list --deleted`, and `holdfast events` for purged volumes";
            Err(ErrorBody::new(
                ErrorCode::NotFound,
                format!("there is no volume {text} in the trash"),
                remedy,
            )
            .because(Reason::NoVolume))
        }
        _ => {
            let newest: Vec<_> = found.iter().rev().take(NAMED_MAX).map(describe).collect();
            let message = format!(
                "the trash has {} volumes named {text}, newest first: {}",
                found.len(),
                newest.join(", ")
            );
            Err(ErrorBody::new(
                ErrorCode::Conflict,
                message,
                "name one by its id; see `holdfast volume list --deleted`",
            ))
        }
    }
}

fn time(at_s: u64) -> String {
    format_time(at_s.saturating_mul(1000)).replace(".000Z", "Z")
}

pub async fn purge_deleted(
    cluster: &Cluster,
    text: &str,
    wanted: PurgeVolume,
) -> Result<(), ErrorBody> {
    errors::catch_up(cluster).await?;
    let volume = find(&cluster.catalogue(), text)?;
    if wanted.if_stay.is_some_and(|it| volume.stay_in_trash() != Some(it)) {
        let message = format!(
            "precondition failed: volume {} has been deleted again since, or got a new time",
            volume.name
        );
        let remedy = "see `holdfast volume list --deleted`";
        return Err(ErrorBody::new(ErrorCode::Conflict, message, remedy));
    }
    purge(cluster, &volume, Grounds::REQUEST).await.map_err(|error| errors::refused(cluster, error))
}
