//! The disk store's calls for snapshots and clones.

use crate::disk_store::{
    DiskStore, NewVolume, Tag,
    snapshot::clone::PendingClone,
    snapshot::preview::Preview,
    snapshot::tasks::{Handoff, SnapshotWork},
    state::record::LogOp,
};
use crate::store::Deletion;
use holdfast_io::{DiskError, OpResult};
use holdfast_types::{Lsn, SlotNo, SnapshotId, StripeId};
use holdfast_wire::snapshot::{SnapshotReport, SnapshotRequest};

impl DiskStore {
    /// Lists a replica's snapshots, oldest first, as of the last record that it knows to be
    /// committed.
    #[must_use]
    pub fn snapshots(&self, stripe: StripeId) -> Vec<SnapshotReport> {
        let Some(replica) =
            self.replicas.serving(stripe).ok().and_then(|replica_no| self.replicas.get(replica_no))
        else {
            return Vec::new();
        };
        let log = &replica.log;
        let mut list = self.storage.store.snapshots(stripe, log.applied());
        for lsn in replica.snapshot_ops.iter().take_while(|lsn| *lsn <= log.settled()) {
            if let Some(LogOp::Snapshot(op)) = log.record(lsn).map(|record| &record.op) {
                op.replay(&mut list, lsn, replica.history, log.blocks_at(lsn));
            }
        }
        list
    }

    /// Whether the disk has enough free space for a snapshot or a revert of this replica. If not,
    /// the data file starts to grow if it can.
    ///
    /// Ask a commit quorum before logging such a record. A replica without free space rejects it,
    /// which blocks all later records.
    pub fn has_space_for_snapshot(&mut self, stripe: StripeId) -> bool {
        let pages = self.storage.store.page_count(stripe);
        self.replicas.find_trusted(&self.health, stripe).is_ok()
            && self.creditor().credits_now().wal_bytes > 0
            && (self.storage.has_space_to_share(pages) || self.admits_revert_of_deleted(stripe))
    }

    /// A deleted volume frees its data by a revert, which must also work on a full disk. It has no
    /// clients that a rejected record could block, so it needs no margin beyond that of admission.
    fn admits_revert_of_deleted(&self, stripe: StripeId) -> bool {
        let (store, space) = (&self.storage.store, &self.storage.space);
        let frozen = self
            .snapshots(stripe)
            .into_iter()
            .map(|it| store.page_count(crate::store::MapId::Frozen(it.id)));
        // The revert of a stripe begins with a marker, which is a snapshot of the head.
        let pages =
            frozen.chain((stripe.place().count > 1).then(|| store.page_count(stripe))).max();
        self.storage.deleted.contains(&stripe)
            && store.can_add_map()
            && store.may_share_pages(space.pages() + pages.unwrap_or(0) + 1, space.reserved())
    }

    /// Serves a request about a replica's snapshots, once they are applied. Answered by
    /// [`Event::Snapshot`](crate::disk_store::Event::Snapshot).
    pub fn snapshot_request(&mut self, tag: Tag, stripe: StripeId, request: SnapshotRequest) {
        self.snapshot_handler().take(tag, stripe, SnapshotWork::Request(request));
    }

    /// Like [`Self::digest`], for the slots of a snapshot whose LSN exceeds `above`. It needs no
    /// hold.
    pub fn digest_snapshot(
        &mut self,
        tag: Tag,
        stripe: StripeId,
        snapshot: SnapshotId,
        above: Lsn,
        from: SlotNo,
        count: u64,
    ) {
        self.snapshot_handler().take(
            tag,
            stripe,
            SnapshotWork::Digest { snapshot, above, from, count },
        );
    }

    /// Creates a replica that shares the content of a snapshot on this disk. Its log starts at the
    /// snapshot's LSN, in [`CLONE_EPOCH`](holdfast_wire::snapshot::CLONE_EPOCH). A `read_only` clone
    /// is created on a full disk too. [`Event::VolumeChanged`](crate::disk_store::Event::VolumeChanged)
    /// reports that a checkpoint has stored it, with the replica label `label`.
    pub fn create_clone(
        &mut self,
        tag: Tag,
        new: &NewVolume,
        origin: SnapshotId,
        read_only: bool,
        label: std::sync::Arc<[u8]>,
    ) {
        self.clock.note_activity();
        self.snapshots.clones.push(PendingClone {
            tag,
            new: new.clone(),
            origin,
            read_only,
            label,
            added: None,
        });
    }

    /// Lists the snapshots that this disk keeps only so that clones share them.
    #[must_use]
    pub fn origins(&self) -> Vec<SnapshotId> {
        self.storage.store.origins()
    }

    /// Lets an origin be merged into its clone, because the snapshot was deleted. This changes no
    /// volume's content.
    pub fn release_origin(&mut self, snapshot: SnapshotId) {
        self.storage.store.release_origin(snapshot);
    }

    /// Makes the catch-up of a clone build only on maps that its source names, until the disk is closed.
    /// After a rollback, this disk may hold another log of the origin with the same history id and LSNs.
    pub fn distrust_origins(&mut self) {
        self.storage.store.distrust_origins();
    }

    /// Advances everything that waits for a snapshot record or for map pages.
    pub(in crate::disk_store) fn turn_snapshots(&mut self) {
        if self.snapshots.is_empty() {
            return;
        }
        let now_ms = self.clock.now_ms();
        for handoff in self.snapshot_handler().turn(now_ms) {
            match handoff {
                Handoff::Digest(tag, replica_no, task) => {
                    self.copier().start_digest(tag, replica_no, task)
                }
                Handoff::Damaged(stripe) => self.controller().give_up(stripe),
            }
        }
        self.snapshot_handler().turn_clones();
        for query in std::mem::take(&mut self.snapshots.queries) {
            self.query(query);
        }
    }

    pub(in crate::disk_store) fn snapshot_io_done(
        &mut self,
        number: usize,
        result: Result<OpResult, DiskError>,
    ) {
        if let Err(error) = self.snapshot_handler().io_done(number, result) {
            self.fail(error);
        }
    }

    /// Measures the data that a deletion would free on this disk. Answered by
    /// [`Event::Snapshot`](crate::disk_store::Event::Snapshot) with a `Usage` reply.
    pub fn preview_deletion(&mut self, tag: Tag, deletion: Deletion) {
        let stripe = deletion.snapshots.first().map_or(StripeId::from_u128(0), |it| it.0);
        let preview = Preview::new(deletion, self.clock.now_ms());
        self.snapshot_handler().take(tag, stripe, SnapshotWork::Preview(preview));
    }
}
