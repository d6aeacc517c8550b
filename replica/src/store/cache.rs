//! A bounded cache of map leaves. Clean leaves are evicted with the CLOCK algorithm. Dirty, pinned
//! and newly loaded leaves are never evicted.

use super::{
    Redirects,
    page::{BODY_BYTES, HEADER_BYTES, PAGE_BYTES},
};
use holdfast_types::IdMap;
use std::{cell::Cell, ops::Range};

/// Identifies a leaf by the volume's catalogue index and the leaf's number in its map.
pub(super) type LeafKey = (u32, u64);

/// This many unused frames keep their memory for the next leaves.
const SPARE_FRAMES_MAX: usize = 64;

struct CachedLeaf {
    key: LeafKey,
    /// The leaf, followed by its annex if it has one.
    page: Vec<u8>,
    /// One bit per record that has a physical slot. Every small write checks this, and reading the
    /// page itself would miss the CPU cache.
    allocated: u64,
    live: bool,
    /// The leaf is dirty if this is the cache's current `interval`.
    changed_in: u64,
    /// The `interval` in which the leaf was loaded, or zero after its first access.
    fresh_in: u64,
    /// Whether the leaf was accessed since the clock hand last passed.
    referenced: bool,
    pins: u32,
}

impl CachedLeaf {
    fn annexes(&self) -> usize {
        usize::from(self.page.len() > PAGE_BYTES)
    }
}

/// The leaf cache.
#[derive(Default)]
pub(super) struct LeafCache {
    frames: Vec<CachedLeaf>,
    by_key: IdMap<LeafKey, u32>,
    /// The entry of `by_key` that was found last. Applying a slot looks it up several times.
    recent: Cell<Option<(LeafKey, u32)>>,
    unused: Vec<u32>,
    hand: usize,
    limit: usize,
    /// The pages beyond the limit that the other parts of the drive leave unused.
    borrowed: usize,
    /// The number of the current interval between checkpoints, starting at 1.
    interval: u64,
    annexes: usize,
    dirty_annexes: usize,
}

