//! Restores a volume while clients use it.
//!
//! A slot is *present* if it lies below the cursor or has any allocated block. Both facts are
//! durable, so a new engine needs no other state. Three rules keep that true (I18):
//!
//! - Before a client's request reaches a slot, [`Hydrator::ensure`] makes the slot present.
//! - A slot is written whole, under a lock, and only if it is not present.
//! - Until the restore has ended, the caller turns a discard of the image's data into a write of
//!   zeroes. A cursor that a recovery has set back therefore only costs time.

use crate::{
    Blocks, Host, Progress, Result, SLOT,
    blocks::{PIECE_SLOTS, allocated_slots, run_all, runs},
    image::{Decoded, Fetched, PIECES_MAX},
};
use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream::BoxStream};
use holdfast_types::StripePlace;
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::sync::Semaphore;

/// The number of striped locks. Each aligned 4 MiB piece maps to one lock.
const LOCKS: usize = 64;
/// The interval at which the cursor is persisted. After a failover, the new engine repeats up to
/// this much downloading.
const CURSOR_INTERVAL_MS: u64 = 2_000;
/// The maximum number of times that a background write yields to clients, for `YIELD` each. The
/// limit guarantees progress.
const YIELDS_MAX: u32 = 20;
const YIELD: Duration = Duration::from_millis(10);
/// A fetch of up to this many slots needs little memory, and does not queue behind larger ones.
const SMALL_FETCH_SLOTS: usize = 4;

/// Stores the cursor of a restore.
pub trait RestoreCursor: Send + Sync {
    /// Durably records that all slots below `slot` are present, unless a later engine has started.
    fn store(&self, slot: u64, done_bytes: u64) -> BoxFuture<'_, Result<()>>;
}

/// The contents that a [`Hydrator`] copies.
pub(crate) trait Original: Send + Sync {
    fn host(&self) -> &dyn Host;
    fn size_bytes(&self) -> u64;
    /// An estimate for progress reports.
    fn data_bytes(&self) -> u64;
    /// Selects the `slots` of one leaf that hold data. All others read as zeroes.
    fn data_slots(&self, slots: Range<u64>) -> BoxFuture<'_, Result<Vec<u64>>>;
    /// Divides ascending slots of one leaf into pieces, each within an aligned 4 MiB.
    fn pieces<'a>(&'a self, slots: &'a [u64]) -> BoxFuture<'a, Result<Vec<Fetched>>>;
    /// The pieces with all data from slot `first` on, in order.
    fn pieces_from(&self, first: u64) -> BoxStream<'_, Result<Fetched>>;
    fn read(&self, piece: Fetched) -> BoxFuture<'_, Result<Decoded>>;
}

/// Copies an image to a volume, in the background and on demand.
pub struct Hydrator {
    image: Box<dyn Original>,
    blocks: Arc<dyn Blocks>,
    /// The stored cursor.
    cursor: Arc<AtomicU64>,
    /// The bytes below the cursor.
    done_bytes: AtomicU64,
    locks: [tokio::sync::Mutex<()>; LOCKS],
    /// Counts the downloads that clients are waiting for. Each of them holds a clone of this `Arc`.
    demands: Arc<()>,
    /// Has a permit for each slot that larger on-demand fetches may hold in memory.
    fetch_slots: Semaphore,
    /// See [`Self::without_stripes`].
    finished: Vec<StripePlace>,
}

impl Hydrator {
    /// Resumes at `cursor`, which the hydrator advances whenever it has persisted a new position.
    /// `image` is an [`Image`](crate::Image) or a [`VolumeImage`](crate::VolumeImage).
    #[must_use]
    #[allow(private_bounds, reason = "only this crate's images can be copied")]
    pub fn new(
        image: impl Original + 'static,
        blocks: Arc<dyn Blocks>,
        cursor: Arc<AtomicU64>,
        done_bytes: u64,
    ) -> Self {
        let locks = std::array::from_fn(|_| tokio::sync::Mutex::new(()));
        let fetch_slots = Semaphore::new(image.host().transfer_memory().unit_slots());
        let (image, done_bytes) = (Box::new(image), AtomicU64::new(done_bytes));
        let (demands, finished) = (Arc::default(), Vec::new());
        Self { image, blocks, cursor, done_bytes, locks, demands, fetch_slots, finished }
    }

    /// Leaves out stripes whose restore has ended. Clients may have discarded their unallocated slots.
    #[must_use]
    pub fn without_stripes(self, finished: Vec<StripePlace>) -> Self {
        Self { finished, ..self }
    }

