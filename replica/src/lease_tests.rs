//! Unit tests of the granter. `engine/tests/cluster/leases.rs` tests it with a lease holder.

use super::*;
use holdfast_types::StripeId;

const A: NodeId = NodeId::from_u128(1);
const B: NodeId = NodeId::from_u128(2);
const C: NodeId = NodeId::from_u128(3);
const VOLUME: StripeId = StripeId::from_u128(10);
const OTHER: StripeId = StripeId::from_u128(11);

fn epoch(number: u64) -> Epoch {
    Epoch::new(number)
}

/// Returns the granter of node B, which started several lease durations before the tests' calls.
fn granter() -> LeaseGranter {
    LeaseGranter::new(B, 1000, 0)
}

fn renew(granter: &mut LeaseGranter, now_ms: u64, from: NodeId) -> Vec<(StripeId, Epoch)> {
    confirm(granter, now_ms, from, &[])
}

fn confirm(
    granter: &mut LeaseGranter,
    now_ms: u64,
    from: NodeId,
    confirmed: &[(StripeId, Epoch)],
) -> Vec<(StripeId, Epoch)> {
    let grant =
        granter.renew(now_ms, from, &LeaseRenewal { seq: 3, confirmed: confirmed.to_vec() });
    assert_eq!((grant.seq, grant.lease_ms), (3, 875));
    grant.fenced
}

#[test]
fn later_grants_do_not_extend_a_fenced_engines_lease() {
    let mut granter = granter();
    granter.promise(5000, VOLUME, epoch(1), A);
    assert_eq!(granter.owed_ms(5000, VOLUME, epoch(1), A), 0);
    assert_eq!(renew(&mut granter, 5100, A), []);
    granter.promise(5300, VOLUME, epoch(2), C);
    assert_eq!(granter.owed_ms(5300, VOLUME, epoch(2), C), 800);
    assert_eq!(renew(&mut granter, 5400, A), [(VOLUME, epoch(2))]);
    assert_eq!(granter.owed_ms(5400, VOLUME, epoch(2), C), 700);
    // Repeating the promise does not change the debt.
    granter.promise(5500, VOLUME, epoch(2), C);
    assert_eq!(granter.owed_ms(5500, VOLUME, epoch(2), C), 600);
    assert_eq!(granter.owed_ms(6100, VOLUME, epoch(2), C), 0);
    // The volume stays listed until the node confirms that volume with the new epoch.
    assert_eq!(confirm(&mut granter, 6200, A, &[(VOLUME, epoch(1))]), [(VOLUME, epoch(2))]);
    assert_eq!(confirm(&mut granter, 6300, A, &[(OTHER, epoch(9))]), [(VOLUME, epoch(2))]);
    assert_eq!(confirm(&mut granter, 6400, A, &[(VOLUME, epoch(2))]), []);
}

#[test]
fn a_lost_promise_suspends_grants_until_the_floor_is_set() {
    // The replica had promised epoch 2 to C, which fenced A, but only its promise of epoch 1
    // survived.
    let mut granter = LeaseGranter::new(B, 1000, 5000);
    granter.adopt(5000, VOLUME, epoch(1));
    granter.suspend(5000, VOLUME);
    let grant = granter.renew(5100, A, &LeaseRenewal { seq: 3, confirmed: Vec::new() });
    assert_eq!((grant.lease_ms, grant.fenced), (0, vec![(VOLUME, epoch(1))]));
    let confirmed = vec![(VOLUME, epoch(1))];
    let grant = granter.renew(5200, A, &LeaseRenewal { seq: 4, confirmed });
    assert_eq!(
        (grant.lease_ms, grant.fenced),
        (0, Vec::new()),
        "no fence is listed while the promised epoch is unknown"
    );
    granter.floor(VOLUME, epoch(2));
    assert_eq!(renew(&mut granter, 5300, A), [(VOLUME, epoch(2))]);
    assert_eq!(
        renew(&mut granter, 5300, C),
        [(VOLUME, epoch(2))],
        "the floor is reported to C too, although it may be C's epoch"
    );
    assert_eq!(
        granter.owed_ms(5400, VOLUME, epoch(2), C),
        600,
        "the lease from before the restart is still owed"
    );
    granter.floor(VOLUME, epoch(9));
    assert_eq!(
        renew(&mut granter, 5400, A),
        [(VOLUME, epoch(2))],
        "only the first floor takes effect"
    );
}

