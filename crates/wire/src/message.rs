//! Encodes and decodes the body of each frame kind. Messages on the hot path (appends,
//! acknowledgements, commits, reads, reservations, credits) and those with payload have a fixed
//! layout, whose encoding and decoding need no allocation of their own. All others use serde.
//!
//! ```text
//! Append     volume 16 │ history 16 │ epoch │ generation │ session │ prev epoch │ prev LSN │ commit │ records
//! Commit     LSN
//! Read       tag │ epoch │ at │ start │ blocks            Status, Stamps: the same
//! Reserve    tag │ start │ blocks                         Unreserve: the same
//! Release    epoch
//! Ack        volume 16 │ epoch │ session │ durable LSN
//! Reserved   tag │ granted u8
//! Credits    as of │ slots │ WAL bytes
//! ReadDone   tag │ 0 u8 │ pieces u32 │ per piece: blocks u16 (bit 15: a hole, no payload) │ CRC-32 of each block
//!            tag │ 1 u8 │ the failure (serde)
//!            tag │ 2 u8 │ blocks u16 │ per run: blocks u16 (bit 15: holes)
//!                │ BlockAuth of each block │ pieces, as above
//! Slots      applied │ more u8 │ next slot │ count u32 │ per slot: number │ LSN │ mask u16 │ CRC-32 of each block
//!            with bit 1 of "more" set, each slot ends with the BlockAuth of each block
//!            with bit 2 set, each mask is followed by the mask of the kept blocks, u16
//! Records    LSN before the first │ its epoch │ commit │ records
//! ```
//!
//! Numbers without a width are u64.

use crate::{
    Ack, Append, BlockAuths, BlockCrcs, ClientLoad, DiskShare, Fence, FromReplica, ReadSegments,
    Record, StreamSession, StreamTag, ToReplica,
    body::{BLOCKS_MAX, BodyError, BodyReader, BodyWriter as _},
    catchup::{CatchUpResponse, SlotCopy, SourceState},
    frame::{Frame, Kind},
    payload::{PIECE_BLOCKS_MAX, PayloadReceiver},
    records,
    snapshot::{Revert, SourceMaps},
};
use holdfast_io::Buf;
use holdfast_types::{
    BLOCK_BYTES, Generation, Lsn, RECORD_BYTES_MAX, SLOT_BLOCKS, SlotNo, block_crc, codec,
};
use serde::{Serialize, de::DeserializeOwned};
use smallvec::SmallVec;

/// Marks a piece that has no payload and reads as zeroes.
const HOLE: u16 = 1 << 15;
/// A flag that is combined with a boolean byte if the body has authentication metadata.
const HAS_AUTH: u8 = 2;
/// Added to the flags of a list of slots if each has a mask of kept blocks.
const HAS_KEPT: u8 = 4;
/// The minimum encoded size of a slot.
const SLOT_BYTES_MIN: usize = 18;
/// The memory limit for a decoded serde value. A list of extents takes eight times its encoded
/// size.
const DECODED_MAX: usize = 16 << 20;

