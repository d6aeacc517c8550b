//! The collector, which frees deleted snapshots without moving data.
//!
//! A frozen map that is not listed is merged into its child once it has at most one. The collector
//! walks the leaves that the map does not share with its parent. It frees each page and slot that
//! the child does not name, and the rest passes to the child. Its cursor is stored with the same
//! checkpoint as the freed space, so it resumes after a crash and frees nothing twice.
//!
//! A child that is a head keeps changing. The collector frees the space that the head drops ahead
//! of the cursor, and the head itself frees the space that it drops behind the cursor
//! ([`Volumes::inherited_upto`](super::forest::Volumes::inherited_upto)). A map is never collected
//! together with its parent or child.

use super::{
    NotReady, SlotStore,
    forest::{Retention, Unreadable, Volumes},
    page::PageRef,
    record::Allocation,
    removal::{DEFERRED_MAX, LEAVES_PER_TURN, SHARED_LEAVES_PER_LEAF},
};
use std::collections::{BTreeMap, BTreeSet};

/// The pause before the collector returns to a map after an I/O error, which may be transient.
const RETRY_MS: u64 = 30_000;

/// The collector's state. It works on one map at a time.
#[derive(Default)]
pub(super) struct Collector {
    /// The frozen maps that are neither listed nor finished.
    unlisted: BTreeSet<u32>,
    /// The maps with an unreadable page, and when to try each of them again.
    stuck: BTreeMap<u32, u64>,
    current: Option<u32>,
    /// Whether a map may have become collectable.
    is_due: bool,
    /// Whether the last step stopped at the turn's budget, rather than to wait for the disk.
    has_more: bool,
    /// The maps that the next checkpoint drops.
    finished: BTreeSet<u32>,
    /// The heads that may overwrite more slots once the next checkpoint is durable.
    heirs: Vec<u32>,
    /// The number of writes in flight that repair a snapshot's block.
    pauses: u32,
}

impl Collector {
    pub(super) fn new(volumes: &Volumes) -> Self {
        let is_unlisted = |index: &u32| {
            volumes.frozen(*index).is_some_and(|it| it.retention != Retention::Listed)
        };
        let unlisted: BTreeSet<u32> =
            volumes.iter().map(|(index, _)| index).filter(is_unlisted).collect();
        Self { is_due: !unlisted.is_empty(), unlisted, ..Self::default() }
    }

    pub(super) fn unlisted(&self) -> impl Iterator<Item = u32> {
        self.unlisted.iter().copied()
    }

    pub(super) fn set_listed(&mut self, index: u32, is_listed: bool) {
        match is_listed {
            true => self.unlisted.remove(&index),
            false => self.unlisted.insert(index),
        };
        self.rescan();
    }

    pub(super) fn rescan(&mut self) {
        self.is_due = !self.unlisted.is_empty();
    }

    pub(super) fn is_finished(&self, index: u32) -> bool {
        self.finished.contains(&index)
    }

    /// Whether a collected map waits for a checkpoint.
    pub(super) fn has_finished(&self) -> bool {
        !self.finished.is_empty()
    }

    pub(super) fn is_busy(&self) -> bool {
        self.current.is_some() || self.has_finished()
    }

    pub(super) fn has_more(&self) -> bool {
        self.has_more
    }
}

impl SlotStore {
    /// Does one turn's worth of collecting. It pauses during a checkpoint, when maps must not
    /// change.
    pub(super) fn collect(&mut self) {
        self.collector.has_more = false;
        let mut budget = LEAVES_PER_TURN * SHARED_LEAVES_PER_LEAF;
        while let Some(index) = self.map_to_collect() {
            if self.checkpoint.is_some()
                || self.collector.pauses > 0
                || self.dirty_bytes() >= self.dirty_limit()
                || self.deferred_count() >= DEFERRED_MAX
            {
                return;
            }
            if budget == 0 {
                self.collector.has_more = true;
                return;
            }
            match self.collect_step(index) {
                Ok(cost) => budget = budget.saturating_sub(cost),
                Err(NotReady::Loading) => return,
                Err(NotReady::Unreadable(why)) => {
                    let snapshot = self.volumes.frozen(index).map(|frozen| frozen.id);
                    tracing::warn!(
                        ?snapshot,
                        ?why,
                        "cannot free a deleted snapshot, because its map is unreadable"
                    );
                    let retry_ms = match why {
                        Unreadable::Disk(_) => self.now_ms + RETRY_MS,
                        Unreadable::Damaged => u64::MAX,
                    };
                    self.collector.stuck.insert(index, retry_ms);
                    self.collector.current = None;
                    self.collector.rescan();
                }
            }
        }
    }

    /// Keeps every snapshot's slots from being freed or inherited until [`Self::resume_collector`].
    pub(crate) fn pause_collector(&mut self) {
        self.collector.pauses += 1;
    }

    pub(crate) fn resume_collector(&mut self) {
        self.collector.pauses -= 1;
    }

    fn map_to_collect(&mut self) -> Option<u32> {
        if self.collector.current.is_some_and(|index| !self.is_collectable(index)) {
            self.collector.current = None;
            self.collector.rescan();
        }
        if self.collector.current.is_none() && std::mem::take(&mut self.collector.is_due) {
            let found = self.collector.unlisted().find(|index| self.is_collectable(*index));
            self.collector.current = found;
        }
        self.collector.current
    }

