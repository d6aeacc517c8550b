//! A *shelf*: the replicas on one disk, with the log and the store that they share. See the crate's
//! documentation.
//!
//! The way of a record, file by file: `append` takes it into the log (`log`) and
//! the index (`index`) of its volume (`volume`), and puts it, described by a meta
//! (`meta`), into the WAL; durable, it is acknowledged. `read` and `status` look
//! into the index first and into the store's maps second. A round (`round`)
//! applies what is settled (`apply`), carries forward what is not (`carry`) and
//! checkpoints. `space` sets slots aside, `control` persists promises and the
//! like, `recover` builds all of it again from the disk.

mod admit;
mod answers;
mod api;
mod append;
mod apply;
mod cache;
mod carry;
mod clients;
mod control;
mod copy;
mod digest;
mod fill;
mod find;
mod fresh;
mod full;
mod give_back;
mod history;
mod index;
mod intake;
mod jump;
mod log;
mod lost_map;
mod memo;
mod meta;
mod new_log;
mod note;
mod pace;
mod peer;
mod piece;
mod read;
mod recover;
mod rejoin;
mod replica;
mod replicas;
mod round;
mod slab;
mod source;
mod space;
mod stamps;
mod status;
mod taken;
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
    answers::Answers,
    append::{Outgoing, Pending},
    cache::{Counts, PayloadCache},
    carry::Carry,
    clients::Clients,
    control::{Control, Controls},
    copy::Copies,
    fill::Fills,
    full::Full,
    give_back::GivingBack,
    index::Nodes,
    intake::Intake,
    new_log::NewLog,
    read::Reads,
    replica::{Replica, VolIx},
    replicas::Replicas,
    round::Round,
    slab::Slab,
    space::Space,
    status::StatusTask,
};
use crate::store::{self, Store, StoreEvent, StoreOptions};
use holdfast_io::{Buf, BufPool, Completion, Disk, DiskError, IoQueue, Token, signature::Leave};
use holdfast_types::{BlockRange, DiskId, Epoch, Lsn, ReplicaId, VolumeId};
use holdfast_wal::{Config, Wal};
use holdfast_wire::{Append, Credits, Fence, Record, Refusal, Truncate};

/// Top byte of the tokens of the shelf's own operations.
const TOKEN_OWNER: u8 = 0x48;

/// What an operation of the shelf is for; the token's second byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Read and piece.
    Read = 1,
    /// Fresh write.
    Fresh = 2,
    /// Slot task and run of blocks.
    ApplyRead = 3,
    /// Slot task.
    ApplyWrite = 4,
    /// Carried record.
    Carry = 5,
    /// Copy task and run of blocks.
    Copy = 6,
    /// Fill task.
    Fill = 7,
    /// Step on the log's way into a new ring.
    NewLog = 8,
}

const NUMBER_BITS: u32 = 24;

fn token(kind: Kind, number: u32, part: u32) -> Token {
    assert!(number >> NUMBER_BITS == 0 && part >> NUMBER_BITS == 0, "{number}, {part}");
    let kind = u64::from(TOKEN_OWNER) << 56 | (kind as u64) << (2 * NUMBER_BITS);
    Token(kind | u64::from(number) << NUMBER_BITS | u64::from(part))
}

/// What may be unapplied.
#[derive(Debug, Default)]
struct Limits {
    /// The limit in force: the option's, or what the ring allows.
    unapplied_max: u64,
    /// What the WAL takes when nothing in it is needed.
    ring_capacity: u64,
}

/// The time, as far as it is told.
#[derive(Debug, Default)]
struct Time {
    now_ms: u64,
    /// Counts calls that change something, for [`Shelf::tick`].
    activity: u64,
}

/// Everything of one shard on one disk.
pub struct Shelf {
    pool: BufPool,
    options: ShelfOptions,
    limits: Limits,
    wal: Wal,
    store: Store,
    replicas: Replicas,
    nodes: Nodes,
    intake: Intake,
    counts: Counts,
    cache: PayloadCache,
    fresh: Slab<fresh::FreshWrite>,

