//! The index of a backup: a radix tree over slot numbers whose nodes are chunks too.
//!
//! Level 0 is the data, level 1 the leaves and level 3 the top. A node's index is the number of its
//! first slot divided by the slots that it covers. An absent entry means zeroes.
//!
//! Beside each leaf, its branch can have a *table* with the [deltas](crate::delta) of the leaf's slots.
//! A backup of small writes then rewrites only the table.

use crate::{
    Repository, Result,
    crypto::Hash,
    delta::{Delta, DeltaBlock},
    error::Invalid,
    pack::ChunkRef,
};
use bytes::{Buf as _, BufMut as _};
use futures_util::future::try_join;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

/// The number of entries per node. Three levels cover the largest volume, 64 TiB.
pub(crate) const FANOUT: u64 = 1024;
/// The slots that one leaf covers: 64 MiB.
pub const LEAF_SLOTS: u64 = FANOUT;
pub(crate) const LEAF: u8 = 1;
pub(crate) const BRANCH: u8 = 2;
pub(crate) const TOP: u8 = 3;
/// The levels under which tables and the chunks of deltas are hashed.
pub(crate) const TABLE: u8 = 4;
pub(crate) const DELTA: u8 = 5;
/// The first position of a branch's tables, and of a table's deltas.
const TABLES_AT: u16 = 1024;
const DELTAS_AT: u16 = 2048;
/// The number of nodes that a reader caches. A leaf takes up to 100 KiB, and a table 400 KiB.
const CACHED_MAX: usize = 48;

/// The entries of a node, by their position in it. Only a table has deltas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Node {
    references: BTreeMap<u16, ChunkRef>,
    deltas: BTreeMap<u16, Delta>,
}

fn position(index: u64) -> u16 {
    (index % FANOUT) as u16
}

fn replace<T>(entries: &mut BTreeMap<u16, T>, position: u16, entry: Option<T>) {
    match entry {
        Some(entry) => entries.insert(position, entry),
        None => entries.remove(&position),
    };
}

impl Node {
    /// The child that has `index` on its own level.
    pub(crate) fn get(&self, index: u64) -> Option<ChunkRef> {
        self.references.get(&position(index)).copied()
    }

    pub(crate) fn set(&mut self, index: u64, child: Option<ChunkRef>) {
        replace(&mut self.references, position(index), child);
    }

    /// This branch's table for the leaf with `index`.
    pub(crate) fn table(&self, index: u64) -> Option<ChunkRef> {
        self.references.get(&(TABLES_AT + position(index))).copied()
    }

    pub(crate) fn set_table(&mut self, index: u64, table: Option<ChunkRef>) {
        replace(&mut self.references, TABLES_AT + position(index), table);
    }

    /// The children with their indexes, given this node's index. Tables are not among them.
    pub(crate) fn children(&self, index: u64) -> impl Iterator<Item = (u64, ChunkRef)> + Send {
        let children = self.references.range(..TABLES_AT);
        children.map(move |(at, child)| (index * FANOUT + u64::from(*at), *child))
    }

    /// The children and tables, each with the one that `other` has in its position.
    pub(crate) fn beside(&self, other: &Self) -> Vec<(ChunkRef, Option<ChunkRef>)> {
        self.references.iter().map(|(at, it)| (*it, other.references.get(at).copied())).collect()
    }

    /// The chunks of data that a leaf or a table refers to.
    pub(crate) fn chunks(&self) -> BTreeSet<ChunkRef> {
        let of_deltas = self.deltas.values().flat_map(|it| &it.blocks).map(|block| block.chunk);
        self.references.values().copied().chain(of_deltas).collect()
    }

    pub(crate) fn len(&self) -> u64 {
        self.references.len() as u64
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (position, child) in &self.references {
            bytes.put_u16_le(*position);
            child.encode(&mut bytes);
        }
        for (position, delta) in &self.deltas {
            bytes.put_u16_le(DELTAS_AT + position);
            delta.encode(&mut bytes);
        }
        bytes
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, Invalid> {
        let (mut node, mut allowed) = (Self::default(), 0..DELTAS_AT + FANOUT as u16);
        while !bytes.is_empty() {
            let position = bytes.try_get_u16_le()?;
            if !allowed.contains(&position) {
                return Err(Invalid::MALFORMED);
            }
            allowed.start = position + 1;
            match position.checked_sub(DELTAS_AT) {
                Some(slot) => _ = node.deltas.insert(slot, Delta::decode(&mut bytes)?),
                None => _ = node.references.insert(position, ChunkRef::decode(&mut bytes)?),
            }
        }
        Ok(node)
    }
}

/// How a backup stores one slot.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(crate) chunk: ChunkRef,
    pub(crate) delta: Option<Delta>,
}

impl Stored {
    /// Identifies the slot's data, however it is stored.
    pub(crate) fn hash(&self) -> Hash {
        self.delta.as_ref().map_or(self.chunk.hash, |delta| delta.hash)
    }

