//! Groups the client requests in progress: reads (`blocks`) and allocation queries (`status`).

use crate::disk_store::{
    DiskStore, Event, Tag,
    read::blocks::{ReadKind, Reads},
    read::status::Statuses,
};
use holdfast_types::{BlockRange, Epoch, Lsn, VolumeId};
use holdfast_wire::Refusal;

/// The reads and allocation queries in progress on one disk.
#[derive(Debug, Default)]
pub(crate) struct ClientQueries {
    pub(crate) reads: Reads,
    pub(crate) statuses: Statuses,
}

/// A read or an allocation query that has not started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientQuery {
    pub(crate) tag: Tag,
    pub(crate) volume: VolumeId,
    pub(crate) epoch: Epoch,
    pub(crate) at: Lsn,
    pub(crate) range: BlockRange,
    /// What to read, or `None` for an allocation query.
    pub(crate) kind: Option<ReadKind>,
}

impl DiskStore {
    /// Starts a query. The index does not reflect an unapplied revert, so a query at or above the
    /// revert's LSN waits until the revert is applied.
    pub(crate) fn query(&mut self, query: ClientQuery) {
        let ClientQuery { tag, volume, epoch, at, range, kind } = query;
        if self.replicas.has_snapshot_ops()
            && let Ok(index) = self.replicas.may_read(volume, epoch, at)
            && self.replicas.get(index).is_some_and(|replica| replica.snapshot_ops.reverts_upto(at))
        {
            if self.health.has_failed() {
                let error = Refusal::DiskFailed.into();
                return self.out.emit(match kind {
                    Some(_) => Event::Read { tag, result: Err(error) },
                    None => Event::Status { tag, result: Err(error) },
                });
            }
            // An engine reads only at its commit LSN, so mark `at` as committed. That allows the
            // revert to be applied.
            self.appender().commit_to(volume, at);
            return self.snapshots.queries.push(query);
        }
        match kind {
            Some(kind) => self.reader().take_read(tag, volume, epoch, at, range, kind),
            None => self.status_reader().take_status(tag, volume, epoch, at, range),
        }
    }
}
