//! Tests of fencing: which stream is accepted, the order of the outputs, and outstanding leases.

use super::rig::{A, B, HERE, TestNode, VOLUME, fence, replica, write};
use crate::disk_store::Event;
use crate::server::ConnId;
use crate::server::ServerOutput::{Close, EngineFenced, Send};
use holdfast_testkit::assert_matches;
use holdfast_testkit::disk::Fail;
use holdfast_types::{Epoch, HistoryId, Lsn, StripeId};
use holdfast_wire::FromReplica::{Promised, Refused};
use holdfast_wire::peer::PROTOCOL_VERSION;
use holdfast_wire::{
    Fence, FromReplica, Refusal, StreamSession, ToReplica,
    peer::{LeaseGrant, LeaseRenewal},
};

fn renew(rig: &mut TestNode, from: holdfast_types::NodeId) -> LeaseGrant {
    rig.server.renew(rig.now_ms, from, &LeaseRenewal { seq: 1, confirmed: Vec::new() })
}

#[test]
fn a_promise_is_sent_once_durable_and_followed_by_credits() {
    let mut rig = TestNode::new();
    rig.connect(1, A);
    rig.send(1, ToReplica::Fence(fence(5, A), StreamSession(2)));
    assert_matches!(
        rig.outputs_now().as_slice(),
        [EngineFenced { stripe: VOLUME, promised }] if promised.get() == 5
    );
    let outputs = rig.outputs();
    let [
        Send(ConnId(1), Promised(Ok(promise))),
        Send(ConnId(1), FromReplica::Credits { as_of: Lsn::ZERO, slots, wal_bytes }),
    ] = outputs.as_slice()
    else {
        panic!("{outputs:?}")
    };
    assert_eq!((promise.epoch.get(), promise.lease_owed_ms, promise.blocks), (5, 0, 4096));
    assert!(*slots > 0 && *wal_bytes >= 1 << 20, "{slots} {wal_bytes}");
    assert!(rig.server.slots_lent(rig.disk_store.disk_id()) == *slots);
}

#[test]
fn a_newer_engine_ends_the_older_engines_stream_and_notifies_it_at_once() {
    let (mut rig, mut old) = TestNode::attached();
    old.send(&mut rig, vec![write(0, 1, 1)]);
    let _ = rig.outputs();
    rig.connect(2, B);
    rig.send(2, ToReplica::Fence(fence(6, B), StreamSession(1)));
    let out = rig.outputs_now();
    let [
        EngineFenced { promised: first, .. },
        Send(ConnId(1), Refused(StreamSession(1), Refusal::Fenced { promised })),
        Close(ConnId(1), _),
    ] = out.as_slice()
    else {
        panic!("{out:?}")
    };
    assert_eq!((first.get(), promised.get()), (6, 6));
    // Further messages on the old stream are ignored.
    old.send(&mut rig, vec![write(0, 1, 2)]);
    assert_matches!(rig.replies().as_slice(), [Send(ConnId(2), Promised(Ok(_)))]);
    assert!(rig.others.is_empty(), "{:?}", rig.others);
}

#[test]
fn the_lease_wait_is_computed_when_the_promise_is_sent() {
    let (mut rig, _) = TestNode::attached();
    assert_eq!(renew(&mut rig, A).fenced, []);
    rig.now_ms += 100;
    rig.connect(2, B);
    rig.send(2, ToReplica::Fence(fence(6, B), StreamSession(1)));
    rig.now_ms += 300;
    let outputs = rig.replies();
    let owed = outputs.iter().find_map(|out| match out {
        Send(ConnId(2), Promised(Ok(promise))) => Some(promise.lease_owed_ms),
        _ => None,
    });
    assert_eq!(owed, Some(600));
    assert_eq!(renew(&mut rig, A).fenced, [(VOLUME, Epoch::new(6))]);
}

#[test]
fn after_a_restart_a_full_lease_is_owed_and_every_node_is_notified() {
    let (rig, _) = TestNode::attached();
    let mut rig = rig.restart();
    assert_eq!(renew(&mut rig, A).fenced, [(VOLUME, Epoch::new(5))]);
    rig.now_ms += 250;
    rig.connect(1, B);
    assert_eq!(rig.promise(1, 6, 1, B).lease_owed_ms, 1000 - 250);
    assert_eq!(renew(&mut rig, A).fenced, [(VOLUME, Epoch::new(6))]);
}

