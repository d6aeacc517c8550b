//! The I/O backends of a shard's disks.

use super::{DiskCounters, DiskParts, DiskStatus};
use crate::shard::DiskIndex;
use holdfast_io::{Completion, Disk, DiskError, OpResult};
use holdfast_replica::{DiskStore, RecoveryReport};
use holdfast_types::{DiskId, StripeId};
use std::time::{Duration, Instant};
use tokio::task::AbortHandle;

/// The completed read data that one turn takes from a disk. The limit keeps the data in the CPU
/// cache while it is verified and sent, and lets clients drain their sockets while the next batch
/// is verified.
const TURN_READ_BYTES: usize = 512 << 10;
/// A running shard polls at every tick. The rest of a longer gap is its own pause, not disk latency.
const POLL_GAP_MAX: Duration = Duration::from_millis(500);

/// A disk's I/O backend and its statistics.
pub(super) struct DiskBackend {
    pub(super) id: DiskId,
    pub(super) label: String,
    pub(super) disk: Box<dyn Disk>,
    recovery: RecoveryReport,
    work: DiskCounters,
    /// Completed reads that are deferred to a later turn, oldest first.
    ended: Vec<Completion>,
    /// When [`Self::poll`] was called last.
    polled: Option<Instant>,
    /// The warning that the disk is full has been logged.
    fullness_logged: bool,
    /// Wakes the driver when the disk has completed something.
    pub(super) waker: Option<AbortHandle>,
}

impl DiskBackend {
    /// Splits `parts` into the backend and the disk store, which the core owns.
    pub(super) fn new(parts: DiskParts) -> (Self, DiskStore) {
        let DiskParts { label, disk, disk_store, recovery, locked_ms: _ } = parts;
        let id = disk_store.disk_id();
        let (work, polled) = (DiskCounters::default(), None);
        let fullness_logged = false;
        (
            Self {
                id,
                label,
                disk,
                recovery,
                work,
                ended: Vec::new(),
                polled,
                fullness_logged,
                waker: None,
            },
            disk_store,
        )
    }

    /// Appends one turn's share of the completions to `done` and updates the statistics. Operations
    /// in flight are assumed to have been in flight since the previous call.
    pub(super) fn poll(&mut self, now: Instant, done: &mut Vec<Completion>) {
        if let Some(before) = self.polled.replace(now) {
            let each = now.saturating_duration_since(before).min(POLL_GAP_MAX);
            // The count always fits in a `u32`.
            self.work.took += each * u32::try_from(self.disk.in_flight()).unwrap_or(u32::MAX);
        }
        let before = done.len();
        self.disk.poll(&mut self.ended);
        self.work.read_bytes += take_share(&mut self.ended, done) as u64;
        let ended = &done[before..];
        self.work.operations += ended.len() as u64;
        self.work.errors += ended.iter().filter(|ended| ended.result.is_err()).count() as u64;
    }

    pub(super) fn status(
        &self,
        shard: usize,
        disk_store: &DiskStore,
        only: Option<&[StripeId]>,
    ) -> DiskStatus {
        DiskStatus {
            disk: self.id,
            shard,
            label: self.label.clone(),
            backend: self.describe(disk_store),
            credits: disk_store.credits(),
            in_flight: self.disk.in_flight(),
            failure: disk_store.failure().map(ToString::to_string),
            recovery: self.recovery.clone(),
            replicas: match only {
                None => disk_store.volumes(),
                Some(only) => only.iter().filter_map(|id| disk_store.volume_report(*id)).collect(),
            },
            space: only.map_or_else(|| disk_store.disk_space(), |_| disk_store.disk_space_of(&[])),
            log: disk_store.log_space(),
            map_cache: disk_store.map_cache(),
            background_rate: disk_store.background_rate(),
            work: self.work,
        }
    }

    /// Describes the backend and any notable condition of the disk, for status output.
    fn describe(&self, disk_store: &DiskStore) -> String {
        let mut words = self.disk.describe();
        if let Some(error) = disk_store.lacks_space() {
            words += &format!(", FULL, writes are blocked: {error}");
        }
        if disk_store.wal_on_dedicated_disk() {
            words += ", log on another disk";
        }
        if let Some((done, all)) = disk_store.new_log_progress() {
            let (done, all) = (done >> 20, all >> 20);
            words += &format!(", {done} of {all} MiB of a new log initialised");
        }
        words
    }

