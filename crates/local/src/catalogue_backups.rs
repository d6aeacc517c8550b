//! Backs up the catalogue in the data directory, for recovery after the loss of the metadata group
//! ([`holdfast_meta::CatalogueExport`]). It keeps `catalogue/latest.json` and the last copy of each
//! recent day.

pub mod erase;

use crate::data_dir::{DataDir, if_found};
use holdfast_io::crashsafe;
use std::{
    io,
    path::{Path, PathBuf},
};

/// The name of the backup directory within the data directory.
pub const DIR: &str = "catalogue";
/// The file name of the newest copy.
const LATEST: &str = "latest.json";
/// The number of daily copies that are kept.
const DAYS_MAX: usize = 14;

/// The directory of a node's catalogue backups.
#[must_use]
pub fn dir(data: &DataDir) -> PathBuf {
    data.join(DIR)
}

/// The file with the newest copy in a data directory. It is replaced atomically, so it can be read
/// while the node runs.
#[must_use]
pub fn latest(data_dir: &Path) -> PathBuf {
    data_dir.join(DIR).join(LATEST)
}

/// Lists the latest copy in `dir`, followed by the daily copies, newest first.
///
/// # Errors
/// The directory exists but cannot be read.
pub fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut days = daily_backups(dir)?;
    days.reverse();
    let latest = Some(dir.join(LATEST)).filter(|latest| latest.exists());
    Ok(latest.into_iter().chain(days).collect())
}

/// The daily copies, the oldest first. Their position in the metadata log decides, because a date may be wrong.
fn daily_backups(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut days = Vec::new();
    for entry in if_found(std::fs::read_dir(dir))?.into_iter().flatten() {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.ends_with(".json") && name.starts_with(|first: char| first.is_ascii_digit()) {
            days.push(path);
        }
    }
    days.sort_by_cached_key(|path| {
        let copy = header_of(path).unwrap_or_default();
        (copy.lineage, copy.log_index, path.clone())
    });
    Ok(days)
}

/// Stores `text`, which was written `at` that time (RFC 3339), as the newest copy. With
/// `may_rotate`, the previous copy is kept as a daily copy if its day is over and has no daily copy
/// yet. Returns whether a copy was rotated.
pub fn store_backup(dir: &Path, at: &str, text: &str, may_rotate: bool) -> io::Result<bool> {
    crashsafe::create_dir(dir)?;
    let latest = dir.join(LATEST);
    let over = day_of(&latest).filter(|day| may_rotate && !at.starts_with(day));
    let daily = over.map(|day| dir.join(format!("{day}.json"))).filter(|daily| !daily.exists());
    if let Some(daily) = &daily {
        // After a crash at this point, recovery still finds the copy under its new name.
        std::fs::rename(&latest, daily)?;
        let days = daily_backups(dir)?;
        for old in &days[..days.len().saturating_sub(DAYS_MAX)] {
            crashsafe::remove(old)?;
        }
    }
    crashsafe::atomic_write(&latest, text.as_bytes())?;
    Ok(daily.is_some())
}

/// The fields that date a copy. Parsing only these avoids allocating for each volume.
#[derive(Default, serde::Deserialize)]
struct BackupHeader {
    written: Option<String>,
    lineage: Option<u64>,
    log_index: Option<u64>,
}

fn header_of(copy: &Path) -> Option<BackupHeader> {
    serde_json::from_slice(&std::fs::read(copy).ok()?).ok()
}

/// The day on which a copy was written, such as 2026-12-22.
fn day_of(copy: &Path) -> Option<String> {
    let written = header_of(copy)?.written?;
    let day = written.get(..10)?;
    day.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-').then(|| day.to_owned())
}

/// The current time in RFC 3339 format.
#[must_use]
pub fn now_text() -> String {
    let now = i64::try_from(crate::clock::now_s()).unwrap_or(i64::MAX);
    jiff::Timestamp::from_second(now).unwrap_or_default().to_string()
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
                store_backup(&dir, &at, &text(&at), true).unwrap();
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
    fn a_wrong_date_neither_overwrites_a_daily_copy_nor_decides_which_is_pruned() {
        let dir = tempfile::tempdir().unwrap();
        let mut index = 0;
        let mut write = |at: &str, may_rotate| {
            index += 1;
            let text = serde_json::json!({"written": at, "log_index": index}).to_string();
            store_backup(dir.path(), at, &text, may_rotate).unwrap()
        };
        write("2031-01-01", true);
        (10..=24).for_each(|day| assert!(write(&format!("2026-12-{day}"), true)));
        assert!(
            !dir.path().join("2031-01-01.json").exists(),
            "the backup that was written first is deleted first"
        );
        assert!(!write("2026-12-15", false) && !write("2026-12-24", true));
        assert_eq!(header_of(&dir.path().join("2026-12-15.json")).unwrap().log_index, Some(7));
    }

    #[test]
    fn the_timestamp_begins_with_the_date() {
        let now = now_text();
        assert_eq!((now.len(), &now[10..11]), ("2026-12-22T21:50:43Z".len(), "T"));
    }
}
