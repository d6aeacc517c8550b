//! Groups the client requests in progress: reads (`read`) and allocation queries (`status`).

use super::{read::Reads, status::Statuses};

/// The reads and allocation queries in progress on one disk.
#[derive(Debug, Default)]
pub(super) struct Readers {
    pub(super) reads: Reads,
    pub(super) statuses: Statuses,
}
