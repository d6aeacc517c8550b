//! Groups the client requests in progress: reads (`blocks`) and allocation queries (`status`).

use crate::disk_store::{
    Tag,
    read::blocks::{ReadKind, Reads},
    read::status::Statuses,
};
use holdfast_types::{BlockRange, Epoch, Lsn, StripeId};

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
    pub(crate) stripe: StripeId,
    pub(crate) epoch: Epoch,
    pub(crate) at: Lsn,
    pub(crate) range: BlockRange,
    /// What to read, or `None` for an allocation query.
    pub(crate) kind: Option<ReadKind>,
}