#[test]
fn a_promise_that_is_lost_altogether_counts_as_the_floor() {
    let mut granter = LeaseGranter::new(B, 1000, 5000);
    granter.suspend(5000, VOLUME);
    granter.suspend(5000, OTHER);
    granter.floor(VOLUME, epoch(3));
    assert_eq!(granter.renew(5100, A, &LeaseRenewal { seq: 3, confirmed: Vec::new() }).lease_ms, 0);
    granter.forget(OTHER);
    assert_eq!(renew(&mut granter, 5200, A), [(VOLUME, epoch(3))]);
    granter.promise(5300, VOLUME, epoch(4), C);
    assert_eq!(granter.owed_ms(5300, VOLUME, epoch(4), C), 900);
}

#[test]
fn a_confirmed_fence_ends_the_lease_wait() {
    let mut granter = granter();
    granter.promise(5000, VOLUME, epoch(1), A);
    let _ = renew(&mut granter, 5000, A);
    granter.promise(5100, VOLUME, epoch(2), C);
    assert_eq!(confirm(&mut granter, 5200, A, &[(VOLUME, epoch(2))]), []);
    assert_eq!(granter.owed_ms(5200, VOLUME, epoch(2), C), 0);
}

#[test]
fn the_lease_of_each_earlier_holder_is_tracked_separately() {
    let mut granter = granter();
    let d = NodeId::from_u128(4);
    granter.promise(5000, VOLUME, epoch(1), A);
    let _ = renew(&mut granter, 5000, A);
    granter.promise(5100, VOLUME, epoch(2), C);
    let _ = renew(&mut granter, 5200, C);
    granter.promise(5300, VOLUME, epoch(3), d);
    assert_eq!(granter.owed_ms(5300, VOLUME, epoch(3), d), 900);
    // The volume returns to A, which need not wait for its own lease.
    granter.promise(5400, VOLUME, epoch(4), A);
    assert_eq!(granter.owed_ms(5400, VOLUME, epoch(4), A), 800);
    assert_eq!(renew(&mut granter, 5400, A), []);
    assert_eq!(renew(&mut granter, 5400, C), [(VOLUME, epoch(3))]);
    assert_eq!(
        granter.owed_ms(5400, VOLUME, epoch(3), d),
        1000,
        "a node without the promise waits for a full lease"
    );
}

#[test]
fn replacing_an_engine_on_the_same_node_or_the_granter_needs_no_wait() {
    let mut granter = granter();
    granter.promise(5000, VOLUME, epoch(1), A);
    let _ = renew(&mut granter, 5000, A);
    granter.promise(5001, VOLUME, epoch(2), A);
    assert_eq!(granter.owed_ms(5001, VOLUME, epoch(2), A), 0);
    granter.promise(5002, OTHER, epoch(1), B);
    granter.promise(5003, OTHER, epoch(2), C);
    assert_eq!(granter.owed_ms(5003, OTHER, epoch(2), C), 0, "the local engine is stopped at once");
}

#[test]
fn a_released_lease_needs_no_wait() {
    let mut granter = granter();
    granter.promise(5000, VOLUME, epoch(1), A);
    let _ = renew(&mut granter, 5000, A);
    granter.release(VOLUME, epoch(1), C);
    granter.release(VOLUME, epoch(2), A);
    let mut kept = granter.clone();
    kept.promise(5001, VOLUME, epoch(2), C);
    assert_eq!(
        kept.owed_ms(5001, VOLUME, epoch(2), C),
        999,
        "a release counts only from the promised engine"
    );
    granter.release(VOLUME, epoch(1), A);
    granter.promise(5001, VOLUME, epoch(2), C);
    assert_eq!(granter.owed_ms(5001, VOLUME, epoch(2), C), 0);
    assert_eq!(renew(&mut granter, 5001, A), []);
}

#[test]
fn a_restarted_granter_assumes_full_leases_and_lists_every_promise() {
    let mut granter = LeaseGranter::new(B, 1000, 7000);
    granter.adopt(7000, VOLUME, epoch(4));
    granter.adopt(7000, OTHER, Epoch::ZERO);
    assert_eq!(renew(&mut granter, 7100, A), [(VOLUME, epoch(4))]);
    // The earlier holder is unknown. It may be the same engine, so the same epoch can be promised
    // again.
    granter.promise(7200, VOLUME, epoch(4), C);
    assert_eq!(
        granter.owed_ms(7200, VOLUME, epoch(4), C),
        900,
        "the lease granted to A since the restart is owed"
    );
    assert_eq!(confirm(&mut granter, 7300, A, &[(VOLUME, epoch(4))]), []);
    assert_eq!(
        granter.owed_ms(7300, VOLUME, epoch(4), C),
        700,
        "the lease from before the restart is still owed"
    );
    assert_eq!(renew(&mut granter, 7300, C), []);
    // A node that gets a promise before its first renewal may hold a lease from before the restart.
    granter.promise(7400, OTHER, epoch(1), NodeId::from_u128(4));
    granter.promise(7400, OTHER, epoch(2), A);
    assert_eq!(granter.owed_ms(7400, OTHER, epoch(2), A), 600);
    assert_eq!(
        renew(&mut granter, 7500, NodeId::from_u128(4)),
        [(VOLUME, epoch(4)), (OTHER, epoch(2)),]
    );
}

