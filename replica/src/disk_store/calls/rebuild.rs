//! The disk store's calls for catching up and comparing replicas.
//!
//! The replica that lacks records is the *sink*, and the one that has them is the *source*. These
//! calls are the two ends of the protocol in `holdfast_wire::catchup`. The layer above the disk
//! store decides which replica to ask, and in what order.

use crate::disk_store::state::sink::SinkPass;
use crate::disk_store::{
    DiskStore, Tag, api::FillPass, rebuild::full::Release, snapshot::tasks::SnapshotWork,
};
use holdfast_types::{Lsn, SlotNo, StripeId};
use holdfast_wire::{
    Credits, Refusal,
    catchup::{SlotCopy, SourceState},
    snapshot::SourceMap,
};

impl DiskStore {
    /// On the source, reports this replica's state. If its log starts after `above + 1`, it first
    /// applies everything up to `settle`. Otherwise the sink needs only records. Answered by
    /// [`Event::SourceOpened`](crate::disk_store::Event::SourceOpened).
    pub fn source_open(&mut self, tag: Tag, stripe: StripeId, above: Lsn, settle: Lsn) {
        self.awaiter().take_source_open(tag, stripe, above, settle);
    }

    /// On the source, reads one reply's worth of slots from `from` onward whose LSN exceeds
    /// `above`, including discarded ones. Answered by
    /// [`Event::SourceSlots`](crate::disk_store::Event::SourceSlots).
    pub fn source_slots(&mut self, tag: Tag, stripe: StripeId, from: SlotNo, above: Lsn) {
        self.copier().take_source_slots(tag, stripe, None, from, above, false);
    }

    /// Like [`Self::source_slots`], for a pass from [`Self::begin_pass`].
    pub fn source_map_slots(&mut self, tag: Tag, stripe: StripeId, pass: FillPass, from: SlotNo) {
        self.copier().take_source_slots(tag, stripe, Some(pass.map), from, pass.above, false);
    }

    /// Like [`Self::source_slots`] or, with a `map`, [`Self::source_map_slots`], but omits the
    /// blocks that are known not to have changed since `above`.
    pub fn source_changes(
        &mut self,
        tag: Tag,
        stripe: StripeId,
        map: Option<SourceMap>,
        from: SlotNo,
        above: Lsn,
    ) {
        if let Some(replica_no) = self.replicas.number(stripe) {
            self.peers.awaited.keep_tracking(replica_no, self.clock.now_ms());
        }
        self.copier().take_source_slots(tag, stripe, map, from, above, true);
    }

    /// On the sink, prepares for the next map that it lacks, if `opened` lists any maps. Call this
    /// after [`Self::settle_all`], and again after each [`Self::fill_done`] of a frozen map. Answered
    /// by [`Event::PassBegun`](crate::disk_store::Event::PassBegun).
    pub fn begin_pass(&mut self, tag: Tag, stripe: StripeId, opened: SourceState) {
        self.filler().take_begin_pass(tag, stripe, opened);
    }

    /// On the source, reads one reply's worth of records from `from` onward, or none if the log
    /// does not contain `from`. It includes uncommitted records that match the current engine's
    /// log. Answered by [`Event::SourceRecords`](crate::disk_store::Event::SourceRecords).
    pub fn source_records(&mut self, tag: Tag, stripe: StripeId, from: Lsn) {
        self.copier().take_source_records(tag, stripe, from);
    }

    /// On the sink, stores slots from a source whose applied LSN was `applied`. Slots that are
    /// already as new are skipped. The caller must have verified the data's checksums. Answered by
    /// [`Event::Filled`](crate::disk_store::Event::Filled).
    pub fn fill(&mut self, tag: Tag, stripe: StripeId, slots: Vec<SlotCopy>, applied: Lsn) {
        self.filler().take_fill(tag, stripe, slots, applied);
    }

    /// On the sink, moves the log to `opened.applied` after all slots changed up to that LSN are
    /// stored. [`Event::FillDone`](crate::disk_store::Event::FillDone) reports that this is durable.
    /// After the pass over a frozen map, it freezes the map instead, and the log stays.
    pub fn fill_done(&mut self, tag: Tag, stripe: StripeId, opened: SourceState) {
        self.filler().take_fill_done(tag, stripe, opened);
    }

    /// On a sink that is out of space, deletes the snapshots that its source has deleted, ahead of
    /// its own log.
    pub(crate) fn drop_deleted_snapshots(&mut self, stripe: StripeId, opened: SourceState) {
        if let Ok(replica_no) = self.filler().may_fill(stripe) {
            self.peers.passes.releases.push((replica_no, Release::Deleted(opened)));
        }
    }

    /// On a sink whose catch-up has ended for lack of space, frees the data that it cannot use.
    pub(crate) fn release_fetched(&mut self, stripe: StripeId) {
        if let Ok(replica_no) = self.filler().may_fill(stripe) {
            self.peers.passes.releases.push((replica_no, Release::Fetched));
        }
    }

    /// On the sink, applies the whole log, waiting for unsettled records to settle. A second call
    /// for the same volume replaces the first. Answered by
    /// [`Event::SettledAll`](crate::disk_store::Event::SettledAll).
    pub fn settle_all(&mut self, tag: Tag, stripe: StripeId) {
        if let Some(replica) = self
            .replicas
            .serving(stripe)
            .ok()
            .and_then(|replica_no| self.replicas.get_mut(replica_no))
        {
            replica.abandon_pass(&mut self.storage.store);
            replica.pass = SinkPass::None;
        }
        self.awaiter().take_settle_all(tag, stripe);
    }

    /// Stops applying above the current settled LSN, and returns that LSN. Writes continue.
    ///
    /// The hold lasts until [`Self::release`] or until `until_ms` on the clock of [`Self::tick`],
    /// but at most [`HOLD_MS_MAX`](crate::disk_store::HOLD_MS_MAX). A second call only changes the
    /// deadline. The hold ends early if it leaves the WAL or the volume without space, or if it
    /// blocks a catch-up.
    pub fn hold(&mut self, stripe: StripeId, until_ms: u64) -> Result<Lsn, Refusal> {
        let replica_no = self.replicas.find_trusted(&self.health, stripe)?;
        self.replicas.hold(replica_no, until_ms, self.clock.now_ms())
    }

    /// Ends a hold.
    pub fn release(&mut self, stripe: StripeId) {
        self.replicas.end_hold(stripe);
    }

    /// Computes digests as of LSN `at` for `count` slots starting at `from`, up to
    /// [`DIGEST_SLOTS_MAX`](crate::disk_store::DIGEST_SLOTS_MAX). The data is read from the slots
    /// or the WAL on the device and verified against the stored checksums. Empty slots are omitted.
    /// If `at` is settled, the call waits until it is durable and any revert before it is applied.
    /// Answered by [`Event::Digest`](crate::disk_store::Event::Digest).
    pub fn digest(&mut self, tag: Tag, stripe: StripeId, at: Lsn, from: SlotNo, count: u64) {
        self.snapshot_handler().take(tag, stripe, SnapshotWork::HeadDigest { at, from, count });
    }

    /// Returns [`Self::credits`] limited to this volume's share of the WAL, which keeps its
    /// unsettled records below the space that remains for all volumes.
    #[must_use]
    pub fn credits_of(&self, stripe: StripeId) -> Credits {
        match self.replicas.serving(stripe) {
            Ok(replica_no) => self.creditor().credits_of_volume(replica_no),
            Err(_) => self.creditor().credits_now(),
        }
    }
}