#[test]
fn a_release_spares_the_next_engine_the_lease_wait() {
    let (mut rig, _) = TestNode::attached();
    renew(&mut rig, A);
    rig.send(1, ToReplica::Release(Epoch::new(4)));
    rig.send(1, ToReplica::Release(Epoch::new(5)));
    rig.connect(2, B);
    rig.now_ms += LEASE_START;
    assert_eq!(rig.promise(2, 6, 1, B).lease_owed_ms, 0);
}

/// The time by which a test advances the clock past the start of the process.
const LEASE_START: u64 = 1;

#[test]
fn a_newer_session_of_an_engine_replaces_an_older_one_but_not_vice_versa() {
    let (mut rig, _) = TestNode::attached();
    rig.connect(2, A);
    rig.send(2, ToReplica::Fence(fence(5, A), StreamSession(2)));
    let out = rig.replies();
    assert_matches!(out.as_slice(), [Close(ConnId(1), _), Send(ConnId(2), Promised(Ok(_))),]);
    for session in [1, 2] {
        rig.connect(3 + session, A);
        rig.send(3 + session, ToReplica::Fence(fence(5, A), StreamSession(session)));
        assert_matches!(rig.replies().as_slice(), [Close(ConnId(conn), _)] if *conn == 3 + session);
    }
    // A newer session is also accepted on the same connection.
    assert_eq!(rig.promise(2, 5, 7, A).epoch.get(), 5);
    rig.send(2, ToReplica::Fence(fence(5, A), StreamSession(7)));
    assert_matches!(rig.replies().as_slice(), [Close(ConnId(2), _)]);
}

#[test]
fn a_rejected_fence_does_not_affect_the_current_engine() {
    let (mut rig, _) = TestNode::attached();
    rig.connect(2, B);
    let refused = |rig: &mut TestNode, fence: Fence, session: u64| {
        rig.send(2, ToReplica::Fence(fence, StreamSession(session)));
        match rig.replies().as_slice() {
            [Send(ConnId(2), Promised(Err(refusal)))] => *refusal,
            other => panic!("{other:?}"),
        }
    };
    let promised = Epoch::new(5);
    assert_eq!(refused(&mut rig, fence(4, B), 1), Refusal::Fenced { promised });
    let other = Fence { history: HistoryId::from_u128(1), ..fence(6, B) };
    assert!(matches!(refused(&mut rig, other, 2), Refusal::History { .. }));
    assert_eq!(
        refused(&mut rig, fence(5, B), 3),
        Refusal::Fenced { promised },
        "the epoch is already promised to A"
    );
    assert_eq!(renew(&mut rig, A).fenced, [], "nothing was promised to B");
    // The first engine can still write.
    let mut engine = super::rig::Engine { conn: 1, epoch: 5, session: 1, last: 0, last_epoch: 0 };
    engine.commit(&mut rig, vec![write(0, 1, 1)]);
}

#[test]
fn local_and_remote_engines_fence_each_other() {
    let (mut rig, mut remote) = TestNode::attached();
    renew(&mut rig, A);
    remote.send(&mut rig, vec![write(0, 1, 1)]);
    let fence = fence(6, HERE);
    let (tag, now_ms) = (rig.tag(), rig.now_ms);
    rig.server.local_fence(&fence, &mut rig.disk_store, now_ms);
    rig.disk_store.fence(tag, &fence);
    assert_matches!(
        rig.replies().as_slice(),
        [Send(ConnId(1), Refused(_, Refusal::Fenced { .. })), Close(ConnId(1), _),]
    );
    assert!(
        matches!(rig.others.pop(), Some(Event::Promised { tag: t, result: Ok(_) }) if t == tag)
    );
    assert_eq!(rig.server.owed_ms(VOLUME, Epoch::new(6), HERE, rig.now_ms), 1000);
    assert_eq!(renew(&mut rig, A).fenced, [(VOLUME, Epoch::new(6))]);
    // The server passes the local engine's acknowledgements through.
    rig.others.clear();
    let mut local = super::rig::Engine { conn: 0, epoch: 6, session: 1, last: 1, last_epoch: 5 };
    let append = local.append(vec![write(1, 1, 2)]);
    rig.disk_store.append(append);
    assert!(rig.replies().is_empty());
    assert_matches!(rig.others.as_slice(), [Event::Ack(ack)] if ack.durable_lsn.get() == 2);
    // When a remote engine fences the replica, stopping the local engine is the first output.
    rig.others.clear();
    rig.connect(2, B);
    rig.send(2, ToReplica::Fence(super::rig::fence(7, B), StreamSession(1)));
    let out = rig.outputs_now();
    assert!(
        matches!(out.first(), Some(EngineFenced { stripe: VOLUME, promised }) if promised.get() == 7),
        "{out:?}"
    );
    assert!(
        rig.server.owed_ms(VOLUME, Epoch::new(7), B, rig.now_ms) == 1000,
        "A's lease is still owed"
    );
}

