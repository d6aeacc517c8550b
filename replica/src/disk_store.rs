//! The disk store (`DiskStore`): the replicas on one disk, with the WAL and the slot store they share.
//!
//! [`DiskStore`] consists of a few *parts*, each of which owns its state (`state`). An operation that needs
//! several parts is a method of a *handler*, which borrows them (`handlers`). Calls go in one
//! direction: from the public methods (here, in `calls` and in `turn`) to handlers, and from
//! handlers to parts. A test checks that imports follow the same order (`tests/layers.rs`).
//!
//! The main paths run through these modules:
//! - Write: `append` adds a record to its replica's in-memory log (`log`) and index (`index`).
//!   `submit` appends it to the WAL with its metadata (`meta`), and `journal` acknowledges it
//!   once it is durable. `space` reserves the slots that it will need.
//! - Read: `blocks` and `status` consult the index first and the store's maps second.
//! - Apply: an apply pass (`apply::pass`) writes settled records to their slots (`apply::slot`),
//!   logs the others again (`carry_forward`), and takes a checkpoint.
//! - Control: `control` persists promises, truncations, creations and deletions.
//! - Snapshots: `snapshot` applies their records, creates clones, and answers requests about them.
//! - Recovery: `replay` rebuilds the in-memory state from the checkpoint and the WAL.
//!
//! A *slot* is the 64 KiB unit of allocation. A record is *settled* when the replica knows both
//! that its LSN is committed and that its own copy is the committed one. A replica is *suspect*
//! when damage may have cost it records or promises that it had acknowledged.

mod api;
mod apply;
mod calls;
mod control;
mod handlers;
mod meta;
mod read;
mod rebuild;
mod replay;
mod scheduler;
mod snapshot;
mod state;
mod token;
mod turn;
mod write;

pub use api::{
    DIGEST_SLOTS_MAX, DiskStoreOptions, Event, Extents, FillError, FillPass, FormatOptions,
    HOLD_MS_MAX, NewVolume, ReadError, ReadSegments, RecoveryReport, SlotDigest, SpareSpace,
    StoreError, Tag, VolumeReport, WantedLog,
};
pub use calls::earmarks::ClaimBalance;
pub use calls::usage::{DiskSpace, LogSpace, MapCacheUsage, ReplicaLayers, Shortage};
pub use control::replica_label::REPLICA_LABEL_BYTES_MAX;
pub use meta::{EntryBody, EntryMeta, EntryMetaError, FreshSlots, META_VERSION, MetaOp};
pub(crate) use scheduler::DriveLoads;
pub use state::earmarks::{ClaimPurpose, REVERT_MARKER_VERSION};
pub(crate) use state::log::history_matches;

use self::{
    apply::log_migration::LogMigration,
    apply::pass::ApplyPass,
    control::PendingControlOps,
    read::blocks::ReadKind,
    read::requests::{ClientQueries, ClientQuery},
    rebuild::tasks::PeerTasks,
    state::{
        clock::TickClock, health::DiskStoreHealth, journal::Journal, output::OutputQueues,
        replica::Replica, replicas::ReplicaTable, storage::Storage,
    },
};
use crate::store::{SlotStore, StoreOptions};
use holdfast_io::{BackingFile, BufPool, Disk, DiskError, signature::WipeConsent};
use holdfast_types::{BlockRange, DiskId, Epoch, HistoryId, Lsn, ReplicaId, StripeId};
use holdfast_wal::RingConfig;
use holdfast_wire::{Append, Credits, Fence, Record, Truncate};
use std::sync::Arc;

/// The disk store: all replicas on one disk, with their shared WAL and slot store.
pub struct DiskStore {
    replicas: ReplicaTable,
    journal: Journal,
    storage: Storage,
    apply_pass: ApplyPass,
    /// The state of a WAL resize or relocation.
    log_migration: LogMigration,
    controls: PendingControlOps,
    readers: ClientQueries,
    peers: PeerTasks,
    snapshots: snapshot::tasks::SnapshotTasks,
    scheduler: scheduler::DriveScheduler,
    clock: TickClock,
    health: DiskStoreHealth,
    out: OutputQueues,
    /// The [backlog](state::cache::UnappliedTotals::backlog) at the last [`Self::flush`].
    reviewed_backlog: u64,
}

