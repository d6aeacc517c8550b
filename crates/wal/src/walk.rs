//! Traverses the frame chain, and scans for valid frames after its end.

use crate::{
    RecoverError,
    decide::Finding,
    frame::{self, Header, HeaderValidity},
    index::ChainCursor,
    layout::{BLOCK, Position, RecoveryStart, Ring},
    reader::RingReader,
};
use holdfast_io::{BufPool, Disk};
use holdfast_types::{
    BLOCK_BYTES, block_crc,
    mutant::{self, Mutant},
};

/// The result of one step along the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChainStep {
    /// The next frame of the chain, which is intact. Its header blocks are in
    /// [`ChainWalker::bytes`].
    Frame {
        /// The frame's position in the stream.
        position: Position,
        /// The frame's decoded header.
        header: Header,
    },
    /// The chain ends at [`ChainWalker::cursor`].
    End(Finding),
}

/// A walk along the chain.
pub(crate) struct ChainWalker<'a> {
    reader: RingReader<'a>,
    ring: Ring,
    limit: Position,
    cursor: ChainCursor,
    bytes: Vec<u8>,
}

impl<'a> ChainWalker<'a> {
    /// Starts at `start`.
    pub(crate) fn new(
        disk: &'a mut dyn Disk,
        pool: &'a BufPool,
        ring: Ring,
        start: &RecoveryStart,
    ) -> Self {
        Self::resume_at(disk, pool, ring, start, start.cursor())
    }

    /// Resumes at `cursor` in the log that starts at `start`.
    pub(crate) fn resume_at(
        disk: &'a mut dyn Disk,
        pool: &'a BufPool,
        ring: Ring,
        start: &RecoveryStart,
        cursor: ChainCursor,
    ) -> Self {
        let limit = ring.limit(start.position);
        let reader = RingReader::new(disk, pool, ring, cursor.position, limit);
        Self { reader, ring, limit, cursor, bytes: Vec::new() }
    }

    /// Header blocks of the frame last returned.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Where the next frame is, or where the chain ended.
    pub(crate) fn cursor(&self) -> ChainCursor {
        self.cursor
    }

    /// The next frame, or why there is none.
    pub(crate) fn next(&mut self) -> Result<ChainStep, RecoverError> {
        let position = self.cursor.position;
        if position >= self.limit {
            return Ok(ChainStep::End(Finding::RingEnd));
        }
        self.reader.pass(position)?;
        let header = match read_header(&mut self.reader, &self.ring, position, &mut self.bytes)? {
            HeaderValidity::Sound(header) => match self.follows(&header) {
                Finding::Intact => header,
                finding => return Ok(ChainStep::End(finding)),
            },
            HeaderValidity::Stale(header) if mutant::active(Mutant::StaleFrameAccepted) => header,
            HeaderValidity::Stale(_) => return Ok(ChainStep::End(Finding::StaleSegment)),
            HeaderValidity::Bad(finding) => return Ok(ChainStep::End(finding)),
            HeaderValidity::Newer(found) => return Err(newer(position, found)),
        };
        if !self.payload_matches(&header)? {
            return Ok(ChainStep::End(Finding::TornPayload));
        }
        self.cursor = ChainCursor {
            position: header.next(&self.ring, position),
            chain: frame::stored_checksum(&self.bytes),
            incarnation: header.incarnation,
        };
        Ok(ChainStep::Frame { position, header })
    }

    /// Checks that a valid frame chains to the previous one.
    fn follows(&self, header: &Header) -> Finding {
        if mutant::active(Mutant::FrameChainIgnored) {
            return Finding::Intact;
        }
        let ChainCursor { chain, incarnation, .. } = self.cursor;
        match (header.previous == chain, header.continues(incarnation)) {
            (false, _) => Finding::WrongChain,
            (true, false) => Finding::OlderIncarnation,
            (true, true) => Finding::Intact,
        }
    }

    fn payload_matches(&mut self, header: &Header) -> Result<bool, RecoverError> {
        for (payload_at, entry) in frame::entries(header, self.cursor.position, &self.bytes) {
            if entry.payload_blocks == 0 {
                continue;
            }
            let mut at = payload_at;
            self.reader.pass(at)?;
            for crc in entry.crcs() {
                if block_crc(self.reader.block(at)?) != crc {
                    return Ok(false);
                }
                at = at.plus(BLOCK);
            }
        }
        Ok(true)
    }
}

