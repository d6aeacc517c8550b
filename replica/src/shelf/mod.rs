//! A *shelf*: the replicas on one disk, with the log and the store that they share. See the crate's
//! documentation.
//!
//! [`Shelf`] is a few *parts*, each of which owns its state. An operation that needs several is a
//! method of a *handler*, which borrows those (`handlers`). Calls go one way: from the public calls
//! (here and in `peer`) and `turn` to handlers, and from handlers to parts.
//!
//! The way of a record, file by file: `append` takes it into the log (`log`) and
//! the index (`index`) of its replica (`replicas`), and `intake` puts it, described by a meta
//! (`meta`), into the WAL; durable, it is acknowledged (`journal`). `read` and `status` look
//! into the index first and into the store's maps second. A round (`round`)
//! applies what is settled (`apply`), carries forward what is not (`carry`) and
//! checkpoints. `space` sets slots aside, `control` persists promises and the
//! like, `recover` builds all of it again from the disk.

mod admit;
mod api;
mod append;
mod apply;
mod awaited;
mod cache;
mod carry;
mod clients;
mod clock;
mod control;
mod copy;
mod credits;
mod digest;
mod fill;
mod find;
mod fresh;
mod full;
mod give_back;
mod handlers;
mod health;
mod history;
mod hold;
mod index;
mod intake;
mod journal;
mod jump;
mod log;
mod lost_map;
mod memo;
mod meta;
mod new_log;
mod note;
mod out;
mod pace;
mod peer;
mod peers;
mod piece;
mod read;
mod readers;
mod record;
mod recover;
mod rejoin;
mod replay;
mod replica;
mod replicas;
mod reserve;
mod round;
mod slab;
mod source;
mod space;
mod stamps;
mod status;
mod storage;
mod taken;
mod token;
mod turn;
mod view;
mod waiters;

pub use api::{
    Event, Extents, FormatOptions, NewVolume, ReadError, ReadSegments, RecoveryReport, ShelfError,
    ShelfOptions, SpareSpace, Tag, VolumeReport, WantedLog,
};
pub use copy::SLOTS_BYTES_BESIDE_CLIENTS;
pub(crate) use history::is_of;
pub use memo::MEMO_BYTES_MAX;
pub use meta::{Body, FreshSlots, META_VERSION, Meta, MetaError, MetaOp};
pub use peer::{DIGEST_SLOTS_MAX, FillError, HOLD_MS_MAX, SlotDigest};
pub use taken::{DiskSpace, LogSpace};

use self::{
    clock::Clock, control::Controls, health::Health, journal::Journal, new_log::NewLog, out::Out,
    peers::Peers, read::Wanted, readers::Readers, replica::Replica, replicas::Replicas,
    round::Round, storage::Storage,
};
use crate::store::{Store, StoreOptions};
use holdfast_io::{BackingFile, BufPool, Disk, DiskError, signature::Leave};
use holdfast_types::{BlockRange, DiskId, Epoch, HistoryId, Lsn, ReplicaId, VolumeId};
use holdfast_wal::Config;
use holdfast_wire::{Append, Credits, Fence, Record, Truncate};
use std::sync::Arc;

/// Everything of one shard on one disk.
pub struct Shelf {
    replicas: Replicas,
    journal: Journal,
    storage: Storage,
    round: Round,
    /// Where the log is to go.
    new_log: NewLog,
    controls: Controls,
    readers: Readers,
    peers: Peers,
    clock: Clock,
    health: Health,
    out: Out,
}

impl Shelf {
    /// Lays out an empty disk. Durable on return.
    pub fn format(disk: &mut dyn Disk, options: &FormatOptions) -> Result<DiskId, ShelfError> {
        Self::format_over(disk, options, &Leave::default())
    }

