//! The frames of encrypted volumes.

use super::*;
use crate::{BLOCK_AUTH_BYTES, BLOCK_AUTHS_MAX, BlockAuth, BlockAuths, ReadSegments};

/// Builds authentication metadata from one fill byte per block. Zero produces a hole.
fn auths(fills: &[u8]) -> BlockAuths {
    fills.iter().map(|fill| BlockAuth([*fill; BLOCK_AUTH_BYTES])).collect()
}

fn read_done(data: Vec<Buf>, auths: BlockAuths) -> Frame {
    let result = Ok(ReadSegments { data: data.into(), auth: auths });
    Frame::FromReplica(FromReplica::ReadDone { tag: StreamTag(40), result })
}

pub(super) fn samples(fence: Fence) -> Vec<Frame> {
    let (epoch, at, data) = (Epoch::new(3), Lsn::new(99), blocks(1, 2));
    let crcs = crcs(&data).with_auth(auths(&[1, 2]));
    let two = BlockRange::new(BlockNo::new(5), 2);
    let op = RecordOp::Write { range: two, data: data.clone(), crcs: crcs.clone() };
    let slot = |mask, crcs, data: Vec<Buf>| SlotCopy {
        slot: SlotNo::new(u64::from(mask)),
        kept: 0,
        lsn: at,
        mask,
        crcs,
        data: data.into(),
    };
    let slots = vec![slot(0, BlockCrcs::new(), Vec::new()), slot(0x8001, crcs, vec![data.clone()])];
    vec![
        Frame::ToReplica(ToReplica::Fence(Fence { encrypted: true, ..fence }, StreamSession(5))),
        Frame::ToReplica(ToReplica::ReadAuth { tag: StreamTag(40), epoch, at, range: range() }),
        append(vec![Record { lsn: Lsn::new(7), epoch, op }]),
        read_done(vec![Buf::zeroes(BLOCK_BYTES), data], auths(&[0, 1, 2])),
        read_done(Vec::new(), auths(&[3, 0, 0, 4])),
        Frame::Answer(CatchUpResponse::Slots { slots, next: None, applied: at }),
    ]
}

#[test]
fn the_longest_answer_fits_a_frame() {
    let data = vec![blocks(1, 1); (32 << 20) / BLOCK_BYTES + 2];
    let frame = read_done(data, auths(&[1; BLOCK_AUTHS_MAX]));
    assert_eq!(SendQueue::default().push(&frame), Ok(()));
}

#[test]
fn runs_of_auth_metadata_must_match_their_count() {
    let take = |words: &[u16]| {
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        BlockAuths::take_runs(&mut crate::body::BodyReader::new(&bytes))
    };
    assert_eq!(take(&[3, 0x8003]), Ok(auths(&[0; 3])));
    for words in [&[0][..], &[0x7fff, 0xffff], &[3, 0x8004], &[3, 0x8002], &[3, 0], &[1, 1, 7]] {
        assert!(take(words).is_err(), "{words:x?}");
    }
}