    /// Logs when the disk becomes full and when it has free space again.
    pub(super) fn log_if_full(&mut self, error: Option<&DiskError>) {
        if error.is_some() == self.fullness_logged {
            return;
        }
        self.fullness_logged = error.is_some();
        match error {
            Some(error) => tracing::warn!(
                disk = %self.id, path = %self.label, %error,
                "a write failed because the disk is out of space; free space on the underlying \
                 file system or device. The write is retried until then, and new writes are \
                 refused"
            ),
            None => {
                tracing::info!(disk = %self.id, path = %self.label, "the disk has free space again")
            }
        }
    }
}

/// Moves all completions to `done` except the reads beyond [`TURN_READ_BYTES`], so that no commit
/// waits behind bulk reads.
/// Returns the bytes of the reads that it has moved.
fn take_share(ended: &mut Vec<Completion>, done: &mut Vec<Completion>) -> usize {
    let mut bytes = 0;
    done.extend(ended.extract_if(.., |ended| {
        let Ok(OpResult::Read(read)) = &ended.result else { return true };
        let fits = bytes < TURN_READ_BYTES;
        bytes += if fits { read.len() } else { 0 };
        fits
    }));
    bytes
}

impl Drop for DiskBackend {
    fn drop(&mut self) {
        if let Some(waker) = &self.waker {
            waker.abort();
        }
    }
}

/// The disk backends, at the same indexes as the core's disk stores.
#[derive(Default)]
pub(super) struct DiskBackends(Vec<Option<DiskBackend>>);

impl DiskBackends {
    /// Returns whether a disk needs a turn for which it will not wake the driver.
    pub(super) fn want_turn(&self) -> bool {
        self.iter().any(|(_, device)| !device.ended.is_empty() || device.disk.wants_poll())
    }

    /// Returns the number of operations that the disks have completed.
    pub(super) fn completed(&self) -> u64 {
        self.iter().map(|(_, device)| device.work.operations).sum()
    }

    pub(super) fn in_flight(&self) -> usize {
        self.iter().map(|(_, device)| device.disk.in_flight()).sum()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (DiskIndex, &DiskBackend)> {
        let disks = self.0.iter().enumerate();
        disks.filter_map(|(at, device)| Some((DiskIndex(at), device.as_ref()?)))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (DiskIndex, &mut DiskBackend)> {
        let disks = self.0.iter_mut().enumerate();
        disks.filter_map(|(at, device)| Some((DiskIndex(at), device.as_mut()?)))
    }

    pub(super) fn get_mut(&mut self, disk_index: DiskIndex) -> Option<&mut DiskBackend> {
        self.0.get_mut(disk_index.0)?.as_mut()
    }

    pub(super) fn put(&mut self, disk_index: DiskIndex, device: DiskBackend) {
        if self.0.len() <= disk_index.0 {
            self.0.resize_with(disk_index.0 + 1, || None);
        }
        self.0[disk_index.0] = Some(device);
    }

    pub(super) fn remove(&mut self, disk_index: DiskIndex) {
        if let Some(device) = self.0.get_mut(disk_index.0) {
            *device = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_io::{BufPool, Token};

    #[test]
    fn large_reads_are_spread_over_turns_and_delay_no_other_completion() {
        let pool = BufPool::new(0);
        let read = |kib: usize| OpResult::Read(pool.alloc(kib << 10));
        let results = [read(1024), read(256), read(256), read(4), OpResult::Done];
        let end =
            |(result, nth)| Completion { token: Token(nth), result: Ok(result), unwritten: None };
        let mut ended: Vec<_> = results.into_iter().zip(0..).map(end).collect();
        for turn in [&[0, 4][..], &[1, 2], &[3], &[]] {
            let mut done = Vec::new();
            take_share(&mut ended, &mut done);
            assert_eq!(done.iter().map(|done| done.token.0).collect::<Vec<_>>(), turn);
        }
    }
}
