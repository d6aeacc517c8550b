//! Deletes volumes, and lists, undeletes and purges those in the trash (ADR 0105).

use super::{
    Grounds,
    plan::{self, Deletion, Undeletion},
    purge,
};
use crate::{creation::both, provisioning};
use futures_util::future::join_all;
use holdfast_api::types::{
    ApiResult, DeletedVolume, Expect, PurgeVolume, Reason, TrashVolume, UndeleteVolume,
};
use holdfast_cluster::{
    Cluster, Scope,
    api::{errors, preconditions},
};
use holdfast_local::disks::ephemeral::voters_left;
use holdfast_meta::{Catalogue, Command, ProposeError, StripeRef, TrashChange, Volume, VolumeName};
use holdfast_types::{ReplicaId, advice};
use std::collections::{BTreeMap, BTreeSet};

/// Deletes a volume that is not attached. Without `trash`, the cluster's default decides how.
pub async fn delete(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    trash: Option<TrashVolume>,
) -> ApiResult<()> {
    let volume = match preconditions::volume(cluster, name, expect).await {
        // A deletion by id is idempotent: the caller's volume is already gone.
        Err(error) if error.reason == Reason::NoVolume && expect.if_id.is_some() => return Ok(()),
        found => found?,
    };
    match plan::deletion(&cluster.catalogue(), &volume, name, trash)? {
        Deletion::Trash { keep_s } => {
            let now_s = cluster.clock.read().now_s;
            let put = TrashChange::Put { volume: volume.id, now_s, keep_s };
            preconditions::propose(cluster, &volume, expect, Command::Trash(put)).await?;
            let until = plan::time(now_s.saturating_add(keep_s));
            cluster.events.record(format!(
                "volume {}: deleted; it stays in the trash until {until}, unless its space is needed",
                volume.name
            ));
        }
        Deletion::Purge => {
            preconditions::compare(cluster, &volume, expect)?;
            purge_on_request(cluster, &volume).await?;
        }
        Deletion::AbandonCheck => {
            preconditions::compare(cluster, &volume, expect)?;
            let command = plan::abandon_check(&volume, &gone_voters(cluster, &volume).await)?;
            cluster.propose(command).await.map_err(|error| errors::refused(cluster, error))?;
            let id = volume.id;
            cluster.events.record(format!("volume {id}: removed, because its replicas are gone"));
        }
        Deletion::Delete => {
            let command = Command::DeleteVolume { volume: volume.id };
            preconditions::propose(cluster, &volume, expect, command).await?;
            if cluster.volume(volume.id).is_some_and(|it| it.keeps_only_snapshots()) {
                let event =
                    format!("volume {name}: deleted; its snapshots stay, and keep using space");
                cluster.events.record(event);
            }
        }
    }
    Ok(())
}

async fn gone_voters(cluster: &Cluster, volume: &Volume) -> Vec<ReplicaId> {
    let mut asked = Vec::new();
    for voter in volume.stripes.iter().flat_map(|it| &it.set.members) {
        asked.push(async move {
            let report = cluster.volume_report(voter.node, volume.id).await.ok();
            plan::is_gone(&cluster.catalogue(), voter, report.as_ref()).then_some(voter.replica)
        });
    }
    join_all(asked).await.into_iter().flatten().collect()
}

async fn purge_on_request(cluster: &Cluster, volume: &Volume) -> ApiResult<()> {
    purge(cluster, volume, Grounds::REQUEST).await.map_err(|error| errors::refused(cluster, error))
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
            replicas: voters_left(&catalogue, volume),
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
) -> ApiResult<(VolumeName, Option<String>)> {
    let new_name: Option<VolumeName> = wanted.name.as_deref().map(errors::parse).transpose()?;
    errors::catch_up(cluster).await?;
    let catalogue = cluster.catalogue();
    let (volume, name) = match plan::undeletion(&catalogue, text, new_name)? {
        Undeletion::Restore(volume, name) => (volume, name),
        Undeletion::Repeated(name) => {
            return Ok((name, Some("the volume is not deleted; nothing to do".to_owned())));
        }
    };
    let command = Command::Trash(TrashChange::Undelete { volume: volume.id, name: name.clone() });
    preconditions::rehearse(cluster, volume, &Expect::default(), &command)?;
    // A task continues if the client disconnects, which would otherwise leave the volume held.
    let task = tokio::spawn(pin_and_undelete(cluster.clone(), volume.clone(), command));
    let unknown = |_| errors::refused(cluster, ProposeError::Unknown);
    let thinned = task.await.map_err(unknown)??;
    let renamed = if name == volume.name { String::new() } else { format!(" as {name}") };
    let missing = lost_settings(&cluster.catalogue(), volume);
    let notice = both(both(missing, thinned), missing_replicas(volume, &name));
    let lost = notice.as_ref().map(|it| format!("; {it}")).unwrap_or_default();
    let event = format!("volume {}: undeleted from the trash{renamed}{lost}", volume.name);
    cluster.events.record(event);
    Ok((name, notice))
}

/// Proposes `undelete`, and returns a notice if the volume has lost its reservation.
async fn pin_and_undelete(
    cluster: Cluster,
    volume: Volume,
    undelete: Command,
) -> ApiResult<Option<String>> {
    let propose = |command| errors::propose(&cluster, command);
    let term = plan::term_to_suspend(&volume, cluster.meta.feature_level());
    if term.is_some() {
        propose(Command::Trash(TrashChange::SetTerm(volume.id, None))).await?;
    }
    let undeleted = async {
        let thinned = provisioning::reclaim(&cluster, &volume, &undelete).await?;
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

pub async fn purge_deleted(cluster: &Cluster, text: &str, wanted: PurgeVolume) -> ApiResult<()> {
    errors::catch_up(cluster).await?;
    purge_on_request(cluster, plan::purge(&cluster.catalogue(), text, wanted)?).await
}
