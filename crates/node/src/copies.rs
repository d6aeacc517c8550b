//! Copies of the catalogue in the data directory, for the day on which the metadata group is lost
//! ([`holdfast_meta::Export`]): `catalogue/latest.json`, and the last of each day before.

mod erase;

use crate::{data_dir::DataDir, member::Member};
use chrono::{DateTime, SecondsFormat};
use holdfast_io::crashsafe;
use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// The directory.
const DIR: &str = "catalogue";
/// The newest copy in it.
const LATEST: &str = "latest.json";
/// Days that are kept.
const DAYS_MAX: usize = 14;
/// What changes together is written together: a new volume and its replicas, say.
const GATHER: Duration = Duration::from_secs(1);
/// From one copy to the next, at least.
const PAUSE: Duration = Duration::from_secs(10);
/// Without any change it is looked so often whether a day has begun.
const LOOK: Duration = Duration::from_secs(600);

/// Where a node keeps its copies.
#[must_use]
pub fn dir(data: &DataDir) -> PathBuf {
    data.join(DIR)
}

/// The newest copy in `dir`, then those of days, the latest first.
///
/// # Errors
/// The directory cannot be read; one that is not there has none.
pub fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut days = days(dir)?;
    days.reverse();
    let latest = Some(dir.join(LATEST)).filter(|latest| latest.exists());
    Ok(latest.into_iter().chain(days).collect())
}

/// Those of days, the oldest first.
fn days(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut days = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.ends_with(".json") && name.starts_with(|first: char| first.is_ascii_digit()) {
            days.push(path);
        }
    }
    days.sort();
    Ok(days)
}

/// Keeps `text`, which was written `at` that time (RFC 3339), as the newest. The one before stays as that
/// of its day, if that is over.
fn keep(dir: &Path, at: &str, text: &str) -> io::Result<()> {
    crashsafe::create_dir(dir)?;
    let latest = dir.join(LATEST);
    if let Some(day) = std::fs::read(&latest).ok().and_then(|old| day_of(&old))
        && !at.starts_with(&day)
    {
        // A crash here leaves it under its new name: it is found there as well.
        std::fs::rename(&latest, dir.join(format!("{day}.json")))?;
        let days = days(dir)?;
        for old in &days[..days.len().saturating_sub(DAYS_MAX)] {
            crashsafe::remove(old)?;
        }
    }
    crashsafe::atomic_write(&latest, text.as_bytes())
}

/// The day on which a copy was written, such as 2026-12-22.
fn day_of(copy: &[u8]) -> Option<String> {
    let copy: serde_json::Value = serde_json::from_slice(copy).ok()?;
    let day = copy["written"].as_str()?.get(..10)?;
    day.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-').then(|| day.to_owned())
}

/// The time now, as text.
#[must_use]
pub(crate) fn now_text() -> String {
    let now = i64::try_from(crate::scrub::now_s()).unwrap_or(i64::MAX);
    let now = DateTime::from_timestamp(now, 0).unwrap_or_default();
    now.to_rfc3339_opts(SecondsFormat::Secs, true)
}

/// Writes a copy after each change, and each day, until it is dropped.
pub(crate) async fn run(member: Member, dir: PathBuf) {
    let mut changes = member.meta.catalogue();
    let (mut day, mut failed) = (String::new(), false);
    let mut eraser = erase::Eraser::default();
    loop {
        changes.mark_unchanged();
        let is_erased = eraser.look(&member.meta, &dir).await;
        let at = now_text();
        if let Some(export) = member.meta.export(at.clone()) {
            eraser.note(&export);
            let (dir, text) = (dir.clone(), at.clone());
            let kept = tokio::task::spawn_blocking(move || keep(&dir, &text, &export.to_text()));
            match kept.await {
                Ok(Ok(())) => (day, failed) = (at, false),
                Ok(Err(error)) if !failed => {
                    failed = true;
                    tracing::warn!(%error, "cannot keep a copy of the catalogue; trying on");
                }
                _ => {}
            }
        }
        sleep(PAUSE).await;
        while is_erased && timeout(LOOK, changes.changed()).await.is_err() {
            let has_begun = now_text().get(..10) != day.get(..10);
            if failed || has_begun {
                break;
            }
        }
        sleep(GATHER).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_and_the_last_of_each_day_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("copies");
        assert!(list(&dir).unwrap().is_empty());
        let text = |at: &str| format!("{{\"written\": \"{at}\"}}");
        for day in 1..=20 {
            for hour in ["08", "20"] {
                let at = format!("2026-12-{day:02}T{hour}:00:00Z");
                keep(&dir, &at, &text(&at)).unwrap();
            }
        }
        std::fs::write(dir.join("notes.txt"), "mine").unwrap();
        let all = list(&dir).unwrap();
        assert_eq!(all.len(), 1 + DAYS_MAX);
        let read = |path: &PathBuf| std::fs::read_to_string(path).unwrap();
        assert_eq!(read(&all[0]), text("2026-12-20T20:00:00Z"));
        assert_eq!(read(&all[1]), text("2026-12-19T20:00:00Z"));
        assert_eq!(read(&all[DAYS_MAX]), text("2026-12-06T20:00:00Z"));
    }

    #[test]
    fn the_time_is_text_that_begins_with_the_day() {
        let now = now_text();
        assert_eq!((now.len(), &now[10..11]), ("2026-12-22T21:50:43Z".len(), "T"));
    }
}
