//! Tests of the memory that replies hold.

use super::rig::{A, B, BLOCKS, TestNode, fence, range, replica};
use crate::MemoryShare;
use crate::server::{ConnId, ServerOutput, stream::FencePhase};
use holdfast_types::{Epoch, Lsn, NodeId, StripeId};
use holdfast_wire::{
    Fence, StreamSession, StreamTag, ToReplica, catchup::CatchUpRequest, peer::PROTOCOL_VERSION,
};

const BACKLOG_BYTES: u64 = 4 << 20;

fn stripe(conn: u64) -> StripeId {
    StripeId::from_u128(10 + u128::from(conn))
}

/// A node without memory for replies. Connection `n` is the stream of a volume on `peers[n]`.
fn serving(peers: &[NodeId]) -> TestNode {
    let mut rig = TestNode::new();
    rig.server.limit_replies(MemoryShare::new(0));
    for (conn, peer) in (0..).zip(peers) {
        let stripe = stripe(conn);
        rig.create(stripe);
        rig.server
            .open_stream(ConnId(conn), stripe, replica(stripe), *peer, &rig.disk_store)
            .unwrap();
        rig.send(conn, ToReplica::Fence(Fence { stripe, ..fence(5, *peer) }, StreamSession(1)));
        rig.settle();
        assert!(rig.server.stream(ConnId(conn)).unwrap().is(FencePhase::Promised));
        let _ = rig.outputs();
    }
    rig
}

fn read(rig: &mut TestNode, conn: u64, tag: u64, blocks: u64) {
    let (tag, epoch) = (StreamTag(tag), Epoch::new(5));
    rig.send(conn, ToReplica::Read { tag, epoch, at: Lsn::ZERO, range: range(0, blocks) });
}

fn unsent(rig: &mut TestNode, conn: u64, bytes: u64) {
    rig.server.unsent(ConnId(conn), bytes, &mut rig.disk_store);
}

/// The connections that are sent a reply, in order.
fn answered(rig: &mut TestNode) -> Vec<u64> {
    let conn = |output| match output {
        ServerOutput::Send(conn, _) | ServerOutput::Answer(conn, _) => conn.0,
        other => panic!("{other:?}"),
    };
    rig.replies().into_iter().map(conn).collect()
}

#[test]
fn the_large_reads_of_a_peer_take_turns() {
    let mut rig = serving(&[A; 3]);
    for conn in [0, 0, 1, 2].into_iter().zip(0..) {
        read(&mut rig, conn.0, conn.1, BLOCKS);
    }
    let queued = [0, 1, 2].map(|conn| rig.server.stream(ConnId(conn)).unwrap().reads.len());
    assert_eq!(queued, [1, 1, 1]);
    assert_eq!(answered(&mut rig), [0, 0, 1, 2]);
}

#[test]
fn a_backlog_holds_back_only_the_large_reads_of_its_own_peer() {
    let mut rig = serving(&[A, A, A, B]);
    unsent(&mut rig, 0, BACKLOG_BYTES);
    for (conn, blocks) in [(0, 1), (1, BLOCKS), (2, 1), (3, BLOCKS)] {
        read(&mut rig, conn, 0, blocks);
    }
    assert_eq!(answered(&mut rig), [2, 3]);
    unsent(&mut rig, 0, 0);
    assert_eq!(answered(&mut rig), [0, 1]);
}

#[test]
fn a_closed_connection_releases_its_replies_but_not_its_running_reads() {
    let mut rig = serving(&[A; 3]);
    read(&mut rig, 0, 0, BLOCKS);
    read(&mut rig, 1, 0, BLOCKS);
    rig.close(0);
    rig.server.review(&mut rig.disk_store, rig.now_ms);
    assert_eq!(rig.server.stream(ConnId(1)).unwrap().reads.len(), 1);
    assert_eq!(answered(&mut rig), [1]);

    unsent(&mut rig, 1, BACKLOG_BYTES);
    read(&mut rig, 2, 0, BLOCKS);
    assert_eq!(answered(&mut rig), [0; 0]);
    rig.close(1);
    rig.server.review(&mut rig.disk_store, rig.now_ms);
    assert_eq!(answered(&mut rig), [2]);
}

#[test]
fn an_unsent_answer_holds_back_the_other_catch_ups_of_its_peer_but_no_read() {
    let mut rig = serving(&[A; 2]);
    for (conn, stripe, peer) in [(10, stripe(0), A), (11, stripe(1), A), (12, stripe(1), B)] {
        let (conn, replica) = (ConnId(conn), replica(stripe));
        let opened =
            rig.server.open_source(conn, stripe, replica, peer, PROTOCOL_VERSION, &rig.disk_store);
        opened.unwrap();
    }
    unsent(&mut rig, 10, BACKLOG_BYTES);
    for conn in [11, 12] {
        rig.question(ConnId(conn), CatchUpRequest::Records { from: Lsn::new(1) });
    }
    assert_eq!(answered(&mut rig), [12]);
    read(&mut rig, 0, 0, BLOCKS);
    assert_eq!(answered(&mut rig), [0]);
    unsent(&mut rig, 10, 0);
    assert_eq!(answered(&mut rig), [11]);
}
