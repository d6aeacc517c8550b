//! The stored state of a replica apart from its map: identity, size, applied LSN, promised epoch
//! and epoch history. Each head and each frozen map has one leaf page in the store's catalogue tree.
//!
//! ```text
//!   0  page header          48   owner: the volume's id
//!  48  replica id           16
//!  64  history id           16
//!  80  blocks                8
//!  88  applied LSN           8
//!  96  applied epoch         8
//! 104  promised epoch        8
//! 112  flags                 4   1 suspect, 2 being removed, 4 a part of the map is lost, 8 encrypted,
//!                                16 it has a lineage, 32 frozen, 64 it has redirected blocks
//! 116  map height            4   levels of interior pages
//! 120  map root             20   page 8, generation 8, crc 4
//! 140  spans                 4   how many follow, at most 160
//! 144  epoch spans       n × 16  epoch 8, first LSN 8; oldest first; room for 160
//!  144 snapshot id          16   this and the next four fields only if frozen, which has no spans
//!  160 generation            8   the checkpoint that had written all its pages
//!  168 pages                 8
//!  176 collector's cursor    8   plus one; zero before the collector begins
//!  184 retention             1   0 listed, 1 origin, 2 hidden
//! 2240 reverts         16 × 24   LSN, snapshot's LSN, snapshot's since; oldest first, then zeroes
//! 2624 head's base           8   plus one; zero: there is none
//! 2632 torn LSN              8   zero: none; 2^64 − 1: unknown. These three only with at most 131 spans
//! 2640 redirected blocks     8   only with flag 64, which leaves room for 156 spans
//! 2656 block counts         16   owned 8, dropped 8, each plus 2^48; only with at most 157 spans
//! 2672 family               16   this and the next two fields only with a lineage, which leaves
//! 2688 since                 8   room for 158 spans
//! 2696 parent's index        4   plus one; zero: there is none
//! 2704 fetched LSN            8   since format version 2; zero before
//! 2712 replica label length  2   zero: there is none
//! 2714 replica label         n   opaque to the store; at most 1382
//! ```

use super::{
    codec::{bytes_at, put, u16_at, u32_at, u64_at},
    counts::BlockCounts,
    forest::{Frozen, Lineage, MapId, Retention},
    page::{BadPage, NUMBER_BITS, PAGE_BYTES, PageRef, TreeKind},
    superblock::COUNTER_MAX,
    tree::{HEIGHT_MAX, PageTree},
};
use holdfast_types::{Epoch, EpochSpan, HistoryId, Lsn, ReplicaId, SnapshotId, StripeId};
use holdfast_wire::snapshot::{REVERTS_MAX, Revert};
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
const LINEAGE_SPANS: usize = 2;
const LINEAGE_AT: usize = FETCHED_AT - LINEAGE_SPANS * SPAN_BYTES;
const SPANS_WITH_COUNTS_MAX: usize = EPOCH_SPANS_MAX - LINEAGE_SPANS - 1;
const COUNTS_AT: usize = LINEAGE_AT - SPAN_BYTES;
const REDIRECTED_AT: usize = COUNTS_AT - SPAN_BYTES;
const TORN_AT: usize = REDIRECTED_AT - 8;
const BASE_AT: usize = TORN_AT - 8;
const REVERT_BYTES: usize = 24;
const REVERTS_AT: usize = BASE_AT - REVERTS_MAX * REVERT_BYTES;
const SPANS_WITH_REVERTS_MAX: usize = (REVERTS_AT - SPANS_AT) / SPAN_BYTES;
const REPLICA_LABEL_AT: usize = FETCHED_AT + 8;
const REPLICA_LABEL_TEXT_AT: usize = REPLICA_LABEL_AT + 2;
/// Maximum size of a replica label, which takes the rest of the volume page.
pub const REPLICA_LABEL_BYTES_MAX: usize = PAGE_BYTES - REPLICA_LABEL_TEXT_AT;
const FLAG_SUSPECT: u32 = 1;
const FLAG_REMOVING: u32 = 2;
const FLAG_MAP_LOST: u32 = 4;
const FLAG_ENCRYPTED: u32 = 8;
const FLAG_LINEAGE: u32 = 16;
const FLAG_FROZEN: u32 = 32;
const FLAG_REDIRECTED: u32 = 64;
const FLAGS_END: u32 = 128;
const _: () = assert!(holdfast_wire::snapshot::SNAPSHOT_LABEL_BYTES_MAX <= REPLICA_LABEL_BYTES_MAX);

