//! The index of a backup: a radix tree over slot numbers whose nodes are chunks too.
//!
//! Level 0 is the data, level 1 the leaves and level 3 the top. A node's index is the number of its
//! first slot divided by the slots that it covers. An absent entry means zeroes.

use crate::{Repository, Result, error::Invalid, pack::ChunkRef};
use bytes::{Buf as _, BufMut as _};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// The number of entries per node. Three levels cover the largest volume, 64 TiB.
pub(crate) const FANOUT: u64 = 1024;
/// The slots that one leaf covers: 64 MiB.
pub const LEAF_SLOTS: u64 = FANOUT;
pub(crate) const LEAF: u8 = 1;
pub(crate) const TOP: u8 = 3;
/// The number of nodes that a reader caches. Each takes up to 100 KiB.
const CACHED_MAX: usize = 32;

/// The children of a node, by their position in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Node(BTreeMap<u16, ChunkRef>);

impl Node {
    /// The child that has `index` on its own level.
    pub(crate) fn get(&self, index: u64) -> Option<ChunkRef> {
        self.0.get(&((index % FANOUT) as u16)).copied()
    }

    pub(crate) fn set(&mut self, index: u64, child: Option<ChunkRef>) {
        let position = (index % FANOUT) as u16;
        match child {
            Some(child) => self.0.insert(position, child),
            None => self.0.remove(&position),
        };
    }

    /// The children with their indexes, given this node's index.
    pub(crate) fn children(&self, index: u64) -> impl Iterator<Item = (u64, ChunkRef)> + Send {
        self.0.iter().map(move |(at, child)| (index * FANOUT + u64::from(*at), *child))
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.len() as u64
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (position, child) in &self.0 {
            bytes.put_u16_le(*position);
            child.encode(&mut bytes);
        }
        bytes
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> std::result::Result<Self, Invalid> {
        let mut children = BTreeMap::new();
        while !bytes.is_empty() {
            let position = bytes.try_get_u16_le()?;
            let ascends = children.last_key_value().is_none_or(|(last, _)| *last < position);
            if !ascends || u64::from(position) >= FANOUT {
                return Err(Invalid::MALFORMED);
            }
            children.insert(position, ChunkRef::decode(&mut bytes)?);
        }
        Ok(Self(children))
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
