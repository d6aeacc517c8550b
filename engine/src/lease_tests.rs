//! Unit tests of the lease holder. `engine/tests/cluster/leases.rs` tests it with a granter.

use super::*;
use holdfast_types::StripeId;

fn node(number: u128) -> NodeId {
    NodeId::from_u128(number)
}

fn grant(renew: &LeaseRenewal, fenced: &[(StripeId, Epoch)]) -> LeaseGrant {
    LeaseGrant { seq: renew.seq, lease_ms: 1000, fenced: fenced.to_vec() }
}

#[test]
fn a_lease_runs_from_its_request_and_is_shortened_by_the_margin() {
    let mut holder = LeaseHolder::new();
    let renew = holder.renewal(5000, node(1));
    assert_eq!(holder.until_ms(node(1)), 0);
    assert!(holder.granted(5900, node(1), &grant(&renew, &[])).is_empty());
    assert_eq!(holder.until_ms(node(1)), 5000 + 871);
    assert_eq!(holder.last_grant_ms(node(1)), Some(5900));
    assert_eq!(holder.until_ms(node(2)), 0);
}

#[test]
fn rounding_never_reduces_the_margin() {
    for lease_ms in 0..5000_u64 {
        let held = held_ms(lease_ms);
        assert!(held == 0 || (held + LEASE_GRANULARITY_MS) * 8 <= lease_ms * 7);
    }
    assert_eq!(held_ms(0), 0);
    assert_eq!(held_ms(u64::MAX), u64::MAX - u64::MAX.div_ceil(8) - 4);
}

#[test]
fn an_unsolicited_grant_does_not_extend_the_lease() {
    let mut holder = LeaseHolder::new();
    let made_up = LeaseGrant {
        seq: 7,
        lease_ms: 1000,
        fenced: vec![(StripeId::from_u128(1), Epoch::new(2))],
    };
    assert!(holder.granted(10, node(1), &made_up).is_empty(), "no renewal was sent to that node");
    let renew = holder.renewal(10, node(1));
    assert_eq!(holder.granted(11, node(1), &made_up), made_up.fenced);
    assert_eq!(holder.until_ms(node(1)), 0);
    // A grant also extends nothing if it is a duplicate, comes from the wrong node, or arrives
    // after a later one.
    let later = holder.renewal(20, node(1));
    let _ = holder.granted(30, node(2), &grant(&later, &[]));
    assert_eq!(holder.until_ms(node(2)), 0);
    let _ = holder.granted(30, node(1), &grant(&later, &[]));
    assert_eq!(holder.until_ms(node(1)), 20 + 871);
    let _ = holder.granted(500, node(1), &grant(&renew, &[]));
    let _ = holder.granted(500, node(1), &grant(&later, &[]));
    assert_eq!((holder.until_ms(node(1)), holder.last_grant_ms(node(1))), (20 + 871, Some(30)));
}

#[test]
fn a_longer_lease_is_not_cut_by_a_shorter_one() {
    let mut holder = LeaseHolder::new();
    let first = holder.renewal(100, node(1));
    let _ = holder.granted(110, node(1), &grant(&first, &[]));
    let second = holder.renewal(200, node(1));
    let none = LeaseGrant { seq: second.seq, lease_ms: 0, fenced: Vec::new() };
    let _ = holder.granted(210, node(1), &none);
    assert_eq!(holder.until_ms(node(1)), 100 + 871);
}

#[test]
fn the_next_renewal_confirms_the_fenced_volumes() {
    let mut holder = LeaseHolder::new();
    let fenced = [(StripeId::from_u128(1), Epoch::new(8))];
    let renew = holder.renewal(100, node(1));
    assert!(renew.confirmed.is_empty());
    assert_eq!(holder.granted(110, node(1), &grant(&renew, &fenced)), fenced);
    assert!(
        holder.renewal(120, node(2)).confirmed.is_empty(),
        "fences are confirmed only to the granter that reported them"
    );
    let renew = holder.renewal(120, node(1));
    assert_eq!(renew.confirmed, fenced);
    let _ = holder.granted(130, node(1), &grant(&renew, &[]));
    assert!(holder.renewal(140, node(1)).confirmed.is_empty());
}

#[test]
fn sequence_numbers_are_not_reused_after_a_restart() {
    let mut holder = LeaseHolder::new();
    let mut last = 0;
    for now_ms in [100, 100, 100, 400] {
        let renew = holder.renewal(now_ms, node(1));
        assert!(renew.seq > last);
        last = renew.seq;
    }
    assert!(LeaseHolder::new().renewal(401, node(1)).seq > last);
}

#[test]
fn open_renewals_are_bounded_and_dropped_on_disconnect() {
    let mut holder = LeaseHolder::new();
    let renewals: Vec<_> = (0..40).map(|i| holder.renewal(100 + i, node(1))).collect();
    let _ = holder.granted(200, node(1), &grant(&renewals[0], &[]));
    assert_eq!(holder.until_ms(node(1)), 0);
    let _ = holder.granted(200, node(1), &grant(&renewals[30], &[]));
    assert_eq!(holder.until_ms(node(1)), 130 + 871);
    holder.disconnected(node(1));
    let _ = holder.granted(200, node(1), &grant(&renewals[39], &[]));
    assert_eq!(holder.until_ms(node(1)), 130 + 871, "a granted lease outlasts the connection");
    holder.forget(node(1));
    assert_eq!(holder.until_ms(node(1)), 0);
}
