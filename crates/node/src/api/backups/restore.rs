//! Creates a restored volume or a standby, and turns a volume into a standby for a failback.

use super::{
    Opened,
    cost::{self, Cost},
    invalid, propose, source,
    stored::Stored,
};
use crate::{
    api::{errors, provisioning, schedules::missing::FormerSettings, snapshots, volumes},
    clock::{compact_time, format_time, now_ms, now_s},
    controllers::{
        backups::{Stamp, detached, settings::note_restored, stored_settings},
        snapshots::create::create,
    },
};
use holdfast_api::types::{
    CreateVolume, DeletedVolume, ErrorBody, ErrorCode, Reason, RestorePreview, RestoreVolume,
    VolumeSettings,
};
use holdfast_backup::Point;
use holdfast_meta::{
    BackupChange, CopiedState, FeatureLevel, InflowGuard, InflowStage, InitialSetting, Rejected,
    SnapshotLabel, Volume, VolumeSource,
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;

/// How long a request waits for the first marker of its inflow.
const MARKER_MAX: Duration = Duration::from_secs(3);
/// How long a request waits for the target to record that a name has returned to a stored volume.
const SUCCESSION_MAX: Duration = Duration::from_secs(3);

/// Returns the volume's name, a notice for the caller, and the settings that the source had.
pub(super) async fn restore(
    opened: &Opened<'_>,
    request: RestoreVolume,
) -> Result<(String, Option<String>, FormerSettings), ErrorBody> {
    run(opened, request, false).await.map(|(it, former)| (it.name, it.notice, former))
}

/// Takes the steps of [`restore`] up to its first change.
pub(super) async fn preview(
    opened: &Opened<'_>,
    request: RestoreVolume,
) -> Result<RestorePreview, ErrorBody> {
    if request.overwrite {
        return Err(invalid("a failback has no preview"));
    }
    run(opened, request, true).await.map(|(preview, _)| preview)
}

async fn run(
    opened: &Opened<'_>,
    request: RestoreVolume,
    is_dry_run: bool,
) -> Result<(RestorePreview, FormerSettings), ErrorBody> {
    let context = opened.context;
    let RestoreVolume { backup, at_ms, standby, overwrite, .. } = &request;
    if usize::from(backup.is_some()) + usize::from(at_ms.is_some()) + usize::from(*standby) > 1 {
        return Err(invalid("give at most one of a backup, a time and standby"));
    }
    if *overwrite && !standby {
        return Err(invalid("only a standby can overwrite a volume; restore under another name"));
    }
    if let Some(at_ms) = at_ms.filter(|at_ms| *at_ms > now_ms()) {
        return Err(invalid(format!(
            "{} is in the future; check the time zone",
            format_time(at_ms)
        )));
    }
    let (stored, doubts) = source::choose(opened, &request).await?;
    let (settings, repository) = (stored_settings(&stored.timeline.root), stored.repository.id());
    let name = request.name.clone().unwrap_or_else(|| settings.name.clone());
    let former = FormerSettings::stored(&opened.name, &settings).with_trashed(
        context.cluster.catalogue().trash().find(|it| it.repository(&opened.name) == repository),
    );
    let point = source::point(opened, &stored, &request).await?;
    let suffix = backup.clone().or(at_ms.map(|at_ms| at_ms.to_string())).map(|it| format!("@{it}"));
    let source = format!("{}/{repository}{}", opened.name, suffix.unwrap_or_default());
    let existing = context.cluster.catalogue().by_name(&errors::parse(&name)?).cloned();
    let follows =
        |it: &Volume| it.is_standby() && it.inflow().is_some_and(|it| it.repository == repository);
    let mut outcome = RestorePreview {
        name: name.clone(),
        source: repository.to_string(),
        time_ms: point.time_ms,
        data_bytes: point.data_bytes(),
        exists: existing.is_some(),
        ..RestorePreview::default()
    };
    let notice = match existing {
        Some(held) if request.stripes.is_some_and(|count| count != held.id.stripe_count()) => {
            let message =
                format!("a volume named {name} exists, and has another number of stripes");
            return Err(ErrorBody::new(
                ErrorCode::Conflict,
                message,
                "choose another name with --as",
            )
            .because(Reason::Exists));
        }
        Some(held) if *standby && follows(&held) => None,
        Some(held) if is_repeated(&held, &request, &source, &point) => {
            let notice =
                format!("volume {name} was already restored from there, and is left as it is");
            // Either a crash has interrupted the first request, or the user has made the volume thin.
            let thin =
                (settings.reserve && name == settings.name && !held.settings.reserve).then(|| {
                    "its space is no longer reserved; see `holdfast volume place --help`".to_owned()
                });
            return Ok((
                RestorePreview { notice: volumes::both(Some(notice), thin), ..outcome },
                former,
            ));
        }
        Some(held) if *overwrite => {
            let (cluster, inherited) =
                (&context.cluster, inherited_settings(opened, &name, &settings, &request)?);
            let notice = demote(opened, &stored, &held, &settings).await?;
            for setting in inherited {
                let command = setting
                    .command(held.id, held.settings.replicas)
                    .for_level(cluster.meta.feature_level());
                cluster.propose(command).await.map_err(|error| errors::refused(cluster, error))?;
            }
            Some(notice)
        }
        Some(_) => {
            let remedy = if *standby {
                "choose another name with --as, or give --overwrite"
            } else {
                "delete it, or choose another name with --as"
            };
            let message = format!("a volume named {name} exists");
            return Err(
                ErrorBody::new(ErrorCode::Conflict, message, remedy).because(Reason::Exists)
            );
        }
        None => {
            let (target, from) = (opened.name.clone(), source);
            let source = match standby {
                true => VolumeSource::Standby(target, repository, from),
                false => {
                    let point = serde_json::json!(point).to_string();
                    VolumeSource::Restore { target, repository, point, from }
                }
            };
            let mut inherited = inherited_settings(opened, &name, &settings, &request)?;
            let new = build_create_request(
                &context.cluster.catalogue(),
                &name,
                &settings,
                &point,
                &request,
            )?;
            let is_newest = backup.is_none() && at_ms.is_none();
            let lacking =
                volumes::both(lacks_changes(opened, &stored, &point), in_trash(opened, &stored))
                    .filter(|_| is_newest);
            let mut spared = BTreeSet::new();
            if is_dry_run || cost::may_be_refused(opened, &stored, &request) {
                let new = (new.clone(), source.clone(), inherited.clone());
                let is_reserved = settings.reserve && name == settings.name && !standby;
                let cost =
                    Cost::of(opened, (&stored, &point), (&request, is_reserved), new).await?;
                spared = cost.accept(&context.cluster.catalogue(), &request)?;
                outcome.displaced = cost.displaced;
            }
            if !spared.is_empty() && context.cluster.meta.feature_level() >= FeatureLevel::V9 {
                inherited.push(InitialSetting::Spare(spared.clone()));
            }
            if is_dry_run {
                return Ok((
                    RestorePreview { notice: volumes::both(lacking, doubts), ..outcome },
                    former,
                ));
            }
            let as_of = Stamp::now(&context.backups);
            let created = volumes::create_from(context, new, source, inherited).await?;
            wait_for_marker(opened, &name).await;
            let thin = match settings.reserve && name == settings.name {
                // Each of a standby's markers would need the free space for a snapshot.
                true if *standby => {
                    Some("unlike its source, the standby has no reserved space".to_owned())
                }
                true => {
                    Box::pin(provisioning::reserve_restored(&context.cluster, &name, spared)).await
                }
                false => None,
            };
            let created = volumes::both(created, thin);
            let state = format!("{} ({repository}) in {}", settings.name, opened.name);
            let what = match standby {
                true => format!("follows {state} as a standby"),
                false => format!("restoring {state} as of {}", format_time(point.time_ms)),
            };
            context.cluster.events.record(format!("volume {name}: {what}"));
            let unrecorded = if *standby {
                None
            } else {
                record_succession(opened, &stored, &name, &as_of).await
            };
            volumes::both(volumes::both(Some(what), lacking), volumes::both(created, unrecorded))
        }
    };
    Ok((RestorePreview { notice: volumes::both(notice, doubts), ..outcome }, former))
}

/// Makes `stored` the last holder of its name, if it is restored under that name. It returns a
/// warning on failure, because a restore must not depend on writing to the target.
async fn record_succession(
    opened: &Opened<'_>,
    stored: &Stored,
    name: &str,
    as_of: &Stamp,
) -> Option<String> {
    // A restore leaves a repository with lost objects as it is.
    if opened.writable().is_err() || stored.timeline.uncertainty().is_some() {
        return None;
    }
    let note = note_restored(
        &opened.context.backups,
        &stored.repository,
        &stored.timeline.root,
        name,
        as_of,
    );
    let is_noted = matches!(timeout(SUCCESSION_MAX, note).await, Ok(Ok(())));
    (!is_noted).then(|| {
        format!("the target has not recorded which volume is now named {name}; back it up soon")
    })
}

/// Whether `held` is the result of the same request. This compares the restored state too, because
/// the newest state changes over time and the name of a deleted backup can be reused.
fn is_repeated(held: &Volume, request: &RestoreVolume, source: &str, point: &Point) -> bool {
    let running = held.inflow().and_then(|it| match &it.stage {
        InflowStage::Restore { point, .. } => Some(CopiedState::from(String::from(point.clone()))),
        InflowStage::Standby { .. } => None,
    });
    let has_same_data = match running.as_ref().or(held.backups.copied.as_ref()) {
        Some(it) => request.at_ms.is_some() || point.has_data(it.backup, it.replayed_lsn),
        // Release 0.5 did not record which state it restored.
        None => request.at_ms.is_some() || request.backup.is_some(),
    };
    !request.standby
        && !held.is_standby()
        && held.backups.restored_from.as_deref() == Some(source)
        && has_same_data
}

/// A warning, if the trash has the source or a volume of its name. It names the last one deleted.
fn in_trash(opened: &Opened<'_>, stored: &Stored) -> Option<String> {
    let catalogue = opened.context.cluster.catalogue();
    let last = catalogue.trash().filter(|it| cost::is_related(opened, stored, it)).last()?;
    let id = last.id.to_string();
    Some(DeletedVolume::restore_warning(last.name.as_str(), &id, "holdfast volume undelete"))
}

/// A warning, if the source is known to have changed after the target's newest restorable state.
fn lacks_changes(opened: &Opened<'_>, stored: &Stored, latest: &Point) -> Option<String> {
    let (catalogue, timeline) = (opened.context.cluster.catalogue(), &stored.timeline);
    let is_behind = |it: &Volume| {
        it.backups.protection.as_ref().is_some_and(|protection| {
            let is_unshipped = it.attached.is_none() && !detached::is_shipped(it, timeline);
            protection.target == opened.name && (protection.needs_base || is_unshipped)
        })
    };
    let local = timeline.root.owner.and_then(|owner| catalogue.volume(owner.volume));
    (timeline.unrestorable_after(latest).is_some() || local.is_some_and(is_behind)).then(|| {
        "the source may have later changes, which the target cannot restore yet".to_owned()
    })
}

/// Waits briefly until the catalogue records the marker snapshot of the new restore or standby, so
/// that a catalogue export taken after this request includes that record.
async fn wait_for_marker(opened: &Opened<'_>, name: &str) {
    let is_waiting =
        |it: &Volume| it.inflow().is_some() && it.inflow_guard() == InflowGuard::Unmarked;
    let mut catalogues = opened.context.cluster.meta.catalogue();
    let marked = catalogues
        .wait_for(|it| !it.marks_inflows() || !it.find_volume(name).is_some_and(is_waiting));
    let _ = timeout(MARKER_MAX, marked).await;
}

/// Completes the request with the stored settings.
fn build_create_request(
    catalogue: &holdfast_meta::Catalogue,
    name: &str,
    stored: &VolumeSettings,
    point: &Point,
    request: &RestoreVolume,
) -> Result<CreateVolume, ErrorBody> {
    let size_bytes = request.size_bytes.unwrap_or(point.size_bytes);
    if size_bytes < point.size_bytes {
        let message =
            format!("the volume must have at least the {} bytes of its source", point.size_bytes);
        return Err(invalid(message).because(Reason::SmallerThanSource));
    }
    let replicas = request.replicas.unwrap_or(stored.replicas);
    // A backup does not record whether the user chose its minimum. One that equals the default is
    // restored as a default, so that it suits the new count and a cluster that is still small.
    let usual = holdfast_meta::default_minimum(stored.replicas, stored.replicas.into());
    let is_default = catalogue.defaults_to_two_copies() && stored.min_replicas == usual;
    let inherited = (!is_default).then_some(stored.min_replicas.min(replicas));
    // A copy under another name is no member of the original's group.
    let rejoins = name == stored.name && catalogue.feature_level() >= FeatureLevel::V8;
    Ok(CreateVolume {
        name: name.to_owned(),
        size_bytes,
        logical_block_bytes: Some(stored.logical_block_bytes),
        replicas: Some(replicas),
        stripes: request.stripes.or(stored.stripes),
        min_replicas: request.min_replicas.or(inherited),
        tags: request.tags.clone().unwrap_or_else(|| stored.tags.clone()),
        zones: Some(request.zones.unwrap_or(stored.zones)),
        near: request.near.clone(),
        encrypted: request.encrypted.unwrap_or(stored.encrypted),
        allow_degraded: true,
        source: None,
        spread_group: stored.spread_group.clone().filter(|_| rejoins),
        reserve: false,
        qos: Default::default(),
    })
}

/// Keeps a volume's contents in a snapshot, and makes it a standby. Returns a notice.
async fn demote(
    opened: &Opened<'_>,
    stored: &Stored,
    volume: &Volume,
    settings: &VolumeSettings,
) -> Result<String, ErrorBody> {
    let (context, name) = (opened.context, &volume.name);
    let conflict =
        |message: String, remedy: &str| Err(ErrorBody::new(ErrorCode::Conflict, message, remedy));
    if stored.timeline.root.owner == Some(context.backups.owner(volume.id)) {
        return conflict(
            format!("volume {name} is the primary of these backups"),
            "promote a standby in another cluster first",
        );
    }
    if volume.logical_block_bytes != settings.logical_block_bytes {
        return conflict(
            format!("volume {name} has another sector size than its source"),
            "create a new standby instead",
        );
    }
    if let Some(attached) = volume.attached {
        return Err(errors::refused(
            &context.cluster,
            Rejected::Attached(volume.reported_node(attached)).into(),
        ));
    }
    let snapshot = format!("before-standby-{}", compact_time(now_s()).unwrap_or_default());
    let label = SnapshotLabel { name: Some(errors::parse(&snapshot)?), ..SnapshotLabel::default() };
    create(&context.cluster, &[volume.id], &label)
        .await
        .map_err(|error| snapshots::failed(&context.cluster, error))?;
    let (target, repository) = (opened.name.clone(), stored.repository.id());
    propose(context, BackupChange::Demote { volume: volume.id, target, repository }).await?;
    wait_for_marker(opened, name.as_str()).await;
    let notice =
        format!("is a standby now, and snapshot {name}@{snapshot} keeps its previous contents");
    context.cluster.events.record(format!("volume {name}: {notice}"));
    Ok(format!("volume {name} {notice}"))
}

/// The stored settings that the volume `name` takes over.
fn inherited_settings(
    opened: &Opened<'_>,
    name: &str,
    stored: &VolumeSettings,
    request: &RestoreVolume,
) -> Result<Vec<InitialSetting>, ErrorBody> {
    let mut all = Vec::from_iter(stored.local.then_some(InitialSetting::KeepLocal));
    all.extend(stored.qos.map(crate::api::qos::from_api).map(InitialSetting::Qos));
    let crosses_zones = stored.qos.is_some_and(|qos| qos.cross_zone_reads)
        && opened.context.cluster.meta.feature_level() >= FeatureLevel::V8;
    all.extend(crosses_zones.then_some(InitialSetting::CrossZoneReads));
    if request.with_schedules {
        all.push(InitialSetting::Labels(stored.labels.clone()));
        all.extend(crate::api::schedules::restored::settings(
            &opened.context.cluster,
            name,
            &opened.name,
            stored,
        )?);
        // A standby takes the protection over when it is promoted.
        let keep_s =
            stored.protection_keep_s.filter(|_| !request.standby && opened.writable().is_ok());
        all.extend(keep_s.map(|keep_s| InitialSetting::Protection(opened.name.clone(), keep_s)));
    }
    Ok(all)
}
