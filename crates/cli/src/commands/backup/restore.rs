//! `holdfast backup restore`

use super::{connect, report, summary::now_ms, wait};
use crate::{
    args::{AtArgs, BackupRef, RestoreArgs, VolumeSize, time},
    commands::{show, volume::changed},
    failure::Failure,
    print::remark,
    table::{Table, or_blank},
};
use holdfast_api::{
    client::Client,
    types::{
        CataloguePosition, DeletedVolume, DisplacedVolume, RestorePreview, RestoreVolume,
        StoredVolume, Transfer, TransferKind, VolumeFilter,
    },
};
use serde::Serialize;
use std::{cmp::Reverse, process::ExitCode};

const RESTORE_BY_ID: &str = "restore one with `holdfast backup restore ID --with-schedules`";
/// The protocol of the first release that previews restores, and spares volumes in the trash.
const PREVIEW_PROTOCOL: u16 = 9;

/// What `--all` did with one stored volume.
#[derive(Serialize)]
struct Outcome {
    volume: String,
    id: String,
    /// `restoring`, `restored`, `would restore`, `skipped` or `failed`.
    result: &'static str,
    /// The time of the state that the volume gets.
    time_ms: Option<u64>,
    /// Why the volume was skipped, or why its restore failed.
    reason: Option<String>,
}

/// Resolves `--at`, and tells the user how it was interpreted.
pub(super) fn resolve_time(
    at: &AtArgs,
    source: Option<&BackupRef>,
) -> Result<Option<u64>, Failure> {
    if at.at.is_some() && source.is_some_and(|it| it.backup.is_some()) {
        return Err(Failure::usage("give either VOLUME@BACKUP or --at, not both"));
    }
    let resolved = at.resolve().map_err(Failure::usage)?;
    Ok(resolved.inspect(|(_, how)| remark(how)).map(|(at_ms, _)| at_ms))
}