impl DiskStore {
    /// Formats an empty disk, and returns once the format is durable.
    pub fn format(disk: &mut dyn Disk, options: &FormatOptions) -> Result<DiskId, StoreError> {
        Self::format_over(disk, DiskId::random(), options, &WipeConsent::default())
    }

    /// Formats an empty disk, or destroys the contents of a device that `consent` permits
    /// overwriting. The disk gets the new `id`. Returns once the format is durable. An interrupted
    /// format needs the same permission again.
    pub fn format_over(
        disk: &mut dyn Disk,
        id: DiskId,
        options: &FormatOptions,
        consent: &WipeConsent,
    ) -> Result<DiskId, StoreError> {
        // With segments below 1 MiB, the ring's headroom would leave no space for the largest
        // record.
        if options.segment_bytes == 0 || !options.segment_bytes.is_multiple_of(1 << 20) {
            let found = options.segment_bytes;
            return Err(StoreError::Options(format!(
                "a log segment has {found} bytes; give a multiple of 1 MiB"
            )));
        }
        let options = StoreOptions {
            id,
            segment_bytes: options.segment_bytes,
            segments: options.segments,
            capacity_bytes: options.capacity_bytes,
        };
        SlotStore::format(disk, &options, consent)
    }

    /// Opens a disk: reads the superblock and the WAL, and indexes the unapplied records. The store
    /// can serve immediately, before any of them is applied. This call blocks.
    pub fn open(
        disk: &mut dyn Disk,
        pool: BufPool,
        options: DiskStoreOptions,
    ) -> Result<(Self, RecoveryReport), StoreError> {
        Self::open_disk(disk, pool, options)
    }

    /// Starts resizing the WAL or moving it to another disk while the store keeps serving (see
    /// [`Self::new_log_progress`]). It blocks only to create a file.
    ///
    /// It does nothing if the WAL already matches `wanted`, or if the WAL is to stay on a raw
    /// device, where its region is fixed.
    pub fn shape_log(&mut self, disk: &mut dyn Disk, wanted: &WantedLog) -> Result<(), StoreError> {
        let used = self.journal.wal.ring();
        self.log_migration.shape(disk, wanted, used, &mut self.storage.store, &mut self.out)
    }

    /// Returns the space that the disk keeps for a WAL that is on a dedicated disk. This call blocks.
    pub fn reserved_log_bytes(&self, disk: &mut dyn Disk) -> u64 {
        self.storage.store.log_home(disk, 0).map_or(0, |home| home.held_bytes)
    }

    /// Extends the data area of a device that now has `device_bytes`, up to `capacity_bytes`. The
    /// new space is usable after the next checkpoint, which starts within about a second.
    pub fn enlarge(&mut self, device_bytes: u64, capacity_bytes: Option<u64>) {
        if self.storage.store.enlarge(device_bytes, capacity_bytes) {
            self.controls.replica_labels.changed(self.clock.now_ms());
        }
    }

    /// Lists the files that the next start needs to open this disk.
    #[must_use]
    pub fn backing(&self, disk: &dyn Disk) -> Vec<BackingFile> {
        self.storage.store.backing(disk)
    }

    pub(crate) fn join_drive(&mut self, shares: std::sync::Arc<crate::store::DriveShares>) {
        self.storage.store.join_drive(shares);
    }

    /// Takes all parts of a drive out of service once one of them has failed.
    fn share_failure(&mut self) {
        let Some(shared) = self.storage.store.shares().map(|it| &it.failure) else { return };
        match (self.failure(), shared.get()) {
            (Some(own), None) => drop(shared.set(own.clone())),
            (None, Some(other)) => self.fail(other.clone()),
            _ => {}
        }
    }

