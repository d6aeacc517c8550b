//! Groups the client requests in progress: reads (`read`) and allocation queries (`status`).

use crate::disk_store::{read::blocks::Reads, read::status::Statuses};

/// The reads and allocation queries in progress on one disk.
#[derive(Debug, Default)]
pub(crate) struct ClientQueries {
    pub(crate) reads: Reads,
    pub(crate) statuses: Statuses,
}