/// Appends the body of `frame` to `into`, and passes each payload buffer to `payload`.
pub(crate) fn put(frame: &Frame, into: &mut Vec<u8>, mut payload: impl FnMut(&Buf)) {
    match frame {
        Frame::Hello(hello) => serde(hello, into),
        Frame::Welcome(welcome) => serde(welcome, into),
        Frame::Meta(bytes) => into.bytes(bytes),
        Frame::Renew(renew) => serde(renew, into),
        Frame::Grant(grant) => serde(grant, into),
        Frame::ToReplica(message) => put_to_replica(message, into, payload),
        Frame::FromReplica(message) => put_from_replica(message, into, payload),
        Frame::Question(question) => serde(question, into),
        Frame::Answer(CatchUpResponse::Opened(opened)) if opened.maps.is_empty() => {
            serde(opened, into)
        }
        Frame::Answer(CatchUpResponse::Opened(opened)) if opened.maps.reverts.is_empty() => {
            serde(&(opened, &*opened.maps), into)
        }
        Frame::Answer(CatchUpResponse::Opened(opened)) => {
            serde(&(opened, &*opened.maps, &opened.maps.reverts), into)
        }
        Frame::Answer(CatchUpResponse::Failed(why)) => serde(why, into),
        Frame::Answer(CatchUpResponse::Slots { slots, next, applied }) => {
            into.number(applied.get());
            let has_auth = slots.iter().any(|copy| !copy.crcs.auth().is_empty());
            let partial = slots.iter().any(|copy| copy.kept != 0);
            let flags = u8::from(next.is_some()) | if has_auth { HAS_AUTH } else { 0 };
            into.push(flags | if partial { HAS_KEPT } else { 0 });
            into.number(next.map_or(0, SlotNo::get));
            into.bytes(&(slots.len() as u32).to_le_bytes());
            for copy in slots {
                into.number(copy.slot.get());
                into.number(copy.lsn.get());
                into.bytes(&copy.mask.to_le_bytes());
                if partial {
                    into.bytes(&copy.kept.to_le_bytes());
                }
                assert_eq!(
                    copy.crcs.len() as u32,
                    copy.mask.count_ones(),
                    "a slot's checksums must match its mask"
                );
                copy.crcs.iter().for_each(|crc| into.bytes(&crc.to_le_bytes()));
                assert!(
                    copy.crcs.suit(has_auth),
                    "a slot's authentication metadata must suit the volume"
                );
                copy.crcs.auth().put(into);
                let bytes: usize = copy.data.iter().map(|piece| piece.len()).sum();
                assert_eq!(
                    bytes,
                    copy.crcs.len() * BLOCK_BYTES,
                    "a slot's data must match its blocks"
                );
                copy.data.iter().for_each(&mut payload);
            }
        }
        Frame::Answer(CatchUpResponse::Records { records, prev_epoch, commit }) => {
            let prev = records.first().and_then(|record| record.lsn.prev());
            into.number(prev.unwrap_or(Lsn::ZERO).get());
            into.number(prev_epoch.get());
            into.number(commit.get());
            records::put(records, into);
            records::data(records).for_each(payload);
        }
    }
}

fn put_to_replica(message: &ToReplica, into: &mut Vec<u8>, payload: impl FnMut(&Buf)) {
    match message {
        ToReplica::Fence(fence, session) => serde(&(fence, session), into),
        ToReplica::Truncate(truncate) => serde(truncate, into),
        ToReplica::Append(append) => {
            into.bytes(&append.stripe.to_bytes());
            into.bytes(&append.history.to_bytes());
            into.number(append.epoch.get());
            into.number(append.generation.get());
            into.number(append.session.0);
            into.number(append.prev_epoch.get());
            into.number(append.prev_lsn.get());
            into.number(append.commit_lsn.get());
            records::put(&append.records, into);
            records::data(&append.records).for_each(payload);
        }
        ToReplica::Commit(lsn) => into.number(lsn.get()),
        ToReplica::Read { tag, epoch, at, range }
        | ToReplica::ReadAuth { tag, epoch, at, range }
        | ToReplica::Status { tag, epoch, at, range } => {
            into.number(tag.0);
            into.number(epoch.get());
            into.number(at.get());
            into.range(*range);
        }
        ToReplica::Reserve { tag, range } | ToReplica::Unreserve { tag, range } => {
            into.number(tag.0);
            into.range(*range);
        }
        ToReplica::CatchUp(catch_up) => serde(catch_up, into),
        ToReplica::Release(epoch) => into.number(epoch.get()),
        ToReplica::Load(load) => serde(load, into),
    }
}

fn put_from_replica(message: &FromReplica, into: &mut Vec<u8>, payload: impl FnMut(&Buf)) {
    match message {
        FromReplica::Promised(result) => serde(result, into),
        FromReplica::Truncated(result) => serde(result, into),
        FromReplica::Ack(ack) => {
            into.bytes(&ack.stripe.to_bytes());
            into.number(ack.epoch.get());
            into.number(ack.session.0);
            into.number(ack.durable_lsn.get());
        }
        FromReplica::Refused(session, refusal) => serde(&(session, refusal), into),
        FromReplica::ReadDone { tag, result: Ok(segments) } => {
            into.number(tag.0);
            if segments.auth.is_empty() {
                into.push(0);
            } else {
                into.push(HAS_AUTH);
                segments.auth.put_runs(into);
            }
            put_segments(segments, into, payload);
        }
        FromReplica::ReadDone { tag, result: Err(failure) } => {
            into.number(tag.0);
            into.push(1);
            serde(failure, into);
        }
        FromReplica::StatusDone { tag, result } => serde(&(tag, result), into),
        FromReplica::Reserved { tag, granted } => {
            into.number(tag.0);
            into.push(u8::from(*granted));
        }
        FromReplica::Credits { as_of, slots, wal_bytes } => {
            into.number(as_of.get());
            into.number(*slots);
            into.number(*wal_bytes);
        }
        FromReplica::CaughtUp(session, result) => serde(&(session, result), into),
        FromReplica::Share(share) => match share.drive {
            Some(drive) => serde(&(share, drive), into),
            None => serde(share, into),
        },
    }
}

