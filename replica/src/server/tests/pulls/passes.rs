//! Repeated catch-ups from a source that is being written to.

use super::*;
use crate::CatchUpProgress;
use holdfast_wire::catchup::{CatchUpRequest, CatchUpResponse};

const SLOTS: u64 = 100;
const SLOT: u64 = SLOT_BLOCKS as u64;

impl Pair {
    /// Returns a pair whose sink has fetched `SLOTS` full slots.
    fn filled(protocol: u16) -> Self {
        let mut pair = Self { protocol, ..Self::new() };
        (0..SLOTS).for_each(|slot| pair.write(vec![write(slot * SLOT, SLOT, 1)]));
        pair.apply();
        let seen = pair.pass(quiet);
        let first = seen.iter().find(|it| it.bytes > 0).unwrap();
        assert!(first.expected_bytes >= SLOTS * SLOT * BLOCK_BYTES as u64, "{first:?}");
        pair
    }

    /// Changes one block of every slot on the source, beyond the reach of its log.
    fn scatter(&mut self, fill: u8) {
        self.write((0..SLOTS).map(|slot| write(slot * SLOT + u64::from(fill), 1, fill)).collect());
        self.apply();
    }

    /// Runs one catch-up, and returns the progress that it reported at each step.
    fn pass(
        &mut self,
        mut on_request: impl FnMut(&mut TestNode, &mut Engine),
    ) -> Vec<CatchUpProgress> {
        self.catch_up(&[COMPLETE]);
        let (mut seen, mut outputs) = (Vec::new(), Vec::new());
        while let Some(pull) = self.sink.server.pulls().first() {
            assert!(seen.len() < 50, "the catch-up does not end: {pull:?}");
            seen.push(pull.progress);
            let out = self.sink.replies();
            outputs.extend(self.relay(out, &mut on_request));
        }
        caught_up(&outputs);
        assert!(seen.iter().all(|it| it.bytes == 0 || it.bytes < it.expected_bytes), "{seen:?}");
        seen
    }
}

#[test]
fn later_passes_copy_only_the_changed_blocks_unless_the_sink_is_of_an_earlier_release() {
    for (protocol, blocks) in [(PROTOCOL_VERSION, 1), (5, SLOT)] {
        let mut pair = Pair::filled(protocol);
        for pass in 1..=8 {
            pair.scatter(1 + pass);
            let bytes = pair.pass(quiet).last().unwrap().bytes;
            assert_eq!(bytes / BLOCK_BYTES as u64, SLOTS * (SLOT + u64::from(pass) * blocks));
            pair.expect_caught_up();
        }
    }
}

#[test]
fn a_catch_up_returns_to_the_engine_although_the_source_always_has_more() {
    let mut pair = Pair::filled(PROTOCOL_VERSION);
    pair.scatter(2);
    pair.pass(|source, ahead| {
        ahead.commit(source, vec![write(0, 3, ahead.last as u8)]);
        source.disk_store.drain();
        source.settle();
    });
    pair.pass(quiet);
    pair.expect_caught_up();
}

#[test]
fn a_source_sends_a_sink_of_an_earlier_release_back_to_its_engine() {
    let mut pair = Pair::new();
    pair.write((0..9).map(|block| write(block, 1, 1)).collect());
    let (source, conn) = (&mut pair.source, ConnId(7));
    source.server.open_source(conn, VOLUME, replica(VOLUME), HERE, 5, &source.disk_store).unwrap();
    let mut ask = |request| {
        source.server.question(conn, request, &mut source.disk_store, 0);
        match source.outputs().pop() {
            Some(ServerOutput::Answer(_, CatchUpResponse::Records { records, commit, .. })) => {
                (records.len(), commit.get())
            }
            _ => (usize::MAX, 0),
        }
    };
    ask(CatchUpRequest::Open { above: Lsn::ZERO, settle: Lsn::new(4) });
    assert_eq!(ask(CatchUpRequest::Records { from: Lsn::new(4) }), (6, 9));
    assert_eq!(ask(CatchUpRequest::Records { from: Lsn::new(5) }), (0, 0));
}
