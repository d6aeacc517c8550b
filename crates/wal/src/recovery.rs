//! Crash recovery: replays the log's entries, finds its end, and seals the end so that a discarded
//! tail can never reappear.

use crate::{
    RecoverError, RecoveredEnd, RecoveredEntry, Wal,
    decide::{Finding, RecoveryVerdict, decide},
    entry::EntryId,
    frame::{self, FrameKind, Header},
    index::{Index, Indexer},
    layout::{BLOCK, Position, RecoveryStart, Ring},
    report::{LogEndKind, MarkSource},
    walk::{ChainStep, ChainWalker, scan_after_end},
    writer::ResumeState,
};
use holdfast_io::{Buf, BufPool, Disk, DiskError, Op, OpResult};
use holdfast_types::{
    SECTOR_BYTES,
    mutant::{self, Mutant},
};
use std::collections::VecDeque;

/// Receives the entries that recovery finds.
pub trait Visitor {
    /// Checks that the external data of `entry` is present and matches its checksums.
    ///
    /// Recovery calls this before it accepts the entry's frame, only for frames at or above the
    /// highest durable mark, and with no I/O in flight. The file that holds the data must have been
    /// synced since it was opened. Otherwise the verified data might exist only in the device's
    /// cache.
    fn verify(
        &mut self,
        disk: &mut dyn Disk,
        entry: &RecoveredEntry<'_>,
    ) -> Result<bool, DiskError>;

    /// Receives the next entry, in append order.
    fn entry(&mut self, entry: &RecoveredEntry<'_>);
}

impl Wal {
    /// Reads the log from `start`, passes every entry to `visitor`, and ensures that nothing after
    /// the end can ever become part of the log. On return, every visited entry is durable.
    ///
    /// A damaged log ([`RecoveredEnd::is_suspect`]) is left unmodified. It can be read, but it
    /// rejects appends.
    pub fn recover(
        disk: &mut dyn Disk,
        pool: BufPool,
        ring: Ring,
        start: RecoveryStart,
        visitor: &mut dyn Visitor,
    ) -> Result<(Self, RecoveredEnd), RecoverError> {
        // Step 1: sync, so that recovery reads only what would survive a power loss. A crashed
        // process may have left writes in the device's cache.
        disk.run(Op::Sync { file: ring.file })?;

        // Step 2: follow the chain, using segment indexes where they exist. Frames below a durable
        // mark are certainly part of the log and are visited at once. The others wait until all
        // marks have been seen.
        let mut evidence = DurabilityEvidence::new(&start);
        let mut emitter = EntryEmitter::new(visitor, ring);
        let mut unconfirmed: VecDeque<UnconfirmedFrame> = VecDeque::new();
        let mut cursor = start.cursor();
        let limit = ring.limit(start.position);
        let mut finding = 'log: loop {
            for index in Index::load(disk, &pool, &ring, cursor.position, limit)? {
                let Some((frames, next)) = index.frames(&ring, cursor) else { break };
                frames.iter().for_each(|(header, _)| {
                    evidence.observe(MarkSource::Frame(header.position), header);
                });
                evidence.raise_mark(MarkSource::Index(next.position), next.position);
                unconfirmed.drain(..).for_each(|frame| emitter.emit(&frame.found()));
                for (header, bytes) in frames {
                    emitter.emit_indexed(&ChainFrame { header, bytes });
                }
                cursor = next;
            }
            let end = if ring.indexed { ring.config.next_segment(cursor.position) } else { limit };
            let mut walk = ChainWalker::resume_at(disk, &pool, ring, &start, cursor);
            while cursor.position < end {
                match walk.next()? {
                    ChainStep::End(finding) => break 'log finding,
                    ChainStep::Frame { position, header } => {
                        cursor = walk.cursor();
                        evidence.observe(MarkSource::Frame(position), &header);
                        let used = frame::used_bytes(&header, walk.bytes());
                        unconfirmed.push_back(UnconfirmedFrame {
                            header,
                            bytes: walk.bytes()[..used].into(),
                        });
                        let is_durable =
                            |f: &mut UnconfirmedFrame| f.header.position < evidence.mark;
                        while let Some(frame) = unconfirmed.pop_front_if(is_durable) {
                            emitter.emit(&frame.found());
                        }
                    }
                }
            }
            if cursor.position >= limit {
                break Finding::RingEnd;
            }
        };
        let (mut position, mut chain) = (cursor.position, cursor.chain);
        let incarnation = cursor.incarnation;