    /// Takes the disk out of service for a fault that no operation reported.
    pub fn mark_failed(&mut self, message: String) {
        let (file, kind) = (String::new(), holdfast_io::DiskErrorKind::Io);
        self.fail(DiskError { op: "check", file, offset: 0, len: 0, kind, message });
    }

    /// Returns the bytes prepared so far and the total size of a new WAL, if one is being prepared.
    #[must_use]
    pub fn new_log_progress(&self) -> Option<(u64, u64)> {
        self.log_migration.progress()
    }

    /// Whether the WAL is on a separate disk from the data.
    #[must_use]
    pub fn wal_on_dedicated_disk(&self) -> bool {
        self.storage.store.wal_on_dedicated_disk()
    }

    /// Returns the WAL's segment size in bytes and its number of segments.
    #[must_use]
    pub fn log_shape(&self) -> (u32, u32) {
        let RingConfig { segment_bytes, segments } = self.journal.wal.ring().config;
        (segment_bytes, segments)
    }

    /// The disk's id.
    #[must_use]
    pub fn disk_id(&self) -> DiskId {
        self.storage.store.disk_id()
    }

    /// State of every replica here.
    #[must_use]
    pub fn volumes(&self) -> Vec<VolumeReport> {
        let shown = |replica: &&Replica| replica.created && !replica.closing;
        let volumes = self.replicas.iter().filter(shown);
        volumes.map(Replica::report).collect()
    }

    /// State of the replica of `volume`, if it is here.
    #[must_use]
    pub fn volume_report(&self, stripe: StripeId) -> Option<VolumeReport> {
        let replica = self.replicas.get(self.replicas.serving(stripe).ok()?)?;
        replica.created.then(|| replica.report())
    }

    /// Creates an empty replica. Answered by [`Event::VolumeChanged`].
    pub fn create_volume(&mut self, tag: Tag, new: &NewVolume) {
        self.controller().take_create(tag, new);
    }

    /// Deletes a replica and frees its space. Answered by [`Event::VolumeChanged`].
    pub fn delete_volume(&mut self, tag: Tag, stripe: StripeId) {
        self.controller().take_delete(tag, stripe);
    }

    /// Gives a suspect replica an upper bound on the promises that it may have lost. `epoch` must
    /// be the latest epoch granted by the metadata group, from a linearizable read. The replica
    /// rejects fences until it has this bound. [`Event::VolumeChanged`] reports that the bound is
    /// durable.
    pub fn set_floor(&mut self, tag: Tag, stripe: StripeId, replica: ReplicaId, epoch: Epoch) {
        self.controller().take_floor(tag, stripe, replica, epoch);
    }

    /// Resets a suspect replica to a lagging but trustworthy one. It keeps its applied data and
    /// drops the log above it. A replica that is not suspect is unaffected.
    /// [`Event::VolumeChanged`] reports that the reset is durable.
    ///
    /// The metadata group must have confirmed under `epoch` that the replica is in no quorum, and
    /// that epoch's engine must have fenced it since the disk was opened. `rejoin` explains why.
    pub fn reset(&mut self, tag: Tag, stripe: StripeId, replica: ReplicaId, epoch: Epoch) {
        self.controller().take_reset(tag, stripe, replica, epoch);
    }

    /// Like [`Self::reset`], for a replica of a deleted volume, so that the replica can be deleted
    /// too. No fence is required, because no engine will contact or rely on it.
    pub fn abandon(&mut self, tag: Tag, stripe: StripeId, replica: ReplicaId) {
        self.controller().take_abandon(tag, stripe, replica);
    }

    /// Makes this replica the start of a new history, after data loss was accepted and the metadata
    /// group, now at `epoch`, relies on it alone. The replica keeps its data and rejects engines of
    /// the old history. [`Event::VolumeChanged`] reports that the change is durable.
    pub fn begin_history(
        &mut self,
        tag: Tag,
        id: StripeId,
        replica: ReplicaId,
        epoch: Epoch,
        history: HistoryId,
    ) {
        self.controller().take_history(tag, id, replica, epoch, history);
    }