/// Encodes the data of a read reply. The checksums are computed here, because the replica has
/// already verified the data, and its stored checksums are bound to block addresses.
fn put_segments(segments: &[Buf], into: &mut Vec<u8>, mut payload: impl FnMut(&Buf)) {
    const PIECE_BYTES: usize = PIECE_BLOCKS_MAX * BLOCK_BYTES;
    let zeroes = Buf::zeroes(RECORD_BYTES_MAX);
    let holes = zeroes.as_ptr_range();
    let pieces: usize = segments.iter().map(|segment| segment.len().div_ceil(PIECE_BYTES)).sum();
    into.bytes(&(pieces as u32).to_le_bytes());
    for segment in segments {
        assert!(segment.len().is_multiple_of(BLOCK_BYTES), "a read returns whole blocks");
        let hole = holes.contains(&segment.as_ptr());
        for piece in segment.chunks(PIECE_BYTES) {
            let blocks = (piece.len() / BLOCK_BYTES) as u16;
            into.bytes(&(blocks | if hole { HOLE } else { 0 }).to_le_bytes());
            if !hole {
                let crcs = piece.chunks_exact(BLOCK_BYTES).map(block_crc);
                crcs.for_each(|crc| into.bytes(&crc.to_le_bytes()));
            }
        }
        if !hole && !segment.is_empty() {
            payload(segment);
        }
    }
}

fn serde<T: Serialize>(value: &T, into: &mut Vec<u8>) {
    codec::encode_into(value, into);
}

fn value<T: DeserializeOwned>(body: &[u8]) -> Result<T, BodyError> {
    codec::decode::<T, DECODED_MAX>(body).map_err(|error| error.to_string())
}