pub(crate) async fn restore(args: &RestoreArgs) -> Result<ExitCode, Failure> {
    let at_ms = resolve_time(&args.at, args.source.as_ref())?;
    args.size.iter().filter_map(VolumeSize::notice).for_each(|notice| remark(&notice));
    let (mut client, target) = connect(&args.api, args.from.from.as_deref()).await?;
    let request = RestoreVolume {
        name: args.name.as_ref().map(ToString::to_string),
        backup: args.backup.clone(),
        at_ms,
        with_schedules: args.with_schedules || args.all,
        size_bytes: args.size.as_ref().map(|size| size.bytes),
        accept_data_loss: args.accept_data_loss,
        ..args.overrides.request()
    };
    let Some(BackupRef { volume: source, backup }) = args.source.clone() else {
        return restore_all(args, &mut client, &target, request).await;
    };
    let request = RestoreVolume { source, backup, ..request };
    if args.dry_run {
        if client.version().await?.protocol < PREVIEW_PROTOCOL {
            return Err(
                "this node's release cannot preview the restore of one volume; upgrade it".into()
            );
        }
        let preview = client.preview_restore(&target, &request).await?;
        preview.notice.iter().for_each(|notice| remark(notice));
        show(&preview, args.output.output, describe_preview)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut restored = client.restore_volume(&target, &request).await?;
    if args.wait {
        restored.notice.take().iter().for_each(|notice| remark(notice));
        wait_for(args, &mut client, &[&restored.volume.name]).await?;
        restored.volume = client.volume(&restored.volume.name).await?;
    }
    changed(restored, args.output.output)?;
    Ok(ExitCode::SUCCESS)
}

fn describe_preview(preview: &RestorePreview) -> String {
    let RestorePreview { name, source, time_ms, data_bytes, .. } = preview;
    if preview.exists {
        return format!("volume {name} exists, and would stay as it is\n");
    }
    let time =
        if *time_ms == 0 { String::new() } else { format!(" as of {}", time::show(*time_ms)) };
    let size = holdfast_types::size::show(*data_bytes);
    let restored =
        format!("volume {name} would be restored from {source}{time}, with {size} of data");
    let lines = [restored].into_iter().chain(preview.displaced.iter().map(describe_displaced));
    lines.map(|line| line + "\n").collect()
}

fn describe_displaced(volume: &DisplacedVolume) -> String {
    let fate = match (volume.is_last_copy, volume.has_later_changes) {
        (true, true) => "be purged from the trash, with changes that no backup has",
        (true, false) => "be purged from the trash",
        (false, _) => "give up replicas, and could still be undeleted",
    };
    format!("the deleted volume {} ({}) would {fate}", volume.name, volume.id)
}

async fn wait_for(args: &RestoreArgs, client: &mut Client, names: &[&str]) -> Result<(), Failure> {
    let is_ours = |it: &Transfer| it.kind == TransferKind::Restore && names.contains(&&*it.volume);
    let advice = "the restore continues in the background, and is retried after errors; see \
                   `holdfast backup status`, or cancel it with `holdfast volume delete`";
    wait::until_done(&args.api, client, "restore", is_ours, advice).await
}

async fn restore_all(
    args: &RestoreArgs,
    client: &mut Client,
    target: &str,
    request: RestoreVolume,
) -> Result<ExitCode, Failure> {
    let (backup, at_ms) = (request.backup.as_deref(), request.at_ms);
    let mut stored = client.stored_volumes(target, VolumeFilter::default()).await?;
    let cluster = args.cluster.map(|id| id.to_string());
    stored.retain(|it| it.is_of(cluster.as_deref()));
    if !stored.iter().any(|it| it.has(backup, None) || it.error.is_some()) {
        let what = backup.map_or("volumes".to_owned(), |name| format!("backup named {name}"));
        let of = cluster.map(|id| format!(" of cluster {id}")).unwrap_or_default();
        return Err(format!("target {target} has no {what}{of}; see `holdfast backup list`").into());
    }
    let (existing, trash) = (client.volumes().await?, client.trash().await?);
    // No volume's restore may cost the later changes of another one.
    let has_previews = client.version().await?.protocol >= PREVIEW_PROTOCOL;
    let is_stored = |it: &&DeletedVolume| {
        has_previews
            && stored.iter().any(|stored| stored.settings.name == it.name || stored.id == it.id)
    };
    let keep_deleted = trash.iter().filter(is_stored).map(|it| it.id.clone()).collect();
    let request = RestoreVolume { keep_deleted, ..request.clone() };
    let (mut outcomes, mut problems) = (Vec::new(), Vec::new());
    stored.sort_by_cached_key(|it| {
        let rank = it.settings.as_of.as_ref().map(CataloguePosition::rank);
        (it.settings.name.clone(), Reverse((it.has(backup, at_ms), rank, it.newest_ms(u64::MAX))))
    });
    // An unreadable entry has no name, and is reported by itself.
    let are_namesakes = |a: &StoredVolume, b: &StoredVolume| {
        a.error.is_none() && b.error.is_none() && a.settings.name == b.settings.name
    };
    for namesakes in stored.chunk_by(are_namesakes) {
        let ambiguity = ambiguity(namesakes, backup, at_ms)
            .or_else(|| later_holders(&namesakes[0], &stored, backup, at_ms));
        let stored = &namesakes[0];
        let (name, has_state) = (&stored.settings.name, stored.has(backup, at_ms));
        let mut notice = String::new();
        let (result, reason) = match backup {
            _ if stored.error.is_some() => ("failed", stored.error.clone()),
            _ if existing.iter().any(|it| it.name == *name) => {
                ("skipped", Some("a volume of that name exists".to_owned()))
            }
            _ if ambiguity.is_some() => ("failed", ambiguity),
            Some(backup) if !has_state => ("skipped", Some(format!("it has no backup {backup}"))),
            _ if args.dry_run && has_state && has_previews && !trash.is_empty() => {
                let request = RestoreVolume { source: stored.id.clone(), ..request.clone() };
                match client.preview_restore(target, &request).await {
                    Ok(preview) => {
                        preview.displaced.iter().for_each(|it| remark(&describe_displaced(it)));
                        ("would restore", None)
                    }
                    Err(error) => ("failed", Some(error.to_string())),
                }
            }
            _ if args.dry_run && has_state => ("would restore", None),
            _ if args.dry_run => ("failed", Some("its log does not cover that time".to_owned())),
            _ => {
                let request = RestoreVolume { source: stored.id.clone(), ..request.clone() };
                match client.restore_volume(target, &request).await {
                    Ok(restored) => {
                        notice = restored.notice.unwrap_or_default();
                        ("restoring", None)
                    }
                    Err(error) => ("failed", Some(error.to_string())),
                }
            }
        };
        if !notice.is_empty() {
            remark(&notice);
        }
        let gets_newest = reason.is_none() && backup.is_none() && at_ms.is_none();
        let mut with_data = trash.iter().filter(|it| it.has_replicas());
        let deleted = with_data.rfind(|it| it.name == *name || it.id == stored.id);
        if let Some(it) = deleted.filter(|_| gets_newest) {
            let warning =
                DeletedVolume::restore_warning(&it.name, &it.id, "holdfast volume undelete");
            if !notice.contains(&warning) {
                remark(&warning);
            }
        }
        stored.damage.iter().take(1).for_each(|it| remark(&format!("volume {name}: {it}")));
        if let ("failed", Some(reason)) = (result, &reason) {
            let name = if name.is_empty() { &stored.id } else { name };
            problems.push(format!("volume {name}: {reason}"));
        }
        let taken = stored.backups.iter().find(|it| Some(&*it.name) == backup);
        let time_ms = at_ms.or(taken.map(|it| it.taken_ms)).or(stored.newest_ms(now_ms()));
        let time_ms = time_ms.filter(|_| reason.is_none());
        let (volume, id) = (name.clone(), stored.id.clone());
        outcomes.push(Outcome { volume, id, result, time_ms, reason });
    }
    if args.wait {
        let started = outcomes.iter().filter(|it| it.result == "restoring");
        match wait_for(args, client, &started.map(|it| &*it.volume).collect::<Vec<_>>()).await {
            Ok(()) => (outcomes.iter_mut().filter(|it| it.result == "restoring"))
                .for_each(|it| it.result = "restored"),
            Err(failure) => problems.push(failure.to_string()),
        }
    }
    show(&outcomes, args.output.output, |it| table(it))?;
    Ok(report(&problems))
}

/// Lists the stored volumes of one name, unless the first is known to have had it last (ADR 0103).
fn ambiguity(
    namesakes: &[StoredVolume],
    backup: Option<&str>,
    at_ms: Option<u64>,
) -> Option<String> {
    if let Some(clusters) = StoredVolume::ambiguity(namesakes, backup, at_ms) {
        return Some(clusters + "; choose a cluster with --cluster");
    }
    if let Some(lines) = StoredVolume::divergence(namesakes, backup, at_ms) {
        return Some(format!("{lines}; {RESTORE_BY_ID}"));
    }
    let describe = |it: &StoredVolume| match it.newest_ms(now_ms()) {
        Some(time_ms) => format!("{} as of {}", it.id, time::show(time_ms)),
        None => format!("{} without a complete backup", it.id),
    };
    let meant: Vec<_> = namesakes.iter().filter(|it| it.has(backup, at_ms)).collect();
    let (first, others) = meant.split_first()?;
    // If the volumes have existed together, the last holder need not be that of an earlier time.
    let is_past = backup.is_some() || at_ms.is_some();
    let may_overlap = |it: &StoredVolume| first.is_renamed() || !first.begins_after(it);
    others.iter().any(|it| !first.outlasts(it) || is_past && may_overlap(it)).then(|| {
        let meant: Vec<_> = meant.iter().copied().map(describe).collect();
        format!("several volumes have had this name: {}; {RESTORE_BY_ID}", meant.join(", "))
    })
}

/// Lists the renamed volumes that seem to have had the name of `chosen` after it.
fn later_holders(
    chosen: &StoredVolume,
    all: &[StoredVolume],
    backup: Option<&str>,
    at_ms: Option<u64>,
) -> Option<String> {
    let later =
        all.iter().filter(|it| it.is_renamed() && it.begins_after(chosen) && !chosen.outlasts(it));
    let holders = chosen.other_holders(&chosen.settings.name, later, backup, at_ms)?;
    chosen.has(backup, at_ms).then(|| format!("{holders}; {RESTORE_BY_ID}"))
}

fn table(outcomes: &[Outcome]) -> String {
    let result = |it: &Outcome| match &it.reason {
        Some(reason) if it.result == "skipped" => format!("skipped: {reason}"),
        _ => it.result.to_owned(),
    };
    Table::of(outcomes)
        .text("VOLUME", |it| &it.volume)
        .text("STORED ID", |it| &it.id)
        .text("AS OF", |it| or_blank(it.time_ms.map(time::show)))
        .text("RESULT", result)
        .to_string()
}
