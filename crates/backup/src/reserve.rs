//! Reserved space that lets a full store accept the new root that must precede any deletion (ADR
//! 0068).
//!
//! The reserve is released in pieces, each immediately before the write that needs it, because
//! pending uploads would consume any surplus.

use crate::{PutMode, Store, StoreError, StoreFuture, Target};
use bytes::Bytes;
use std::{ops::Range, sync::Arc};

const DIRECTORY: &str = "reserve";
/// The whole reserve holds about six roots of a volume with 2,000 backups.
const PIECES: usize = 16;
const PIECE_BYTES: usize = 64 << 10;

impl Target {
    /// Returns a handle that may use half of the reserve, for small writes that must succeed in a
    /// full store, such as a deletion.
    #[must_use]
    pub fn with_half_reserve(&self) -> Self {
        self.releasing(PIECES / 2)
    }

    /// Returns a handle that may use the whole reserve. It is meant for the collector, which frees
    /// space.
    #[must_use]
    pub fn with_reserve(&self) -> Self {
        self.releasing(0)
    }

    fn releasing(&self, kept: usize) -> Self {
        let mut target = self.clone();
        target.store = Arc::new(Releasing { store: self.store.clone(), kept });
        target
    }

    /// Writes the missing pieces of the reserve, as far as the store accepts them.
    pub async fn refill_reserve(&self) {
        let Ok(present) = self.list(DIRECTORY, "").await else { return };
        for piece in 0..PIECES {
            if present.iter().any(|(name, _)| name.parse() == Ok(piece)) {
                continue;
            }
            // Encrypt the filler, so that it occupies space even in a store that compresses or
            // deduplicates.
            let name = format!("{DIRECTORY}/{piece}");
            let filler = self.key.seal(&name, self.host.random(), &vec![0; PIECE_BYTES]);
            if let Err(error) = self.overwrite(&name, vec![filler.into()]).await {
                return tracing::debug!(%error, "cannot refill the target's reserve");
            }
        }
    }
}

/// Deletes pieces of the reserve until a write fits, or only `kept` are left.
struct Releasing {
    store: Arc<dyn Store>,
    kept: usize,
}

impl Store for Releasing {
    fn put(&self, name: String, parts: Vec<Bytes>, mode: PutMode) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let put = || self.store.put(name.clone(), parts.clone(), mode);
            let mut result = put().await;
            if matches!(result, Err(StoreError::Full(_))) {
                let mut pieces = self.store.list(DIRECTORY.to_owned(), String::new()).await?;
                pieces.retain(|(name, _)| name.parse().is_ok_and(|piece: usize| piece < PIECES));
                while pieces.len() > self.kept
                    && matches!(result, Err(StoreError::Full(_)))
                    && let Some((piece, _)) = pieces.pop()
                {
                    self.store.delete(vec![format!("{DIRECTORY}/{piece}")]).await?;
                    result = put().await;
                }
            }
            result
        })
    }

    fn get(&self, name: String, range: Range<u64>) -> StoreFuture<'_, Bytes> {
        self.store.get(name, range)
    }

    fn list(&self, directory: String, after: String) -> StoreFuture<'_, Vec<(String, u64)>> {
        self.store.list(directory, after)
    }

    fn directories(&self, directory: String) -> StoreFuture<'_, Vec<String>> {
        self.store.directories(directory)
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        self.store.delete(names)
    }

    fn modified_ms(&self, name: String) -> StoreFuture<'_, Option<u64>> {
        self.store.modified_ms(name)
    }
}
