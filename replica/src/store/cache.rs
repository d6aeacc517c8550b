//! A bounded cache of map leaves. Clean leaves are evicted with the CLOCK algorithm. Dirty, pinned
//! and newly loaded leaves are never evicted.

use super::page::{Page, blank};
use holdfast_types::IdMap;

/// Identifies a leaf by the volume's catalogue index and the leaf's number in its map.
pub(super) type LeafKey = (u32, u64);

struct CachedLeaf {
    key: LeafKey,
    page: Box<Page>,
    /// One bit per record that has a physical slot. Every small write checks this, and reading the
    /// page itself would miss the CPU cache.
    allocated: u64,
    live: bool,
    dirty: bool,
    /// Whether the leaf was loaded and has not been accessed yet.
    fresh: bool,
    /// Whether the leaf was accessed since the clock hand last passed.
    referenced: bool,
    pins: u32,
}

/// The leaf cache.
pub(super) struct LeafCache {
    frames: Vec<CachedLeaf>,
    by_key: IdMap<LeafKey, u32>,
    unused: Vec<u32>,
    hand: usize,
    limit: usize,
}

impl LeafCache {
    /// Creates a cache of `limit` leaves. Only leaves that cannot be evicted may exceed the limit.
    pub(super) fn new(limit: usize) -> Self {
        Self { frames: Vec::new(), by_key: IdMap::default(), unused: Vec::new(), hand: 0, limit }
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    pub(super) fn contains(&self, key: LeafKey) -> bool {
        self.by_key.contains_key(&key)
    }

    /// Returns a leaf and marks it as accessed.
    pub(super) fn get(&mut self, key: LeafKey) -> Option<&Page> {
        Some(&self.look_at(key)?.page)
    }

    /// Returns a leaf for modification and marks it dirty.
    pub(super) fn get_mut(&mut self, key: LeafKey) -> Option<&mut Page> {
        let frame = self.look_at(key)?;
        frame.dirty = true;
        Some(&mut frame.page)
    }

    /// Returns the bitmap of records that have a physical slot. Callers that change a record must
    /// update it.
    pub(super) fn allocated(&mut self, key: LeafKey) -> Option<&mut u64> {
        Some(&mut self.look_at(key)?.allocated)
    }

    fn look_at(&mut self, key: LeafKey) -> Option<&mut CachedLeaf> {
        let frame = &mut self.frames[*self.by_key.get(&key)? as usize];
        frame.fresh = false;
        frame.referenced = true;
        Some(frame)
    }

    /// Returns a leaf without marking it as accessed.
    pub(super) fn peek(&self, key: LeafKey) -> Option<&Page> {
        self.by_key.get(&key).map(|at| &*self.frames[*at as usize].page)
    }

    pub(super) fn pin(&mut self, key: LeafKey) {
        let Some(at) = self.by_key.get(&key) else { unreachable!("pin of a leaf not in memory") };
        self.frames[*at as usize].pins += 1;
    }

    pub(super) fn unpin(&mut self, key: LeafKey) {
        let Some(at) = self.by_key.get(&key) else { unreachable!("unpin of a leaf not in memory") };
        let pins = &mut self.frames[*at as usize].pins;
        assert!(*pins > 0, "unpin without pin");
        *pins -= 1;
    }

    pub(super) fn is_pinned(&self, key: LeafKey) -> bool {
        self.by_key.get(&key).is_some_and(|at| self.frames[*at as usize].pins > 0)
    }

    /// Inserts a leaf read from disk with its [`Self::allocated`] bitmap, or an empty leaf. If `fresh`
    /// is set, the leaf cannot be evicted before its first access.
    pub(super) fn insert(&mut self, key: LeafKey, from: Option<(&[u8], u64)>, fresh: bool) {
        assert!(!self.contains(key), "leaf {key:?} is in memory already");
        while self.by_key.len() >= self.limit && self.evict() {}
        let at = match self.unused.pop() {
            Some(at) => at,
            None => {
                self.frames.push(CachedLeaf {
                    key,
                    page: blank(),
                    allocated: 0,
                    live: false,
                    dirty: false,
                    fresh: false,
                    referenced: false,
                    pins: 0,
                });
                (self.frames.len() - 1) as u32
            }
        };
        let frame = &mut self.frames[at as usize];
        match from {
            Some((bytes, _)) => frame.page.copy_from_slice(bytes),
            None => frame.page.fill(0),
        }
        frame.key = key;
        frame.allocated = from.map_or(0, |(_, allocated)| allocated);
        frame.live = true;
        frame.dirty = false;
        frame.fresh = fresh;
        frame.referenced = true;
        frame.pins = 0;
        self.by_key.insert(key, at);
    }

    /// Forgets a leaf, whatever its state.
    pub(super) fn remove(&mut self, key: LeafKey) {
        if let Some(at) = self.by_key.remove(&key) {
            self.frames[at as usize].live = false;
            self.frames[at as usize].dirty = false;
            self.unused.push(at);
        }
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
        for frame in &mut self.frames {
            frame.dirty = false;
            frame.fresh = false;
        }
        while self.by_key.len() > self.limit && self.evict() {}
    }

    /// Evicts one leaf if possible. Two sweeps of the clock find a victim if there is one.
    fn evict(&mut self) -> bool {
        for _ in 0..2 * self.frames.len() {
            self.hand = (self.hand + 1) % self.frames.len();
            let frame = &mut self.frames[self.hand];
            if !frame.live || frame.dirty || frame.fresh || frame.pins > 0 {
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
