//! Restores a backup into memory, piece by piece, and compares it with its snapshot.

use crate::{
    Backup, Blocks, Error, Image, Progress, Repository, Result, Root, SLOT, blocks::PIECE_SLOTS,
};
use futures_util::TryStreamExt as _;
use std::ops::Range;

/// The range of one query for allocated blocks, which bounds the size of its answer.
const STATUS_BYTES: u64 = 1 << 30;
const PIECE_BYTES: u64 = PIECE_SLOTS * SLOT;

impl Root {
    /// Whether a root was unreadable, in which case backups may be missing from the list.
    #[must_use]
    pub fn follows_lost_root(&self) -> bool {
        !self.damage.roots.is_empty()
    }

    /// The backup with this id. A deleted one is found for as long as its data stays.
    #[must_use]
    pub fn stored(&self, id: u64) -> Option<&Backup> {
        self.backups.iter().find(|it| it.id == id)
    }
}

/// Reads all of `backup` as a restore does, and returns the size of its data. With a `snapshot`,
/// the backup must match the snapshot byte for byte, including the backup's holes. Nothing is
/// written.
///
/// # Errors
/// An object is missing or damaged, the data differs, or the store or the snapshot fails.
pub async fn drill(
    repository: &Repository,
    backup: &Backup,
    snapshot: Option<&dyn Blocks>,
) -> Result<u64> {
    let (image, progress) = (Image::open(repository, backup.into()).await?, Progress::default());
    let (mut restored, mut end, mut data_bytes) = (image.read_all(&progress), 0, 0);
    while let Some((offset, data)) = restored.try_next().await? {
        let hole = end..offset;
        (end, data_bytes) = (offset + data.len() as u64, data_bytes + data.len() as u64);
        if let Some(snapshot) = snapshot {
            compare_hole(snapshot, hole).await?;
            compare(snapshot, offset, &data).await?;
        }
    }
    if let Some(snapshot) = snapshot {
        compare_hole(snapshot, end..backup.size_bytes).await?;
    }
    Ok(data_bytes)
}

async fn compare_hole(snapshot: &dyn Blocks, hole: Range<u64>) -> Result<()> {
    for part in split(hole, STATUS_BYTES) {
        for allocated in snapshot.allocated(part).await? {
            for piece in split(allocated, PIECE_BYTES) {
                compare(snapshot, piece.start, &vec![0; (piece.end - piece.start) as usize])
                    .await?;
            }
        }
    }
    Ok(())
}

async fn compare(snapshot: &dyn Blocks, offset: u64, restored: &[u8]) -> Result<()> {
    let original = snapshot.read(offset..offset + restored.len() as u64).await?;
    if original == restored {
        return Ok(());
    }
    let equal = original.iter().zip(restored).take_while(|(a, b)| a == b).count();
    Err(Error::NotRestorable(format!(
        "the restored data differs from its snapshot at byte {}; run `holdfast replica verify`, and \
         make the next backup with --full",
        offset + equal as u64
    )))
}

fn split(range: Range<u64>, step: u64) -> impl Iterator<Item = Range<u64>> {
    range.clone().step_by(step as usize).map(move |start| start..range.end.min(start + step))
}
