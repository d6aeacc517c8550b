//! The faults, their targets, and the conditions that each of them justifies.

use holdfast_api::types::{Cause, Condition};

/// The node that serves the volume.
pub(super) const ENGINE: usize = 0;
/// The follower that falls sick.
pub(super) const FOLLOWER: usize = 1;
/// The other follower.
pub(super) const THIRD: usize = 2;
const NAMES: [&str; 3] = ["node1", "node2", "node3"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Control,
    HungDisk(usize),
    SlowDisk(usize),
    /// The link between the engine and one follower.
    Link(Loss),
    FrozenFollower,
    LogReader,
    NameServer,
    Metadata,
    Stop {
        replicas: usize,
    },
    /// The links between the engine and both followers.
    NoQuorum(Loss),
}

/// The packets that a link loses, as seen from the engine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    All,
    Large,
    Outbound,
    Inbound,
}

pub(super) const ROWS: &[(&str, Fault)] = &[
    ("control", Fault::Control),
    ("local-disk-hangs", Fault::HungDisk(ENGINE)),
    ("remote-disk-hangs", Fault::HungDisk(FOLLOWER)),
    ("local-disk-slow", Fault::SlowDisk(ENGINE)),
    ("remote-disk-slow", Fault::SlowDisk(FOLLOWER)),
    ("link-hangs", Fault::Link(Loss::All)),
    ("link-mtu", Fault::Link(Loss::Large)),
    ("link-outbound", Fault::Link(Loss::Outbound)),
    ("link-inbound", Fault::Link(Loss::Inbound)),
    ("frozen-follower", Fault::FrozenFollower),
    ("log-reader", Fault::LogReader),
    ("name-server", Fault::NameServer),
    ("metadata", Fault::Metadata),
    ("stop-of-three", Fault::Stop { replicas: 3 }),
    ("stop-of-two", Fault::Stop { replicas: 2 }),
    ("quorum-cut", Fault::NoQuorum(Loss::All)),
    ("quorum-mtu", Fault::NoQuorum(Loss::Large)),
];

/// What a condition says about a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    NamesSickPart,
    BlamesHealthyPart,
    /// The condition is a note, or describes a consequence.
    Neither,
}

impl Fault {
    pub(super) fn pause_target_ms(self) -> f64 {
        match self {
            // These must cause no pause, so the target only allows for the machine's noise.
            Self::Control | Self::LogReader | Self::NameServer | Self::Metadata => 100.0,
            Self::NoQuorum(_) => 3000.0,
            _ => 500.0,
        }
    }

    pub(super) fn naming_target_s(self) -> Option<f64> {
        match self {
            Self::Control | Self::Stop { .. } => None,
            Self::LogReader | Self::NameServer | Self::Metadata => Some(30.0),
            _ => Some(15.0),
        }
    }

    /// The node to ask in a round.
    pub(super) fn observer(self, round: u32) -> usize {
        let nodes: &[usize] = match self {
            Self::FrozenFollower | Self::Stop { .. } => &[ENGINE, THIRD],
            // An isolated node cannot tell its isolation from a failure of the others.
            Self::NoQuorum(Loss::All) => &[THIRD, FOLLOWER],
            _ => &[ENGINE, THIRD, FOLLOWER],
        };
        nodes[round as usize % nodes.len()]
    }

    pub(super) fn judge(self, condition: &Condition) -> Verdict {
        let is_at = |node: usize| condition.node.as_deref() == Some(NAMES[node]);
        let says = |words: &str| condition.summary.contains(words);
        let of_disk = matches!(condition.cause, Cause::SlowDisk | Cause::DiskFailed);
        let of_link = matches!(condition.cause, Cause::NetworkPartition | Cause::SlowNetwork);
        let of_node = condition.cause == Cause::NodeDown;
        let of_dependency = condition.cause == Cause::Dependency;
        let (is_sick_node, is_sick_kind) = match self {
            _ if !condition.is_problem() => return Verdict::Neither,
            Self::Control => return Verdict::BlamesHealthyPart,
            Self::HungDisk(node) | Self::SlowDisk(node) => (is_at(node), of_disk),
            Self::Link(_) => (is_at(ENGINE) || is_at(FOLLOWER), of_link && !says(NAMES[THIRD])),
            Self::FrozenFollower | Self::Stop { .. } => (is_at(FOLLOWER), of_node),
            Self::LogReader => (is_at(ENGINE), of_dependency && says("log reader")),
            Self::NameServer => (is_at(ENGINE), of_dependency && says("name server")),
            Self::Metadata => {
                (is_at(ENGINE), of_dependency && (says("metadata store") || says("data directory")))
            }
            Self::NoQuorum(loss) => (is_at(ENGINE), of_link || (of_node && loss == Loss::All)),
        };
        let is_consequence = condition.symptom
            || condition.node.is_none()
            || condition.cause == Cause::NotServing
            || (is_sick_node && !(of_disk || of_link || of_node || of_dependency));
        if is_sick_node && is_sick_kind {
            Verdict::NamesSickPart
        } else if is_consequence {
            Verdict::Neither
        } else {
            Verdict::BlamesHealthyPart
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_condition_must_name_both_the_node_and_the_kind_of_part() {
        let disk = Fault::HungDisk(FOLLOWER);
        for (fault, cause, node, expected) in [
            (disk, "slow-disk", "node2", Verdict::NamesSickPart),
            (disk, "slow-disk", "node1", Verdict::BlamesHealthyPart),
            (disk, "slow-network", "node2", Verdict::BlamesHealthyPart),
            (disk, "replica", "node2", Verdict::Neither),
            (disk, "replica", "node3", Verdict::BlamesHealthyPart),
            (Fault::Link(Loss::All), "network-partition", "node1", Verdict::NamesSickPart),
            (Fault::Link(Loss::All), "node-down", "node2", Verdict::BlamesHealthyPart),
            (Fault::Control, "not-serving", "node1", Verdict::BlamesHealthyPart),
        ] {
            let condition = json!({
                "cause": cause, "node": node, "severity": "warning",
                "summary": "", "remedy": "", "evidence": [], "volumes": [],
            });
            let condition: Condition = serde_json::from_value(condition).unwrap();
            assert_eq!(fault.judge(&condition), expected, "{cause} at {node}");
        }
    }

    #[test]
    fn the_default_rows_are_all_faults() {
        let names: Vec<&str> = ROWS.iter().map(|(name, _)| *name).collect();
        assert_eq!(crate::options::tests::parse("sick").unwrap().rows, names);
    }
}