#[test]
fn a_replica_that_never_promised_owes_nothing() {
    let mut granter = LeaseGranter::new(B, 1000, 7000);
    granter.promise(7000, VOLUME, epoch(1), A);
    assert_eq!(granter.owed_ms(7000, VOLUME, epoch(1), A), 0);
}

#[test]
fn an_epoch_belongs_to_one_node_and_never_goes_back() {
    let mut granter = granter();
    assert!(granter.may_promise(VOLUME, epoch(1), A));
    granter.promise(5000, VOLUME, epoch(3), A);
    assert!(granter.may_promise(VOLUME, epoch(3), A));
    assert!(!granter.may_promise(VOLUME, epoch(3), C));
    assert!(!granter.may_promise(VOLUME, epoch(2), A));
    assert!(granter.may_promise(VOLUME, epoch(4), C));
}

#[test]
fn a_grant_that_cannot_list_all_fences_extends_no_lease() {
    let mut granter = LeaseGranter::new(B, 1000, 0);
    let volumes = FENCED_PER_GRANT_MAX as u128 + 5;
    for volume in 0..volumes {
        granter.adopt(0, StripeId::from_u128(volume), epoch(1));
    }
    let first = granter.renew(5000, A, &LeaseRenewal { seq: 1, confirmed: Vec::new() });
    assert_eq!((first.lease_ms, first.fenced.len()), (0, FENCED_PER_GRANT_MAX));
    granter.promise(5000, VOLUME, epoch(2), C);
    assert_eq!(granter.owed_ms(5000, VOLUME, epoch(2), C), 0);
    let second = granter.renew(5100, A, &LeaseRenewal { seq: 2, confirmed: first.fenced });
    assert_eq!(second.lease_ms, 875);
    assert_eq!(second.fenced.len(), 5 + 1, "the grant lists the remaining fences and the new one");
}

#[test]
fn a_deleted_replica_leaves_no_lease_state() {
    let mut granter = granter();
    granter.promise(5000, VOLUME, epoch(1), A);
    let _ = renew(&mut granter, 5000, A);
    granter.promise(5001, VOLUME, epoch(2), C);
    granter.forget(VOLUME);
    assert_eq!(renew(&mut granter, 5002, A), []);
    assert_eq!(granter.owed_ms(5002, VOLUME, epoch(2), C), 0);
}

#[test]
fn an_evicted_holder_is_told_of_fences_again() {
    let mut granter = granter();
    granter.promise(5000, VOLUME, epoch(1), A);
    let _ = renew(&mut granter, 5000, A);
    granter.promise(5001, VOLUME, epoch(2), C);
    for stranger in 0..HOLDERS_MAX as u128 {
        let _ = renew(&mut granter, 9000, NodeId::from_u128(100 + stranger));
    }
    assert!(granter.holders.len() <= HOLDERS_MAX);
    assert_eq!(renew(&mut granter, 9001, A), [(VOLUME, epoch(2))]);
}

/// A missing disk returns to a node that already has a new replica of the volume on another disk.
#[test]
fn the_highest_promise_of_two_local_replicas_counts() {
    for order in [[2, 5], [5, 2]] {
        let mut granter = LeaseGranter::new(B, 1000, 5000);
        for number in order {
            granter.adopt(5000, VOLUME, epoch(number));
        }
        assert_eq!(renew(&mut granter, 5100, A), [(VOLUME, epoch(5))]);
        assert!(!granter.may_promise(VOLUME, epoch(4), C));
    }
}

#[test]
fn a_lease_that_a_node_grants_itself_is_waited_for_like_any_other() {
    let mut granter = granter();
    granter.promise(5000, OTHER, epoch(1), B);
    granter.promise(5000, OTHER, epoch(2), C);
    assert_eq!(granter.owed_ms(5000, OTHER, epoch(2), C), 0, "the only shard stops its engine");
    granter.promise(5000, VOLUME, epoch(1), B);
    assert_eq!(renew(&mut granter, 5100, B), [(OTHER, epoch(2))]);
    granter.promise(5300, VOLUME, epoch(2), C);
    assert_eq!(granter.owed_ms(5300, VOLUME, epoch(2), C), 800);
    assert_eq!(renew(&mut granter, 5400, B), [(VOLUME, epoch(2)), (OTHER, epoch(2))]);
}
