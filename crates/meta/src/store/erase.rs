//! What the store does so that no key of a deleted volume stays in its file.

use super::{MetaStore, SINGLETONS, StoreError, key, value};
use crate::raft::{LogId, repr::LogIdRepr};
use redb::{Durability, ReadableTable as _};

impl MetaStore {
    /// Up to this entry there were keys that are deleted, and may still be in the file.
    pub(crate) fn unerased(&self) -> Result<Option<u64>, StoreError> {
        self.get(key::UNERASED)
    }

    /// The last entry that has left the log.
    pub(crate) fn purged(&self) -> Result<Option<LogId>, StoreError> {
        Ok(self.get::<LogIdRepr>(key::PURGED)?.map(Into::into))
    }

    /// Goes on in a file without what was purged, which reaches up to `index`.
    pub(crate) fn erase(&self, index: u64) -> Result<(), StoreError> {
        self.database.rewrite().map_err(|cause| self.error(cause))?;
        let erased = value::encode(&index);
        self.write(Durability::Immediate, |txn| {
            let mut one = txn.open_table(SINGLETONS)?;
            // Unless another key was deleted meanwhile.
            if one.get(key::UNERASED)?.is_some_and(|noted| noted.value() == erased) {
                one.remove(key::UNERASED)?;
            }
            Ok(())
        })
    }
}
