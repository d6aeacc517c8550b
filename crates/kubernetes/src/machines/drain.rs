//! Decides whether the cluster can tolerate the loss of one more node. This module does no I/O.
//!
//! A drained machine may be deleted at any moment, so it counts as lost while its node still runs.

use super::{Storage, volume_names};
use holdfast_api::types::{NodeRole, NodeStatus, VolumeStatus};
use std::{collections::BTreeSet, fmt};

/// Why a node cannot be drained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// These volumes would lose their quorum or their last replica.
    Volumes(String),
    /// The metadata group would lose its quorum.
    Metadata {
        /// The other voters that are drained or not working.
        missing: Vec<String>,
    },
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volumes(names) => write!(
                f,
                "the drain waits, because these volumes have too few in-sync replicas on other \
                 nodes: {names}. Holdfast moves the replicas if another node can take them; see \
                 `kubectl holdfast status`"
            ),
            Self::Metadata { missing } if missing.is_empty() => f.write_str(
                "the drain waits, because the metadata group would lose its quorum; add a node",
            ),
            Self::Metadata { missing } => write!(
                f,
                "the drain waits, because the metadata group would lose its quorum; return these \
                 voters to service, or replace their machines: {}",
                missing.join(", ")
            ),
        }
    }
}

/// What prevents the drain of `name`, given the nodes that are `away` because they have no guard.
pub(super) fn obstacle(storage: &Storage, away: &BTreeSet<String>, name: &str) -> Option<Obstacle> {
    let stays = |node: &&NodeStatus| node.online && node.name != name && !away.contains(&node.name);
    let staying: BTreeSet<&str> = storage.nodes.iter().filter(stays).map(|it| &*it.name).collect();
    let depends = |volume: &&VolumeStatus| {
        let left =
            volume.replicas.iter().filter(|it| it.holds_all() && staying.contains(&*it.node));
        volume.replicas.iter().any(|it| it.voter && it.node == name)
            && left.count() < replicas_needed(volume)
    };
    if let Some(names) = volume_names(storage.volumes.iter().filter(depends)) {
        return Some(Obstacle::Volumes(names));
    }
    let is_voter = |node: &&NodeStatus| matches!(node.role, NodeRole::Leader | NodeRole::Voter);
    let (this, others): (Vec<_>, Vec<_>) =
        storage.nodes.iter().filter(is_voter).partition(|node| node.name == name);
    let (working, missing): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|node| stays(node) && node.metadata_fault.is_none());
    let has_quorum = working.len() > missing.len() + this.len();
    let missing = missing.iter().map(|node| node.name.clone()).collect();
    (!this.is_empty() && !has_quorum).then_some(Obstacle::Metadata { missing })
}

/// The in-sync replicas that must stay: a majority of the replica set, the minimum, and half of the
/// desired number, so that a set which has shrunk is not drained down to one copy. A pair whose minimum is
/// one needs no majority, because its engine shrinks the set.
fn replicas_needed(volume: &VolumeStatus) -> usize {
    let voters = volume.replicas.iter().filter(|replica| replica.voter).count();
    match (voters, volume.replicas_wanted, volume.min_replicas) {
        (2, 2, 1) => 1,
        (_, wanted, minimum) => (voters / 2 + 1).max(wanted.div_ceil(2).max(minimum).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::fixtures::{storage, volume},
        *,
    };
    use holdfast_api::types::{ReplicaState, VolumeState};

    /// The nodes that may be drained. Each letter is a node.
    fn drainable(storage: &Storage, away: &str) -> String {
        let away: BTreeSet<String> = away.chars().map(String::from).collect();
        let names = storage.nodes.iter().map(|node| node.name.as_str());
        names.filter(|it| !away.contains(*it) && obstacle(storage, &away, it).is_none()).collect()
    }

    #[test]
    fn a_volume_in_the_trash_is_named_with_its_remedy() {
        let state = VolumeState::InTrash("db".to_owned());
        let storage = storage(
            "abc",
            "",
            [VolumeStatus { state, id: "id".to_owned(), ..volume("id", "b", 1, 1) }],
        );
        let found = obstacle(&storage, &BTreeSet::new(), "b").unwrap().to_string();
        assert!(found.contains("db (in the trash; `kubectl holdfast volume purge id`"), "{found}");
    }

    #[test]
    fn the_last_replica_blocks_only_its_own_node() {
        let storage = storage("abc", "", [volume("db", "abc", 3, 2), volume("one", "b", 1, 1)]);
        assert_eq!(drainable(&storage, ""), "ac");
        let found = obstacle(&storage, &BTreeSet::new(), "b");
        assert_eq!(found, Some(Obstacle::Volumes("one".to_owned())));
    }

    #[test]
    fn a_missing_node_blocks_only_the_nodes_that_share_a_quorum_with_it() {
        let mut storage = storage("abc", "def", [volume("db", "ade", 3, 2)]);
        assert_eq!(drainable(&storage, "f"), "abcde");
        assert_eq!(drainable(&storage, "d"), "bcf");
        assert_eq!(drainable(&storage, "b"), "def");
        let missing = vec!["b".to_owned()];
        assert_eq!(
            obstacle(&storage, &["b".into()].into(), "c"),
            Some(Obstacle::Metadata { missing })
        );
        storage.nodes[3].online = false;
        assert_eq!(drainable(&storage, ""), "bcdf");
        storage.nodes[1].metadata_fault = Some("the disk is full".to_owned());
        assert_eq!(drainable(&storage, ""), "bdf");
    }

    #[test]
    fn a_replica_that_is_catching_up_does_not_count() {
        let mut storage = storage("abc", "", [volume("db", "abc", 3, 2)]);
        storage.volumes[0].replicas[2].state = ReplicaState::CatchingUp;
        assert_eq!(drainable(&storage, ""), "c");
    }

    #[test]
    fn a_pair_can_lose_a_replica_only_if_it_is_meant_to_run_on_one() {
        let with =
            |wanted, min| drainable(&storage("abc", "", [volume("db", "ab", wanted, min)]), "");
        assert_eq!([with(2, 1), with(2, 2), with(3, 1), with(1, 1)], ["abc", "c", "c", "c"]);
    }

    #[test]
    fn fewer_than_three_voters_cannot_be_drained() {
        assert_eq!(
            drainable(&storage("a", "", []), "") + &drainable(&storage("ab", "", []), ""),
            ""
        );
    }
}