    /// Lays out an empty disk, or a device that there is `leave` to overwrite: what it held is
    /// gone. Durable on return; cut short, the device needs the same leave again.
    pub fn format_over(
        disk: &mut dyn Disk,
        options: &FormatOptions,
        leave: &Leave,
    ) -> Result<DiskId, ShelfError> {
        // With less, a ring's headroom leaves no room for the largest record.
        if options.segment_bytes == 0 || !options.segment_bytes.is_multiple_of(1 << 20) {
            let found = options.segment_bytes;
            return Err(ShelfError::Options(format!(
                "a log segment has {found} bytes; give a multiple of 1 MiB"
            )));
        }
        let options = StoreOptions {
            segment_bytes: options.segment_bytes,
            segments: options.segments,
            capacity_bytes: options.capacity_bytes,
        };
        Ok(Store::format(disk, &options, leave)?)
    }

    /// Opens a disk: reads superblock and WAL, indexes what is not applied, and
    /// is ready to serve before any of that is applied. Blocks.
    pub fn open(
        disk: &mut dyn Disk,
        pool: BufPool,
        options: ShelfOptions,
    ) -> Result<(Self, RecoveryReport), ShelfError> {
        Self::open_disk(disk, pool, options)
    }

    /// Has the log take another shape, or go to another disk, while this one serves; see
    /// [`Self::new_log_progress`]. Blocks only to make a file. Nothing happens if it is what it
    /// shall be, nor on a device whose log stays there: it has its place.
    pub fn shape_log(&mut self, disk: &mut dyn Disk, wanted: &WantedLog) -> Result<(), ShelfError> {
        let used = self.journal.wal.ring();
        self.new_log.shape(disk, wanted, used, &mut self.storage.store, &mut self.out)
    }

    /// Extends the data area of a device that now has `device_bytes`, up to `capacity_bytes`. The
    /// new space is usable after the next checkpoint, which starts within about a second.
    pub fn enlarge(&mut self, device_bytes: u64, capacity_bytes: Option<u64>) {
        if self.storage.store.enlarge(device_bytes, capacity_bytes) {
            self.controls.memos.changed(self.clock.now_ms());
        }
    }

    /// Lists the files that the next start needs to open this disk.
    #[must_use]
    pub fn backing(&self, disk: &dyn Disk) -> Vec<BackingFile> {
        self.storage.store.backing(disk)
    }

    /// Takes the disk out of service for a fault that no operation reported.
    pub fn mark_failed(&mut self, message: String) {
        let (file, kind) = (String::new(), holdfast_io::DiskErrorKind::Io);
        self.fail(DiskError { op: "check", file, offset: 0, len: 0, kind, message });
    }

    /// How much of a new log is laid out, and its size, in bytes.
    #[must_use]
    pub fn new_log_progress(&self) -> Option<(u64, u64)> {
        self.new_log.progress()
    }

    /// Whether the log has a disk of its own.
    #[must_use]
    pub fn log_is_apart(&self) -> bool {
        self.storage.store.log_is_apart()
    }

    /// Segment bytes and segments of the log.
    #[must_use]
    pub fn log_shape(&self) -> (u32, u32) {
        let Config { segment_bytes, segments } = self.journal.wal.ring().config;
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
        let shown = |volume: &&Replica| volume.created && !volume.closing;
        let volumes = self.replicas.iter().filter(shown);
        volumes.map(Replica::report).collect()
    }

    /// State of the replica of `volume`, if it is here.
    #[must_use]
    pub fn volume_report(&self, volume: VolumeId) -> Option<VolumeReport> {
        let volume = self.replicas.get(self.replicas.serving(volume).ok()?)?;
        volume.created.then(|| volume.report())
    }

    /// Creates an empty replica. Answered by [`Event::VolumeChanged`].
    pub fn create_volume(&mut self, tag: Tag, new: &NewVolume) {
        self.controller().take_create(tag, new);
    }

    /// Deletes a replica and frees its space. Answered by [`Event::VolumeChanged`].
    pub fn delete_volume(&mut self, tag: Tag, volume: VolumeId) {
        self.controller().take_delete(tag, volume);
    }

