//! Starts reads and allocation queries.

use crate::disk_store::{DiskStore, Event, read::requests::ClientQuery};
use holdfast_wire::Refusal;

impl DiskStore {
    /// Starts a query. The index does not reflect an unapplied revert, so a query at or above the
    /// revert's LSN waits until the revert is applied.
    pub(crate) fn query(&mut self, query: ClientQuery) {
        let ClientQuery { tag, stripe, epoch, at, range, kind } = query;
        if self.replicas.has_snapshot_ops()
            && let Ok(replica_no) = self.replicas.may_read(stripe, epoch, at)
            && self
                .replicas
                .get(replica_no)
                .is_some_and(|replica| replica.snapshot_ops.reverts_upto(at))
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
            self.appender().commit_to(stripe, at);
            return self.snapshots.queries.push(query);
        }
        match kind {
            Some(kind) => self.reader().take_read(tag, stripe, epoch, at, range, kind),
            None => self.status_reader().take_status(tag, stripe, epoch, at, range),
        }
    }
}