        // Step 3: scan the rest of the ring, because intact frames there carry marks too.
        let mut after_end = 0;
        scan_after_end(disk, &pool, ring, &start, position, |at, header, _| {
            after_end += 1;
            evidence.observe(MarkSource::Behind(at), header);
        })?;

        // Step 4: verify the external data of frames that no mark covers. Missing data ends the
        // log.
        while let Some(frame) = unconfirmed.pop_front() {
            if frame.header.position >= evidence.mark && !emitter.verify(disk, &frame.found())? {
                finding = Finding::ExternalMissing;
                (position, chain) = (frame.header.position, frame.header.previous);
                after_end += 1 + unconfirmed.len() as u64;
                break;
            }
            emitter.emit(&frame.found());
        }

        // Step 5: decide whether the end is a normal tail or damage.
        let below_mark = position < evidence.mark && !mutant::active(Mutant::HoleTakenForTail);
        let end = match decide(finding, below_mark) {
            RecoveryVerdict::Accept => unreachable!("an intact frame does not end the walk"),
            RecoveryVerdict::Tail => LogEndKind::Tail,
            RecoveryVerdict::Damage => LogEndKind::Damage,
        };
        let mut resume = ResumeState {
            needed: start.position,
            head: position,
            chain,
            incarnation: incarnation.max(evidence.incarnation),
            last: emitter.last,
            recorded_mark: evidence.mark.min(position),
            damaged: end == LogEndKind::Damage,
        };
        let mut indexer = emitter.indexer;
        if end == LogEndKind::Tail {
            // Step 6: seal the end before anything is written after it.
            resume.incarnation = evidence.incarnation + 1;
            open_incarnation(disk, &pool, ring, &start, &mut resume, &mut indexer)?;
        }
        let report = RecoveredEnd {
            position,
            finding,
            end,
            mark: evidence.mark,
            mark_source: evidence.source_seen_from(position),
            entries: emitter.last.0,
            frames: emitter.frames,
            log_bytes: position.since(start.position),
            frames_after_end: after_end,
            incarnation: resume.incarnation,
        };
        Ok((Self::resume(ring, pool, &resume, indexer), report))
    }
}

/// Seals the end of the log in two steps, each durable before the next. First it zeroes the first
/// sector at the end, so that later writes to other sectors cannot complete a frame that was torn
/// there. Then it writes an open frame there, which starts the new incarnation and marks everything
/// before it as durable.
///
/// Entries are written only after their incarnation's open frame is durable. An incarnation number
/// under which entries were written is therefore never reused, and any frame left after the end
/// belongs to an older one.
fn open_incarnation(
    disk: &mut dyn Disk,
    pool: &BufPool,
    ring: Ring,
    start: &RecoveryStart,
    resume: &mut ResumeState,
    indexer: &mut Indexer,
) -> Result<(), RecoverError> {
    let end = resume.head;
    if end >= ring.limit(start.position) {
        return Err(RecoverError::NoRoom);
    }
    let (file, offset) = (ring.file, ring.offset(end));
    let read = Op::Read { file, offset, buf: pool.alloc(BLOCK as usize) };
    let OpResult::Read(mut block) = disk.run(read)? else {
        unreachable!("a read yields its buffer")
    };
    if block[..SECTOR_BYTES].iter().any(|byte| *byte != 0) {
        block[..SECTOR_BYTES].fill(0);
        write_block(disk, ring, end, block.freeze())?;
    }

    let header = Header {
        mark: end,
        incarnation: resume.incarnation,
        previous: resume.chain,
        ..Header::empty(FrameKind::Open, end)
    };
    let mut block = pool.alloc_zeroed(BLOCK as usize);
    resume.chain = header.seal(&ring, &mut block);
    indexer.note(end, &block[..frame::FIXED_BYTES]);
    write_block(disk, ring, end, block.freeze())?;
    resume.head = header.next(&ring, end);
    resume.recorded_mark = end;
    Ok(())
}