    /// Replaces a replica's label with `replica_label`, of at most [`REPLICA_LABEL_BYTES_MAX`] bytes. The label
    /// reaches stable storage within seconds.
    ///
    /// # Errors
    /// The replica is not here, the disk has failed, or the replica label is too long.
    pub fn set_replica_label(
        &mut self,
        stripe: StripeId,
        replica: ReplicaId,
        replica_label: Arc<[u8]>,
    ) -> Result<(), StoreError> {
        self.controller().take_replica_label(stripe, replica, replica_label)
    }

    /// Persists a promise. Answered by [`Event::Promised`].
    pub fn fence(&mut self, tag: Tag, fence: &Fence) {
        self.controller().take_fence(tag, fence);
    }

    /// Drops records above a point. Answered by [`Event::Truncated`].
    pub fn truncate(&mut self, tag: Tag, truncate: &Truncate) {
        self.controller().take_truncate(tag, truncate);
    }

    /// Appends records. [`Event::Ack`] reports them once they are durable, and may cover several
    /// appends. A rejected append yields [`Event::Refused`]. Returns the emptied record list, so
    /// that the engine can reuse it without allocating.
    pub fn append(&mut self, mut append: Append) -> Vec<Record> {
        if !append.records.is_empty() {
            self.clock.clients.call();
        }
        if let Err(refusal) = self.appender().try_append(&mut append) {
            self.out.emit(Event::Refused {
                stripe: append.stripe,
                session: append.session,
                refusal,
            });
        }
        append.records.clear();
        append.records
    }

    /// Records that `volume` is committed up to `commit`.
    pub fn advance_commit(&mut self, stripe: StripeId, commit: Lsn) {
        self.appender().commit_to(stripe, commit);
    }

    /// Reads the newest version of `range` at or below max(`at`, applied).
    /// Answered by [`Event::Read`].
    pub fn read(&mut self, tag: Tag, stripe: StripeId, epoch: Epoch, at: Lsn, range: BlockRange) {
        self.clock.clients.call();
        self.query(ClientQuery { tag, stripe, epoch, at, range, kind: Some(ReadKind::Blocks) });
    }

    /// Like [`Self::read`], but returns only the blocks' authentication metadata and reads no data.
    pub fn read_auth(
        &mut self,
        tag: Tag,
        stripe: StripeId,
        epoch: Epoch,
        at: Lsn,
        range: BlockRange,
    ) {
        self.query(ClientQuery { tag, stripe, epoch, at, range, kind: Some(ReadKind::Auth) });
    }

    /// Queries which parts of `range` are allocated at LSN `at`. Answered by [`Event::Status`].
    pub fn status(&mut self, tag: Tag, stripe: StripeId, epoch: Epoch, at: Lsn, range: BlockRange) {
        self.query(ClientQuery { tag, stripe, epoch, at, range, kind: None });
    }

    /// Returns the space credits that can be granted to engines now.
    #[must_use]
    pub fn credits(&self) -> Credits {
        self.creditor().credits_now()
    }

    /// Sets how many slots of [`Self::credits`] remote engines hold.
    pub(crate) fn set_slots_lent(&mut self, slots: u64) {
        self.storage.lent = slots;
    }

    /// Whether the slots that remote engines hold should be recalled.
    pub(crate) fn needs_lent_slots(&self) -> bool {
        self.storage.needs_lent_slots()
    }

    /// Reserves space to write `range` when [`Self::credits`] do not suffice. It takes existing
    /// mappings into account and waits for space that is about to be freed. Answered by
    /// [`Event::Reserved`].
    pub fn reserve(&mut self, tag: Tag, stripe: StripeId, range: BlockRange) {
        self.reserver().take_reserve(tag, stripe, range, false);
    }

    /// Like [`Self::reserve`], for a record that a catch-up has fetched.
    pub(crate) fn reserve_for_catch_up(&mut self, tag: Tag, stripe: StripeId, range: BlockRange) {
        self.reserver().take_reserve(tag, stripe, range, true);
    }

