//! One part's view of a shared device. It translates addresses, and updates the part's table.

use super::{EXTENT_BYTES, ExtentPool, plan::Plan, table::ExtentTable};
use crate::{
    BackingFile, Buf, BufPool, Completion, Disk, DiskError, DiskErrorKind, FileId, IoQueue,
    LOG_DISK_PREFIX, Op, OpResult, OpenMode, Token, UnfinishedWrite,
};
use holdfast_types::DiskId;
use slab::Slab;
use std::{collections::VecDeque, io, ops::Range, os::fd::BorrowedFd, sync::Arc};

/// A thinly provisioned device. A hole reads as zeroes, and an allocation or a write gives it space
/// with undefined contents. A discard returns the extents that it covers in full. A discard that
/// lies within one extent returns its slots instead, after which release 0.7 refuses the drive.
pub struct DevicePart {
    device: Box<dyn Disk>,
    pool: Arc<ExtentPool>,
    table: ExtentTable,
    /// The files on a separate log disk, whose addresses are not translated.
    log_files: Vec<FileId>,
    heap: BufPool,
    /// The operations on the device, by their tokens.
    sent: Slab<Sent>,
    splits: Slab<Split>,
    update: Option<Update>,
    /// The operations that wait for their turn to update the table.
    waiting: VecDeque<(Token, Op)>,
    /// After a failed update, the stored table is unknown, so every operation fails.
    failure: Option<DiskError>,
    in_flight: usize,
    queue: IoQueue,
    from_device: Vec<Completion>,
    done: Vec<Completion>,
}

enum Sent {
    /// A caller's operation, and the offset that the caller gave it.
    Whole(Token, u64),
    /// The piece that starts at byte `at` of a split operation.
    Piece {
        split: usize,
        at: usize,
    },
    Update,
}

/// A read or write that is not contiguous on the device, or a read of a hole.
struct Split {
    token: Token,
    op: Op,
    pieces_left: usize,
    result: Result<(), DiskError>,
}

/// Operations that change the table together. Either all of them are discards, or none is.
struct Update {
    ops: Vec<(Token, Op)>,
    plan: Plan,
    steps: std::vec::IntoIter<Op>,
}