#[test]
fn a_refused_local_fence_changes_nothing() {
    let (mut rig, _) = TestNode::attached();
    let now_ms = rig.now_ms;
    rig.server.local_fence(&fence(4, HERE), &mut rig.disk_store, now_ms);
    rig.server.local_fence(&fence(5, HERE), &mut rig.disk_store, now_ms);
    let unknown = Fence { stripe: StripeId::from_u128(9), ..fence(9, HERE) };
    rig.server.local_fence(&unknown, &mut rig.disk_store, now_ms);
    assert!(rig.outputs().is_empty());
    assert_eq!(renew(&mut rig, A).fenced, []);
}

#[test]
fn connections_to_missing_replicas_or_failed_disks_are_rejected() {
    let mut rig = TestNode::new();
    let other = StripeId::from_u128(9);
    let server = &mut rig.server;
    let open = server.open_stream(ConnId(1), VOLUME, replica(other), A, &rig.disk_store);
    assert_eq!(open, Err(Refusal::Unknown));
    let open = server.open_stream(ConnId(1), other, replica(other), A, &rig.disk_store);
    assert_eq!(open, Err(Refusal::Unknown));
    let open =
        server.open_source(ConnId(1), VOLUME, replica(other), A, PROTOCOL_VERSION, &rig.disk_store);
    assert_eq!(open, Err(Refusal::Unknown));
    let mut engine = rig.attach(1, 5, A);
    rig.disk.fail = Some(Fail::AllButReads);
    engine.send(&mut rig, vec![write(0, 1, 1)]);
    rig.settle();
    let open = rig.server.open_stream(ConnId(8), VOLUME, replica(VOLUME), A, &rig.disk_store);
    assert_eq!(open, Err(Refusal::DiskFailed));
}

#[test]
fn a_disk_failure_is_reported_on_every_stream_and_closes_it() {
    let (mut rig, mut engine) = TestNode::attached();
    rig.connect(2, B);
    engine.commit(&mut rig, vec![write(0, 1, 1)]);
    let _ = rig.outputs();
    rig.disk.fail = Some(Fail::AllButReads);
    engine.send(&mut rig, vec![write(0, 1, 2)]);
    assert_matches!(
        rig.replies().as_slice(),
        [
            Send(ConnId(1), Refused(StreamSession(1), Refusal::DiskFailed)),
            Send(ConnId(2), Refused(_, Refusal::DiskFailed)),
            Close(ConnId(1), _),
            Close(ConnId(2), _)
        ]
    );
    assert!(rig.others.iter().any(|event| matches!(event, Event::DiskFailed(_))));
}

#[test]
fn a_deleted_replica_ends_its_streams_and_its_leases() {
    let (mut rig, mut engine) = TestNode::attached();
    renew(&mut rig, A);
    engine.send(&mut rig, vec![write(0, 4, 1)]);
    rig.send(
        1,
        ToReplica::Read {
            tag: holdfast_wire::StreamTag(1),
            epoch: Epoch::new(5),
            at: Lsn::ZERO,
            range: super::rig::range(0, 4),
        },
    );
    let (tag, now_ms) = (rig.tag(), rig.now_ms);
    rig.server.delete(VOLUME, &mut rig.disk_store, now_ms);
    rig.disk_store.delete_volume(tag, VOLUME);
    let out = rig.outputs();
    assert!(matches!(out.last(), Some(Close(ConnId(1), _))), "{out:?}");
    engine.send(&mut rig, vec![write(0, 4, 2)]);
    rig.close(1);
    assert!(rig.outputs().is_empty());
    assert_eq!(renew(&mut rig, B).fenced, []);
    assert_eq!(rig.server.slots_lent(rig.disk_store.disk_id()), 0);
}
