//! The stored state of a replica apart from its map: identity, size, applied LSN, promised epoch
//! and epoch history. Each replica has one leaf page in the store's catalogue tree.
//!
//! ```text
//!   0  page header          48   owner: the volume's id
//!  48  replica id           16
//!  64  history id           16
//!  80  blocks                8
//!  88  applied LSN           8
//!  96  applied epoch         8
//! 104  promised epoch        8
//! 112  flags                 4   1 suspect, 2 being removed, 4 a part of the map is lost, 8 encrypted
//! 116  map height            4   levels of interior pages
//! 120  map root             20   page 8, generation 8, crc 4
//! 140  spans                 4   how many follow, at most 160
//! 144  epoch spans       n × 16  epoch 8, first LSN 8; oldest first; room for 160
//! 2704 fetched LSN            8   since format version 2; zero before
//! 2712 replica label's length          2   zero: there is none
//! 2714 replica label                    n  for whoever runs the disk; at most 1382
//! ```

use super::{
    codec::{bytes_at, put, u16_at, u32_at, u64_at},
    page::{PAGE_BYTES, PageRef, TreeKind},
    sorted::SortedSet,
    superblock::COUNTER_MAX,
    tree::{HEIGHT_MAX, PageTree},
};
use holdfast_types::{Epoch, EpochSpan, HistoryId, IdMap, Lsn, ReplicaId, VolumeId};
use std::sync::Arc;

/// Number of epoch spans in a volume page. Older ones are dropped (see [`VolumeState::epochs`]).
/// This exceeds the 128 that recovery may examine, and leaves a third of the page for other fields.
pub(crate) const EPOCH_SPANS_MAX: usize = 160;

/// Maximum number of replicas on a disk. It bounds the volume pages that a checkpoint prepares at
/// once (64 MiB), and is far more than one disk can serve.
pub const VOLUMES_MAX: usize = 16384;

const SPANS_AT: usize = 144;
const SPAN_BYTES: usize = 16;
const FETCHED_AT: usize = SPANS_AT + EPOCH_SPANS_MAX * SPAN_BYTES;
const REPLICA_LABEL_AT: usize = FETCHED_AT + 8;
const REPLICA_LABEL_TEXT_AT: usize = REPLICA_LABEL_AT + 2;
/// Maximum size of a replica label, which takes the rest of the volume page.
pub const REPLICA_LABEL_BYTES_MAX: usize = PAGE_BYTES - REPLICA_LABEL_TEXT_AT;
const FLAG_SUSPECT: u32 = 1;
const FLAG_REMOVING: u32 = 2;
const FLAG_MAP_LOST: u32 = 4;
const FLAG_ENCRYPTED: u32 = 8;

/// A replica, as of its applied LSN.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeState {
    /// The volume.
    pub(crate) volume: VolumeId,
    /// The id of this replica.
    pub(crate) replica: ReplicaId,
    /// The volume's history.
    pub(crate) history: HistoryId,
    /// Size in blocks.
    pub(crate) blocks: u64,
    /// Whether blocks have authentication metadata. This never changes.
    pub(crate) encrypted: bool,
    /// All records up to this LSN are in the map and the data area. Later records are present only
    /// in slots that a catch-up fetched whole.
    pub(crate) applied: Lsn,
    /// Slots that a catch-up fetched may be as new as this LSN. It is persisted no later than the
    /// first such slot.
    pub(crate) fetched: Lsn,
    /// Epoch of the record at `applied`.
    pub(crate) applied_epoch: Epoch,
    /// Highest epoch promised.
    pub(crate) promised: Epoch,
    /// The log may have lost what it acknowledged: it does not vote.
    pub(crate) suspect: bool,
    /// Whether a damaged map page was replaced by an empty one. The replica is then never trusted
    /// again.
    pub(crate) map_lost: bool,
    /// First LSN of each epoch, oldest first. May reach beyond `applied` in
    /// memory; a checkpoint stores the spans that start at or below `applied`
    /// (those above come back with the WAL records that they describe), and of
    /// these the newest [`EPOCH_SPANS_MAX`].
    pub(crate) epochs: Vec<EpochSpan>,
    /// The replica label, opaque to the store, of at most [`REPLICA_LABEL_BYTES_MAX`] bytes.
    pub(crate) replica_label: Arc<[u8]>,
}