    pub(crate) fn delta_blocks(&self) -> &[DeltaBlock] {
        self.delta.as_ref().map_or(&[], |delta| &delta.blocks)
    }

    pub(crate) fn chunks(&self) -> impl Iterator<Item = ChunkRef> {
        self.delta_blocks().iter().map(|block| block.chunk).chain([self.chunk])
    }
}

/// A leaf node together with its table.
#[derive(Clone, Default)]
pub(crate) struct Leaf {
    pub(crate) node: Arc<Node>,
    pub(crate) table: Arc<Node>,
}

impl Leaf {
    pub(crate) fn get(&self, slot: u64) -> Option<Stored> {
        let delta = self.table.deltas.get(&position(slot)).cloned();
        self.node.get(slot).map(|chunk| Stored { chunk, delta })
    }

    pub(crate) fn hash(&self, slot: u64) -> Option<Hash> {
        self.get(slot).map(|stored| stored.hash())
    }

    pub(crate) fn set(&mut self, slot: u64, stored: Option<Stored>) {
        Arc::make_mut(&mut self.node).set(slot, stored.as_ref().map(|it| it.chunk));
        let deltas = &mut Arc::make_mut(&mut self.table).deltas;
        replace(deltas, position(slot), stored.and_then(|it| it.delta));
    }

    /// The slots that hold data, given the leaf's index.
    pub(crate) fn slots(&self, index: u64) -> impl Iterator<Item = (u64, Stored)> {
        self.node.children(index).filter_map(|(slot, _)| Some((slot, self.get(slot)?)))
    }
}

impl Repository {
    /// Reads a node. An absent one is empty.
    pub(crate) async fn node(&self, chunk: Option<ChunkRef>) -> Result<Node> {
        let Some(chunk) = chunk else { return Ok(Node::default()) };
        let mut plain = Vec::new();
        self.open_chunk(&chunk, &self.fetch_frames(&[chunk]).await?[0], &mut plain)?;
        Node::decode(&plain).map_err(|why| self.invalid_chunk(&chunk, why))
    }
}

/// Reads one tree, and keeps the nodes that were used last.
pub(crate) struct Tree {
    repository: Repository,
    top: Option<ChunkRef>,
    cache: Mutex<VecDeque<(ChunkRef, Arc<Node>)>>,
}

impl Tree {
    pub(crate) fn new(repository: Repository, top: Option<ChunkRef>) -> Self {
        Self { repository, top, cache: Mutex::default() }
    }

    async fn load(&self, chunk: Option<ChunkRef>) -> Result<Arc<Node>> {
        let Some(chunk) = chunk else { return Ok(Arc::default()) };
        let cached = self.cache.lock().iter().find(|(cached, _)| *cached == chunk).cloned();
        let node = match cached {
            Some((_, node)) => node,
            None => Arc::new(self.repository.node(Some(chunk)).await?),
        };
        let mut cache = self.cache.lock();
        cache.retain(|(cached, _)| *cached != chunk);
        cache.truncate(CACHED_MAX - 1);
        cache.push_front((chunk, node.clone()));
        Ok(node)
    }

    /// The reference to the node or data chunk that has `index` on `level`.
    pub(crate) async fn reference(&self, level: u8, index: u64) -> Result<Option<ChunkRef>> {
        let mut chunk = self.top.filter(|_| index < FANOUT.pow((TOP - level).into()));
        for below in (0..TOP - level).rev() {
            chunk = self.load(chunk).await?.get(index / FANOUT.pow(below.into()));
        }
        Ok(chunk)
    }

    pub(crate) async fn node(&self, level: u8, index: u64) -> Result<Arc<Node>> {
        self.load(self.reference(level, index).await?).await
    }

    /// The references to a leaf node and to its table.
    pub(crate) async fn leaf_references(&self, index: u64) -> Result<[Option<ChunkRef>; 2]> {
        let branch = self.node(BRANCH, index / FANOUT).await?;
        Ok([branch.get(index), branch.table(index)])
    }

    pub(crate) async fn leaf(&self, index: u64) -> Result<Leaf> {
        let [node, table] = self.leaf_references(index).await?;
        let (node, table) = try_join(self.load(node), self.load(table)).await?;
        Ok(Leaf { node, table })
    }

    /// The index of the first leaf that exists, from `first` on.
    pub(crate) async fn next_leaf(&self, first: u64) -> Result<Option<u64>> {
        let top = self.load(self.top).await?;
        let branches: Vec<_> = top.children(0).filter(|(at, _)| *at >= first / FANOUT).collect();
        for (index, branch) in branches {
            let branch = self.load(Some(branch)).await?;
            if let Some((leaf, _)) = branch.children(index).find(|(leaf, _)| *leaf >= first) {
                return Ok(Some(leaf));
            }
        }
        Ok(None)
    }
}
