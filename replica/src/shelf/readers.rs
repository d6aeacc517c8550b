//! The questions of clients that are being answered: reads (`read`) and allocation (`status`).

use super::{read::Reads, status::Statuses};

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Readers {
    pub(super) reads: Reads,
    pub(super) statuses: Statuses,
}
