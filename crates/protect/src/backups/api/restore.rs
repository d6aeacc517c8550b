//! Creates a restored volume or a standby, and turns a volume into a standby for a failback. This
//! module gathers the facts and applies the step that `plan` chooses.

pub(crate) mod plan;

use super::{
    Opened,
    cost::{self, Cost},
    propose, source,
    stored::Stored,
};
use crate::{
    backups::{Stamp, detached, settings::note_restored, stored_settings},
    schedules::api::{missing::FormerSettings, restored},
    snapshots::{self, create::create as take_snapshot},
};
use holdfast_api::types::{DeletedVolume, ErrorBody, Expect, RestorePreview, RestoreVolume};
use holdfast_backup::Point;
use holdfast_cluster::api::errors;
use holdfast_local::clock::{compact_time, format_time, now_ms, now_s};
use holdfast_local::disks::ephemeral::voters_left;
use holdfast_meta::{
    BackupChange, Catalogue, Command, CopiedState, InflowGuard, InflowStage, InitialSetting,
    SnapshotLabel, Volume, VolumeName,
};
use holdfast_types::VolumeId;
use holdfast_volumes::{
    creation::{self, Request, both},
    provisioning, settings,
};
use plan::{Facts, Reservation, Step};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;

/// How long a request waits for the first marker of its inflow.
const MARKER_MAX: Duration = Duration::from_secs(3);
/// How long a request waits for the target to record that a name has returned to a stored volume.
const SUCCESSION_MAX: Duration = Duration::from_secs(3);

/// A restore that is planned, and has changed nothing yet.
struct Planned {
    name: VolumeName,
    stored: Stored,
    step: Step,
    /// The deleted volumes that must keep their last copy.
    spared: BTreeSet<VolumeId>,
    /// What a dry run answers. Its notice has the warnings about the stored state.
    preview: RestorePreview,
}

/// Returns the volume's name, a notice for the caller, and the settings that the source had.
pub async fn restore(
    opened: &Opened<'_>,
    request: RestoreVolume,
) -> Result<(String, Option<String>, FormerSettings), ErrorBody> {
    let planned = Box::pin(observe_and_plan(opened, &request, false)).await?;
    let Planned { name, stored, preview, .. } = &planned;
    let (cluster, catalogue) = (opened.cluster, opened.cluster.catalogue());
    let source = stored.timeline.repository().id();
    let deleted = catalogue.trash().find(|it| it.repository(&opened.name) == source);
    let former = FormerSettings::stored(&opened.name, &stored_settings(&stored.timeline.root))
        .with_trashed(deleted);
    let notice = match &planned.step {
        Step::Follows { lacking } | Step::Repeated { lacking, .. } => {
            let held = errors::volume(cluster, name.as_str())?;
            settings::apply(cluster, &held, &Expect::default(), lacking.clone()).await?;
            preview.notice.clone()
        }
        Step::Demote { volume, commands } => {
            both(Some(demote(opened, &planned, *volume, commands).await?), preview.notice.clone())
        }
        Step::Create { request: new, reservation } => {
            Box::pin(create(opened, &planned, new, (*reservation, request.standby))).await?
        }
    };
    Ok((name.to_string(), notice, former))
}

/// The dry run of [`restore`].
pub async fn preview(
    opened: &Opened<'_>,
    request: RestoreVolume,
) -> Result<RestorePreview, ErrorBody> {
    Ok(Box::pin(observe_and_plan(opened, &request, true)).await?.preview)
}

async fn observe_and_plan(
    opened: &Opened<'_>,
    request: &RestoreVolume,
    is_dry_run: bool,
) -> Result<Planned, ErrorBody> {
    let cluster = opened.cluster;
    plan::check(request, is_dry_run, now_ms()).map_err(|it| it.answer(cluster))?;
    let (stored, doubts) = source::choose(opened, request).await?;
    let point = source::point(opened, &stored, request).await?;
    let catalogue = cluster.catalogue();
    let facts = facts(opened, &catalogue, request, (&stored, &point))?;
    let mut step = plan::plan(request, &facts).map_err(|it| it.answer(cluster))?;

    let (name, mut spared) = (facts.name, BTreeSet::new());
    let mut preview = RestorePreview {
        name: name.to_string(),
        source: facts.repository.to_string(),
        time_ms: point.time_ms,
        data_bytes: point.data_bytes(),
        exists: !matches!(step, Step::Create { .. }),
        displaced: Vec::new(),
        notice: doubts,
    };
    match &mut step {
        Step::Follows { .. } | Step::Demote { .. } => {}
        Step::Repeated { is_thinned, .. } => preview.notice = repeated(&name, *is_thinned),
        Step::Create { request: new, reservation } => {
            if request.backup.is_none() && request.at_ms.is_none() {
                let later = both(lacks_changes(opened, &stored, &point), in_trash(opened, &stored));
                preview.notice = both(later, preview.notice);
            }
            if is_dry_run || cost::may_be_refused(&cluster.catalogue(), &stored, request) {
                let is_reserved = *reservation == Reservation::Afterwards;
                let cost = Cost::of(opened, (&stored, &point), (request, is_reserved), new).await?;
                spared = cost.accept(&cluster.catalogue(), request)?;
                preview.displaced = cost.displaced;
            }
            new.extras.extend((!spared.is_empty()).then(|| InitialSetting::Spare(spared.clone())));
        }
    }
    Ok(Planned { name, stored, step, spared, preview })
}