    /// Tells a suspect replica how high the promises can have been that it may have
    /// lost: the epoch that the metadata group has granted, read in a way that cannot be old.
    /// Until then it answers no fence. Durable when [`Event::VolumeChanged`] answers it.
    pub fn set_floor(&mut self, tag: Tag, volume: VolumeId, replica: ReplicaId, epoch: Epoch) {
        self.controller().take_floor(tag, volume, replica, epoch);
    }

    /// Has a suspect replica start over, as one that lags: what is applied stays, the
    /// log above is dropped, and it may be trusted again. Only for a replica that counts for
    /// no quorum, by the metadata group's word under `epoch`, whose engine has asked for its
    /// promise since the disk was opened (see `rejoin` for why). Nothing happens to one
    /// that is not suspect. Durable when [`Event::VolumeChanged`] answers it.
    pub fn reset(&mut self, tag: Tag, volume: VolumeId, replica: ReplicaId, epoch: Epoch) {
        self.controller().take_reset(tag, volume, replica, epoch);
    }

    /// As [`Self::reset`], of a replica of a volume that is deleted, so that it can be deleted too:
    /// nobody counts on what it says, and no engine will ask it. Answered in the same way.
    pub fn abandon(&mut self, tag: Tag, volume: VolumeId, replica: ReplicaId) {
        self.controller().take_abandon(tag, volume, replica);
    }

    /// Has the volume go on from this replica under another history: data was declared lost, and the
    /// metadata group, which has come to `epoch`, counts on this replica alone. What it holds stays.
    /// Engines of the old history are refused from now on. Durable when [`Event::VolumeChanged`]
    /// answers it.
    pub fn begin_history(
        &mut self,
        tag: Tag,
        id: VolumeId,
        replica: ReplicaId,
        epoch: Epoch,
        history: HistoryId,
    ) {
        self.controller().take_history(tag, id, replica, epoch, history);
    }

    /// Keeps a memo of at most [`MEMO_BYTES_MAX`] with a replica, in place of the one before. On stable storage
    /// within seconds.
    ///
    /// # Errors
    /// The replica is not here, the disk has failed, or the memo is too long.
    pub fn set_memo(
        &mut self,
        volume: VolumeId,
        replica: ReplicaId,
        memo: Arc<[u8]>,
    ) -> Result<(), ShelfError> {
        self.controller().take_memo(volume, replica, memo)
    }

    /// Persists a promise. Answered by [`Event::Promised`].
    pub fn fence(&mut self, tag: Tag, fence: &Fence) {
        self.controller().take_fence(tag, fence);
    }

    /// Drops records above a point. Answered by [`Event::Truncated`].
    pub fn truncate(&mut self, tag: Tag, truncate: &Truncate) {
        self.controller().take_truncate(tag, truncate);
    }

    /// Logs records. Answered by [`Event::Ack`] as they become durable (one for
    /// many appends), or by [`Event::Refused`]. Gives the emptied list of records
    /// back, so that the engine can fill it again without allocating.
    pub fn append(&mut self, mut append: Append) -> Vec<Record> {
        if !append.records.is_empty() {
            self.clock.clients.call();
        }
        if let Err(refusal) = self.appender().try_append(&mut append) {
            self.out.say(Event::Refused {
                volume: append.volume,
                session: append.session,
                refusal,
            });
        }
        append.records.clear();
        append.records
    }

    /// Learns that all of `volume` up to `commit` is committed.
    pub fn advance_commit(&mut self, volume: VolumeId, commit: Lsn) {
        self.appender().commit_to(volume, commit);
    }

    /// Reads the newest version of `range` at or below max(`at`, applied).
    /// Answered by [`Event::Read`].
    pub fn read(&mut self, tag: Tag, volume: VolumeId, epoch: Epoch, at: Lsn, range: BlockRange) {
        self.clock.clients.call();
        self.reader().take_read(tag, volume, epoch, at, range, Wanted::Blocks);
    }