    reads: Reads,
    statuses: Slab<StatusTask>,
    space: Space,
    full: Full,
    round: Round,
    carry: Carry,
    /// Where the log is to go.
    new_log: NewLog,
    giving_back: GivingBack,
    controls: Controls,
    answers: Answers,
    store_events: Vec<StoreEvent>,
    ops: IoQueue,
    spare_bufs: Vec<Vec<Buf>>,
    /// What is read for other replicas and for comparisons.
    copies: Copies,
    /// What was fetched from another replica.
    fills: Fills,
    /// Since when a memo waits for a checkpoint.
    memo_since_ms: Option<u64>,
    time: Time,
    clients: Clients,
    failed: Option<DiskError>,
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
        self.take_log_shape(disk, wanted)
    }

    /// Whether the log has a disk of its own.
    #[must_use]
    pub fn log_is_apart(&self) -> bool {
        self.store.log_is_apart()
    }

    /// Segment bytes and segments of the log.
    #[must_use]
    pub fn log_shape(&self) -> (u32, u32) {
        let Config { segment_bytes, segments } = self.wal.ring().config;
        (segment_bytes, segments)
    }

    /// The disk's id.
    #[must_use]
    pub fn disk_id(&self) -> DiskId {
        self.store.disk_id()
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
        let volume = self.volume(self.serving(volume).ok()?)?;
        volume.created.then(|| volume.report())
    }

    /// Creates an empty replica. Answered by [`Event::VolumeChanged`].
    pub fn create_volume(&mut self, tag: Tag, new: &NewVolume) {
        self.take_create(tag, new);
    }

    /// Deletes a replica and frees its space. Answered by [`Event::VolumeChanged`].
    pub fn delete_volume(&mut self, tag: Tag, volume: VolumeId) {
        self.take_delete(tag, volume);
    }

    /// Tells a suspect replica how high the promises can have been that it may have
    /// lost: the epoch that the metadata group has granted, read in a way that cannot be old.
    /// Until then it answers no fence. Durable when [`Event::VolumeChanged`] answers it.
    pub fn set_floor(&mut self, tag: Tag, volume: VolumeId, replica: ReplicaId, epoch: Epoch) {
        self.take_floor(tag, volume, replica, epoch);
    }

    /// Has a suspect replica start over, as one that lags: what is applied stays, the
    /// log above is dropped, and it may be trusted again. Only for a replica that counts for
    /// no quorum, by the metadata group's word under `epoch`, whose engine has asked for its
    /// promise since the disk was opened (see `rejoin` for why). Nothing happens to one
    /// that is not suspect. Durable when [`Event::VolumeChanged`] answers it.
    pub fn reset(&mut self, tag: Tag, volume: VolumeId, replica: ReplicaId, epoch: Epoch) {
        self.take_reset(tag, volume, replica, epoch);
    }

    /// As [`Self::reset`], of a replica of a volume that is deleted, so that it can be deleted too:
    /// nobody counts on what it says, and no engine will ask it. Answered in the same way.
    pub fn abandon(&mut self, tag: Tag, volume: VolumeId, replica: ReplicaId) {
        self.take_abandon(tag, volume, replica);
    }

    /// Persists a promise. Answered by [`Event::Promised`].
    pub fn fence(&mut self, tag: Tag, fence: &Fence) {
        self.take_fence(tag, fence);
    }

    /// Drops records above a point. Answered by [`Event::Truncated`].
    pub fn truncate(&mut self, tag: Tag, truncate: &Truncate) {
        self.take_truncate(tag, truncate);
    }

    /// Logs records. Answered by [`Event::Ack`] as they become durable (one for
    /// many appends), or by [`Event::Refused`]. Gives the emptied list of records
    /// back, so that the engine can fill it again without allocating.
    pub fn append(&mut self, append: Append) -> Vec<Record> {
        if !append.records.is_empty() {
            self.clients.call();
        }
        self.take_append(append)
    }

    /// Learns that all of `volume` up to `commit` is committed.
    pub fn advance_commit(&mut self, volume: VolumeId, commit: Lsn) {
        self.commit_to(volume, commit);
    }

    /// Reads the newest version of `range` at or below max(`at`, applied).
    /// Answered by [`Event::Read`].
    pub fn read(&mut self, tag: Tag, volume: VolumeId, epoch: Epoch, at: Lsn, range: BlockRange) {
        self.clients.call();
        self.take_read(tag, volume, epoch, at, range, read::Wanted::Blocks);
    }

    /// As [`Self::read`], for the stamps alone: no data is read.
    pub fn stamps(&mut self, tag: Tag, volume: VolumeId, epoch: Epoch, at: Lsn, range: BlockRange) {
        self.take_read(tag, volume, epoch, at, range, read::Wanted::Stamps);
    }

    /// What of `range` is allocated at `at`. Answered by [`Event::Status`].
    pub fn status(&mut self, tag: Tag, volume: VolumeId, epoch: Epoch, at: Lsn, range: BlockRange) {
        self.take_status(tag, volume, epoch, at, range);
    }

    /// Space that can be promised now.
    #[must_use]
    pub fn credits(&self) -> Credits {
        self.credits_now()
    }

    /// Asks for space to write `range` when [`Self::credits`] are short: looks at
    /// what is mapped and waits for what is about to be freed. Answered by
    /// [`Event::Reserved`].
    pub fn reserve(&mut self, tag: Tag, volume: VolumeId, range: BlockRange) {
        self.take_reserve(tag, volume, range);
    }

    /// Gives back what [`Self::reserve`] set aside, or will, for the call `tag`:
    /// the write was dropped before it got an LSN, in whole or from `range` on.
    /// A call that is still open is answered as not granted.
    pub fn unreserve(&mut self, tag: Tag, volume: VolumeId, range: BlockRange) {
        self.take_unreserve(tag, volume, range);
    }

    /// Gives back all that [`Self::reserve`] has granted for `volume` and no write has
    /// used: the engine that asked is gone. Calls that are open stay so.
    pub fn unreserve_all(&mut self, volume: VolumeId) {
        if let Ok(at) = self.serving(volume) {
            self.drop_grants(at);
        }
    }

    /// Takes an ended disk operation.
    pub fn complete(&mut self, mut completion: Completion) {
        if completion.result.is_err() || self.full.holds() {
            match self.hold_unwritten(completion) {
                Some(ended) => completion = ended,
                None => return,
            }
        }
        match (completion.token.0 >> 56) as u8 {
            holdfast_wal::TOKEN_OWNER => {
                self.wal.complete(completion);
                if let Some(error) = self.wal.failure().cloned() {
                    self.fail(error);
                }
                self.durable_advanced();
            }
            store::TOKEN_OWNER => {
                self.store.complete(completion, &mut self.store_events);
                self.store_said();
            }
            TOKEN_OWNER => self.own_completion(completion),
            owner => unreachable!("a completion of owner {owner:#x}"),
        }
    }

    fn own_completion(&mut self, Completion { token, result, .. }: Completion) {
        let mask = (1 << NUMBER_BITS) - 1;
        let number = (token.0 >> NUMBER_BITS & mask) as u32;
        let part = (token.0 & mask) as u32;
        match (token.0 >> (2 * NUMBER_BITS)) as u8 {
            1 => self.read_done(number, part, result),
            2 => self.fresh_written(number, result),
            3 => self.apply_read(number, part, result),
            4 => self.apply_written(number, result),
            5 => self.carry_read(number, result),
            6 => self.copy_read(number, part, result),
            7 => self.fill_written(number, result),
            8 => self.new_log_step(part, result),
            kind => unreachable!("a token of kind {kind}"),
        }
    }

    /// The end of a turn: groups what was appended into frames and queues every
    /// disk operation that can start. May leave events to be drained.
    pub fn flush(&mut self, queue: &mut IoQueue) {
        self.empty_outbox();
        self.retry_reserves(false);
        self.turn_fills(false);
        self.turn_new_log();
        self.turn_give_back();
        self.end_holds_for_catch_ups();
        self.turn_round();
        self.turn_applied();
        self.trim_cache();
        self.flush_wal(queue);
        self.start_fresh();
        self.store.flush(queue);
        for (token, op) in self.ops.drain() {
            queue.push(token, op);
        }
        self.flush_held(queue);
        self.compare_credits();
    }

    /// The events since the last call, in order.
    pub fn drain_events(&mut self, into: &mut Vec<Event>) {
        self.say_acks();
        into.append(&mut self.answers.events);
    }

    /// Time passed: called a few times a second. After a quiet while the shelf
    /// applies and checkpoints what is left, whatever the thresholds say.
    pub fn tick(&mut self, now_ms: u64) {
        self.clients.tick();
        self.take_tick(now_ms);
    }

    /// What the root has left where overwriting takes space ([`Disk::room`]); asked for with
    /// each [`Self::tick`].
    pub fn set_room(&mut self, room_bytes: Option<u64>) {
        self.take_room(room_bytes);
    }

    /// What a write was told that waits for space, though the disk has not failed.
    #[must_use]
    pub fn lacks_space(&self) -> Option<&DiskError> {
        self.full.why()
    }

    /// Starts applying and checkpointing everything committed, for an orderly stop or a test.
    pub fn drain(&mut self) {
        self.round.draining = true;
    }

    /// Whether nothing is in flight, unapplied (but uncommitted) or unchecked-pointed.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.nothing_left()
    }

    /// Why the disk has failed, if it has.
    #[must_use]
    pub fn failure(&self) -> Option<&DiskError> {
        self.failed.as_ref()
    }

    /// The replica of `volume`, unless there is none or it is being deleted.
    fn serving(&self, volume: VolumeId) -> Result<VolIx, Refusal> {
        self.replicas.serving(volume)
    }

    fn volume(&self, at: VolIx) -> Option<&Replica> {
        self.replicas.get(at)
    }

    /// The first failed write or sync is the last: nothing more is logged,
    /// applied or promised. Reads go on as far as the device lets them.
    fn fail(&mut self, error: DiskError) {
        if self.failed.is_some() {
            return;
        }
        self.failed = Some(error.clone());
        // A checkpoint that runs must not sync what the failed write or flush may
        // have dropped, and then name it as applied.
        self.store.stop(&error);
        self.answers.events.push(Event::DiskFailed(error.clone()));
        let mut controls: Vec<Control> = std::mem::take(&mut self.controls.by_checkpoint);
        controls.append(&mut self.controls.deletions);
        for (_, pending) in self.intake.pending.drain(..) {
            if let Pending::Control(control) = pending {
                controls.push(control);
            }
        }
        for outgoing in self.intake.outbox.drain(..) {
            if let Outgoing::Control(control) = outgoing {
                controls.push(control);
            }
        }
        for control in controls {
            self.refuse_control(&control, control.tag, Refusal::DiskFailed);
        }
        for reset in self.controls.resets.drain(..) {
            let result = Err(error.clone().into());
            self.answers.events.push(Event::VolumeChanged { tag: reset.tag, result });
        }
        for volume in self.replicas.iter().filter(|volume| !volume.closing) {
            if let Some(stream) = volume.log.stream()
                && volume.log.durable() < volume.log.last()
            {
                let (volume, session) = (volume.id, stream.session);
                let refusal = Refusal::DiskFailed;
                self.answers.events.push(Event::Refused { volume, session, refusal });
            }
        }
        self.retry_reserves(false);
    }
}

#[cfg(test)]
mod tests;
