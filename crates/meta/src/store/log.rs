//! The Raft log and vote.

use super::raft_snapshots::RaftSnapshotCoverage;
use super::{LOG, MetaStore, StoreError, get_bytes, insert_all, key, value};
use crate::raft::repr::{EntryRepr, LogIdRepr, VoteRepr};
use crate::raft::{Entry, LogId, Types, Vote};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use redb::{Durability, ReadableTable as _, WriteTransaction};
use std::time::{Duration, Instant};
use std::{fmt::Debug, io, ops::RangeBounds};
use tokio::sync::watch;

/// The size at which a batch of entries for a follower ends. A batch has at least one entry. This
/// keeps a message below [`crate::group::MESSAGE_BYTES_MAX`].
const READ_BYTES: usize = 1 << 20;

/// The log, as openraft writes and reads it. Cloned handles share one log.
#[derive(Clone)]
pub(crate) struct LogStore {
    store: MetaStore,
    /// The last entry that the stored snapshot covers. Later entries are never purged.
    snapshot_coverage: watch::Receiver<RaftSnapshotCoverage>,
    vote_write_time: watch::Sender<Duration>,
}

impl LogStore {
    /// Opens the log of `store`, with the snapshot coverage that its state machine publishes.
    pub(crate) fn new(store: MetaStore, coverage: watch::Receiver<RaftSnapshotCoverage>) -> Self {
        Self { store, snapshot_coverage: coverage, vote_write_time: watch::Sender::default() }
    }

    /// How long the last vote took to become durable.
    pub(crate) fn vote_write_times(&self) -> watch::Receiver<Duration> {
        self.vote_write_time.subscribe()
    }

    /// A log without a state machine, which purges without waiting for a snapshot.
    #[cfg(test)]
    pub(crate) fn alone(store: MetaStore) -> Self {
        let leader_id = crate::raft::LeaderId { term: u64::MAX, node_id: Default::default() };
        let (_, coverage) = watch::channel(Ok(Some(LogId { leader_id, index: u64::MAX })));
        Self::new(store, coverage)
    }

    /// Waits until the stored snapshot covers `upto`.
    async fn wait_covered(&self, upto: LogId) -> Result<(), StoreError> {
        let mut coverage = self.snapshot_coverage.clone();
        let far_enough =
            |stored: &RaftSnapshotCoverage| stored.as_ref().map_or(true, |at| *at >= Some(upto));
        match coverage.wait_for(far_enough).await {
            Ok(coverage) => coverage.clone().map(|_| ()),
            Err(_) => Err(self.store.error("no snapshot covers the log entries to be purged")),
        }
    }

    fn state(&self) -> Result<LogState<Types>, StoreError> {
        // One transaction keeps the two values consistent.
        let (purged, last) = self.store.read(|txn| {
            let purged = get_bytes(txn, key::PURGED)?;
            let last = txn.open_table(LOG)?.last()?.map(|(_, entry)| entry.value().to_vec());
            Ok((purged, last))
        })?;
        let purged = purged.map(|bytes| value::decode::<LogIdRepr>(&bytes)).transpose();
        let purged =
            purged.map_err(|cause| self.store.error(format!("{}: {cause}", key::PURGED)))?;
        let purged = purged.map(Into::into);
        let last = last.map(|bytes| self.entry(&bytes)).transpose()?;
        let last_log_id = last.map(|entry| entry.log_id).or(purged);
        Ok(LogState { last_purged_log_id: purged, last_log_id })
    }

    /// Runs [`entries`](Self::entries) on a blocking thread, because a write that waits for free
    /// space can delay it.
    async fn read(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        let log = self.clone();
        let read = self.store.run(move |_| log.entries(range, bytes_max));
        Ok(read.await?)
    }

    /// Runs one transaction on a blocking thread.
    async fn write(
        &self,
        durability: Durability,
        work: impl Fn(&WriteTransaction) -> Result<(), redb::Error> + Send + 'static,
    ) -> Result<(), StoreError> {
        self.store.run(move |store| store.write(durability, work)).await
    }

    pub(super) fn entries(
        &self,
        range: impl RangeBounds<u64>,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        let raw = self.store.read(|txn| {
            let mut raw: Vec<Vec<u8>> = Vec::new();
            let mut bytes = 0;
            for item in txn.open_table(LOG)?.range(range)? {
                let entry = item?.1.value().to_vec();
                bytes += entry.len();
                if bytes > bytes_max && !raw.is_empty() {
                    break;
                }
                raw.push(entry);
            }
            Ok(raw)
        })?;
        raw.iter().map(|bytes| self.entry(bytes)).collect()
    }

    fn entry(&self, bytes: &[u8]) -> Result<Entry, StoreError> {
        let form: Result<EntryRepr, _> = value::decode(bytes);
        form.map(Into::into).map_err(|cause| self.store.error(format!("a log entry: {cause}")))
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        self.read(range, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start..end, READ_BYTES).await
    }

    /// The leader reads its vote for each batch of entries, so this too needs a blocking thread.
    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let form = self.store.run(|store| store.get::<VoteRepr>(key::VOTE)).await?;
        Ok(form.map(Into::into))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(self.state()?)
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (form, began) = (VoteRepr::from(*vote), Instant::now());
        let saved = self.store.run(move |store| store.put(key::VOTE, &form)).await;
        self.vote_write_time.send_replace(began.elapsed());
        Ok(saved?)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        let values = [(key::COMMITTED, value::encode(&LogIdRepr::from(committed)))];
        // The commit index is only a hint for a restart, so it becomes durable with the next write.
        let saved = self.write(Durability::None, move |txn| insert_all(txn, &values));
        Ok(saved.await?)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.store.log_id(key::COMMITTED)?)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let encode = |entry: Entry| (entry.log_id.index, value::encode(&EntryRepr::from(entry)));
        let entries: Vec<(u64, Vec<u8>)> = entries.into_iter().map(encode).collect();
        let written = self.write(Durability::Immediate, move |txn| {
            let mut table = txn.open_table(LOG)?;
            for (index, bytes) in &entries {
                table.insert(index, bytes.as_slice())?;
            }
            Ok(())
        });
        let written = written.await;
        // Completion is reported only after the entries are durable (I8).
        callback.io_completed(written.clone().map_err(Into::into));
        Ok(written?)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let since = last.map_or(0, |last| last.index + 1);
        let cut = self.write(Durability::Immediate, move |txn| {
            Ok(txn.open_table(LOG)?.retain_in(since.., |_, _| false)?)
        });
        Ok(cut.await?)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        // openraft may request a purge before the covering snapshot is durable. A crash would then
        // lose both the entries and their effect.
        self.wait_covered(upto).await?;
        let marker = [(key::PURGED, value::encode(&LogIdRepr::from(upto)))];
        // One transaction ensures that there is no gap between the purge marker and the log.
        let purged = self.write(Durability::Immediate, move |txn| {
            insert_all(txn, &marker)?;
            Ok(txn.open_table(LOG)?.retain_in(..=upto.index, |_, _| false)?)
        });
        Ok(purged.await?)
    }
}