    /// Cancels the [`Self::reserve`] call `tag`, because the write, or its remainder `range`, was
    /// dropped before it got an LSN. A call that is still pending is answered as not granted.
    pub fn unreserve(&mut self, tag: Tag, stripe: StripeId, range: BlockRange) {
        self.reserver().take_unreserve(tag, stripe, range);
    }

    /// Releases all unused space that [`Self::reserve`] granted for `volume`, because the engine is
    /// gone. Pending calls are unaffected.
    pub fn unreserve_all(&mut self, stripe: StripeId) {
        if let Ok(replica_no) = self.replicas.serving(stripe) {
            self.storage.space.drop_grants(&mut self.replicas, replica_no);
        }
    }

    /// Whether [`Self::drain_events`] may yield anything.
    #[must_use]
    #[inline]
    pub fn has_events(&self) -> bool {
        self.out.has_events() || self.replicas.has_due_acks()
    }

    /// Moves the events since the last call into `into`, in order.
    pub fn drain_events(&mut self, into: &mut Vec<Event>) {
        self.replicas.emit_acks(&mut self.out);
        self.out.drain_events(into);
    }

    /// Sets the free space of an underlying file system on which overwrites consume space
    /// ([`Disk::free_space`]). Call this with each [`Self::tick`].
    pub fn set_free_space(&mut self, free_bytes: Option<u64>) {
        self.health.full.set_free_space(free_bytes);
    }

    /// Returns the error of a write that is waiting for free space. The disk has not failed.
    #[must_use]
    pub fn lacks_space(&self) -> Option<&DiskError> {
        self.health.full.why()
    }

    /// Lets small writes to shared slots be redirected (ADR 0077). From the first such write on,
    /// release 0.5 refuses the disk, and this call is no longer needed.
    pub fn allow_redirects(&mut self) {
        self.storage.store.allow_redirects();
    }

    /// Lets a part of a raw device return single slots to its drive (ADR 0099). Once it has done so,
    /// release 0.7 refuses the drive. Other disks are not affected.
    pub fn allow_fragments(&mut self) {
        self.storage.store.allow_fragments();
    }

    /// Starts applying and checkpointing everything committed, for an orderly stop or a test.
    pub fn drain(&mut self) {
        self.apply_pass.set_draining(true);
    }

    /// Whether no I/O is in flight and everything committed is applied and checkpointed. Also true
    /// once the disk has failed.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.health.has_failed()
            || self.apply_pass.is_idle()
                && !self.pace().has_work()
                && self.journal.is_idle()
                && !self.controls.await_checkpoint()
                && self.controls.resets.is_empty()
                && self.readers.reads.is_empty()
                && !self.peers.is_serving_peers()
                && self.snapshots.is_quiescent()
                && !self.peers.is_fetching()
                && self.log_migration.has_no_io()
                && self.out.ops.is_empty()
                && self.storage.store.is_idle()
    }

    /// Why the disk has failed, if it has.
    #[must_use]
    pub fn failure(&self) -> Option<&DiskError> {
        self.health.failure()
    }

    /// Whether the apply pass can make progress without waiting for I/O. If so, the shard should
    /// run another turn as soon as other work has had its own.
    #[must_use]
    #[inline]
    pub fn wants_turn(&self) -> bool {
        self.pace().wants_turn()
    }

    /// Entries of the log that are not durable yet.
    #[must_use]
    pub fn entries_under_way(&self) -> usize {
        self.journal.wal_queue.under_way()
    }

    /// Whether each write of the log waits for a flush of its device's cache.
    #[must_use]
    pub fn log_needs_flushes(&self) -> bool {
        self.journal.wal.is_flushing()
    }

    /// Number of disk operations in flight for [`Self::read`].
    #[must_use]
    pub fn reads_in_flight(&self) -> usize {
        self.readers.reads.in_flight()
    }
}

#[cfg(test)]
mod tests;
