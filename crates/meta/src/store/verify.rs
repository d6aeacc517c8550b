//! Verifies a cleanly closed store before redb opens it.
//!
//! redb trusts the pages of such a file, and panics at a damaged one. Its crash recovery verifies
//! each page before it uses it, so that recovery runs on a copy in memory. The offsets are those of
//! redb's file format 3.

use super::{database::CACHE_BYTES, error::DatabaseError};
use redb::backends::{FileBackend, InMemoryBackend};
use redb::{Database, StorageBackend as _};
use std::{fs::File, ops::Bound::Unbounded, path::Path};

/// The offset of the header's flags.
const FLAGS_AT: usize = 9;
/// The flag that selects the current commit slot.
const PRIMARY_SLOT: u8 = 1;
/// The flag that lets redb skip its recovery.
const TWO_PHASE_COMMIT: u8 = 4;
/// The offset of the two commit slots.
const SLOTS_AT: usize = 64;
/// The length of a commit slot.
const SLOT_BYTES: usize = 128;

/// Fails if a page that redb would trust is damaged. The file is never changed.
pub(super) fn trusted_pages(path: &Path) -> Result<(), DatabaseError> {
    let mut bytes = std::fs::read(path)?;
    if bytes.len() < SLOTS_AT + 2 * SLOT_BYTES || bytes[FLAGS_AT] & TWO_PHASE_COMMIT == 0 {
        return Ok(());
    }
    bytes[FLAGS_AT] &= !TWO_PHASE_COMMIT;
    // With two equal slots, the recovery cannot hide damage by returning to the previous commit.
    let primary = usize::from(bytes[FLAGS_AT] & PRIMARY_SLOT);
    let from = SLOTS_AT + primary * SLOT_BYTES;
    bytes.copy_within(from..from + SLOT_BYTES, SLOTS_AT + (1 - primary) * SLOT_BYTES);
    let copy = InMemoryBackend::new();
    copy.set_len(bytes.len() as u64)?;
    copy.write(0, &bytes)?;
    drop(bytes);
    let opened = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(copy);
    match opened.err().map(DatabaseError::Open).filter(DatabaseError::is_damage) {
        // A copy of a file that is being written proves nothing.
        Some(_) if is_locked(path)? => Err(DatabaseError::Locked),
        Some(damage) => Err(damage),
        None => Ok(()),
    }
}

fn is_locked(path: &Path) -> Result<bool, DatabaseError> {
    let file = File::options().read(true).write(true).open(path)?;
    let file = FileBackend::new(file);
    let is_refused = matches!(file.try_lock_range(Unbounded, Unbounded), Ok(false));
    file.close()?;
    Ok(is_refused)
}