/// Decodes a body, and registers the payload that it announces in `payload`. [`attach_payload`]
/// inserts the payload once it has arrived. `records` is an empty list whose allocation is reused.
pub(crate) fn take(
    kind: Kind,
    body: &[u8],
    payload: &mut PayloadReceiver,
    records: Vec<Record>,
) -> Result<Frame, BodyError> {
    let mut reader = BodyReader::new(body);
    let read = &mut reader;
    let frame = match kind {
        Kind::Hello => return value(body).map(Frame::Hello),
        Kind::Welcome => return value(body).map(Frame::Welcome),
        Kind::Meta => return Ok(Frame::Meta(body.to_vec())),
        Kind::Renew => return value(body).map(Frame::Renew),
        Kind::Grant => return value(body).map(Frame::Grant),
        Kind::Fence | Kind::EncryptedFence => {
            let (fence, session) = value(body)?;
            let fence = Fence { encrypted: kind == Kind::EncryptedFence, ..fence };
            return Ok(Frame::ToReplica(ToReplica::Fence(fence, session)));
        }
        Kind::Truncate => return Ok(Frame::ToReplica(ToReplica::Truncate(value(body)?))),
        Kind::CatchUp => return Ok(Frame::ToReplica(ToReplica::CatchUp(value(body)?))),
        Kind::Load | Kind::LoadForReport => {
            let load = ClientLoad { wants_report: kind == Kind::LoadForReport, ..value(body)? };
            return Ok(Frame::ToReplica(ToReplica::Load(load)));
        }
        Kind::ShareWithReport => {
            let (share, drive) = value(body)?;
            let share = DiskShare { drive: Some(drive), ..share };
            return Ok(Frame::FromReplica(FromReplica::Share(share)));
        }
        Kind::Share => return Ok(Frame::FromReplica(FromReplica::Share(value(body)?))),
        Kind::Promised => return Ok(Frame::FromReplica(FromReplica::Promised(value(body)?))),
        Kind::Truncated => return Ok(Frame::FromReplica(FromReplica::Truncated(value(body)?))),
        Kind::Refused => {
            let (session, refusal) = value(body)?;
            return Ok(Frame::FromReplica(FromReplica::Refused(session, refusal)));
        }
        Kind::StatusDone => {
            let (tag, result) = value(body)?;
            return Ok(Frame::FromReplica(FromReplica::StatusDone { tag, result }));
        }
        Kind::CaughtUp => {
            let (session, result) = value(body)?;
            return Ok(Frame::FromReplica(FromReplica::CaughtUp(session, result)));
        }
        Kind::Question => return value(body).map(Frame::Question),
        Kind::OpenedWithMaps => {
            let (opened, maps): (SourceState, SourceMaps) = value(body)?;
            if maps.is_empty() {
                return Err("an empty list of snapshots".to_owned());
            }
            let opened = SourceState { maps: maps.into(), ..opened };
            return Ok(Frame::Answer(CatchUpResponse::Opened(opened)));
        }
        Kind::OpenedWithReverts => {
            let (opened, maps, reverts): (SourceState, SourceMaps, Vec<Revert>) = value(body)?;
            if reverts.is_empty() {
                return Err("an empty list of reverts".to_owned());
            }
            let opened = SourceState { maps: SourceMaps { reverts, ..maps }.into(), ..opened };
            return Ok(Frame::Answer(CatchUpResponse::Opened(opened)));
        }
        Kind::Opened => return Ok(Frame::Answer(CatchUpResponse::Opened(value(body)?))),
        Kind::Failed => return Ok(Frame::Answer(CatchUpResponse::Failed(value(body)?))),
        Kind::Append => {
            let mut append = Append {
                stripe: read.stripe()?,
                history: read.history()?,
                epoch: read.epoch()?,
                generation: Generation::new(read.counter()?),
                session: StreamSession(read.u64()?),
                prev_epoch: read.epoch()?,
                prev_lsn: read.lsn()?,
                records,
                commit_lsn: read.lsn()?,
            };
            records::take(read, append.prev_lsn, &mut append.records, payload)?;
            Frame::ToReplica(ToReplica::Append(append))
        }
        Kind::Commit => Frame::ToReplica(ToReplica::Commit(read.lsn()?)),
        Kind::Read => Frame::ToReplica(ToReplica::Read {
            tag: StreamTag(read.u64()?),
            epoch: read.epoch()?,
            at: read.lsn()?,
            range: read.range()?,
        }),
        Kind::Stamps => Frame::ToReplica(ToReplica::ReadAuth {
            tag: StreamTag(read.u64()?),
            epoch: read.epoch()?,
            at: read.lsn()?,
            range: read.range()?,
        }),
        Kind::Status => Frame::ToReplica(ToReplica::Status {
            tag: StreamTag(read.u64()?),
            epoch: read.epoch()?,
            at: read.lsn()?,
            range: read.range()?,
        }),
        Kind::Reserve => Frame::ToReplica(ToReplica::Reserve {
            tag: StreamTag(read.u64()?),
            range: read.range()?,
        }),
        Kind::Unreserve => Frame::ToReplica(ToReplica::Unreserve {
            tag: StreamTag(read.u64()?),
            range: read.range()?,
        }),
        Kind::Release => Frame::ToReplica(ToReplica::Release(read.epoch()?)),
        Kind::Ack => Frame::FromReplica(FromReplica::Ack(Ack {
            stripe: read.stripe()?,
            epoch: read.epoch()?,
            session: StreamSession(read.u64()?),
            durable_lsn: read.lsn()?,
        })),
        Kind::ReadDone => {
            let tag = StreamTag(read.u64()?);
            match flag_with_auth(read.u8()?)? {
                (false, has_auth) => {
                    let auths =
                        if has_auth { BlockAuths::take_runs(read)? } else { BlockAuths::NONE };
                    let result =
                        Ok(ReadSegments { data: take_segments(read, payload)?, auth: auths });
                    Frame::FromReplica(FromReplica::ReadDone { tag, result })
                }
                (true, true) => {
                    return Err("an error reply with block authentication metadata".to_owned());
                }
                (true, false) => {
                    let result = Err(value(reader.rest())?);
                    return Ok(Frame::FromReplica(FromReplica::ReadDone { tag, result }));
                }
            }
        }
        Kind::Reserved => Frame::FromReplica(FromReplica::Reserved {
            tag: StreamTag(read.u64()?),
            granted: flag(read)?,
        }),
        Kind::Credits => Frame::FromReplica(FromReplica::Credits {
            as_of: read.lsn()?,
            slots: read.u64()?,
            wal_bytes: read.u64()?,
        }),
        Kind::Slots => {
            let applied = read.lsn()?;
            let flags = read.u8()?;
            let (more, has_auth) = flag_with_auth(flags & !HAS_KEPT)?;
            let next = SlotNo::new(read.u64()?);
            let slots = take_slots(read, has_auth, flags & HAS_KEPT != 0, payload)?;
            Frame::Answer(CatchUpResponse::Slots { slots, next: more.then_some(next), applied })
        }
        Kind::Records => {
            let prev = read.lsn()?;
            let (prev_epoch, commit) = (read.epoch()?, read.lsn()?);
            let mut records = records;
            records::take(read, prev, &mut records, payload)?;
            Frame::Answer(CatchUpResponse::Records { records, prev_epoch, commit })
        }
    };
    reader.end()?;
    Ok(frame)
}