impl VolumeState {
    fn stored_epochs(&self) -> &[EpochSpan] {
        let end = self.epochs.partition_point(|span| span.first <= self.applied);
        &self.epochs[end.saturating_sub(EPOCH_SPANS_MAX)..end]
    }
}

/// A replica with its map.
pub(super) struct StoredReplica {
    pub(super) state: VolumeState,
    pub(super) map: PageTree,
    pub(super) removing: bool,
}

impl StoredReplica {
    pub(super) fn new(state: VolumeState) -> Self {
        let map = PageTree::new(TreeKind::Map, state.volume.to_bytes());
        Self { state, map, removing: false }
    }

    /// Encodes the volume's page, except for the page header and the map root.
    pub(super) fn encode(&self, page: &mut [u8]) {
        page.fill(0);
        let state = &self.state;
        put(page, 48, &state.replica.to_bytes());
        put(page, 64, &state.history.to_bytes());
        put(page, 80, &state.blocks.to_le_bytes());
        put(page, 88, &state.applied.get().to_le_bytes());
        put(page, 96, &state.applied_epoch.get().to_le_bytes());
        put(page, 104, &state.promised.get().to_le_bytes());
        let mut flags = 0;
        if state.suspect {
            flags |= FLAG_SUSPECT;
        }
        if self.removing {
            flags |= FLAG_REMOVING;
        }
        if state.map_lost {
            flags |= FLAG_MAP_LOST;
        }
        if state.encrypted {
            flags |= FLAG_ENCRYPTED;
        }
        put(page, 112, &u32::to_le_bytes(flags));
        let spans = state.stored_epochs();
        put(page, 140, &(spans.len() as u32).to_le_bytes());
        for (i, span) in spans.iter().enumerate() {
            let at = SPANS_AT + i * SPAN_BYTES;
            put(page, at, &span.epoch.get().to_le_bytes());
            put(page, at + 8, &span.first.get().to_le_bytes());
        }
        put(page, FETCHED_AT, &state.fetched.get().to_le_bytes());
        put(page, REPLICA_LABEL_AT, &(state.replica_label.len() as u16).to_le_bytes());
        put(page, REPLICA_LABEL_TEXT_AT, &state.replica_label);
    }

    /// Adds the map's root to an encoded page, when it is known.
    pub(super) fn encode_root(&self, page: &mut [u8]) {
        put(page, 116, &(self.map.height() as u32).to_le_bytes());
        self.map.root().encode(&mut page[120..140]);
    }

    /// Decodes a volume page whose header has been validated. The map's nodes are not loaded yet.
    pub(super) fn decode(page: &[u8]) -> Result<Self, String> {
        let volume = VolumeId::from_bytes(bytes_at(page, 16));
        let flags = u32_at(page, 112);
        let height = u32_at(page, 116) as usize;
        let spans = u32_at(page, 140) as usize;
        let replica_label = usize::from(u16_at(page, REPLICA_LABEL_AT));
        if spans > EPOCH_SPANS_MAX
            || replica_label > REPLICA_LABEL_BYTES_MAX
            || !(1..=HEIGHT_MAX).contains(&height)
            || flags & !(FLAG_SUSPECT | FLAG_REMOVING | FLAG_MAP_LOST | FLAG_ENCRYPTED) != 0
            || [80, 88, 96, 104, FETCHED_AT].iter().any(|at| u64_at(page, *at) >= COUNTER_MAX)
            || page[SPANS_AT..][..spans * SPAN_BYTES]
                .chunks_exact(8)
                .any(|number| u64_at(number, 0) >= COUNTER_MAX)
        {
            return Err(format!("the page of volume {volume} holds values out of range"));
        }
        let epochs = page[SPANS_AT..]
            .chunks_exact(SPAN_BYTES)
            .take(spans)
            .map(|at| EpochSpan {
                epoch: Epoch::new(u64_at(at, 0)),
                first: Lsn::new(u64_at(at, 8)),
            })
            .collect();
        let root = PageRef::decode(&page[120..140]);
        Ok(Self {
            state: VolumeState {
                volume,
                replica: ReplicaId::from_bytes(bytes_at(page, 48)),
                history: HistoryId::from_bytes(bytes_at(page, 64)),
                blocks: u64_at(page, 80),
                encrypted: flags & FLAG_ENCRYPTED != 0,
                applied: Lsn::new(u64_at(page, 88)),
                fetched: Lsn::new(u64_at(page, FETCHED_AT)),
                applied_epoch: Epoch::new(u64_at(page, 96)),
                promised: Epoch::new(u64_at(page, 104)),
                suspect: flags & FLAG_SUSPECT != 0,
                map_lost: flags & FLAG_MAP_LOST != 0,
                epochs,
                replica_label: page[REPLICA_LABEL_TEXT_AT..][..replica_label].into(),
            },
            map: PageTree::with_root(TreeKind::Map, volume.to_bytes(), root, height),
            removing: flags & FLAG_REMOVING != 0,
        })
    }
}

