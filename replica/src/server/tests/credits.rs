//! Tests of the credits that remote engines are lent.

use super::rig::{A, B, Engine, TestNode, VOLUME, fence, range, replica, write};
use crate::disk_store::Event;
use crate::server::credits::{CREDITS_EVERY_MS, RECALL_MS, SLOTS_LENT_MAX};
use crate::server::{ConnId, ServerOutput};
use holdfast_types::{Lsn, StripeId};
use holdfast_wire::{Append, Fence, FromReplica, StreamSession, ToReplica};

/// Returns the credit updates since the last call, as (connection, `as_of`, slots, WAL bytes).
fn credit_updates(rig: &mut TestNode) -> Vec<(u64, u64, u64, u64)> {
    let credits = |out| match out {
        ServerOutput::Send(ConnId(conn), FromReplica::Credits { as_of, slots, wal_bytes }) => {
            Some((conn, as_of.get(), slots, wal_bytes))
        }
        _ => None,
    };
    rig.outputs().into_iter().filter_map(credits).collect()
}

#[test]
fn slot_credits_are_lent_exclusively() {
    let mut rig = TestNode::new();
    let volumes: Vec<_> = (2..8).map(StripeId::from_u128).collect();
    volumes.iter().for_each(|stripe| rig.create(*stripe));
    let all = rig.disk_store.credits().slots;
    rig.connect(1, A);
    rig.send(1, ToReplica::Fence(fence(5, A), StreamSession(1)));
    let first = credit_updates(&mut rig);
    let [(1, 0, slots, _)] = first.as_slice() else { panic!("{first:?}") };
    assert!(*slots >= all / 4 && *slots <= all / 2 && *slots <= SLOTS_LENT_MAX, "{slots} of {all}");
    let mut lent = *slots;
    for (conn, stripe) in (2..).zip(volumes) {
        rig.server.open_stream(ConnId(conn), stripe, replica(stripe), B, &rig.disk_store).unwrap();
        let fence = Fence { stripe, ..fence(5, B) };
        rig.send(conn, ToReplica::Fence(fence, StreamSession(1)));
        let next = credit_updates(&mut rig);
        let [(_, 0, slots, _)] = next.as_slice() else { panic!("{next:?}") };
        lent += slots;
        assert!(*slots > 0 && lent <= all, "{lent} of {all}");
        assert_eq!(rig.server.slots_lent(rig.disk_store.disk_id()), lent);
    }
    for conn in 3..8 {
        rig.server.close(ConnId(conn), &mut rig.disk_store, rig.now_ms);
    }
    rig.close(2);
    assert_eq!(rig.server.slots_lent(rig.disk_store.disk_id()), *slots);
}

#[test]
fn records_are_deducted_from_credits_and_updates_carry_their_lsn() {
    let (mut rig, mut engine) = TestNode::attached();
    let _ = credit_updates(&mut rig);
    let lent = rig.server.slots_lent(rig.disk_store.disk_id());
    rig.now_ms += 1;
    engine.send(&mut rig, vec![write(0, 1, 1), write(31, 2, 1)]);
    assert_eq!(rig.server.slots_lent(rig.disk_store.disk_id()), lent - 3);
    assert_eq!(credit_updates(&mut rig), [], "a small change sends no credit update");
    // These writes cause some updates, but not one each.
    let mut advertised = Vec::new();
    for start in 0..12 {
        engine.send(&mut rig, vec![write(start * 64 + 1, 24, 1)]);
        advertised.extend(credit_updates(&mut rig));
    }
    assert!(!advertised.is_empty() && advertised.len() < 12, "{advertised:?}");
    for (_, as_of, ..) in &advertised {
        assert!(*as_of > 2 && *as_of <= engine.last);
    }
    // After the minimum interval, a changed balance is sent even if most of the credits are left.
    let mut late = Vec::new();
    for start in 0..12 {
        rig.now_ms += CREDITS_EVERY_MS;
        engine.send(&mut rig, vec![write(start * 64 + 1, 24, 1)]);
        late.extend(credit_updates(&mut rig));
    }
    assert!(late.len() >= advertised.len(), "{late:?} {advertised:?}");
}

#[test]
fn an_engine_that_respects_its_credits_is_never_refused_or_stalled() {
    let (mut rig, mut engine) = TestNode::attached();
    rig.send(1, ToReplica::Fence(fence(5, A), StreamSession(2)));
    engine.session = 2;
    let first = credit_updates(&mut rig);
    let [(1, 0, _, wal_bytes)] = first.as_slice() else { panic!("{first:?}") };
    // Track the balance as an engine does: the last update minus the records sent since.
    let (mut left, each) = (*wal_bytes, 50 * holdfast_types::BLOCK_BYTES as u64);
    let (mut rounds, mut committed) = (0, Lsn::ZERO);
    for number in 0..200_u64 {
        while left < each {
            rounds += 1;
            assert!(rounds < 200, "stuck at {left} bytes");
            rig.now_ms += 1;
            committed = Lsn::new(engine.last);
            rig.send(1, ToReplica::Commit(committed));
            rig.disk_store.drain();
            for (_, as_of, _, wal_bytes) in credit_updates(&mut rig) {
                left = wal_bytes - (engine.last - as_of) * each;
            }
        }
        // Commits come late, so that the log fills up.
        let append = engine.append(vec![write(number % 50 * 64 + 9, 50, 2)]);
        rig.send(1, ToReplica::Append(Append { commit_lsn: committed, ..append }));
        left -= each;
        for out in rig.outputs() {
            match out {
                ServerOutput::Send(_, FromReplica::Credits { as_of, wal_bytes, .. }) => {
                    left = wal_bytes.saturating_sub((engine.last - as_of.get()) * each);
                }
                ServerOutput::Send(_, FromReplica::Ack(_)) => {}
                other => panic!("{other:?}"),
            }
        }
    }
    assert!(rounds > 5, "the log was never full");
    assert_eq!(rig.disk_store.volume_report(VOLUME).unwrap().last_lsn, Lsn::new(200));
}

