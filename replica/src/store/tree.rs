//! A copy-on-write radix tree of pages. Interior pages are kept in memory, and the tree's owner
//! stores the leaves. The next checkpoint writes each changed page and all its ancestors to new
//! locations.
//!
//! A tree is only as tall as its highest leaf requires, and grows when a leaf beyond that is
//! touched. A large sparse volume therefore costs almost nothing, and resizing needs no extra step.

use super::{
    interior::{InteriorPage, SharedPages},
    page::{CHILD_BYTES, HEADER_BYTES, PageIdentity, PageRef, TreeKind},
    sorted::SortedSet,
};
use std::{collections::BTreeMap, sync::Arc};

/// Number of references in an interior page. 202 would fit, but a round number is easier to follow
/// in a dump and leaves spare bytes for future use.
pub(super) const FANOUT: u64 = 200;
/// Maximum tree height. It exceeds any real disk (200⁷ > 10¹⁶ leaves) and bounds the height that a
/// damaged root can claim.
pub(super) const HEIGHT_MAX: usize = 7;

pub(super) struct PageTree {
    kind: TreeKind,
    owner: [u8; 16],
    root: PageRef,
    /// The interior pages by level, starting with level 1. The top level holds only the root, if
    /// any. Trees share a page until they change it.
    levels: Vec<BTreeMap<u64, Arc<InteriorPage>>>,
    /// Pages to be written, by level, leaves first. A dirty page's ancestors are dirty.
    dirty: Vec<SortedSet<u64>>,
    /// The number of stored leaves and annexes.
    leaves: u64,
}

impl PageTree {
    pub(super) fn new(kind: TreeKind, owner: [u8; 16]) -> Self {
        Self::with_root(kind, owner, PageRef::NONE, 1)
    }

    /// Creates a tree from a stored root. [`Self::insert_node`] then loads its interior pages.
    pub(super) fn with_root(kind: TreeKind, owner: [u8; 16], root: PageRef, height: usize) -> Self {
        assert!(
            (1..=HEIGHT_MAX).contains(&height),
            "the tree height was validated when it was decoded"
        );
        let (mut levels, mut dirty) = (Vec::new(), Vec::new());
        levels.resize_with(height, BTreeMap::new);
        dirty.resize_with(height + 1, SortedSet::default);
        Self { kind, owner, root, levels, dirty, leaves: 0 }
    }

    /// Returns a tree with the same stored pages. `self` must not be dirty.
    pub(super) fn fork(&self) -> Self {
        assert_eq!(self.dirty_pages(), 0, "only stored pages are shared");
        Self { levels: self.levels.clone(), leaves: self.leaves, ..self.unloaded() }
    }

    /// Replaces each interior page with an equal one that another tree already has in memory.
    pub(super) fn share_pages(&mut self, shared: &mut SharedPages) {
        let stored: Vec<_> = self.interior_pages().collect();
        for (level, index, reference) in stored {
            if let Some(node) = self.levels[level - 1].get_mut(&index) {
                shared.share(reference.page, node);
            }
        }
    }

    /// Returns a tree with the same root, whose interior pages are not in memory.
    pub(super) fn unloaded(&self) -> Self {
        Self::with_root(self.kind, self.owner, self.root, self.height())
    }

    /// Returns the number of leaves, annexes and interior pages.
    pub(super) fn page_count(&self) -> u64 {
        self.leaves + self.levels.iter().map(|nodes| nodes.len() as u64).sum::<u64>()
    }

    /// Returns the reference to any page.
    pub(super) fn page(&self, level: usize, index: u64) -> PageRef {
        match self.levels.get(level) {
            Some(nodes) => nodes
                .get(&(index / FANOUT))
                .map_or(PageRef::NONE, |node| node.children[(index % FANOUT) as usize]),
            None if level == self.height() && index == 0 => self.root,
            None => PageRef::NONE,
        }
    }

