//! Catch-up from end to end: one real disk store pulls from another, through both servers.

mod passes;

use super::rig::{
    A, B, BLOCKS, Engine, HERE, TestNode, VOLUME, catch_up, fence, range, replica, write,
};
use crate::catchup::{CONNECT_MS, PAUSE_MS, SOURCE_PASSES_MAX};
use crate::server::ServerOutput::{Connect, Hangup, Send};
use crate::server::pulls::PULLS_PER_DISK;
use crate::server::{ConnId, PullId, ServerOutput};
use holdfast_testkit::assert_matches;
use holdfast_testkit::disk::Fail;
use holdfast_types::{BLOCK_BYTES, Lsn, NodeId, SLOT_BLOCKS, StripeId};
use holdfast_wire::FromReplica::{CaughtUp, Promised};
use holdfast_wire::peer::PROTOCOL_VERSION;
use holdfast_wire::{
    Fence, FromReplica, RecordOp, Refusal, StreamSession, ToReplica,
    catchup::{CatchUpError, CatchUpSource},
};

/// An up-to-date replica and a lagging one, both of which have promised epoch 5.
struct Pair {
    source: TestNode,
    sink: TestNode,
    ahead: Engine,
    /// The nodes that the sink has tried to connect to. Only `COMPLETE` is reachable.
    tried: Vec<NodeId>,
    /// The protocol version that the sink announces.
    protocol: u16,
}

const COMPLETE: NodeId = NodeId::from_u128(200);

impl Pair {
    fn new() -> Self {
        let (mut source, mut sink) = (TestNode::new(), TestNode::new());
        let ahead = source.attach(1, 5, A);
        let _ = sink.attach(1, 5, A);
        let _ = (source.outputs(), sink.outputs());
        Self { source, sink, ahead, tried: Vec::new(), protocol: PROTOCOL_VERSION }
    }

    /// Returns a pair whose source has applied 50 records.
    fn applied() -> Self {
        let mut pair = Self::new();
        pair.write((0..50).map(|i| write(i * 70, 8, i as u8 + 1)).collect());
        pair.apply();
        pair
    }

    fn write(&mut self, ops: Vec<RecordOp>) {
        self.ahead.commit(&mut self.source, ops);
        let _ = self.source.outputs();
    }

    /// Applies the source's whole log.
    fn apply(&mut self) {
        self.source.disk_store.drain();
        let _ = self.source.outputs();
    }

    fn catch_up(&mut self, nodes: &[NodeId]) {
        self.sink.send(1, ToReplica::CatchUp(catch_up(1, 5, self.ahead.last, nodes)));
    }

    /// Relays messages between sink and source until the sink is idle, and returns its other
    /// outputs. `on_request` runs before each request reaches the source.
    fn run(&mut self, mut on_request: impl FnMut(&mut TestNode, &mut Engine)) -> Vec<ServerOutput> {
        let mut outputs = Vec::new();
        for _ in 0..1000 {
            let out = self.sink.replies();
            if out.is_empty() {
                return outputs;
            }
            outputs.extend(self.relay(out, &mut on_request));
        }
        panic!("the exchange never ends; {outputs:?}");
    }

    /// Delivers the sink's requests in `out` to the source and the replies to the sink. Returns the
    /// remaining outputs.
    fn relay(
        &mut self,
        out: Vec<ServerOutput>,
        on_request: &mut impl FnMut(&mut TestNode, &mut Engine),
    ) -> Vec<ServerOutput> {
        let mut outputs = Vec::new();
        for out in out {
            let Self { source, sink, .. } = self;
            match out {
                Connect { pull, source: CatchUpSource { node, replica }, stripe, disk } => {
                    assert_eq!(disk, sink.disk_store.disk_id());
                    self.tried.push(node);
                    let conn = ConnId(1000 + pull.0);
                    let TestNode { server, disk_store: store, .. } = source;
                    let open =
                        server.open_source(conn, stripe, replica, HERE, self.protocol, store);
                    if node == COMPLETE && open.is_ok() {
                        sink.server.source_up(pull, &mut sink.disk_store, sink.now_ms);
                    } else {
                        let cause = "unreachable".to_owned();
                        sink.server.source_down(pull, cause, &mut sink.disk_store, sink.now_ms);
                    }
                }
                ServerOutput::Ask(pull, question) => {
                    on_request(source, &mut self.ahead);
                    let (conn, now_ms) = (ConnId(1000 + pull.0), source.now_ms);
                    source.server.question(conn, question, &mut source.disk_store, now_ms);
                }
                Hangup(pull) => source.close(1000 + pull.0),
                // Drop acknowledgements, which only repeat the result of the catch-up.
                Send(_, FromReplica::Ack(_)) => {}
                out => outputs.push(out),
            }
        }
        for out in self.source.outputs() {
            if let ServerOutput::Answer(ConnId(conn), answer) = out {
                let Self { sink, .. } = self;
                let now_ms = sink.now_ms;
                sink.server.answer(PullId(conn - 1000), answer, &mut sink.disk_store, now_ms);
            }
        }
        outputs
    }