    /// Restores any absent slots among `slots`, which must lie in one leaf. Returns the ranges in
    /// which the image has data, which the caller must not deallocate. The future must not be
    /// dropped unless the engine's clients are disconnected too.
    ///
    /// # Errors
    /// The store or the volume fails, or an object is missing or damaged.
    pub async fn ensure(&self, slots: Range<u64>) -> Result<Vec<Range<u64>>> {
        let _demand = self.demands.clone();
        let data = self.image.data_slots(slots).await?;
        let absent = self.absent(&data).await?;
        let unit_slots = self.image.host().transfer_memory().unit_slots();
        // A discard has no payload, so its client's memory limit does not bound what it covers.
        for unit in absent.chunks(unit_slots) {
            let _permit = if unit.len() > SMALL_FETCH_SLOTS {
                self.fetch_slots.acquire_many(unit.len() as u32).await.ok()
            } else {
                None
            };
            let pieces = self.image.pieces(unit).await?;
            run_all(pieces.into_iter().map(|piece| self.install(piece))).await?;
        }
        Ok(runs(&data))
    }

    /// Whether all `slots` of a volume have data, so that clients can use them without the image.
    ///
    /// # Errors
    /// The volume fails.
    pub async fn are_allocated(blocks: &dyn Blocks, slots: Range<u64>) -> Result<bool> {
        let size_bytes = blocks.size_bytes().await?;
        let slots = slots.start..slots.end.min(size_bytes.div_ceil(SLOT));
        Ok(allocated_slots(blocks, slots.clone(), size_bytes).await?.into_iter().eq(slots))
    }

    /// Copies everything from the cursor on. The caller then stores that the restore is complete. After
    /// an error, the call can be repeated.
    ///
    /// # Errors
    /// The same as for [`Self::ensure`], or the cursor cannot be stored.
    pub async fn run(&self, cursor: &dyn RestoreCursor, progress: &Progress) -> Result<()> {
        let host = self.image.host();
        let (mut done_bytes, mut stored_ms) = (self.done_bytes.load(SeqCst), host.monotonic_ms());
        progress.start(done_bytes, self.image.data_bytes());
        let copy = |piece: Result<Fetched>| async move {
            let piece = piece?;
            for _ in 0..YIELDS_MAX {
                if Arc::strong_count(&self.demands) > 1 {
                    host.sleep(YIELD).await;
                }
            }
            let (end, bytes) = (piece.span().end, piece.bytes());
            self.install(piece).await.map(|()| (end, bytes))
        };
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let pieces = self.image.pieces_from(self.cursor.load(SeqCst)).take_until(stopped);
        let mut copied = pieces.map(copy).buffered(PIECES_MAX).boxed();
        let (reached, mut newest) = tokio::sync::watch::channel((0, 0));
        // Pieces hold locks that clients wait for, so they are polled while the cursor is stored.
        let store = async {
            while newest.changed().await.is_ok() {
                let (slot, done_bytes) = *newest.borrow_and_update();
                if cursor.store(slot, done_bytes).await.is_ok() {
                    self.done_bytes.store(done_bytes, SeqCst);
                    self.cursor.store(slot, SeqCst);
                }
            }
        };
        let copy_all = async move {
            loop {
                match copied.try_next().await {
                    Ok(Some((end, bytes))) => {
                        done_bytes += bytes;
                        progress.add(bytes);
                        if host.monotonic_ms() >= stored_ms + CURSOR_INTERVAL_MS {
                            stored_ms = host.monotonic_ms();
                            reached.send_replace((end, done_bytes));
                        }
                    }
                    Ok(None) => return Ok(()),
                    Err(error) => {
                        // Drain the running pieces before returning. A dropped piece would release
                        // its lock while its write is in flight.
                        drop(stop);
                        while copied.next().await.is_some() {}
                        return Err(error);
                    }
                }
            }
        };
        futures_util::future::join(copy_all, store).await.0
    }

    /// Filters the ascending `slots` down to the absent ones.
    async fn absent(&self, slots: &[u64]) -> Result<Vec<u64>> {
        let (Some(&first), Some(&last)) = (slots.first(), slots.last()) else {
            return Ok(Vec::new());
        };
        let size_bytes = self.image.size_bytes();
        let allocated = allocated_slots(&*self.blocks, first..last + 1, size_bytes).await?;
        let cursor = self.cursor.load(SeqCst);
        let is_finished = |slot: u64| {
            self.finished.iter().any(|it| StripePlace::at(slot * SLOT, it.count) == *it)
        };
        let is_absent = |slot: &u64| {
            *slot >= cursor && !is_finished(*slot) && allocated.binary_search(slot).is_err()
        };
        Ok(slots.iter().copied().filter(is_absent).collect())
    }

    /// Writes those slots of a piece that are not present.
    async fn install(&self, piece: Fetched) -> Result<()> {
        let lock = &self.locks[(piece.span().start / PIECE_SLOTS) as usize % LOCKS];
        let decoded = self.image.read(piece).await?;
        let slots: Vec<_> = decoded.iter().flat_map(|(slots, _)| slots.clone()).collect();
        let _guard = lock.lock().await;
        let absent = runs(&self.absent(&slots).await?);
        let mut writes = Vec::new();
        for (slots, data) in &decoded {
            for run in absent.iter().filter(|run| slots.contains(&run.start)) {
                let offset = |slot: u64| (((slot - slots.start) * SLOT) as usize).min(data.len());
                let data = data.slice(offset(run.start)..offset(run.end));
                writes.push(self.blocks.write(run.start * SLOT, data));
            }
        }
        run_all(writes).await
    }
}
