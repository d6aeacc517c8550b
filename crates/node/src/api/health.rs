//! Derives a volume's health, with its cause and remedy, from the states of its replicas.

use holdfast_api::types::{Health, HealthState, ReplicaStatus};

/// What the catalogue, a replica's node and the volume's engine report about the replica.
pub(super) struct ReplicaFacts<'a> {
    pub(super) node_answered: bool,
    pub(super) on_failed_disk: bool,
    /// The catalogue knows that the replica was created.
    pub(super) ready: bool,
    /// Its node has it.
    pub(super) held: bool,
    pub(super) suspect: bool,
    pub(super) deleting: bool,
    /// Its state according to a serving engine.
    pub(super) engine_state: Option<&'a str>,
}

impl<'a> ReplicaFacts<'a> {
    /// The value of [`ReplicaStatus::state`].
    pub(super) fn state(&self) -> &'a str {
        match (self.engine_state, self.held) {
            (_, false) if self.node_answered && self.ready => "lost",
            (Some("streaming"), _) if self.on_failed_disk => "at-risk",
            (None, true) if self.on_failed_disk => "lost",
            (Some(state), _) => state,
            (None, true) if self.suspect => "suspect",
            (None, true) if self.deleting => "deleting",
            (None, true) => "idle",
            (None, false) if self.node_answered => "creating",
            (None, false) => "unreachable",
        }
    }
}

/// Assesses the volume `name`, which should have `wanted` replicas. `failed_disks` has the ids of
/// those of its disks that their nodes report as failed.
pub(super) fn assess(
    name: &str,
    replicas: &[ReplicaStatus],
    wanted: usize,
    failed_disks: &[String],
) -> Health {
    let good = replicas.iter().filter(|copy| copy.holds_all()).count();
    if good >= wanted {
        return Health { state: HealthState::Healthy, reason: String::new() };
    }
    let others = || replicas.iter().filter(|copy| !copy.holds_all());
    // These replicas are catching up. That includes a learner that already streams.
    let comes = |copy: &&ReplicaStatus| {
        matches!(copy.state.as_str(), "creating" | "joining" | "catching-up" | "streaming" | "idle")
    };
    let coming: Vec<&str> = others().filter(comes).map(|copy| copy.node.as_str()).collect();
    let on_failed_disk = |copy: &&ReplicaStatus| failed_disks.contains(&copy.disk);
    let gone: Vec<String> = others()
        .filter(|copy| !comes(copy))
        .map(|copy| {
            format!(
                "the replica on {} is {}",
                copy.node,
                describe(&copy.state, on_failed_disk(&copy))
            )
        })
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
        reason += "; another replica will be built as soon as one more node accepts replicas: add \
            a node or a disk (holdfast disk add), or uncordon a node";
    } else if let Some(copy) = others().find(on_failed_disk) {
        reason += &format!(
            "; a replacement is built as soon as a disk can take it: if none can, add a disk to {} \
             (holdfast disk add)",
            copy.node
        );
    } else if let Some(copy) = others().find(|copy| copy.state == "lost") {
        reason += &format!(
            "; reconnect its disk or, if that is gone, add a disk to {} (holdfast disk add); a \
             replica on a missing disk is rebuilt after a delay (--replace-after)",
            copy.node
        );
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

fn describe(state: &str, on_failed_disk: bool) -> &str {
    match state {
        "at-risk" => "on a disk that would not survive a restart",
        _ if on_failed_disk => "on a failed disk",
        "lost" => "missing",
        "down" | "unreachable" => "unavailable",
        "slow" => "too slow to vote",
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

    fn assess(name: &str, replicas: &[ReplicaStatus], wanted: usize) -> Health {
        super::assess(name, replicas, wanted, &["failed".to_owned()])
    }

    #[test]
    fn a_failed_or_missing_disk_calls_for_another_disk() {
        let reason = |disk: &str, state| {
            let third = ReplicaStatus { disk: disk.to_owned(), ..copy("c", true, state) };
            assess("db", &[copy("a", true, "idle"), copy("b", true, "idle"), third], 3).reason
        };
        for state in ["down", "lost", "at-risk"] {
            let reason = reason("failed", state);
            assert!(reason.contains("add a disk to c (holdfast disk add)"), "{reason}");
            assert!(!reason.contains("--replace-after"), "{reason}");
        }
        let missing = reason("missing", "lost");
        assert!(missing.contains("disk add") && missing.contains("--replace-after"), "{missing}");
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