/// Calls `found` for valid frame headers from `from` onward that claim to belong to the log
/// starting at `start`. The frames need not form a chain, and payloads are not checked.
///
/// The scan covers every block from `from` to the end of the next segment. A later segment is
/// scanned only if it starts with a valid frame, as every segment that the log has reached does. A
/// restart therefore normally reads two segments past the end instead of the whole ring.
pub(crate) fn scan_after_end(
    disk: &mut dyn Disk,
    pool: &BufPool,
    ring: Ring,
    start: &RecoveryStart,
    from: Position,
    mut found: impl FnMut(Position, &Header, &[u8]),
) -> Result<(), RecoverError> {
    let limit = ring.limit(start.position);
    let near = ring.config.next_segment(ring.config.next_segment(from));
    let mut segment = from;
    while segment < limit {
        let end = ring.config.next_segment(segment).min(limit);
        let reached = segment < near || has_valid_header_at(disk, pool, ring, segment)?;
        if reached {
            scan_segment(disk, pool, ring, segment, end, &mut found)?;
        }
        segment = end;
    }
    Ok(())
}

/// Whether a valid frame header starts at `position`.
fn has_valid_header_at(
    disk: &mut dyn Disk,
    pool: &BufPool,
    ring: Ring,
    position: Position,
) -> Result<bool, RecoverError> {
    // The first block usually suffices to rule out a segment that the log has not reached.
    let first = position.plus(BLOCK);
    if frame::claimed_header_bytes(
        RingReader::new(disk, pool, ring, position, first).block(position)?,
    )
    .is_err()
    {
        return Ok(false);
    }
    let end = position.plus(frame::HEADER_BYTES_MAX as u64);
    let mut reader = RingReader::new(disk, pool, ring, position, end);
    let judgement = read_header(&mut reader, &ring, position, &mut Vec::new())?;
    Ok(matches!(judgement, HeaderValidity::Sound(_) | HeaderValidity::Newer(_)))
}

/// Checks every block from `from` to `end` for the start of a valid frame.
fn scan_segment(
    disk: &mut dyn Disk,
    pool: &BufPool,
    ring: Ring,
    from: Position,
    end: Position,
    found: &mut impl FnMut(Position, &Header, &[u8]),
) -> Result<(), RecoverError> {
    let mut reader = RingReader::new(disk, pool, ring, from, end);
    let mut bytes = Vec::new();
    let mut position = from;
    while position < end {
        reader.pass(position)?;
        position = match read_header(&mut reader, &ring, position, &mut bytes)? {
            HeaderValidity::Sound(header) => {
                found(position, &header, &bytes);
                position.plus(u64::from(header.header_bytes))
            }
            HeaderValidity::Newer(version) => return Err(newer(position, version)),
            // An invalid header's length cannot be trusted, so advance by only one block.
            HeaderValidity::Stale(_) | HeaderValidity::Bad(_) => position.plus(BLOCK),
        };
    }
    Ok(())
}

/// Reads the header blocks at `position` into `bytes` and validates them.
fn read_header(
    reader: &mut RingReader<'_>,
    ring: &Ring,
    position: Position,
    bytes: &mut Vec<u8>,
) -> Result<HeaderValidity, RecoverError> {
    let first = reader.block(position)?;
    let len = match frame::claimed_header_bytes(first) {
        Ok(len) => len,
        Err(finding) => return Ok(HeaderValidity::Bad(finding)),
    };
    if len as u64 > ring.config.next_segment(position).since(position) {
        return Ok(HeaderValidity::Bad(Finding::BadChecksum));
    }
    bytes.clear();
    bytes.extend_from_slice(first);
    let mut at = position;
    while bytes.len() < len {
        at = at.plus(BLOCK_BYTES as u64);
        bytes.extend_from_slice(reader.block(at)?);
    }
    Ok(frame::validate_header(ring, position, bytes))
}

fn newer(position: Position, found: u32) -> RecoverError {
    RecoverError::NewerFormat { position, found, supported: frame::VERSION }
}