#[test]
fn the_periodic_review_unblocks_an_engine_without_credits() {
    let mut rig = TestNode::sized(2048, 16);
    let volumes: Vec<_> = (2..10).map(StripeId::from_u128).collect();
    volumes.iter().for_each(|stripe| rig.create(*stripe));
    let mut engine = rig.attach(1, 5, A);
    let mut others = Vec::new();
    for (conn, stripe) in (2..).zip(volumes) {
        rig.server.open_stream(ConnId(conn), stripe, replica(stripe), B, &rig.disk_store).unwrap();
        rig.send(conn, ToReplica::Fence(Fence { stripe, ..fence(5, B) }, StreamSession(1)));
        others.push((stripe, Engine { conn, epoch: 5, session: 1, last: 0, last_epoch: 0 }));
    }
    rig.send(1, ToReplica::Fence(fence(5, A), StreamSession(2)));
    engine.session = 2;
    let advertised = credit_updates(&mut rig).pop().unwrap().3;
    // The engine uses up the credits that it got as the only writer. Then the others start writing.
    let (mut left, each) = (advertised, 60 * holdfast_types::BLOCK_BYTES as u64);
    while left >= each {
        let append = engine.append(vec![write(left / each % 50 * 64 + 1, 60, 1)]);
        rig.send(1, ToReplica::Append(Append { commit_lsn: Lsn::ZERO, ..append }));
        left -= each;
    }
    for (stripe, other) in &mut others {
        let append = Append { stripe: *stripe, ..other.append(vec![write(0, 1, 1)]) };
        rig.send(other.conn, ToReplica::Append(append));
    }
    // Everything is committed and applied. The engine's new share is too small, relative to its
    // last update, to trigger another one.
    rig.send(1, ToReplica::Commit(Lsn::new(engine.last)));
    for (stripe, other) in &others {
        rig.disk_store.advance_commit(*stripe, Lsn::new(other.last));
    }
    rig.disk_store.drain();
    let updates = credit_updates(&mut rig);
    assert!(updates.iter().all(|(conn, ..)| *conn != 1), "{updates:?}");
    // All engines are idle now, so only the periodic review can send an update.
    rig.tick(100);
    rig.server.review(&mut rig.disk_store, rig.now_ms);
    let updates = credit_updates(&mut rig);
    let helps = |(conn, as_of, _, wal_bytes): &(u64, u64, u64, u64)| {
        *conn == 1 && *as_of == engine.last && *wal_bytes >= each
    };
    assert!(updates.iter().any(helps), "{updates:?}");
    rig.now_ms += 100;
    rig.server.review(&mut rig.disk_store, rig.now_ms);
    let updates = credit_updates(&mut rig);
    assert!(updates.iter().all(|(conn, ..)| *conn != 1), "the engine needs no update: {updates:?}");
}

#[test]
fn an_idle_stream_with_enough_credits_gets_no_updates_until_it_writes() {
    let mut rig = TestNode::sized(2048, 16);
    let other = StripeId::from_u128(2);
    rig.create(other);
    let mut idle = rig.attach(1, 5, A);
    rig.server.open_stream(ConnId(2), other, replica(other), B, &rig.disk_store).unwrap();
    rig.send(2, ToReplica::Fence(Fence { stripe: other, ..fence(5, B) }, StreamSession(1)));
    let mut busy = Engine { conn: 2, epoch: 5, session: 1, last: 0, last_epoch: 0 };
    let _ = credit_updates(&mut rig);
    rig.now_ms += CREDITS_EVERY_MS;
    // The second volume halves the idle volume's share, which would normally trigger an update.
    rig.send(2, ToReplica::Append(Append { stripe: other, ..busy.append(vec![write(0, 1, 1)]) }));
    rig.server.event(crate::Event::CreditsGrew, &mut rig.disk_store, rig.now_ms);
    let updates = credit_updates(&mut rig);
    assert!(updates.iter().all(|(conn, ..)| *conn != 1), "{updates:?}");
    idle.send(&mut rig, vec![write(0, 1, 1)]);
    let updates = credit_updates(&mut rig);
    assert!(updates.iter().any(|(conn, ..)| *conn == 1), "{updates:?}");
}

#[test]
fn lent_slots_go_to_another_volume_only_after_a_recall() {
    let (mut rig, other) = (TestNode::sized(24, 2), StripeId::from_u128(2));
    rig.create(other);
    let mut engine = rig.attach(1, 5, A);
    let (tag, all) = (rig.tag(), rig.disk_store.credits().slots);
    rig.disk_store.reserve(tag, other, range(0, (all - 8) * 16));
    let _ = credit_updates(&mut rig);
    rig.server.review(&mut rig.disk_store, rig.now_ms);
    assert!(matches!(credit_updates(&mut rig)[..], [(1, _, 0, _), ..]));
    engine.send(&mut rig, vec![write(0, 1, 1)]);
    rig.settle();
    assert_eq!(rig.disk_store.volume_report(VOLUME).unwrap().last_lsn.get(), engine.last);
    assert!(rig.others.is_empty(), "{:?}", rig.others);
    rig.server.review(&mut rig.disk_store, rig.now_ms + RECALL_MS);
    rig.settle();
    assert!(matches!(rig.others[..], [Event::Reserved { granted: true, .. }]), "{:?}", rig.others);
}