fn facts<'a>(
    opened: &Opened<'_>,
    catalogue: &'a Catalogue,
    request: &RestoreVolume,
    (stored, point): (&Stored, &Point),
) -> Result<Facts<'a>, ErrorBody> {
    let (backups, root) = (opened.backups, &stored.timeline.root);
    let settings = stored_settings(root);
    let name: VolumeName = errors::parse(request.name.as_ref().unwrap_or(&settings.name))?;
    let copied = catalogue.by_name(&name).and_then(copied_state);
    Ok(Facts {
        catalogue,
        target: opened.name.clone(),
        repository: stored.timeline.repository().id(),
        primary: backups.own_volume(root),
        point: serde_json::json!(point).to_string(),
        size_bytes: point.size_bytes,
        has_same_data: copied.map(|it| point.has_data(it.backup, it.replayed_lsn)),
        schedules: restored::settings(&backups.cluster, name.as_str(), &opened.name, &settings),
        stored: settings,
        name,
    })
}

/// The stored state that a volume is being restored from, or was restored from.
fn copied_state(volume: &Volume) -> Option<CopiedState> {
    match volume.inflow().map(|it| &it.stage) {
        Some(InflowStage::Restore { point, .. }) => Some(String::from(point.clone()).into()),
        _ => volume.backups.copied.clone(),
    }
}

fn repeated(name: &VolumeName, is_thinned: bool) -> Option<String> {
    let thin = "its space is no longer reserved; see `holdfast volume place --help`";
    let left = format!("volume {name} was already restored from there, and is left as it is");
    both(Some(left), is_thinned.then(|| thin.to_owned()))
}

/// Creates the volume, whose data then arrives in the background. Returns a notice.
async fn create(
    opened: &Opened<'_>,
    Planned { name, stored, spared, preview, .. }: &Planned,
    request: &Request,
    (reservation, is_standby): (Reservation, bool),
) -> Result<Option<String>, ErrorBody> {
    let (backups, cluster, name) = (opened.backups, opened.cluster, name.as_str());
    let as_of = Stamp::now(backups);
    let created = creation::create_from(cluster, &backups.targets.security, request).await?;
    wait_for_marker(opened, name).await;
    let thin = match reservation {
        Reservation::None => None,
        Reservation::Afterwards => {
            Box::pin(provisioning::reserve_restored(cluster, name, spared.clone())).await
        }
        Reservation::Dropped => {
            Some("unlike its source, the standby has no reserved space".to_owned())
        }
    };
    let state = format!("{} ({}) in {}", stored.name(), preview.source, opened.name);
    let what = match is_standby {
        true => format!("follows {state} as a standby"),
        false if preview.time_ms == 0 => format!("restoring {state} as of an unknown time"),
        false => format!("restoring {state} as of {}", format_time(preview.time_ms)),
    };
    backups.note(name, &what);
    let unrecorded = match is_standby {
        true => None,
        false => record_succession(opened, stored, name, &as_of).await,
    };
    Ok([Some(what), preview.notice.clone(), created, thin, unrecorded].into_iter().fold(None, both))
}

/// Keeps a volume's contents in a snapshot, and makes it a standby. Returns a notice.
async fn demote(
    opened: &Opened<'_>,
    Planned { name, stored, .. }: &Planned,
    volume: VolumeId,
    commands: &[Command],
) -> Result<String, ErrorBody> {
    let cluster = opened.cluster;
    let level = cluster.meta.feature_level();
    let commands = Vec::from_iter(commands.iter().flat_map(|it| it.clone().lower(level)));
    let needed = commands.iter().map(Command::minimum_level).fold(level, Ord::max);
    errors::require_level(cluster, needed).await?;
    let snapshot = format!("before-standby-{}", compact_time(now_s()).unwrap_or_default());
    let label = SnapshotLabel { name: Some(errors::parse(&snapshot)?), ..SnapshotLabel::default() };
    let taken = take_snapshot(cluster, &[volume], &label).await;
    taken.map_err(|it| snapshots::api::failed(cluster, it))?;
    let (target, repository) = (opened.name.clone(), stored.timeline.repository().id());
    propose(opened.backups, BackupChange::Demote { volume, target, repository }).await?;
    wait_for_marker(opened, name.as_str()).await;
    let notice =
        format!("is a standby now, and snapshot {name}@{snapshot} keeps its previous contents");
    opened.backups.note(name, &notice);
    for command in commands {
        errors::propose(cluster, command).await?;
    }
    Ok(format!("volume {name} {notice}"))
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
    let note = note_restored(opened.backups, &stored.timeline, name, as_of);
    let is_noted = matches!(timeout(SUCCESSION_MAX, note).await, Ok(Ok(())));
    (!is_noted).then(|| {
        format!("the target has not recorded which volume is now named {name}; back it up soon")
    })
}

/// A warning, if the trash has the source or a volume of its name. It names the last one deleted.
fn in_trash(opened: &Opened<'_>, stored: &Stored) -> Option<String> {
    let catalogue = opened.cluster.catalogue();
    let related = catalogue.trash().filter(|it| cost::is_related(stored, it));
    let last = related.filter(|it| voters_left(&catalogue, it) != Some(0)).last()?;
    let id = last.id.to_string();
    Some(DeletedVolume::restore_warning(last.name.as_str(), &id, "holdfast volume undelete"))
}

/// A warning, if the source is known to have changed after the target's newest restorable state.
fn lacks_changes(opened: &Opened<'_>, stored: &Stored, latest: &Point) -> Option<String> {
    let (catalogue, timeline) = (opened.cluster.catalogue(), &stored.timeline);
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
    let mut catalogues = opened.cluster.meta.catalogue();
    let marked = catalogues
        .wait_for(|it| !it.marks_inflows() || !it.find_volume(name).is_some_and(is_waiting));
    let _ = timeout(MARKER_MAX, marked).await;
}
