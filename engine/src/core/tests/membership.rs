//! Tests of adding and removing members while the engine serves.

use super::rig::{PLENTY, SHRINK_AFTER, TestEngine};
use crate::core::{Colocated, EngineEvent, MemberId, MemberSet, MembershipUpdate, ReplicaTarget};
use holdfast_types::{Generation, NodeId};

fn set(members: &[u8]) -> MemberSet {
    members.iter().copied().map(MemberId).collect()
}

/// Sends a membership update with the new, dropped and leaving members.
fn news(rig: &mut TestEngine, generation: u64, joined: &[u8], dropped: &[u8], leaving: &[u8]) {
    rig.core.handle(EngineEvent::MembershipUpdate(MembershipUpdate {
        generation: Generation::new(generation),
        joined: joined.iter().map(|id| (MemberId(*id), false)).collect(),
        dropped: set(dropped),
        target: super::rig::target(3, set(leaving)),
    }));
}

/// Connects member 3 with a complete log and ample credits.
fn join(rig: &mut TestEngine) -> Vec<String> {
    rig.up(3);
    rig.lease(3, super::rig::LONG_MS);
    rig.turn();
    rig.promise(3, &[(4, 1), (5, 11)], 11);
    rig.credits(3, PLENTY);
    rig.turn()
}

#[test]
fn a_learner_is_promoted_when_a_voter_is_missing() {
    let mut rig = TestEngine::serving(3);
    news(&mut rig, 2, &[3], &[], &[]);
    let commands = join(&mut rig);
    assert_eq!(
        commands,
        ["append 3 after 5/11 commit 11: "],
        "the learner is not promoted while there are three voters"
    );
    rig.member_down(2);
    rig.tick(SHRINK_AFTER);
    assert_eq!(
        rig.turn(),
        ["propose 0 1 after generation 2"],
        "the membership update advanced the generation"
    );
    rig.decided(3, &[0, 1], true);
    assert_eq!(rig.turn(), ["propose 0 1 3 after generation 3"]);
}

#[test]
fn a_leaving_member_votes_until_its_replacement_does() {
    let mut rig = TestEngine::serving(3);
    news(&mut rig, 1, &[], &[], &[1]);
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), [""; 0], "a leaving member stays until it has a replacement");
    news(&mut rig, 2, &[3], &[], &[1]);
    let commands = join(&mut rig);
    assert_eq!(commands, ["append 3 after 5/11 commit 11: ", "propose 0 1 2 3 after generation 2"]);
    rig.decided(3, &[0, 1, 2, 3], true);
    assert_eq!(rig.turn(), ["propose 0 2 3 after generation 3"]);
    rig.decided(4, &[0, 2, 3], true);
    assert_eq!(rig.turn(), [""; 0], "the leaving member is not added again");
    news(&mut rig, 5, &[], &[1], &[]);
    assert_eq!(rig.turn(), ["dropped 1"]);
    // The member id can now be reused.
    news(&mut rig, 6, &[1], &[], &[]);
    rig.up(1);
    assert_eq!(rig.turn(), ["fence 1 epoch 5"]);
}

#[test]
fn a_learner_swaps_with_the_member_on_its_node_and_never_votes_beside_it() {
    let nodes = [(0, 0), (1, 1), (2, 2), (3, 1)];
    let nodes = nodes.into_iter().map(|(id, node)| (MemberId(id), NodeId::from_u128(node)));
    let colocated = Colocated::of(nodes);
    let news = |rig: &mut TestEngine, joined: &[(MemberId, bool)], leaving: &[u8]| {
        let target =
            ReplicaTarget { replicas: 3, min_replicas: 3, leaving: set(leaving), colocated };
        let (generation, joined) = (Generation::new(2), joined.to_vec());
        rig.core.handle(EngineEvent::MembershipUpdate(MembershipUpdate {
            generation,
            joined,
            dropped: set(&[]),
            target,
        }));
    };
    let mut rig = TestEngine::serving(3);
    news(&mut rig, &[(MemberId(3), false)], &[2]);
    assert_eq!(
        join(&mut rig),
        ["append 3 after 5/11 commit 11: "],
        "the learner's node already has a voter"
    );
    news(&mut rig, &[], &[1]);
    assert_eq!(rig.turn(), ["propose 0 2 3 after generation 2"]);
    rig.decided(3, &[0, 2, 3], true);
    assert_eq!(rig.turn(), [""; 0]);
}

#[test]
fn a_member_is_forgotten_when_no_set_names_it_any_more() {
    let mut rig = TestEngine::serving(3);
    rig.member_down(2);
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), ["propose 0 1 after generation 1"]);
    // The membership update that results from the decision overtakes the decision itself.
    news(&mut rig, 3, &[], &[2], &[]);
    assert_eq!(rig.turn(), [""; 0]);
    rig.decided(2, &[0, 1], true);
    assert_eq!(rig.turn(), ["dropped 2"]);
}

#[test]
fn an_oversized_set_drops_its_farthest_member() {
    let mut rig = TestEngine::serving(3);
    rig.core.handle(EngineEvent::MembershipUpdate(MembershipUpdate {
        generation: Generation::new(1),
        joined: Vec::new(),
        dropped: MemberSet::EMPTY,
        target: super::rig::target(1, MemberSet::EMPTY),
    }));
    assert_eq!(rig.turn(), ["propose 0 1 after generation 1"]);
    rig.decided(2, &[0, 1], true);
    assert_eq!(rig.turn(), ["propose 0 after generation 2"]);
    rig.decided(3, &[0], true);
    assert_eq!(rig.turn(), [""; 0]);
}
