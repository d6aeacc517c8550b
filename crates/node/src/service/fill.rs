//! How far replicas are that are being filled: their own nodes say.

use crate::{member::Member, peer::LocalFill};
use holdfast_api::types::{FillStatus, ReplicaStatus};
use holdfast_meta::Volume;

/// Adds it to what is known of a volume's replicas.
pub(super) async fn add(member: &Member, volume: &Volume, replicas: &mut [ReplicaStatus]) {
    for replica in replicas.iter_mut().filter(|replica| may_be_filled(replica)) {
        let mut copies = volume.set.all();
        let Some(copy) = copies.find(|copy| copy.replica.to_string() == replica.id) else {
            continue;
        };
        // A node reports progress per volume. Beside a learner on the same node, it is the learner's.
        let has_learner = volume.set.learners.iter().any(|other| other.node == copy.node);
        if replica.holds_all() && has_learner {
            continue;
        }
        replica.fill = member.fill(copy.node, volume.id).await.and_then(shown);
    }
}

/// Without an engine that serves clients, nobody but its node knows.
fn may_be_filled(replica: &ReplicaStatus) -> bool {
    matches!(replica.state.as_str(), "catching-up" | "idle")
}

/// None while records are all that is needed: that takes a moment.
fn shown(fill: LocalFill) -> Option<FillStatus> {
    let LocalFill { passed, of, bytes, for_ms } = fill;
    let percent = passed.min(of).saturating_mul(100).checked_div(of)?;
    let left_ms = for_ms.saturating_mul(of.saturating_sub(passed)).checked_div(passed);
    Some(FillStatus {
        percent: percent as u8,
        copied_bytes: bytes,
        bytes_per_s: bytes.saturating_mul(1000) / for_ms.max(1),
        left_s: left_ms.map(|ms| ms.div_ceil(1000)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_is_as_fast_as_what_was_done() {
        let fill = LocalFill { passed: 250, of: 1000, bytes: 64 << 20, for_ms: 2000 };
        let (copied_bytes, bytes_per_s) = (64 << 20, 32 << 20);
        let expected = FillStatus { percent: 25, copied_bytes, bytes_per_s, left_s: Some(6) };
        assert_eq!(shown(fill), Some(expected));
        let begun = LocalFill { passed: 0, of: 1000, bytes: 0, for_ms: 0 };
        assert_eq!(shown(begun), Some(FillStatus::default()));
        assert_eq!(shown(LocalFill { of: 0, ..begun }), None);
        let done = shown(LocalFill { passed: 1000, ..fill }).unwrap();
        assert_eq!((done.percent, done.left_s), (100, Some(0)));
    }
}
