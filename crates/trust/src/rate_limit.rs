//! Rate-limits token attempts per address.

use crate::Fingerprint;
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
};

/// The limit on failed attempts per address within [`FAILURES_SPAN_S`].
pub const FAILURES_MAX: u32 = 10;
/// The length of the rate-limit window, which starts at the first failure.
pub const FAILURES_SPAN_S: u64 = 60;
/// The limit on tracked addresses. The least recently seen one is evicted.
const ADDRESSES_MAX: usize = 4096;
/// The number of accepted tokens that are remembered per address.
const GOOD_MAX: usize = 16;

/// Rate-limits token attempts per address. A token that was accepted from an address remains usable
/// from it, because many clients may share one address.
#[derive(Debug, Default)]
pub struct TokenRateLimiter(BTreeMap<IpAddr, AddressAttempts>);

#[derive(Debug, Default)]
struct AddressAttempts {
    seen_s: u64,
    first_failed_s: u64,
    failed: u32,
    good: Vec<Fingerprint>,
}

impl AddressAttempts {
    fn remember(&mut self, token: Fingerprint) {
        if !self.good.contains(&token) {
            self.good.insert(0, token);
            self.good.truncate(GOOD_MAX);
        }
    }
}

impl TokenRateLimiter {
    /// Records an attempt. `good` is the token's fingerprint if it is valid. Returns false if the
    /// address is rate-limited, in which case the caller must not reveal whether the token was
    /// valid.
    pub fn count(&mut self, from: IpAddr, good: Option<Fingerprint>, now_s: u64) -> bool {
        let from = tracked(from);
        if self.0.len() >= ADDRESSES_MAX
            && !self.0.contains_key(&from)
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, known)| known.seen_s)
        {
            self.0.remove(&oldest);
        }
        let known = self.0.entry(from).or_default();
        known.seen_s = now_s;
        if known.failed == 0 || now_s.abs_diff(known.first_failed_s) >= FAILURES_SPAN_S {
            (known.first_failed_s, known.failed) = (now_s, 0);
        }
        match good {
            Some(token) if known.good.contains(&token) => {}
            _ if known.failed >= FAILURES_MAX => return false,
            Some(token) => known.remember(token),
            None => known.failed += 1,
        }
        true
    }

    /// Takes back a counted failure, because its token has turned out to be valid.
    pub fn forgive(&mut self, from: IpAddr, token: Fingerprint) {
        if let Some(known) = self.0.get_mut(&tracked(from)) {
            known.failed = known.failed.saturating_sub(1);
            known.remember(token);
        }
    }
}

/// IPv6 is tracked by /64 prefix, because one host can use all of its addresses.
fn tracked(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
        ip => ip,
    }
}