fn write_block(disk: &mut dyn Disk, ring: Ring, at: Position, block: Buf) -> Result<(), DiskError> {
    let offset = ring.offset(at);
    disk.run(Op::Write { file: ring.file, offset, bufs: vec![block], durable: true })?;
    Ok(())
}

/// A frame in the chain that no durable mark covers yet.
struct UnconfirmedFrame {
    header: Header,
    bytes: Box<[u8]>,
}

impl UnconfirmedFrame {
    fn found(&self) -> ChainFrame<'_> {
        ChainFrame { header: self.header, bytes: &self.bytes }
    }
}

/// A frame of the chain.
struct ChainFrame<'a> {
    header: Header,
    /// The frame's header blocks, up to the end of the last entry header.
    bytes: &'a [u8],
}

/// The highest durable mark and incarnation seen so far.
struct DurabilityEvidence {
    mark: Position,
    source: MarkSource,
    incarnation: u64,
}

impl DurabilityEvidence {
    fn new(start: &RecoveryStart) -> Self {
        Self { mark: start.mark, source: MarkSource::Start, incarnation: start.incarnation }
    }

    fn observe(&mut self, source: MarkSource, header: &Header) {
        self.incarnation = self.incarnation.max(header.incarnation);
        self.raise_mark(source, header.mark);
    }

    /// Records that everything below `mark` was durable.
    fn raise_mark(&mut self, source: MarkSource, mark: Position) {
        if mark > self.mark {
            (self.mark, self.source) = (mark, source);
        }
    }

    fn source_seen_from(&self, end: Position) -> MarkSource {
        match self.source {
            MarkSource::Frame(at) if at >= end => MarkSource::Behind(at),
            source => source,
        }
    }
}

/// Passes entries to the visitor and numbers them.
struct EntryEmitter<'a> {
    visitor: &'a mut dyn Visitor,
    last: EntryId,
    frames: u64,
    crcs: Vec<u32>,
    /// Rebuilds the segment indexes that the reopened log continues with.
    indexer: Indexer,
}

impl<'a> EntryEmitter<'a> {
    fn new(visitor: &'a mut dyn Visitor, ring: Ring) -> Self {
        let indexer = Indexer::new(ring);
        Self { visitor, last: EntryId::ZERO, frames: 0, crcs: Vec::new(), indexer }
    }

    fn emit(&mut self, frame: &ChainFrame<'_>) {
        self.indexer.note(frame.header.position, frame.bytes);
        self.emit_indexed(frame);
    }

    /// Like [`Self::emit`], for a segment that already has an index.
    fn emit_indexed(&mut self, frame: &ChainFrame<'_>) {
        let Self { visitor, last, crcs, .. } = self;
        let each = each_entry(frame, *last, crcs, |entry| {
            visitor.entry(entry);
            *last = entry.id;
            Ok(true)
        });
        assert!(matches!(each, Ok(true)), "the visitor cannot fail on an entry");
        self.frames += 1;
    }

    /// Returns whether all external data of a frame is present.
    fn verify(&mut self, disk: &mut dyn Disk, frame: &ChainFrame<'_>) -> Result<bool, DiskError> {
        let Self { visitor, last, crcs, .. } = self;
        each_entry(frame, *last, crcs, |entry| match entry.external {
            true => visitor.verify(disk, entry),
            false => Ok(true),
        })
    }
}

/// Calls `visit` for each entry of a frame, numbering them after `last`. Stops at the first error
/// or `false`.
fn each_entry(
    frame: &ChainFrame<'_>,
    last: EntryId,
    crcs: &mut Vec<u32>,
    mut visit: impl FnMut(&RecoveredEntry<'_>) -> Result<bool, DiskError>,
) -> Result<bool, DiskError> {
    let Header { position, mark, incarnation, previous: chain, .. } = frame.header;
    let start = RecoveryStart { position, mark, incarnation, chain };
    let mut id = last;
    for (payload_at, entry) in frame::entries(&frame.header, position, frame.bytes) {
        id = id.next();
        crcs.clear();
        crcs.extend(entry.crcs());
        let proceed = visit(&RecoveredEntry {
            id,
            frame: position,
            start,
            payload_at,
            payload_bytes: u32::from(entry.payload_blocks) * BLOCK as u32,
            meta: entry.meta,
            crcs,
            external: entry.external,
        })?;
        if !proceed {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests;