    /// Iterates over the references to interior pages: level, index, reference.
    pub(super) fn interior_pages(&self) -> impl Iterator<Item = (usize, u64, PageRef)> {
        let levels = (1..).zip(&self.levels);
        levels.flat_map(move |(level, nodes)| {
            nodes.keys().map(move |index| (level, *index, self.page(level, *index)))
        })
    }

    pub(super) fn is_leaf_dirty(&self, leaf: u64) -> bool {
        self.dirty[0].contains(leaf)
    }

    /// Levels of interior pages, at least 1.
    pub(super) fn height(&self) -> usize {
        self.levels.len()
    }

    pub(super) fn root(&self) -> PageRef {
        self.root
    }

    pub(super) fn identity(&self, level: usize, index: u64) -> PageIdentity {
        PageIdentity { tree: self.kind, level: level as u8, owner: self.owner, index }
    }

    /// The reference to a leaf.
    pub(super) fn leaf(&self, leaf: u64) -> PageRef {
        self.page(0, leaf)
    }

    /// The lowest leaf at or above `from` that has a page or is dirty.
    pub(super) fn next_leaf(&self, from: u64) -> Option<u64> {
        self.next_leaf_after(from, 0)
    }

    /// Like [`Self::next_leaf`], but skips the leaves that checkpoint `generation` or an earlier one
    /// wrote.
    pub(super) fn next_leaf_after(&self, from: u64, generation: u64) -> Option<u64> {
        let stored = self.next_stored(from, |leaf| leaf.generation > generation);
        let dirty = self.dirty[0].first_from(from);
        match (stored, dirty) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    /// Returns the lowest leaf at or above `from` whose reference is `wanted`.
    pub(super) fn next_stored(&self, from: u64, wanted: impl Fn(&PageRef) -> bool) -> Option<u64> {
        self.levels[0].range(from / FANOUT..).find_map(|(index, node)| {
            let first = index * FANOUT;
            (first.max(from)..first + FANOUT)
                .find(|leaf| wanted(&node.children[(leaf - first) as usize]))
        })
    }

    /// Returns the lowest leaf at or above `from` whose reference differs between two clean trees.
    pub(super) fn next_different_leaf(&self, other: &Self, mut from: u64) -> Option<u64> {
        loop {
            let next_node =
                |tree: &Self| tree.levels[0].range(from / FANOUT..).next().map(|(at, _)| *at);
            let node = next_node(self).into_iter().chain(next_node(other)).min()?;
            let mut leaves = from.max(node * FANOUT)..(node + 1) * FANOUT;
            from = leaves.end;
            if self.page(1, node) != other.page(1, node)
                && let Some(leaf) = leaves.find(|leaf| self.leaf(*leaf) != other.leaf(*leaf))
            {
                return Some(leaf);
            }
        }
    }

    /// Every reference to a stored page: level, index, reference.
    pub(super) fn pages(&self) -> impl Iterator<Item = (usize, u64, PageRef)> {
        let root = (self.height(), 0, self.root);
        let below = self.levels.iter().enumerate().flat_map(|(below, nodes)| {
            nodes.iter().flat_map(move |(index, node)| {
                let first = index * FANOUT;
                (first..).zip(node.children.iter()).map(move |(i, child)| (below, i, *child))
            })
        });
        std::iter::once(root).chain(below).filter(|(_, _, child)| !child.is_none())
    }

    /// Lists the references to leaves: level, index, reference.
    pub(super) fn stored_leaves(&self) -> Vec<(usize, u64, PageRef)> {
        self.pages().filter(|(level, ..)| *level == 0).collect()
    }

    /// Marks a leaf and its ancestors dirty.
    pub(super) fn touch(&mut self, leaf: u64) {
        self.reach(leaf);
        self.touch_from(0, leaf);
    }

    /// Removes a leaf, dirties its ancestors, and returns its old reference.
    pub(super) fn remove_leaf(&mut self, leaf: u64) -> PageRef {
        self.clean_leaf(leaf);
        if self.leaf(leaf).is_none() {
            return PageRef::NONE;
        }
        self.touch_from(1, leaf / FANOUT);
        self.set(0, leaf, PageRef::NONE)
    }

    fn touch_from(&mut self, level: usize, index: u64) {
        let mut index = index;
        for dirty in &mut self.dirty[level..] {
            if !dirty.insert(index) {
                break;
            }
            index /= FANOUT;
        }
    }

    /// Makes the tree tall enough for `leaf`.
    fn reach(&mut self, leaf: u64) {
        while leaf >= FANOUT.pow(self.height() as u32) {
            assert!(self.height() < HEIGHT_MAX, "leaf {leaf} is beyond any disk");
            let mut top = BTreeMap::new();
            let mut dirty = SortedSet::default();
            if !self.root.is_none() {
                let mut node = InteriorPage::default();
                node.children[0] = std::mem::take(&mut self.root);
                top.insert(0, Arc::new(node));
                dirty.insert(0);
            }
            if self.dirty.last().is_some_and(|below| !below.is_empty()) {
                dirty.insert(0);
            }
            self.levels.push(top);
            self.dirty.push(dirty);
        }
    }

    /// Returns an upper bound on the pages to write. Pages that became empty are not written.
    pub(super) fn dirty_pages(&self) -> usize {
        self.dirty.iter().map(SortedSet::len).sum()
    }

    /// Returns the lowest dirty page of `level`, and marks it clean.
    pub(super) fn pop_dirty(&mut self, level: usize) -> Option<u64> {
        self.dirty[level].pop_first()
    }

    /// Marks a leaf clean.
    pub(super) fn clean_leaf(&mut self, leaf: u64) {
        self.dirty[0].remove(leaf);
    }

    /// Changes the reference to a page; returns the old one.
    pub(super) fn set(&mut self, level: usize, index: u64, child: PageRef) -> PageRef {
        if level == self.height() {
            assert_eq!(index, 0, "the top level has only the root");
            return std::mem::replace(&mut self.root, child);
        }
        let nodes = &mut self.levels[level];
        if child.is_none() && !nodes.contains_key(&(index / FANOUT)) {
            return PageRef::NONE;
        }
        let node = Arc::make_mut(nodes.entry(index / FANOUT).or_default());
        let old = std::mem::replace(&mut node.children[(index % FANOUT) as usize], child);
        if level == 0 {
            self.leaves = self.leaves + child.pages().count() as u64 - old.pages().count() as u64;
        }
        old
    }

    /// Writes an interior page's body into `page`. If the page has no children left, this drops it
    /// and returns `false`.
    pub(super) fn encode_node(&mut self, level: usize, index: u64, page: &mut [u8]) -> bool {
        let nodes = &mut self.levels[level - 1];
        let Some(node) = nodes.get(&index) else { return false };
        if node.children.iter().all(|child| child.is_none()) {
            nodes.remove(&index);
            return false;
        }
        let body = &mut page[HEADER_BYTES..];
        for (at, child) in body.chunks_exact_mut(CHILD_BYTES).zip(node.children.iter()) {
            child.encode(at);
        }
        body[FANOUT as usize * CHILD_BYTES..].fill(0);
        true
    }

    /// Loads a stored interior page, and returns its children as (index, reference).
    pub(super) fn insert_node(
        &mut self,
        level: usize,
        index: u64,
        page: &[u8],
    ) -> Vec<(u64, PageRef)> {
        let InteriorPage { mut children } = InteriorPage::default();
        let body = &page[HEADER_BYTES..];
        for (child, at) in children.iter_mut().zip(body.chunks_exact(CHILD_BYTES)) {
            *child = PageRef::decode(at);
        }
        let first = index * FANOUT;
        let present: Vec<_> =
            (first..).zip(children.iter().copied()).filter(|(_, child)| !child.is_none()).collect();
        if level == 1 {
            self.leaves += present.iter().flat_map(|(_, child)| child.pages()).count() as u64;
        }
        self.levels[level - 1].insert(index, Arc::new(InteriorPage { children }));
        present
    }
}
