//! The audit log. Entries go to the process's log, and as JSON lines to `audit/` in the data
//! directory.
//!
//! A change is written to disk before it is made, and again with its outcome. Each kind of entry
//! has its own files, so that a flood of refused requests cannot displace the record of changes.

use futures_util::FutureExt as _;
use holdfast_api::{AuditEvent, types::AuditEntry};
use holdfast_io::{
    crashsafe,
    waits::{Dependency, Wait},
};
use holdfast_local::{
    clock::{format_time, merge_logs, now_ms, now_s},
    data_dir::if_found,
};
use holdfast_trust::redact;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    task::spawn_blocking,
    time::timeout,
};

/// The name of the audit directory within the data directory.
pub const DIR: &str = "audit";
const CHANGES: &str = "changes";
const OPENS: &str = "opens";
const REFUSALS: &str = "refusals";
/// The size at which a file is rotated. It holds on the order of ten thousand changes.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The number of files that are kept for each kind of entry.
const FILES_MAX: usize = 8;
/// The maximum number of entries of each kind in one response.
const RESPONSE_ENTRIES_MAX: usize = 1000;
/// The length limit for each field that a caller controls.
const TEXT_CHARS_MAX: usize = 600;
/// The capacity of the write queue.
const PENDING_MAX: usize = 1024;
/// The maximum number of refusals recorded per minute, because unauthenticated callers can cause
/// any number of them.
const REFUSALS_MAX: u32 = 120;
/// How long a request waits for its entry to be written. A cluster with hung or full disks must
/// remain manageable, and the process's log still gets the entry.
const WRITE_MAX: Duration = Duration::from_secs(1);
/// The timeout for fetching a node's audit log, which the node reads from disk.
pub const AUDIT_MAX: Duration = Duration::from_secs(5);
/// The interval at which entries are offered again to a file that has refused them.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A queued entry with its kind. Dropping the sender signals that the write has finished.
type PendingEntry = (&'static str, AuditEntry, oneshot::Sender<()>);

/// The node's audit log, stored as JSON lines under `audit/` in the data directory.
pub struct AuditLog {
    dir: PathBuf,
    node: String,
    count: AtomicU64,
    /// The current minute, and the number of refusals in it.
    refusals: Mutex<(u64, u32)>,
    writer: mpsc::Sender<PendingEntry>,
}

impl AuditLog {
    pub(super) fn new(dir: PathBuf, node: String) -> Self {
        let (writer, waiting) = mpsc::channel(PENDING_MAX);
        tokio::spawn(write(dir.clone(), waiting).boxed());
        Self { dir, node, count: AtomicU64::new(1), refusals: Mutex::default(), writer }
    }

    fn entry(&self, AuditEvent { who, from, what }: AuditEvent, outcome: &str) -> AuditEntry {
        let (at_ms, number) = (now_ms(), self.count.fetch_add(1, Ordering::Relaxed));
        let (at, node) = (format_time(at_ms), self.node.clone());
        let (what, outcome) = (sanitize(&what), sanitize(outcome));
        AuditEntry { at, at_ms, node, number, who, from, what, outcome }
    }

    fn persist(&self, kind: &'static str, entry: AuditEntry) -> oneshot::Receiver<()> {
        let (written, wait) = oneshot::channel();
        if self.writer.try_send((kind, entry, written)).is_err() {
            tracing::error!(
                "the audit log's queue is full; an audit entry appears only in this log"
            );
        }
        wait
    }

    fn log_entry(&self, kind: &'static str, entry: AuditEntry) -> oneshot::Receiver<()> {
        let AuditEntry { who, from, what, outcome, .. } = &entry;
        tracing::info!(target: "audit", who, from, what, outcome);
        self.persist(kind, entry)
    }

    /// Records a failed authentication or authorization.
    pub fn refused(&self, event: AuditEvent, why: &str) {
        let minute = now_s() / 60;
        let mut refusals = self.refusals.lock();
        *refusals = (minute, if refusals.0 == minute { refusals.1.saturating_add(1) } else { 1 });
        let more = match refusals.1 {
            ..REFUSALS_MAX => "",
            REFUSALS_MAX => " (further refusals in this minute are not recorded)",
            _ => return,
        };
        drop(self.log_entry(REFUSALS, self.entry(event, &format!("refused: {why}{more}"))));
    }

    /// Records that a client has opened a volume.
    pub fn opened(&self, event: AuditEvent) {
        drop(self.log_entry(OPENS, self.entry(event, "done")));
    }

    /// Records a change before it is made.
    pub async fn begun(&self, event: AuditEvent) -> AuditEntry {
        let entry = self.entry(event, "begun");
        let _ = timeout(WRITE_MAX, self.persist(CHANGES, entry.clone())).await;
        entry
    }

    /// Records a change again, with its outcome.
    pub async fn ended(&self, entry: AuditEntry) {
        let entry = AuditEntry { outcome: sanitize(&entry.outcome), ..entry };
        let _ = timeout(WRITE_MAX, self.log_entry(CHANGES, entry)).await;
    }

    /// Returns the earliest entries at or after `at_ms`, or the most recent entries if `at_ms` is
    /// 0.
    pub async fn since(&self, at_ms: u64) -> io::Result<Vec<AuditEntry>> {
        let dir = self.dir.clone();
        let logs = [CHANGES, OPENS, REFUSALS].into_iter().map(move |kind| read(&dir, kind, at_ms));
        let all = move || logs.collect::<io::Result<Vec<_>>>();
        // A node's query to itself has no timeout of its own.
        let logs = timeout(AUDIT_MAX, spawn_blocking(all)).await??;
        Ok(merge_logs(logs?, now_s(), |entry| entry.at_ms))
    }
}

/// Redacts tokens, truncates the text and replaces control characters.
fn sanitize(text: &str) -> String {
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    redact(text).chars().take(TEXT_CHARS_MAX).map(printable).collect()
}

/// The path of a rotated file. Age 0 is the file that is being written.
fn file(dir: &Path, kind: &str, age: usize) -> PathBuf {
    dir.join(format!("{kind}.{age}.jsonl"))
}

/// The lines of each kind that are not in their file yet.
type Backlog = BTreeMap<&'static str, String>;

/// Writes queued entries in batches, and retries those that a file has refused.
async fn write(dir: PathBuf, mut waiting: mpsc::Receiver<PendingEntry>) {
    let (mut backlog, mut refused) = (Backlog::new(), None::<Wait>);
    loop {
        // A file that keeps refusing entries is reported like one that hangs.
        if backlog.is_empty() {
            refused = None;
        } else if refused.is_none() {
            refused = Some(Wait::begin(Dependency::DataDirectory, dir.display()));
        }
        let (dir, mut batch) = (dir.clone(), Vec::new());
        let received = if backlog.is_empty() {
            Some(waiting.recv_many(&mut batch, PENDING_MAX).await)
        } else {
            timeout(RETRY_INTERVAL, waiting.recv_many(&mut batch, PENDING_MAX)).await.ok()
        };
        if received == Some(0) {
            return;
        }
        let all = move || write_batch(&dir, backlog, &batch);
        backlog = spawn_blocking(all).await.unwrap_or_default();
    }
}

/// Returns the lines to retry.
fn write_batch(dir: &Path, mut backlog: Backlog, batch: &[PendingEntry]) -> Backlog {
    let _wait = Wait::begin(Dependency::DataDirectory, dir.display());
    for (kind, entry, _) in batch {
        let text = backlog.entry(*kind).or_default();
        if (text.len() as u64) < FILE_BYTES_MAX
            && let Ok(line) = serde_json::to_string(entry)
        {
            text.push_str(&line);
            text.push('\n');
        }
    }
    backlog.retain(|kind, text| {
        let length = || fs::metadata(file(dir, kind, 0)).map_or(0, |it| it.len());
        let before = length();
        let Err(error) = append(dir, kind, text) else { return false };
        // Repeated partial writes would displace older records.
        let is_retried = length() <= before;
        if !batch.is_empty() || !is_retried {
            tracing::error!(%error, "cannot write the audit log; audit entries appear only in this log");
        }
        is_retried
    });
    backlog
}

fn append(dir: &Path, kind: &str, lines: &str) -> io::Result<()> {
    let path = |age| file(dir, kind, age);
    let mut bytes = fs::metadata(path(0)).map_or(0, |it| it.len());
    if bytes >= FILE_BYTES_MAX {
        for age in (1..FILES_MAX).rev().filter(|age| path(age - 1).exists()) {
            fs::rename(path(age - 1), path(age))?;
        }
        bytes = 0;
    } else if bytes == 0 {
        crashsafe::create_dir(dir)?;
    }
    let mut file =
        File::options().read(true).append(true).create(true).mode(0o600).open(path(0))?;
    let mut last = *b"\n";
    match bytes {
        0 => crashsafe::sync_dir(dir)?,
        _ => file.read_exact_at(&mut last, bytes - 1)?,
    }
    // Terminate a torn last line, so that it does not corrupt the next entry.
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    file.write_all(lines.as_bytes())?;
    file.sync_data()
}

/// Returns the selected entries in the order in which they were first written.
fn read(dir: &Path, kind: &str, since_ms: u64) -> io::Result<Vec<AuditEntry>> {
    let (mut found, mut lines_back) = (BTreeMap::new(), 0_u64);
    'files: for age in 0..FILES_MAX {
        let Some(text) = if_found(fs::read(file(dir, kind, age)))? else { continue };
        // Reading backwards finds a change's outcome before its `begun` entry, which then only
        // gives the position.
        let entries = text.rsplit(|byte| *byte == b'\n').flat_map(serde_json::from_slice);
        for entry in entries.filter(|entry: &AuditEntry| entry.at_ms >= since_ms) {
            if since_ms == 0 && found.len() == RESPONSE_ENTRIES_MAX {
                break 'files;
            }
            lines_back += 1;
            found.entry((entry.at_ms, entry.number)).or_insert((0, entry)).0 = lines_back;
            if found.len() > RESPONSE_ENTRIES_MAX {
                found.pop_last();
            }
        }
    }
    let mut found: Vec<_> = found.into_values().collect();
    found.sort_by_key(|(lines_back, _)| std::cmp::Reverse(*lines_back));
    Ok(found.into_iter().map(|(_, entry)| entry).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(what: &str) -> AuditEvent {
        AuditEvent { who: "w".to_owned(), from: "f".to_owned(), what: what.to_owned() }
    }

    #[tokio::test]
    async fn recorded_changes_survive_a_torn_line_file_rotation_and_a_flood_of_refusals() {
        let dir = tempfile::tempdir().unwrap();
        let audit = AuditLog::new(dir.path().to_owned(), "n".to_owned());
        let torn = vec![b'{'; FILE_BYTES_MAX as usize - 1];
        fs::write(file(dir.path(), CHANGES, 0), torn).unwrap();
        audit.begun(event("cut\x1b[2J off")).await;
        (0..10_000).for_each(|_| audit.refused(event("try"), "no"));
        let second = audit.begun(event("second")).await;
        let _ = audit.persist(CHANGES, AuditEntry { outcome: "done".to_owned(), ..second }).await;
        let all = audit.since(0).await.unwrap();
        let lines: Vec<_> = all.iter().map(|it| (&*it.what, &*it.outcome)).collect();
        assert_eq!(lines[..2], [("cut [2J off", "begun"), ("try", "refused: no")]);
        assert!(lines.contains(&("second", "done")) && !lines.contains(&("second", "begun")));
        assert!(
            all.len() <= 2 + 2 * REFUSALS_MAX as usize,
            "refusals are limited per minute, and the test may span two minutes"
        );
        assert!(file(dir.path(), CHANGES, 1).exists());
    }

    #[tokio::test]
    async fn refused_entries_are_written_once_the_file_is_writable() {
        let dir = tempfile::tempdir().unwrap();
        let audit = AuditLog::new(dir.path().to_owned(), "n".to_owned());
        fs::create_dir(file(dir.path(), CHANGES, 0)).unwrap();
        let _ = audit.persist(CHANGES, audit.entry(event("first"), "done")).await;
        fs::remove_dir(file(dir.path(), CHANGES, 0)).unwrap();
        let _ = audit.persist(CHANGES, audit.entry(event("second"), "done")).await;
        assert_eq!(audit.since(0).await.unwrap().len(), 2);
    }
}
