//! Rewrites a tree in address order. Only the path to the current leaf is in memory.

use super::{Piece, Sealed};
use crate::{
    Key, Repository, Result,
    crypto::Cipher,
    pack::{ChunkRef, Frames, Pack, PackId},
    root::{Contents, Writer},
    tree::{BRANCH, FANOUT, LEAF, Leaf, Node, TABLE, TOP, Tree},
};

pub(super) struct TreeBuilder<'a> {
    /// The tree that the writer started from.
    old: &'a Tree,
    key: Key,
    cipher: Cipher,
    pack: Pack,
    pack_bytes: usize,
    contents: Contents,
    top: Node,
    /// The current branch and its index.
    branch: Option<(u64, Node)>,
    leaf: Option<Leaf>,
}

impl<'a> TreeBuilder<'a> {
    pub(super) async fn new(
        repository: &Repository,
        writer: &Writer,
        old: &'a Tree,
    ) -> Result<Self> {
        Ok(Self {
            old,
            key: repository.target.key.clone(),
            cipher: repository.pack_cipher(writer.attempt),
            pack: Pack::new(PackId { attempt: writer.attempt, number: 0 }),
            pack_bytes: repository.target.host.transfer_memory().pack_bytes(),
            contents: writer.contents,
            top: Node::clone(&*old.node(TOP, 0).await?),
            branch: None,
            leaf: None,
        })
    }

    /// Adds the next piece. `sealed` describes each of its slots.
    pub(super) async fn add(
        &mut self,
        piece: &Piece,
        sealed: Vec<Sealed>,
        frames: Frames,
    ) -> Result<()> {
        let frames = self.append(frames);
        let mut leaf = self.leaf.take().unwrap_or_else(|| piece.leaf.old.clone());
        for (&slot, sealed) in piece.slots.iter().zip(sealed) {
            leaf.set(slot, sealed.locate(&frames));
        }
        if !piece.ends_leaf {
            self.leaf = Some(leaf);
            return Ok(());
        }
        self.contents.chunks =
            (self.contents.chunks + leaf.node.len()).saturating_sub(piece.leaf.old.node.len());
        let (index, branch_index) = (piece.leaf.index, piece.leaf.index / FANOUT);
        let mut branch = match self.branch.take() {
            Some((current, branch)) if current == branch_index => branch,
            previous => {
                previous.iter().for_each(|(index, branch)| self.store_branch(*index, branch));
                Node::clone(&*self.old.node(BRANCH, branch_index).await?)
            }
        };
        branch.set(index, self.store(LEAF, index, &leaf.node, branch.get(index)));
        branch.set_table(index, self.store(TABLE, index, &leaf.table, branch.table(index)));
        self.contents.has_deltas |= branch.table(index).is_some();
        self.branch = Some((branch_index, branch));
        Ok(())
    }

    /// Stores the nodes above the finished leaves, and returns the resulting tree.
    pub(super) fn flush(&mut self) -> Contents {
        if let Some((index, branch)) = self.branch.clone() {
            self.store_branch(index, &branch);
        }
        self.contents.tree = self.store(TOP, 0, &self.top.clone(), self.contents.tree);
        self.contents
    }

    /// Returns the current pack if it is full, or with `force` if it is not empty.
    pub(super) fn take_pack(&mut self, force: bool) -> Option<Pack> {
        if force || self.pack.is_full(self.pack_bytes) { self.pack.take() } else { None }
    }

    fn store_branch(&mut self, index: u64, branch: &Node) {
        let stored = self.store(BRANCH, index, branch, self.top.get(index));
        self.top.set(index, stored);
    }

    /// Stores a node, unless it is empty or `old` has the same contents.
    fn store(
        &mut self,
        level: u8,
        index: u64,
        node: &Node,
        old: Option<ChunkRef>,
    ) -> Option<ChunkRef> {
        let plain = node.encode();
        let hash = self.key.hash(level, index, &plain);
        if plain.is_empty() || old.is_some_and(|old| old.hash == hash) {
            return old.filter(|_| !plain.is_empty());
        }
        let mut frames = Frames::default();
        frames.push(&self.cipher, hash, &plain);
        self.append(frames).pop()
    }

    fn append(&mut self, frames: Frames) -> Vec<ChunkRef> {
        self.contents.uploaded_bytes += frames.bytes();
        self.pack.append(frames)
    }
}