    fn expect_caught_up(&mut self) {
        let all = range(0, BLOCKS);
        assert_eq!(self.source.contents(all), self.sink.contents(all));
        assert!(self.sink.server.pulls().is_empty());
    }
}

fn caught_up(outputs: &[ServerOutput]) -> u64 {
    match outputs {
        [Send(ConnId(1), CaughtUp(StreamSession(1), Ok(last)))] => last.get(),
        other => panic!("{other:?}"),
    }
}

fn quiet(_: &mut TestNode, _: &mut Engine) {}

#[test]
fn records_are_fetched_as_long_as_the_source_has_them() {
    let mut pair = Pair::new();
    pair.write((0..40).map(|i| write(i * 3, 1, i as u8 + 1)).collect());
    pair.catch_up(&[COMPLETE]);
    assert_eq!(caught_up(&pair.run(quiet)), 40);
    let report = pair.sink.disk_store.volume_report(VOLUME).unwrap();
    assert_eq!((report.last_lsn.get(), report.fetched_lsn), (40, Lsn::ZERO));
    pair.expect_caught_up();
    // A second catch-up has nothing to fetch.
    pair.catch_up(&[COMPLETE]);
    assert_eq!(caught_up(&pair.run(quiet)), 40);
}

#[test]
fn an_engine_gets_new_credits_after_a_catch_up() {
    let mut pair = Pair::new();
    pair.write((0..40).map(|i| write(i * 3, 1, i as u8 + 1)).collect());
    // The credits sent with the promise predate the catch-up, so the engine deducts all fetched
    // records from them. Without an update, it could run out and never send a record again.
    pair.catch_up(&[COMPLETE]);
    let mut outputs = Vec::new();
    loop {
        let out = pair.sink.outputs();
        if out.is_empty() {
            break;
        }
        outputs.extend(pair.relay(out, &mut quiet));
    }
    let [.., Send(_, level), Send(_, credits)] = outputs.as_slice() else { panic!("{outputs:?}") };
    assert_matches!(level, CaughtUp(_, Ok(last)) if last.get() == 40);
    let all = pair.sink.disk_store.credits_of(VOLUME).wal_bytes;
    assert_matches!(
        credits,
        FromReplica::Credits { as_of, wal_bytes, .. } if as_of.get() == 40 && *wal_bytes == all
    );
}

#[test]
fn slots_are_fetched_where_the_log_does_not_reach_back() {
    let mut pair = Pair::applied();
    pair.write(vec![RecordOp::Discard { range: range(70, 32) }, write(71, 1, 200)]);
    pair.catch_up(&[COMPLETE]);
    assert_eq!(caught_up(&pair.run(quiet)), 52);
    pair.expect_caught_up();
    // The engine's stream continues directly after the fetched records.
    let mut engine = Engine { conn: 1, session: 1, ..pair.ahead };
    engine.commit(&mut pair.sink, vec![write(5, 1, 99)]);
    assert_eq!(pair.sink.contents(range(5, 1)), [99]);
    // The data survives a restart.
    let mut sink = pair.sink.restart();
    assert_eq!(sink.disk_store.volume_report(VOLUME).unwrap().last_lsn, Lsn::new(53));
    assert_eq!(sink.contents(range(140, 2)), [3, 3]);
}

#[test]
fn sources_are_tried_in_order_and_then_again() {
    let (lost, gone) = (NodeId::from_u128(201), NodeId::from_u128(202));
    let mut pair = Pair::new();
    pair.write(vec![write(0, 1, 1)]);
    pair.catch_up(&[lost, gone, COMPLETE]);
    assert_eq!(caught_up(&pair.run(quiet)), 1);
    assert_eq!(pair.tried, [lost, gone, COMPLETE]);
    pair.expect_caught_up();
    pair.tried.clear();
    pair.write(vec![write(1, 1, 1)]);
    pair.catch_up(&[lost, gone]);
    let mut outputs = pair.run(quiet);
    for round in 1..SOURCE_PASSES_MAX {
        assert!(outputs.is_empty() && pair.tried.len() == 2 * round as usize, "{outputs:?}");
        pair.sink.tick(PAUSE_MS - 1);
        assert!(pair.sink.replies().is_empty(), "the retry waits for its delay");
        pair.sink.tick(1);
        outputs = pair.run(quiet);
    }
    let cause = "unreachable".to_owned();
    let expected = Err(CatchUpError::NoSource(cause));
    assert_matches!(outputs.as_slice(), [Send(_, CaughtUp(_, result))] if *result == expected);
    pair.catch_up(&[]);
    let outputs = pair.run(quiet);
    assert_matches!(outputs.as_slice(), [Send(_, CaughtUp(_, Err(CatchUpError::NoSource(_))))]);
}