impl DevicePart {
    /// Opens `part` through a handle of the device that no other part uses.
    ///
    /// # Errors
    /// A page of the part's table is lost.
    ///
    /// # Panics
    /// If the part has been opened before with this pool.
    pub fn new(device: Box<dyn Disk>, pool: Arc<ExtentPool>, part: DiskId) -> io::Result<Self> {
        let Some(table) = pool.state.lock().tables[part.part_index()].take() else {
            panic!("part {part} was opened twice")
        };
        if let Some(page) = &table.lost {
            let message = format!(
                "both copies of {page} of the extent table of part {} are damaged",
                part.part_index()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        Ok(Self {
            device,
            pool,
            table,
            log_files: Vec::new(),
            heap: BufPool::new(0),
            sent: Slab::new(),
            splits: Slab::new(),
            update: None,
            waiting: VecDeque::new(),
            failure: None,
            in_flight: 0,
            queue: IoQueue::new(),
            from_device: Vec::new(),
            done: Vec::new(),
        })
    }

    fn holes_in(&self, bytes: &Range<u64>) -> impl Iterator<Item = Range<u64>> {
        self.table.pieces(bytes.clone()).filter(|(_, found)| found.is_none()).map(|(hole, _)| hole)
    }

    fn send(&mut self, sent: Sent, op: Op) {
        self.queue.push(Token(self.sent.insert(sent) as u64), op);
    }

    fn begin(&mut self, token: Token, mut op: Op) {
        let (file, bytes) = target(&op);
        if let Some(failure) = self.failure.clone() {
            return self.finish(token, op, Err(failure));
        }
        let (found, run_bytes) = self.table.locate(bytes.start);
        let in_one_run = found.filter(|_| (1..=run_bytes).contains(&(bytes.end - bytes.start)));
        match (&mut op, in_one_run) {
            _ if self.log_files.contains(&file) => {}
            (Op::Sync { .. }, _) => {}
            (Op::Read { offset, .. } | Op::Write { offset, .. }, Some(at)) => *offset = at,
            (Op::Read { .. }, _) => return self.split(token, op),
            (Op::Write { .. }, _) if self.holes_in(&bytes).next().is_none() => {
                return self.split(token, op);
            }
            _ => return self.waiting.push_back((token, op)),
        }
        self.send(Sent::Whole(token, bytes.start), op);
    }

    fn split(&mut self, token: Token, mut op: Op) {
        let ((file, bytes), split, mut pieces_left) = (target(&op), self.splits.vacant_key(), 0);
        for (Range { start, end }, found) in Vec::from_iter(self.table.pieces(bytes.clone())) {
            let (at, len) = ((start - bytes.start) as usize, (end - start) as usize);
            let piece = match (&mut op, found) {
                (Op::Read { buf, .. }, None) => {
                    buf[at..at + len].fill(0);
                    continue;
                }
                (Op::Read { .. }, Some(offset)) => {
                    Op::Read { file, offset, buf: self.heap.alloc(len) }
                }
                (Op::Write { bufs, durable, .. }, Some(offset)) => {
                    Op::Write { file, offset, bufs: slice(bufs, at..at + len), durable: *durable }
                }
                _ => unreachable!("only reads and allocated writes are split"),
            };
            self.send(Sent::Piece { split, at }, piece);
            pieces_left += 1;
        }
        match pieces_left {
            0 => self.finish(token, op, Ok(())),
            _ => drop(self.splits.insert(Split { token, op, pieces_left, result: Ok(()) })),
        }
    }

    /// Starts one update for the discards, or the other operations, at the front of the queue.
    fn begin_update(&mut self, file: FileId, discards: bool) {
        let (mut plan, mut ops) = (Plan::default(), Vec::new());
        let count = self.waiting.iter().take_while(|(_, op)| is_discard(op) == discards).count();
        for (token, op) in Vec::from_iter(self.waiting.drain(..count)) {
            let (_, bytes) = target(&op);
            let is_planned = if discards {
                plan.discard(&self.table, &bytes)
            } else {
                // The table has pages only for as many positions as the device has extents.
                bytes.end <= self.pool.bytes()
                    && plan.allocate(&self.table, &bytes, &mut self.pool.state.lock().free)
            };
            if is_planned {
                ops.push((token, op));
            } else if discards {
                self.done.push(Completion {
                    token,
                    result: Ok(OpResult::Ignored),
                    unwritten: None,
                });
            } else {
                self.finish(token, op, Err(no_space(&bytes)));
            }
        }
        let mut steps = self.table.updates(file, &mut plan.changes, &self.heap);
        if discards {
            // No later write may reach space that is about to change its owner.
            self.table.apply(std::mem::take(&mut plan.changes));
        }
        // The device is not told of single slots, because they are returned only for imminent reuse.
        steps.extend(plan.released.extents.iter().map(|it| Op::Discard {
            file,
            offset: u64::from(*it) * EXTENT_BYTES,
            len: EXTENT_BYTES,
        }));
        self.continue_update(Update { ops, plan, steps: steps.into_iter() });
    }

    fn continue_update(&mut self, mut update: Update) {
        if let Some(step) = update.steps.next() {
            self.update = Some(update);
            return self.send(Sent::Update, step);
        }
        // Both copies of every changed page are durable.
        self.table.apply(update.plan.changes);
        self.pool.state.lock().free.add(update.plan.released);
        for (token, op) in update.ops {
            match op {
                Op::Write { .. } => self.begin(token, op),
                _ => self.finish(token, op, Ok(())),
            }
        }
    }

    fn complete(&mut self, Completion { token, result, mut unwritten }: Completion) {
        match self.sent.remove(token.0 as usize) {
            Sent::Whole(token, offset) => {
                unwritten.iter_mut().for_each(|write| write.offset = offset);
                self.done.push(Completion { token, result, unwritten });
            }
            Sent::Piece { split, at } => {
                let whole = &mut self.splits[split];
                match (result, &mut whole.op) {
                    (Ok(OpResult::Read(piece)), Op::Read { buf, .. }) => {
                        buf[at..][..piece.len()].copy_from_slice(&piece)
                    }
                    // A lack of space must not hide a failure of the device.
                    (Err(error), _) if whole.result.is_ok() || error.kind == DiskErrorKind::Io => {
                        whole.result = Err(error)
                    }
                    _ => {}
                }
                whole.pieces_left -= 1;
                if whole.pieces_left == 0 {
                    let Split { token, op, result, .. } = self.splits.remove(split);
                    self.finish(token, op, result);
                }
            }
            Sent::Update => {
                let Some(update) = self.update.take() else {
                    unreachable!("a step belongs to an update")
                };
                // The last steps are the device's own discards, which are only hints.
                let Some(error) = result
                    .err()
                    .filter(|_| update.steps.len() >= update.plan.released.extents.len())
                else {
                    return self.continue_update(update);
                };
                self.failure = Some(DiskError { kind: DiskErrorKind::Io, ..error });
                let waiting = std::mem::take(&mut self.waiting);
                update.ops.into_iter().chain(waiting).for_each(|(token, op)| self.begin(token, op));
            }
        }
    }

    fn finish(&mut self, token: Token, op: Op, result: Result<(), DiskError>) {
        let (result, unwritten) = match (result, op) {
            (Ok(()), Op::Read { buf, .. }) => (Ok(OpResult::Read(buf)), None),
            (Ok(()), Op::Write { bufs, .. }) => (Ok(OpResult::Written(bufs)), None),
            (Ok(()), _) => (Ok(OpResult::Done), None),
            (Err(error), Op::Write { file, offset, bufs, durable })
                if error.kind == DiskErrorKind::NoSpace =>
            {
                (Err(error), Some(Box::new(UnfinishedWrite { file, offset, bufs, durable })))
            }
            (Err(error), _) => (Err(error), None),
        };
        self.done.push(Completion { token, result, unwritten });
    }

    /// Handles the device's completions, and submits whatever can start.
    fn advance(&mut self) {
        let mut completed = std::mem::take(&mut self.from_device);
        completed.drain(..).for_each(|completion| self.complete(completion));
        self.from_device = completed;
        while self.update.is_none()
            && let Some((_, op)) = self.waiting.front()
        {
            self.begin_update(target(op).0, is_discard(op));
        }
        self.device.submit(&mut self.queue);
    }
}

/// The file and the bytes that an operation covers.
fn target(op: &Op) -> (FileId, Range<u64>) {
    let (file, offset, len) = match *op {
        Op::Read { file, offset, ref buf } => (file, offset, buf.len() as u64),
        Op::Write { file, offset, ref bufs, .. } => {
            (file, offset, bufs.iter().map(|it| it.len() as u64).sum())
        }
        Op::Allocate { file, offset, len } | Op::Discard { file, offset, len } => {
            (file, offset, len)
        }
        Op::Sync { file } => (file, 0, 0),
    };
    (file, offset..offset + len)
}

fn is_discard(op: &Op) -> bool {
    matches!(op, Op::Discard { .. })
}

fn no_space(bytes: &Range<u64>) -> DiskError {
    DiskError {
        op: "allocate",
        file: "the device".to_owned(),
        offset: bytes.start,
        len: bytes.end - bytes.start,
        kind: DiskErrorKind::NoSpace,
        message: "it has too few free extents".to_owned(),
    }
}

/// The given bytes of the concatenation of `bufs`.
fn slice(bufs: &[Buf], mut bytes: Range<usize>) -> Vec<Buf> {
    let within = |buf: &Buf| {
        let own = bytes.start..bytes.end.min(buf.len());
        bytes = bytes.start.saturating_sub(buf.len())..bytes.end.saturating_sub(buf.len());
        (!own.is_empty()).then(|| buf.slice(own))
    };
    bufs.iter().filter_map(within).collect()
}

impl Disk for DevicePart {
    fn open(&mut self, name: &str, mode: OpenMode) -> io::Result<FileId> {
        let file = self.device.open(name, mode)?;
        self.log_files.extend(name.starts_with(LOG_DISK_PREFIX).then_some(file));
        Ok(file)
    }

    fn len(&mut self, file: FileId) -> io::Result<u64> {
        if self.log_files.contains(&file) {
            self.device.len(file)
        } else {
            Ok(self.table.end() * EXTENT_BYTES)
        }
    }

    fn is_device(&self) -> bool {
        true
    }

    fn is_thin(&self) -> bool {
        true
    }

    fn available(&mut self) -> io::Result<u64> {
        Ok(self.pool.free_bytes())
    }

    fn free_space(&mut self) -> Option<u64> {
        self.device.free_space()
    }

    fn holes(&mut self, _: FileId) -> Option<Vec<Range<u64>>> {
        let end = self.table.end() * EXTENT_BYTES;
        Some(self.holes_in(&(0..end)).chain(std::iter::once(end..u64::MAX)).collect())
    }

    fn flushes(&self, file: FileId) -> bool {
        self.device.flushes(file)
    }

    fn backing(&self, file: FileId, needed_bytes: u64) -> Vec<BackingFile> {
        self.device.backing(
            file,
            if self.log_files.contains(&file) { needed_bytes } else { self.pool.bytes() },
        )
    }

    fn warning(&self) -> Option<String> {
        self.device.warning()
    }

    fn submit(&mut self, queue: &mut IoQueue) {
        self.in_flight += queue.len();
        queue.drain().for_each(|(token, op)| self.begin(token, op));
        self.advance();
    }

    fn poll(&mut self, done: &mut Vec<Completion>) {
        self.device.poll(&mut self.from_device);
        self.advance();
        self.in_flight -= self.done.len();
        done.append(&mut self.done);
    }

    fn wait(&mut self, done: &mut Vec<Completion>) {
        while self.done.is_empty() && self.device.in_flight() > 0 {
            self.device.wait(&mut self.from_device);
            self.advance();
        }
        self.poll(done);
    }

    fn in_flight(&self) -> usize {
        self.in_flight
    }

    fn wants_poll(&self) -> bool {
        !self.done.is_empty() || self.device.wants_poll()
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        self.device.wake_fd()
    }

    fn describe(&self) -> String {
        self.device.describe()
    }
}