/// The replicas of a disk, by their index in the catalogue.
pub(super) struct Volumes {
    entries: Vec<Option<StoredReplica>>,
    /// The indexes of the volumes that are not being removed.
    by_id: IdMap<VolumeId, u32>,
    /// The volumes whose page the next checkpoint must write.
    pub(super) dirty: SortedSet<u32>,
    /// The stored form.
    pub(super) catalogue: PageTree,
}

impl Volumes {
    pub(super) fn new(catalogue: PageTree) -> Self {
        Self {
            entries: Vec::new(),
            by_id: IdMap::default(),
            dirty: SortedSet::default(),
            catalogue,
        }
    }

    pub(super) fn empty_catalogue() -> PageTree {
        PageTree::new(TreeKind::Catalogue, [0; 16])
    }

    pub(super) fn index(&self, id: VolumeId) -> Option<u32> {
        self.by_id.get(&id).copied()
    }

    pub(super) fn get(&self, index: u32) -> Option<&StoredReplica> {
        self.entries.get(index as usize)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, index: u32) -> Option<&mut StoredReplica> {
        self.entries.get_mut(index as usize)?.as_mut()
    }

    /// Iterates over all replicas with their indexes, including those being removed.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &StoredReplica)> {
        (0..).zip(&self.entries).filter_map(|(index, entry)| Some((index, entry.as_ref()?)))
    }

    /// Adds a volume at the lowest free index; `None` if it is here or there are
    /// too many.
    pub(super) fn add(&mut self, volume: StoredReplica) -> Option<u32> {
        let free = self.entries.iter().position(Option::is_none).unwrap_or(self.entries.len());
        if self.by_id.contains_key(&volume.state.volume) || free >= VOLUMES_MAX {
            return None;
        }
        let index = free as u32;
        self.insert(index, volume);
        self.dirty.insert(index);
        Some(index)
    }

    /// Inserts a loaded volume. Returns `false` if its id is a duplicate or its index is out of
    /// range.
    pub(super) fn insert(&mut self, index: u32, volume: StoredReplica) -> bool {
        let id = volume.state.volume;
        if index as usize >= VOLUMES_MAX || (!volume.removing && self.by_id.contains_key(&id)) {
            return false;
        }
        if self.entries.len() <= index as usize {
            self.entries.resize_with(index as usize + 1, || None);
        }
        if !volume.removing {
            self.by_id.insert(id, index);
        }
        self.entries[index as usize] = Some(volume);
        true
    }

    /// Marks a volume as being removed: its id may be used again.
    pub(super) fn start_removal(&mut self, id: VolumeId) -> Option<u32> {
        let index = self.by_id.remove(&id)?;
        let Some(volume) = self.get_mut(index) else { unreachable!("ids name entries") };
        volume.removing = true;
        self.dirty.insert(index);
        Some(index)
    }

    /// Forgets a volume whose removal is durable.
    pub(super) fn forget(&mut self, index: u32) {
        self.entries[index as usize] = None;
    }
}