    fn is_collectable(&self, index: u32) -> bool {
        let Some(frozen) = self.volumes.frozen(index) else { return false };
        let has_begun =
            |index: u32| self.volumes.frozen(index).is_some_and(|it| it.cursor.is_some());
        let is_busy = |child: &u32| {
            has_begun(*child) || self.volumes.get(*child).is_some_and(|it| it.removing)
        };
        !frozen.is_kept()
            && frozen.pinned_until_ms <= self.now_ms
            && self.collector.stuck.get(&index).is_none_or(|retry_ms| *retry_ms <= self.now_ms)
            && !frozen.children.iter().any(is_busy)
            && !self.volumes.parent(index).is_some_and(has_begun)
    }

    /// Collects the next leaf, or finishes the map. Returns the work done, where skipping one
    /// shared leaf counts as 1.
    fn collect_step(&mut self, index: u32) -> Result<usize, NotReady> {
        let Some(frozen) = self.volumes.frozen(index) else {
            unreachable!("only frozen maps are collected")
        };
        let (child, from) = (frozen.children.first().copied(), frozen.cursor.unwrap_or(0));
        let Some(leaf) = self.next_own_leaf(index, from)? else {
            return self.finish_collecting(index, child).map(|()| SHARED_LEAVES_PER_LEAF);
        };
        let (slots, cost) = match self.exclusive_in((index, leaf)) {
            Ok(None) => (Vec::new(), 1),
            Ok(Some(slots)) => (slots, SHARED_LEAVES_PER_LEAF),
            Err(NotReady::Unreadable(Unreadable::Damaged)) => {
                tracing::warn!(
                    "cannot reclaim part of a deleted snapshot's space, because a map leaf is damaged"
                );
                (Vec::new(), SHARED_LEAVES_PER_LEAF)
            }
            Err(other) => return Err(other),
        };
        let freed: i64 = slots.iter().map(Allocation::blocks).sum();
        self.volumes.count((index, leaf), -freed, -freed);
        slots.into_iter().for_each(|slot| self.free_mapped(slot));
        self.cache.remove((index, leaf));
        self.release_page(index, child, 0, leaf);
        self.set_cursor(index, leaf + 1);
        Ok(cost)
    }

    /// Moves the cursor. From the first move on, the map can be neither read nor forked.
    fn set_cursor(&mut self, index: u32, leaf: u64) {
        self.volumes.unregister(index);
        if let Some(frozen) = self.volumes.frozen_mut(index) {
            (frozen.cursor, frozen.retention) = (Some(leaf), Retention::Hidden);
        }
        self.volumes.dirty.insert(index);
    }

    /// Frees a page that the map owns, or transfers ownership to the child if the child refers to
    /// the page too.
    fn release_page(&mut self, index: u32, child: Option<u32>, level: usize, at: u64) {
        let page_of =
            |index| self.volumes.get(index).map_or(PageRef::NONE, |it| it.map.page(level, at));
        let page = page_of(index);
        match child
            .filter(|child| page_of(*child) == page)
            .and_then(|child| self.volumes.get_mut(child))
        {
            Some(heir) if heir.frozen.is_some() => return,
            Some(head) => {
                head.shared_pages -= page.pages().count() as u64;
                self.shared_pages -= page.pages().count() as u64;
            }
            None => self.freed_pages.extend(page.pages()),
        }
        page.pages().for_each(|page| self.frozen_pages.remove(page));
    }

    /// Releases the map's interior pages, and reparents its child to its parent.
    fn finish_collecting(&mut self, index: u32, child: Option<u32>) -> Result<(), NotReady> {
        if !self.is_quiescent(index) {
            return Err(NotReady::Loading);
        }
        let parent = self.volumes.parent(index);
        let (_, inherited) = self.volumes.frozen_at(parent);
        let pages =
            self.volumes.get(index).into_iter().flat_map(|entry| entry.map.interior_pages());
        let own: Vec<_> = pages.filter(|(.., page)| page.generation > inherited).collect();
        own.into_iter().for_each(|(level, at, _)| self.release_page(index, child, level, at));
        self.set_cursor(index, 0);
        self.volumes.merge_counts(index, child);
        self.volumes.set_parent(index, None);
        if let Some(child) = child {
            self.volumes.set_parent(child, parent);
            self.collector.heirs.push(child);
        }
        self.collector.unlisted.remove(&index);
        self.collector.stuck.remove(&index);
        self.collector.finished.insert(index);
        self.collector.current = None;
        self.collector.rescan();
        Ok(())
    }

    /// Follows up on a durable checkpoint, which includes everything collected so far.
    pub(super) fn collected_durably(&mut self) {
        self.collector.finished.clear();
        self.collector.rescan();
        for index in std::mem::take(&mut self.collector.heirs) {
            let (parent_lsn, _) = self.volumes.frozen_at(self.volumes.parent(index));
            if let Some(head) = self.volumes.get_mut(index) {
                head.copy_upto = parent_lsn;
            }
            self.scan_for_folds(index);
        }
    }
}