fn flag(reader: &mut BodyReader<'_>) -> Result<bool, BodyError> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        other => Err(format!("invalid boolean value {other}")),
    }
}

/// Splits a byte into its boolean value and the `HAS_AUTH` flag.
fn flag_with_auth(flags: u8) -> Result<(bool, bool), BodyError> {
    match flags {
        0..=3 => Ok((flags & 1 != 0, flags & HAS_AUTH != 0)),
        other => Err(format!("invalid boolean value {other}")),
    }
}

fn take_segments(
    reader: &mut BodyReader<'_>,
    payload: &mut PayloadReceiver,
) -> Result<SmallVec<Buf, 2>, BodyError> {
    let mut segments = SmallVec::new();
    for _ in 0..reader.count(2)? {
        let piece = reader.u16()?;
        let blocks = usize::from(piece & !HOLE);
        if !(1..=PIECE_BLOCKS_MAX).contains(&blocks) {
            return Err(format!("a piece of {blocks} blocks"));
        }
        if piece & HOLE != 0 {
            segments.push(Buf::zeroes(blocks * BLOCK_BYTES));
            continue;
        }
        let mut crcs = SmallVec::<u32, PIECE_BLOCKS_MAX>::new();
        for _ in 0..blocks {
            crcs.push(reader.u32()?);
        }
        segments.push(payload.expect(&crcs));
    }
    Ok(segments)
}

fn take_slots(
    reader: &mut BodyReader<'_>,
    has_auth: bool,
    partial: bool,
    payload: &mut PayloadReceiver,
) -> Result<Vec<SlotCopy>, BodyError> {
    let count = reader.count(SLOT_BYTES_MIN)?;
    let mut slots = Vec::with_capacity(count);
    for _ in 0..count {
        let slot = SlotNo::new(reader.u64()?);
        if slot.get() >= BLOCKS_MAX / SLOT_BLOCKS as u64 {
            return Err(format!("slot {slot}"));
        }
        let (lsn, mask) = (reader.lsn()?, reader.u16()?);
        let kept = if partial { reader.u16()? } else { 0 };
        let mut crcs = BlockCrcs::new();
        for _ in 0..mask.count_ones() {
            crcs.push(reader.u32()?);
        }
        if has_auth {
            crcs = crcs.with_auth(BlockAuths::take(reader, mask.count_ones() as usize)?);
        }
        let mut data = SmallVec::new();
        if mask != 0 {
            data.push(payload.expect(&crcs));
        }
        slots.push(SlotCopy { slot, lsn, mask, kept, crcs, data });
    }
    Ok(slots)
}

/// Replaces the placeholders that [`take`] left with the received payload.
pub(crate) fn attach_payload(frame: &mut Frame, payload: &mut PayloadReceiver) {
    match frame {
        Frame::ToReplica(ToReplica::Append(append)) => {
            records::attach_payload(&mut append.records, payload)
        }
        Frame::FromReplica(FromReplica::ReadDone { result: Ok(segments), .. }) => {
            for segment in segments.data.iter_mut().filter(|segment| segment.is_empty()) {
                *segment = payload.next();
            }
        }
        Frame::Answer(CatchUpResponse::Slots { slots, .. }) => {
            slots
                .iter_mut()
                .flat_map(|copy| &mut copy.data)
                .for_each(|data| *data = payload.next());
        }
        Frame::Answer(CatchUpResponse::Records { records, .. }) => {
            records::attach_payload(records, payload)
        }
        _ => {}
    }
}