/// The connection that the sink has asked for.
fn connecting(rig: &mut TestNode) -> PullId {
    match rig.replies().as_slice() {
        [Connect { pull, .. }] => *pull,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_superseded_catch_up_is_aborted_without_a_result() {
    // A second catch-up request aborts the first.
    let mut pair = Pair::new();
    pair.catch_up(&[COMPLETE]);
    let first = connecting(&mut pair.sink);
    pair.catch_up(&[COMPLETE]);
    let out = pair.sink.replies();
    let [Hangup(hung), Connect { pull: second, .. }] = out.as_slice() else { panic!("{out:?}") };
    assert_eq!(*hung, first);
    // The aborted catch-up's connection is ignored.
    let Pair { sink, .. } = &mut pair;
    sink.server.source_up(first, &mut sink.disk_store, sink.now_ms);
    assert!(sink.replies().is_empty());
    // A newer session of the same engine aborts the catch-up.
    sink.send(1, ToReplica::Fence(fence(5, A), StreamSession(2)));
    let out = sink.replies();
    assert_matches!(out.as_slice(), [Hangup(hung), Send(_, Promised(Ok(_)))] if hung == second);
    let catch_up = |session, epoch| ToReplica::CatchUp(catch_up(session, epoch, 0, &[COMPLETE]));
    // A newer engine aborts it too. That engine's own catch-up survives when the old stream closes.
    sink.send(1, catch_up(2, 5));
    let third = connecting(sink);
    let _ = sink.attach(2, 6, B);
    sink.send(2, catch_up(1, 6));
    let _ = connecting(sink);
    sink.close(1);
    assert_eq!(sink.server.pulls().len(), 1, "{third:?} ended with its stream");
    // Closing the requesting stream aborts the catch-up.
    sink.close(2);
    assert!(matches!(sink.replies().as_slice(), [Hangup(_)]));
    // A fence by the local engine aborts the catch-up.
    let _ = sink.attach(3, 7, B);
    sink.send(3, catch_up(1, 7));
    let _ = connecting(sink);
    let now_ms = sink.now_ms;
    sink.server.local_fence(&fence(8, HERE), &mut sink.disk_store, now_ms);
    assert!(sink.replies().iter().any(|out| matches!(out, Hangup(_))));
    assert!(sink.server.pulls().is_empty());
}

#[test]
fn a_catch_up_ignores_disk_store_replies_to_its_predecessor() {
    let mut pair = Pair::applied();
    pair.catch_up(&[COMPLETE]);
    let Pair { source, sink, .. } = &mut pair;
    let (pull, now_ms) = (connecting(sink), sink.now_ms);
    sink.server.source_up(pull, &mut sink.disk_store, now_ms);
    let Some(ServerOutput::Ask(_, question)) = sink.outputs_now().pop() else {
        panic!("the sink sent no request")
    };
    let conn = ConnId(1);
    source.close(1);
    source.open_source(conn, HERE);
    source.server.question(conn, question, &mut source.disk_store, now_ms);
    let Some(ServerOutput::Answer(_, answer)) = source.outputs().pop() else {
        panic!("the source sent no reply")
    };
    sink.server.answer(pull, answer, &mut sink.disk_store, now_ms);
    // Replace the catch-up while its disk store call is outstanding.
    pair.catch_up(&[COMPLETE]);
    assert_eq!(caught_up(&pair.run(quiet)), 50);
    pair.expect_caught_up();
}

#[test]
fn the_local_engine_can_order_a_catch_up() {
    let mut pair = Pair::new();
    pair.write(vec![write(0, 1, 1), write(30, 40, 2)]);
    pair.apply();
    let Pair { sink, ahead, .. } = &mut pair;
    let (tag, now_ms) = (sink.tag(), sink.now_ms);
    sink.server.local_fence(&fence(6, HERE), &mut sink.disk_store, now_ms);
    sink.disk_store.fence(tag, &fence(6, HERE));
    let _ = sink.outputs();
    let catch_up = catch_up(4, 6, ahead.last, &[COMPLETE]);
    sink.server.local_catch_up(VOLUME, catch_up, &mut sink.disk_store, now_ms);
    let outputs = pair.run(quiet);
    let session = StreamSession(4);
    assert_matches!(
        outputs.as_slice(),
        [ServerOutput::CaughtUp { stripe: VOLUME, session: s, result: Ok(last), .. }]
            if *s == session && last.get() == 2
    );
    pair.expect_caught_up();
}

#[test]
fn a_failed_disk_ends_a_pull() {
    let mut pair = Pair::applied();
    pair.catch_up(&[COMPLETE]);
    pair.sink.disk.fail = Some(Fail::AllButReads);
    let outputs = pair.run(quiet);
    let failed = Err(CatchUpError::Refused(Refusal::DiskFailed));
    assert!(
        matches!(outputs.first(), Some(Send(_, CaughtUp(_, result))) if *result == failed),
        "{outputs:?}"
    );
    assert!(pair.sink.server.pulls().is_empty());
}

#[test]
fn a_catch_up_retries_after_its_source_fails_during_a_pass() {
    let mut pair = Pair::applied();
    for questions in 1..6 {
        pair.catch_up(&[COMPLETE, COMPLETE]);
        let mut asked = 0;
        // The source closes all its connections before it replies.
        let outputs = pair.run(|source, _| {
            asked += 1;
            if asked == questions {
                let now_ms = source.now_ms;
                source.server.close_all(&mut source.disk_store, now_ms, "gone", |_| true);
            }
        });
        // The sink notices only through its request timeout.
        let mut all = outputs;
        if all.is_empty() {
            pair.sink.tick(crate::catchup::REQUEST_TIMEOUT_MS);
            all = pair.run(quiet);
        }
        assert_eq!(caught_up(&all), 50, "after {questions} requests");
        pair.source.connect(5000 + questions, A);
    }
    pair.expect_caught_up();
}

#[test]
fn catch_ups_beyond_the_per_disk_limit_are_queued() {
    let mut rig = TestNode::new();
    let count = PULLS_PER_DISK as u64 + 3;
    for number in 0..count {
        let stripe = StripeId::from_u128(50 + u128::from(number));
        rig.create(stripe);
        let conn = ConnId(number);
        rig.server.open_stream(conn, stripe, replica(stripe), A, &rig.disk_store).unwrap();
        let fence = Fence { stripe, ..fence(5, A) };
        rig.send(number, ToReplica::Fence(fence, StreamSession(1)));
        let _ = rig.replies();
        rig.send(number, ToReplica::CatchUp(catch_up(1, 5, 0, &[COMPLETE])));
        let connects = rig.replies().len();
        assert_eq!(connects, usize::from(number < PULLS_PER_DISK as u64));
    }
    let waiting = rig.server.pulls().iter().filter(|pull| pull.state == "waiting").count();
    assert_eq!(waiting, 3);
    rig.close(1);
    let out = rig.replies();
    let expected = StripeId::from_u128(50 + PULLS_PER_DISK as u128);
    assert_matches!(out.as_slice(), [Hangup(_), Connect { stripe, .. }] if *stripe == expected);
    // Catch-ups with unreachable sources eventually fail, which lets the waiting ones start.
    for _ in 0..SOURCE_PASSES_MAX {
        rig.tick(CONNECT_MS);
        rig.tick(PAUSE_MS);
    }
    let out = rig.replies();
    let ended = out.iter().filter(|out| matches!(out, Send(_, CaughtUp(..))));
    assert_eq!(ended.count(), PULLS_PER_DISK);
    assert_eq!(rig.server.pulls().len(), 2);
}

#[test]
fn little_memory_allows_two_catch_ups_at_a_time() {
    let mut rig = TestNode::new();
    rig.server.limit_catch_ups(1 << 20);
    for number in 0..3_u64 {
        let stripe = StripeId::from_u128(50 + u128::from(number));
        rig.create(stripe);
        let conn = ConnId(number);
        rig.server.open_stream(conn, stripe, replica(stripe), A, &rig.disk_store).unwrap();
        rig.send(number, ToReplica::Fence(Fence { stripe, ..fence(5, A) }, StreamSession(1)));
        let _ = rig.replies();
        rig.send(number, ToReplica::CatchUp(catch_up(1, 5, 0, &[COMPLETE])));
        assert_eq!(rig.replies().len(), usize::from(number < 2));
    }
}