    /// As [`Self::read`], for the stamps alone: no data is read.
    pub fn stamps(&mut self, tag: Tag, volume: VolumeId, epoch: Epoch, at: Lsn, range: BlockRange) {
        self.reader().take_read(tag, volume, epoch, at, range, Wanted::Stamps);
    }

    /// What of `range` is allocated at `at`. Answered by [`Event::Status`].
    pub fn status(&mut self, tag: Tag, volume: VolumeId, epoch: Epoch, at: Lsn, range: BlockRange) {
        self.status_reader().take_status(tag, volume, epoch, at, range);
    }

    /// Space that can be promised now.
    #[must_use]
    pub fn credits(&self) -> Credits {
        self.creditor().credits_now()
    }

    /// Asks for space to write `range` when [`Self::credits`] are short: looks at
    /// what is mapped and waits for what is about to be freed. Answered by
    /// [`Event::Reserved`].
    pub fn reserve(&mut self, tag: Tag, volume: VolumeId, range: BlockRange) {
        self.reserver().take_reserve(tag, volume, range);
    }

    /// Gives back what [`Self::reserve`] set aside, or will, for the call `tag`:
    /// the write was dropped before it got an LSN, in whole or from `range` on.
    /// A call that is still open is answered as not granted.
    pub fn unreserve(&mut self, tag: Tag, volume: VolumeId, range: BlockRange) {
        self.reserver().take_unreserve(tag, volume, range);
    }

    /// Gives back all that [`Self::reserve`] has granted for `volume` and no write has
    /// used: the engine that asked is gone. Calls that are open stay so.
    pub fn unreserve_all(&mut self, volume: VolumeId) {
        if let Ok(at) = self.replicas.serving(volume) {
            self.storage.space.drop_grants(&mut self.replicas, at);
        }
    }

    /// The events since the last call, in order.
    pub fn drain_events(&mut self, into: &mut Vec<Event>) {
        self.replicas.say_acks(&mut self.out);
        self.out.drain_events(into);
    }

    /// What the root has left where overwriting takes space ([`Disk::room`]); asked for with
    /// each [`Self::tick`].
    pub fn set_room(&mut self, room_bytes: Option<u64>) {
        self.health.full.set_room(room_bytes);
    }

    /// What a write was told that waits for space, though the disk has not failed.
    #[must_use]
    pub fn lacks_space(&self) -> Option<&DiskError> {
        self.health.full.why()
    }

    /// Starts applying and checkpointing everything committed, for an orderly stop or a test.
    pub fn drain(&mut self) {
        self.round.set_draining(true);
    }

    /// Whether nothing is in flight, unapplied (but uncommitted) or unchecked-pointed.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.health.has_failed()
            || self.round.is_idle()
                && !self.pace().has_work()
                && self.journal.is_idle()
                && !self.controls.await_checkpoint()
                && self.controls.resets.is_empty()
                && self.readers.reads.is_empty()
                && !self.peers.is_showing()
                && !self.peers.is_fetching()
                && self.new_log.rests()
                && self.out.ops.is_empty()
                && self.storage.store.is_idle()
    }

    /// Why the disk has failed, if it has.
    #[must_use]
    pub fn failure(&self) -> Option<&DiskError> {
        self.health.failure()
    }

    /// Whether a round has more to do at once, though no operation is going to end: the next turn
    /// is wanted as soon as others have had theirs.
    #[must_use]
    pub fn wants_turn(&self) -> bool {
        self.pace().wants_turn()
    }

    /// Entries of the log that are not durable yet.
    #[must_use]
    pub fn entries_under_way(&self) -> usize {
        self.journal.intake.under_way()
    }

    /// Operations that the disk has for [`Self::read`].
    #[must_use]
    pub fn reads_in_flight(&self) -> usize {
        self.readers.reads.in_flight()
    }

    /// Whether any client read or wrote between the last two ticks.
    #[must_use]
    pub fn has_clients(&self) -> bool {
        self.clock.clients.are_there()
    }
}

#[cfg(test)]
mod tests;