/// How far the slots of a replica that was reset may be ahead of its log. An interrupted apply pass
/// may have overwritten them with records that the log then lost (ADR 0014).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Torn {
    #[default]
    No,
    /// The replica has not learned how far the lost records may reach.
    Unknown,
    /// The records up to this LSN rewrite every such block.
    Upto(Lsn),
}

/// A replica, as of its applied LSN.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeState {
    pub(crate) stripe: StripeId,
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
    /// While a catch-up takes the head across a revert, the head has every change up to this LSN.
    pub(crate) base: Option<Lsn>,
    /// The newest reverts up to `applied`, oldest first, and at most [`REVERTS_MAX`].
    pub(crate) reverts: Vec<Revert>,
    pub(crate) torn: Torn,
    /// Epoch of the record at `applied`.
    pub(crate) applied_epoch: Epoch,
    /// Highest epoch promised.
    pub(crate) promised: Epoch,
    /// Whether the log may have lost acknowledged records. If so, the replica does not vote.
    pub(crate) suspect: bool,
    /// Whether a damaged map page was replaced by an empty one. The replica is then never trusted
    /// again.
    pub(crate) map_lost: bool,
    /// The first LSN of each epoch, oldest first. In memory, the list may extend beyond `applied`.
    /// A checkpoint stores at most the newest [`EPOCH_SPANS_MAX`] spans that start at or below
    /// `applied`. Recovery rebuilds the later ones from the WAL.
    pub(crate) epochs: Vec<EpochSpan>,
    /// The replica label, opaque to the store, of at most [`REPLICA_LABEL_BYTES_MAX`] bytes.
    pub(crate) replica_label: Arc<[u8]>,
}

impl VolumeState {
    fn stored_epochs(&self, max: usize) -> &[EpochSpan] {
        let end = self.epochs.partition_point(|span| span.first <= self.applied);
        &self.epochs[end.saturating_sub(max)..end]
    }

    /// Remembers a revert. A full list first forgets those that the head does not descend from.
    pub(super) fn add_revert(&mut self, revert: Revert) {
        if self.reverts.len() == REVERTS_MAX {
            let is_dead =
                |old: &Revert| Revert::chain(&self.reverts, revert.since).all(|it| it != *old);
            let forgotten = self.reverts.iter().position(is_dead).unwrap_or(0);
            self.reverts.remove(forgotten);
        }
        self.reverts.push(revert);
    }

    /// Encodes the fields that only a catch-up needs. Returns whether any is set.
    fn encode_catch_up(&self, page: &mut [u8]) -> bool {
        let lsns = self.reverts.iter().flat_map(|it| [it.at, it.to, it.since]);
        for (at, lsn) in (REVERTS_AT..BASE_AT).step_by(8).zip(lsns) {
            put(page, at, &lsn.get().to_le_bytes());
        }
        put(page, BASE_AT, &self.base.map_or(0, |lsn| lsn.get() + 1).to_le_bytes());
        let torn = match self.torn {
            Torn::No => 0,
            Torn::Unknown => u64::MAX,
            Torn::Upto(lsn) => lsn.get(),
        };
        put(page, TORN_AT, &torn.to_le_bytes());
        !self.reverts.is_empty() || self.base.is_some() || torn != 0
    }
}

/// A map with the state that its catalogue page stores.
pub(super) struct StoredReplica {
    /// The replica's state. A frozen map stores the state of the replica that lists it, with the
    /// snapshot's LSN as `applied` and the snapshot's label.
    pub(super) state: VolumeState,
    pub(super) map: PageTree,
    pub(super) removing: bool,
    /// Whether this is a staging head. It is stored as being removed, so a restart discards it.
    pub(super) staging: bool,
    pub(super) lineage: Lineage,
    /// A head may not overwrite slots that were born at or below this LSN. It is the parent's LSN,
    /// and stays so until the parent's deletion is durable.
    pub(super) copy_upto: Lsn,
    /// The number of a head's pages that a frozen map names too.
    pub(super) shared_pages: u64,
    pub(super) counts: BlockCounts,
    /// The number of redirected blocks that the map names, whichever map owns them.
    pub(super) redirected: u64,
    pub(super) frozen: Option<Box<Frozen>>,
}

