//! Erases the keys of deleted volumes from the store's file.

use super::{MetaStore, SINGLETONS, StoreError, key, value};
use crate::raft::LogId;
use redb::{Durability, ReadableTable as _};

impl MetaStore {
    /// The log index up to which the file may still hold deleted keys.
    pub(crate) fn unerased(&self) -> Result<Option<u64>, StoreError> {
        self.get(key::UNERASED)
    }

    /// The last entry that was purged from the log.
    pub(crate) fn purged(&self) -> Result<Option<LogId>, StoreError> {
        self.log_id(key::PURGED)
    }

    /// Rewrites the file to remove all traces of the entries that were purged, up to `index`.
    pub(crate) fn erase(&self, index: u64) -> Result<(), StoreError> {
        self.database.rewrite().map_err(|cause| self.error(cause))?;
        let erased = value::encode(&index);
        self.write(Durability::Immediate, |txn| {
            let mut one = txn.open_table(SINGLETONS)?;
            // The marker stays if another key has been deleted meanwhile.
            if one.get(key::UNERASED)?.is_some_and(|noted| noted.value() == erased) {
                one.remove(key::UNERASED)?;
            }
            Ok(())
        })
    }
}
