//! Lists and exports backups without a cluster.

use super::{Listed, access, restore::resolve_time, tables};
use crate::{
    args::{BackupExportArgs, BackupRef, S3Args, time},
    commands::transfer::{failed, finish},
    failure::Failure,
    image::export_pieces,
    print::remark,
    progress::Progress,
    stop::Interrupts,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_api::types::{AddBackupTarget, StoredVolume};
use holdfast_backup::{
    Credentials, Image, Key, Location, Point, Repository, SystemHost, Target, Timeline,
};
use holdfast_image::Output;
use holdfast_types::VolumeId;
use std::{io, path::Path, sync::Arc};

/// The number of repositories that are read concurrently.
const READS_MAX: usize = 32;

/// A repository, and its timeline unless that cannot be read.
struct Found {
    id: VolumeId,
    timeline: Option<Timeline>,
    volume: StoredVolume,
}

async fn open(url: &str, key_file: &Path, store: &S3Args) -> Result<Target, Failure> {
    let given = access::read(url, key_file, store)?;
    let key = holdfast_keys::single_key(&given.key)
        .map_err(|cause| format!("the key file {} is invalid: {cause}", key_file.display()))?;
    let credentials = match given.access_key_id.zip(given.secret_access_key) {
        Some((id, secret)) => Credentials::AccessKey { id, secret, token: given.session_token },
        None if given.node_credentials => Credentials::Environment,
        None => given.credentials.map_or(Credentials::None, Credentials::Secret),
    };
    let AddBackupTarget { endpoint, region, ca_certificates, proxy, .. } = given;
    let location = Location { url: url.to_owned(), endpoint, region, ca_certificates, proxy };
    let store = location.open(&credentials)?;
    let target = Target::new(url, store, Key::new(&key), Arc::new(SystemHost));
    target.check().await?;
    Ok(target)
}

/// Reads the repositories that have the name or id `volume`, or all. An unreadable repository may
/// have any name, so it is always included.
async fn read(target: &Target, url: &str, volume: Option<&str>) -> Result<Vec<Found>, Failure> {
    let (ids, name) = match volume.map(str::parse) {
        Some(Ok(id)) => (vec![id], None),
        _ => (target.repositories().await?, volume),
    };
    let read = stream::iter(ids).map(|id| async move {
        let timeline = target.repository(id).line().await.and_then(Timeline::unless_all_lost);
        let volume = holdfast_node::stored_volume(url, id, timeline.as_ref());
        Found { id, timeline: timeline.ok(), volume }
    });
    let mut all: Vec<_> = read.buffered(READS_MAX).collect().await;
    all.retain(|found| {
        let is_named = name.is_none_or(|name| found.volume.settings.name == name);
        found.timeline.as_ref().is_none_or(|it| is_named && !it.root.is_empty())
    });
    all.sort_by(|a, b| a.volume.settings.name.cmp(&b.volume.settings.name));
    Ok(all)
}

pub(super) async fn list(
    url: &str,
    key_file: &Path,
    store: &S3Args,
    volume: Option<String>,
) -> Result<Vec<Listed>, Failure> {
    let all = read(&open(url, key_file, store).await?, url, volume.as_deref()).await?;
    Ok(all.into_iter().map(|it| Listed { target: url.to_owned(), volume: it.volume }).collect())
}

/// Chooses the only repository that has the backup or the time.
async fn choose(
    all: &[Found],
    source: &BackupRef,
    at_ms: Option<u64>,
) -> Result<(VolumeId, Repository, Point), Failure> {
    let namesakes = all.iter().map(|it| &it.volume);
    let lines = StoredVolume::divergence(namesakes.clone(), source.backup.as_deref(), at_ms);
    if let Some(ambiguity) =
        StoredVolume::ambiguity(namesakes, source.backup.as_deref(), at_ms).or(lines)
    {
        return Err(format!("{ambiguity}; give one of these ids instead").into());
    }
    let matching = all.iter().filter(|it| it.volume.has(source.backup.as_deref(), at_ms));
    let matching: Vec<_> = matching.filter_map(|it| Some((it.id, it.timeline.as_ref()?))).collect();
    if let [(id, timeline)] = matching[..] {
        let timeline = timeline.section(|it| {
            source.backup.as_ref().is_none_or(|name| it.root.backup(name).is_some())
                && at_ms.is_none_or(|at_ms| it.spans().iter().any(|span| span.contains(&at_ms)))
        });
        let backup = source.backup.as_ref().and_then(|name| timeline.root.backup(name));
        let point = match (backup, at_ms) {
            (Some(backup), _) => backup.into(),
            (None, Some(at_ms)) => timeline.at(at_ms).await?,
            (None, None) => timeline.newest().await?,
        };
        if let Some(error) = timeline.uncertainty() {
            remark(&format!("the target may have had a newer state: {error}"));
        }
        for unread in all.iter().filter(|it| it.timeline.is_none()) {
            remark(&format!(
                "stored volume {} cannot be read, and may have the same name",
                unread.id
            ));
        }
        return Ok((id, timeline.repository().clone(), point));
    }
    let ids: Vec<_> = matching.iter().map(|(id, _)| id.to_string()).collect();
    let lost = all.iter().find_map(|it| Some(it.timeline.as_ref()?.uncertainty()?.to_string()));
    let unreadable = lost.or_else(|| all.iter().find_map(|it| it.volume.error.clone()));
    let spans: Vec<_> = all.iter().flat_map(|it| &it.volume.restorable).map(tables::span).collect();
    Err(Failure::from(match (unreadable, at_ms) {
        _ if !ids.is_empty() => format!(
            "the target has several volumes named {}: {}; give one of these ids instead",
            source.volume,
            ids.join(", ")
        ),
        (Some(error), _) => error,
        (None, Some(at_ms)) if !spans.is_empty() => format!(
            "volume {source} cannot be restored to {}; the restorable times are {}",
            time::show_exact(at_ms),
            spans.join(", and ")
        ),
        (None, Some(_)) if !all.is_empty() => {
            format!("volume {source} has no log; export one of its backups")
        }
        (None, _) => format!("the target has no {source}; see `holdfast backup list --url`"),
    }))
}

pub(super) async fn export(args: &BackupExportArgs) -> Result<(), Failure> {
    let BackupExportArgs { source, url, .. } = args;
    let at_ms = resolve_time(&args.at, Some(source))?;
    let cannot = |error: io::Error| failed("export to", &args.image, error);
    let target = open(url, &args.key_file, &args.store).await?;
    let all = read(&target, url, Some(&source.volume)).await?;
    let (id, repository, point) = choose(&all, source, at_ms).await?;
    if let Some(chosen) = all.iter().find(|it| it.id == id && it.volume.id != source.volume) {
        let others = read(&target, url, None).await?;
        let (others, backup) = (others.iter().map(|it| &it.volume), source.backup.as_deref());
        if let Some(holders) = chosen.volume.other_holders(&source.volume, others, backup, at_ms) {
            return Err(format!("{holders}; give one of these ids instead").into());
        }
    }
    let Point { size_bytes, time_ms, .. } = point;
    // Opening a named pipe blocks until it has a reader, so the signal handlers are installed
    // afterwards.
    let file = Output::create(&args.image, args.encoding, args.overwrite).map_err(cannot)?;
    file.warning.iter().for_each(|warning| remark(warning));
    let mut interrupts = Interrupts::new()?;
    let copy = async {
        let image = Image::open(&repository, point).await?;
        let (counted, mut bar) = (holdfast_backup::Progress::default(), Progress::new("export"));
        let pieces = image.read_all(&counted).map_err(io::Error::other).map_ok(|(offset, data)| {
            let (done, total) = counted.get();
            bar.set_bytes(done, total);
            (offset, data.into())
        });
        export_pieces(pieces, size_bytes, &file).await.map_err(cannot)
    };
    interrupts.run(copy).await?;
    finish(file, &args.image, source.to_string(), size_bytes, Some(time_ms), args.output.output)
}
