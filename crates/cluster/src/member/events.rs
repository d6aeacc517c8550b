//! The event log for operators, which records replaced replicas, moved volumes and failed nodes.
//!
//! Each node keeps its own events, and a cluster-wide listing queries all nodes. The events persist
//! in the file `events` in the data directory, one JSON object per line. A crash may lose the last
//! second of events from that file, but they also appear in the process's log.

use super::{
    repeats::Repeats,
    runner::{Controller, Next, Schedule},
};
use crate::peer::LocalEvent;
use holdfast_io::crashsafe;
use holdfast_local::{clock::now_ms, data_dir::if_found};
use holdfast_types::StripeId;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    io::{self, Write as _},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::sync::Notify;

/// The name of the event log in the data directory.
pub const FILE: &str = "events";
/// The number of events that are retained, which normally covers several days.
const RETAINED_MAX: usize = 4096;
/// New events are appended to the file until it has this many lines, and then it is rewritten.
const FILE_LINES_MAX: usize = 2 * RETAINED_MAX;
/// The maximum number of events in one node's response.
const RESPONSE_EVENTS_MAX: usize = 1000;
/// The delay before a save, which batches a burst of events into one write.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// This node's recent events. Cloned handles share the same state.
#[derive(Clone)]
pub struct EventLog {
    file: Arc<PathBuf>,
    entries: Arc<Mutex<VecDeque<LocalEvent>>>,
    unsaved: Arc<Notify>,
    repeats: Arc<Mutex<Repeats>>,
    /// `None` until this process has written the whole file, whose last line may be torn.
    saved: Arc<Mutex<Option<SavedEvents>>>,
}

/// What the file holds.
#[derive(Clone, Copy)]
struct SavedEvents {
    lines: usize,
    last_number: u64,
}

impl EventLog {
    /// Loads the events of earlier runs, and skips lines that cannot be parsed.
    pub fn load(file: PathBuf) -> io::Result<Self> {
        let bytes = if_found(std::fs::read(&file))?.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let mut held: VecDeque<_> =
            text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        held.drain(..held.len().saturating_sub(RETAINED_MAX));
        let (unsaved, saved, repeats) = Default::default();
        Ok(Self { file: Arc::new(file), entries: Arc::new(held.into()), unsaved, saved, repeats })
    }

    /// Records an event. `what` is one sentence that begins with its subject, such as a volume.
    pub fn record(&self, what: impl Into<String>) {
        let mut held = self.entries.lock();
        let number = held.back().map_or(1, |last| last.number + 1);
        let at_ms = now_ms();
        if held.len() >= RETAINED_MAX {
            held.pop_front();
        }
        held.push_back(LocalEvent { number, at_ms, what: what.into() });
        drop(held);
        self.unsaved.notify_one();
    }

    /// Records what has happened to a stripe, unless another stripe of the volume has just reported it.
    pub fn record_for(&self, stripe: StripeId, what: String) {
        if self.repeats.lock().is_news(stripe, &what, std::time::Instant::now()) {
            self.record(what);
        }
    }

    /// Returns the most recent events at or after `at_ms`, up to the limit of one response.
    pub fn since(&self, at_ms: u64) -> Vec<LocalEvent> {
        let held = self.entries.lock();
        let later = held.iter().filter(|event| event.at_ms >= at_ms);
        let skipped = later.clone().count().saturating_sub(RESPONSE_EVENTS_MAX);
        later.skip(skipped).cloned().collect()
    }

    /// Writes the events to their file. This call blocks on disk I/O.
    pub fn save(&self) -> io::Result<()> {
        let mut saved = self.saved.lock();
        if let Some(before) = saved.take() {
            let (text, new) = self.encode_after(before.last_number)?;
            let append = || {
                let mut file = std::fs::OpenOptions::new().append(true).open(&*self.file)?;
                file.write_all(&text)?;
                file.sync_data()
            };
            let lines = before.lines + new.lines;
            if lines <= FILE_LINES_MAX && append().is_ok() {
                *saved = Some(SavedEvents { lines, ..new });
                return Ok(());
            }
        }
        let (text, all) = self.encode_after(0)?;
        crashsafe::atomic_write(&self.file, &text)?;
        *saved = Some(all);
        Ok(())
    }

    /// Encodes the events that follow the one with this number, one on each line.
    fn encode_after(&self, number: u64) -> io::Result<(Vec<u8>, SavedEvents)> {
        let (held, mut text) = (self.entries.lock(), Vec::new());
        let lines = held.iter().rev().take_while(|event| event.number > number).count();
        for event in held.range(held.len() - lines..) {
            serde_json::to_writer(&mut text, event)?;
            text.push(b'\n');
        }
        Ok((text, SavedEvents { lines, last_number: held.back().map_or(0, |last| last.number) }))
    }
}

/// Saves new events.
impl Controller for EventLog {
    fn schedule(&self) -> Schedule {
        Schedule::on_signal(&self.unsaved).batched(BATCH_DELAY)
    }

    async fn pass(&mut self) -> Next {
        let events = self.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || events.save()).await {
            tracing::warn!(%error, "cannot save the event log");
        }
        Next::Idle
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_numbered_bounded_and_outlive_the_process() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        let events = EventLog::load(file.clone()).unwrap();
        (0..RETAINED_MAX + 10).for_each(|at| events.record(format!("number \"{at}\"\n")));
        let last = events.since(0);
        assert_eq!(
            (last.len(), last.last().unwrap().number),
            (RESPONSE_EVENTS_MAX, RETAINED_MAX as u64 + 10)
        );
        assert!(events.since(u64::MAX).is_empty());
        events.save().unwrap();
        let again = EventLog::load(file.clone()).unwrap();
        assert_eq!(again.since(0), last);
        again.record("after the restart");
        assert_eq!(again.since(0).last().unwrap().number, RETAINED_MAX as u64 + 11);
        let half = std::fs::read_to_string(&file).unwrap().split_off(20);
        std::fs::write(&file, half).unwrap();
        assert_eq!(
            EventLog::load(file).unwrap().entries.lock().len(),
            RETAINED_MAX - 1,
            "only the torn line is lost"
        );
    }

    #[test]
    fn new_events_are_appended_until_the_file_is_too_long_or_missing() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        let events = EventLog::load(file.clone()).unwrap();
        let lines_after = |more: usize| {
            (0..more).for_each(|_| events.record("x"));
            events.save().unwrap();
            assert_eq!(
                *EventLog::load(file.clone()).unwrap().entries.lock(),
                *events.entries.lock()
            );
            std::fs::read_to_string(&file).unwrap().lines().count()
        };
        let lines = [RETAINED_MAX, 0, 1, RETAINED_MAX].map(lines_after);
        assert_eq!(lines, [0, 0, 1, 0].map(|appended| RETAINED_MAX + appended));
        std::fs::remove_file(&file).unwrap();
        assert_eq!(lines_after(1), RETAINED_MAX);
    }
}