impl LeafCache {
    /// Creates a cache of `limit` pages. Only leaves that cannot be evicted may exceed the limit.
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, interval: 1, ..Self::default() }
    }

    pub(super) fn pages(&self) -> usize {
        self.by_key.len() + self.annexes
    }

    pub(super) fn dirty_annexes(&self) -> u64 {
        self.dirty_annexes as u64
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    pub(super) fn contains(&self, key: LeafKey) -> bool {
        self.frame_of(key).is_some()
    }

    #[inline]
    fn frame_of(&self, key: LeafKey) -> Option<usize> {
        match self.recent.get() {
            Some((recent, at)) if recent == key => Some(at as usize),
            _ => self.find(key),
        }
    }

    #[inline(never)]
    fn find(&self, key: LeafKey) -> Option<usize> {
        let at = *self.by_key.get(&key)?;
        self.recent.set(Some((key, at)));
        Some(at as usize)
    }

    /// Returns a leaf and marks it as accessed.
    pub(super) fn get(&mut self, key: LeafKey) -> Option<&[u8]> {
        Some(&self.access(key)?.page)
    }

    /// Marks a leaf dirty, and returns it with a flag that is set if it was clean.
    pub(super) fn get_mut(&mut self, key: LeafKey) -> Option<(&mut [u8], bool)> {
        let at = self.frame_of(key)?;
        let frame = &mut self.frames[at];
        (frame.fresh_in, frame.referenced) = (0, true);
        let was_clean = std::mem::replace(&mut frame.changed_in, self.interval) != self.interval;
        if was_clean {
            self.dirty_annexes += frame.annexes();
        }
        Some((&mut frame.page, was_clean))
    }

    /// Stores redirects at `at` in a dirty leaf, which has an annex only while that is not empty.
    pub(super) fn set_redirects(&mut self, key: LeafKey, at: Range<usize>, redirects: &Redirects) {
        let frame = &mut self.frames[self.by_key[&key] as usize];
        assert_eq!(frame.changed_in, self.interval, "leaf {key:?} is not dirty");
        let before = frame.annexes();
        frame.page.resize(2 * PAGE_BYTES, 0);
        frame.page[at].copy_from_slice(&redirects.0);
        if redirects.mask() == 0 && frame.page[PAGE_BYTES + HEADER_BYTES..] == [0; BODY_BYTES] {
            frame.page.truncate(PAGE_BYTES);
            frame.page.shrink_to_fit();
        }
        self.annexes = self.annexes + frame.annexes() - before;
        self.dirty_annexes = self.dirty_annexes + frame.annexes() - before;
    }

    /// Returns the bitmap of records that have a physical slot. Callers that change a record must
    /// update it.
    pub(super) fn allocated(&mut self, key: LeafKey) -> Option<&mut u64> {
        Some(&mut self.access(key)?.allocated)
    }

    fn access(&mut self, key: LeafKey) -> Option<&mut CachedLeaf> {
        let at = self.frame_of(key)?;
        let frame = &mut self.frames[at];
        frame.fresh_in = 0;
        frame.referenced = true;
        Some(frame)
    }

    /// Returns a leaf without marking it as accessed.
    pub(super) fn peek(&self, key: LeafKey) -> Option<&[u8]> {
        self.by_key.get(&key).map(|at| &*self.frames[*at as usize].page)
    }

    pub(super) fn pin(&mut self, key: LeafKey) {
        let Some(at) = self.frame_of(key) else { unreachable!("pin of a leaf not in memory") };
        self.frames[at].pins += 1;
    }

    pub(super) fn unpin(&mut self, key: LeafKey) {
        let Some(at) = self.frame_of(key) else { unreachable!("unpin of a leaf not in memory") };
        let pins = &mut self.frames[at].pins;
        assert!(*pins > 0, "unpin without pin");
        *pins -= 1;
    }

    pub(super) fn is_pinned(&self, key: LeafKey) -> bool {
        self.by_key.get(&key).is_some_and(|at| self.frames[*at as usize].pins > 0)
    }

    /// Inserts a leaf read from disk with its [`Self::allocated`] bitmap, or an empty leaf. If `fresh`
    /// is set, the leaf cannot be evicted before its first access.
    pub(super) fn insert(&mut self, key: LeafKey, from: Option<(&[u8], u64)>, fresh: bool) {
        assert!(!self.contains(key), "leaf {key:?} is already in memory");
        while self.pages() >= self.limit + self.borrowed && self.evict() {}
        let at = self.unused.pop().unwrap_or(self.frames.len() as u32);
        let (bytes, allocated) = from.unwrap_or((&[0; PAGE_BYTES], 0));
        let spare = self.frames.get_mut(at as usize).map(|frame| std::mem::take(&mut frame.page));
        let mut page = spare.filter(|page| page.len() == bytes.len()).unwrap_or_default();
        bytes.clone_into(&mut page);
        let frame = CachedLeaf {
            key,
            page,
            allocated,
            live: true,
            changed_in: 0,
            fresh_in: if fresh { self.interval } else { 0 },
            referenced: true,
            pins: 0,
        };
        self.annexes += frame.annexes();
        match self.frames.get_mut(at as usize) {
            Some(unused) => *unused = frame,
            None => self.frames.push(frame),
        }
        self.by_key.insert(key, at);
    }

    /// Forgets a leaf, whatever its state.
    pub(super) fn remove(&mut self, key: LeafKey) {
        let Some(at) = self.by_key.remove(&key) else { return };
        let frame = &mut self.frames[at as usize];
        self.recent.take();
        frame.live = false;
        self.annexes -= frame.annexes();
        if frame.changed_in == self.interval {
            self.dirty_annexes -= frame.annexes();
        }
        if self.unused.len() >= SPARE_FRAMES_MAX {
            frame.page = Vec::new();
        }
        self.unused.push(at);
    }

    /// Forgets all leaves of a map, before its index is reused.
    pub(super) fn remove_map(&mut self, index: u32) {
        let keys: Vec<LeafKey> =
            self.frames.iter().map(|frame| frame.key).filter(|key| key.0 == index).collect();
        keys.into_iter().for_each(|key| self.remove(key));
    }

    /// Marks all leaves clean after a checkpoint. Loaded leaves that were never accessed become
    /// evictable too.
    pub(super) fn all_clean(&mut self) {
        (self.interval, self.dirty_annexes) = (self.interval + 1, 0);
        while self.pages() > self.limit + self.borrowed && self.evict() {}
    }

    pub(super) fn set_borrowed(&mut self, pages: usize) {
        let shrinks = pages < std::mem::replace(&mut self.borrowed, pages);
        while shrinks && self.pages() > self.limit + pages && self.evict() {}
    }

    /// Evicts one leaf if possible. Two sweeps of the clock find a victim if there is one.
    fn evict(&mut self) -> bool {
        for _ in 0..2 * self.frames.len() {
            self.hand = (self.hand + 1) % self.frames.len();
            let frame = &mut self.frames[self.hand];
            if !frame.live
                || frame.changed_in.max(frame.fresh_in) == self.interval
                || frame.pins > 0
            {
                continue;
            }
            if std::mem::take(&mut frame.referenced) {
                continue;
            }
            let key = frame.key;
            self.remove(key);
            return true;
        }
        false
    }
}
