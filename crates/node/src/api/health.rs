//! How safe a volume's data is, judged by what its replicas are known to do.

use holdfast_api::types::{Health, HealthState, ReplicaStatus};

/// Judges a volume of that name that should have `wanted` replicas, by the states that [`super::view`] gives
/// them.
pub(super) fn assess(name: &str, replicas: &[ReplicaStatus], wanted: usize) -> Health {
    let good = replicas.iter().filter(|copy| copy.holds_all()).count();
    if good >= wanted {
        return Health { state: HealthState::Healthy, reason: String::new() };
    }
    let others = || replicas.iter().filter(|copy| !copy.holds_all());
    // Whatever is on its way to be level: also one that streams and does not count yet.
    let comes = |copy: &&ReplicaStatus| {
        matches!(copy.state.as_str(), "creating" | "joining" | "catching-up" | "streaming" | "idle")
    };
    let coming: Vec<&str> = others().filter(comes).map(|copy| copy.node.as_str()).collect();
    let gone: Vec<String> = others()
        .filter(|copy| !comes(copy))
        .map(|copy| format!("the replica on {} is {}", copy.node, describe(&copy.state)))
        .collect();
    let mut reason = format!("{good} of {wanted} replicas are in sync");
    if !gone.is_empty() {
        reason += &format!("; {}", gone.join(", "));
    }
    let voters = replicas.iter().filter(|copy| copy.voter);
    let there = |copy: &&ReplicaStatus| {
        copy.holds_all() || comes(copy) || matches!(copy.state.as_str(), "slow" | "at-risk")
    };
    let (of, left) = (voters.clone().count(), voters.filter(there).count());
    if left < of - of / 2 {
        // No engine can know what was committed: only people can say that the others are gone for good.
        reason += &format!(
            "; too few are available to serve the volume: start the nodes that are down or, if \
             they are permanently lost, check what can be recovered (holdfast volume recover \
             {name})"
        );
    } else if !coming.is_empty() {
        reason += &format!("; a replica is catching up on {}", coming.join(", "));
    } else if replicas.len() < wanted && gone.is_empty() {
        reason += "; another replica will be built as soon as one more node accepts replicas";
    } else if good > 0 {
        reason += "; a replacement will be built if this persists (--replace-after) and a node has free space";
    }
    let majority = |all: usize| all / 2 + 1;
    let state = match good {
        _ if good < majority(wanted) => HealthState::InDanger,
        _ if !coming.is_empty() => HealthState::Rebuilding,
        _ => HealthState::Degraded,
    };
    Health { state, reason }
}

fn describe(state: &str) -> &str {
    match state {
        "down" | "unreachable" => "unavailable",
        "slow" => "too slow to vote",
        "at-risk" => "on a disk that would not survive a restart",
        "suspect" => "damaged and being reset",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(node: &str, voter: bool, state: &str) -> ReplicaStatus {
        ReplicaStatus {
            id: String::new(),
            node: node.to_owned(),
            disk: String::new(),
            voter,
            ready: true,
            state: state.to_owned(),
            lag: None,
            last_lsn: None,
            applied_lsn: None,
            fill: None,
            used_bytes: None,
            moves_to: None,
        }
    }

    #[test]
    fn a_volume_is_as_safe_as_its_whole_replicas_are_many() {
        let (a, b) = (copy("a", true, "streaming"), copy("b", true, "streaming"));
        let judge = |third: &[ReplicaStatus]| {
            let all: Vec<_> =
                [a.clone(), b.clone()].into_iter().chain(third.iter().cloned()).collect();
            assess("db", &all, 3)
        };
        assert_eq!(judge(&[copy("c", true, "idle")]).state, HealthState::Healthy);
        let away = judge(&[copy("c", false, "down")]);
        assert_eq!(away.state, HealthState::Degraded);
        assert!(
            away.reason.contains("on c is unavailable") && away.reason.contains("--replace-after")
        );
        let slow = judge(&[copy("c", false, "slow")]);
        assert_eq!(slow.state, HealthState::Degraded);
        assert!(slow.reason.contains("on c is too slow"), "{}", slow.reason);
        let building = judge(&[copy("c", false, "unreachable"), copy("d", false, "catching-up")]);
        assert_eq!(building.state, HealthState::Rebuilding);
        assert!(building.reason.contains("catching up on d"), "{}", building.reason);
        let two = assess("db", &[a.clone(), copy("b", true, "down")], 3);
        assert_eq!(two.state, HealthState::InDanger);
        assert!(!two.reason.contains("recover"), "one of two goes on by itself: {}", two.reason);
        assert_eq!(assess("db", &[copy("a", true, "idle")], 1).state, HealthState::Healthy);
        let one = assess("db", &[a, copy("b", true, "unreachable"), copy("c", true, "lost")], 3);
        assert!(one.reason.ends_with("(holdfast volume recover db)"), "{}", one.reason);
        // A learner that is there does not help; members that are being made will.
        let gone = |node| copy(node, true, "unreachable");
        let left = assess("db", &[gone("a"), gone("b"), copy("c", false, "idle")], 3);
        assert!(left.reason.ends_with("(holdfast volume recover db)"), "{}", left.reason);
        let new = assess("db", &["a", "b", "c"].map(|node| copy(node, true, "creating")), 3);
        assert!(!new.reason.contains("recover"), "{}", new.reason);
    }
}