impl StoredReplica {
    pub(super) fn new(state: VolumeState) -> Self {
        let map = PageTree::new(TreeKind::Map, state.stripe.to_bytes());
        let lineage = Lineage::root(state.stripe);
        Self {
            state,
            map,
            removing: false,
            staging: false,
            lineage,
            copy_upto: Lsn::ZERO,
            shared_pages: 0,
            counts: BlockCounts::default(),
            redirected: 0,
            frozen: None,
        }
    }

    /// Returns the name that the map has or had.
    pub(super) fn name(&self) -> MapId {
        match &self.frozen {
            Some(frozen) => MapId::Frozen(frozen.id),
            None if self.staging => MapId::Staging(self.state.stripe),
            None => MapId::Head(self.state.stripe),
        }
    }

    /// Whether this is the head of a replica that is in use.
    pub(super) fn is_replica(&self) -> bool {
        !self.removing && !self.staging && self.frozen.is_none()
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
        if self.removing || self.staging {
            flags |= FLAG_REMOVING;
        }
        if state.map_lost {
            flags |= FLAG_MAP_LOST;
        }
        if state.encrypted {
            flags |= FLAG_ENCRYPTED;
        }
        let mut spans_max = EPOCH_SPANS_MAX;
        if self.lineage != Lineage::root(state.stripe) {
            flags |= FLAG_LINEAGE;
            spans_max -= LINEAGE_SPANS;
            let Lineage { family, parent, since } = self.lineage;
            put(page, LINEAGE_AT, &family.to_bytes());
            put(page, LINEAGE_AT + 16, &since.get().to_le_bytes());
            put(page, LINEAGE_AT + 24, &parent.map_or(0, |index| index + 1).to_le_bytes());
        }
        if let Some(counts) = self.counts.known() {
            spans_max = SPANS_WITH_COUNTS_MAX;
            counts.encode(&mut page[COUNTS_AT..]);
        }
        if self.redirected > 0 {
            flags |= FLAG_REDIRECTED;
            spans_max = SPANS_WITH_COUNTS_MAX - 1;
            put(page, REDIRECTED_AT, &self.redirected.to_le_bytes());
        }
        if state.encode_catch_up(page) {
            spans_max = SPANS_WITH_REVERTS_MAX;
        }
        if let Some(frozen) = &self.frozen {
            flags |= FLAG_FROZEN;
            spans_max = 0;
            put(page, 144, &frozen.id.to_bytes());
            put(page, 160, &frozen.generation.to_le_bytes());
            put(page, 168, &frozen.pages.to_le_bytes());
            put(page, 176, &frozen.cursor.map_or(0, |leaf| leaf + 1).to_le_bytes());
            page[184] = frozen.retention as u8;
        }
        put(page, 112, &u32::to_le_bytes(flags));
        let spans = state.stored_epochs(spans_max);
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
    pub(super) fn decode(page: &[u8]) -> Result<Self, BadPage> {
        let stripe = StripeId::from_bytes(bytes_at(page, 16));
        let flags = u32_at(page, 112);
        let height = u32_at(page, 116) as usize;
        let spans = u32_at(page, 140) as usize;
        let replica_label = usize::from(u16_at(page, REPLICA_LABEL_AT));
        let redirected = if flags & FLAG_REDIRECTED == 0 { 0 } else { u64_at(page, REDIRECTED_AT) };
        let catch_up = |at| if spans <= SPANS_WITH_REVERTS_MAX { u64_at(page, at) } else { 0 };
        if spans > EPOCH_SPANS_MAX
            || (REVERTS_AT..TORN_AT).step_by(8).any(|at| catch_up(at) >= COUNTER_MAX)
            || redirected >> NUMBER_BITS != 0
            || replica_label > REPLICA_LABEL_BYTES_MAX
            || !(1..=HEIGHT_MAX).contains(&height)
            || flags >= FLAGS_END
            || flags & FLAG_LINEAGE != 0
                && (spans > EPOCH_SPANS_MAX - LINEAGE_SPANS
                    || u64_at(page, LINEAGE_AT + 16) >= COUNTER_MAX)
            || flags & FLAG_FROZEN != 0
                && (spans > 0
                    || flags & FLAG_REMOVING != 0
                    || page[184] > Retention::Hidden as u8
                    || [160, 168, 176].iter().any(|at| u64_at(page, *at) >= COUNTER_MAX))
            || [80, 88, 96, 104, FETCHED_AT].iter().any(|at| u64_at(page, *at) >= COUNTER_MAX)
            || page[SPANS_AT..][..spans * SPAN_BYTES]
                .chunks_exact(8)
                .any(|number| u64_at(number, 0) >= COUNTER_MAX)
        {
            return Err(BadPage::OutOfRange(stripe));
        }
        let epochs = page[SPANS_AT..]
            .chunks_exact(SPAN_BYTES)
            .take(spans)
            .map(|at| EpochSpan {
                epoch: Epoch::new(u64_at(at, 0)),
                first: Lsn::new(u64_at(at, 8)),
            })
            .collect();
        let revert = |first: usize| {
            let [at, to, since] = [0, 8, 16].map(|offset| Lsn::new(catch_up(first + offset)));
            (at > Lsn::ZERO).then_some(Revert { at, to, since })
        };
        let root = PageRef::decode(&page[120..140]);
        let lineage = match flags & FLAG_LINEAGE {
            0 => Lineage::root(stripe),
            _ => Lineage {
                family: StripeId::from_bytes(bytes_at(page, LINEAGE_AT)),
                since: Lsn::new(u64_at(page, LINEAGE_AT + 16)),
                parent: u32_at(page, LINEAGE_AT + 24).checked_sub(1),
            },
        };
        let frozen = (flags & FLAG_FROZEN != 0).then(|| {
            let retention =
                [Retention::Listed, Retention::Origin, Retention::Hidden][usize::from(page[184])];
            let id = SnapshotId::from_bytes(bytes_at(page, 144));
            let frozen = Frozen::new(id, u64_at(page, 160), u64_at(page, 168), retention);
            Box::new(Frozen { cursor: u64_at(page, 176).checked_sub(1), ..frozen })
        });
        Ok(Self {
            state: VolumeState {
                stripe,
                replica: ReplicaId::from_bytes(bytes_at(page, 48)),
                history: HistoryId::from_bytes(bytes_at(page, 64)),
                blocks: u64_at(page, 80),
                encrypted: flags & FLAG_ENCRYPTED != 0,
                applied: Lsn::new(u64_at(page, 88)),
                fetched: Lsn::new(u64_at(page, FETCHED_AT)),
                base: catch_up(BASE_AT).checked_sub(1).map(Lsn::new),
                reverts: (REVERTS_AT..BASE_AT).step_by(REVERT_BYTES).map_while(revert).collect(),
                torn: match catch_up(TORN_AT) {
                    0 => Torn::No,
                    COUNTER_MAX.. => Torn::Unknown,
                    lsn => Torn::Upto(Lsn::new(lsn)),
                },
                applied_epoch: Epoch::new(u64_at(page, 96)),
                promised: Epoch::new(u64_at(page, 104)),
                suspect: flags & FLAG_SUSPECT != 0,
                map_lost: flags & FLAG_MAP_LOST != 0,
                epochs,
                replica_label: page[REPLICA_LABEL_TEXT_AT..][..replica_label].into(),
            },
            map: PageTree::with_root(TreeKind::Map, lineage.family.to_bytes(), root, height),
            removing: flags & FLAG_REMOVING != 0,
            staging: false,
            lineage,
            copy_upto: Lsn::ZERO,
            shared_pages: 0,
            counts: match spans <= SPANS_WITH_COUNTS_MAX {
                true => BlockCounts::decode(&page[COUNTS_AT..]),
                false => BlockCounts::UNKNOWN,
            },
            redirected,
            frozen,
        })
    }
}
