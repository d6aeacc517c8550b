//! Fuzzes the catalogue's commands for node keys, tokens and wrapped keys, interleaved with
//! commands that add and remove nodes and volumes. The target checks that:
//!
//! - a rejected command changes nothing;
//! - a secure cluster stays secure, each of its nodes has a key, and no two nodes share one;
//! - an unfinished key rotation always has a node that can take the next step;
//! - a wrapped key exists exactly as long as its volume is active;
//! - a Raft snapshot preserves all of this state.

use crate::peers::must;
use crate::{Input, Labels, Target};
use holdfast_meta::fuzzing::{FuzzStateMachine, ProposalResult};
use holdfast_meta::{
    Catalogue, Command, Creation, DiskSpec, LifecyclePhase, NewVolume, NodeSpec, PlacementRules,
    ReplicaMember, SecurityChange, VolumeSource,
};
use holdfast_trust::{Authority, Fingerprint, Grant, Right, RotationStep, TrustStoreChange};
use holdfast_types::{ClusterId, DiskId, HistoryId, NodeId, ReplicaId, VolumeId};

pub(super) const TARGET: Target = Target {
    name: "roll",
    about: "the catalogue's commands for keys and tokens",
    run,
    // This covers a few catalogues and their cached proposal results.
    heap_bytes_max: 4 << 20,
    seeds,
};

/// The maximum number of commands in one input. Each has one kind byte and three argument bytes.
const COMMANDS_MAX: usize = 300;
/// The number of node and volume ids. It is small, so that commands often affect the same objects.
const IDS: u8 = 4;
const STEPS: [RotationStep; 4] =
    [RotationStep::Listed, RotationStep::Ready, RotationStep::Showing, RotationStep::Moved];

#[derive(Clone, Copy, Debug)]
enum Kind {
    PutNode,
    RemoveNode,
    PutDisk,
    Renew,
    Advance,
    Strike,
    Enrol,
    Grant,
    Revoke,
    Create,
    Rewrap,
    Delete,
}

const KINDS: [Kind; 12] = {
    use Kind::*;
    [
        PutNode, RemoveNode, PutDisk, Renew, Advance, Strike, Enrol, Grant, Revoke, Create, Rewrap,
        Delete,
    ]
};

fn run(input: &[u8], labels: &mut Labels) {
    let mut machine = FuzzStateMachine::default();
    machine.apply(1, 1, 0, Command::InitCluster { cluster: ClusterId::from_u128(1) });
    for (index, bytes) in (2..).zip(input.chunks(4).take(COMMANDS_MAX)) {
        let (mut input, before) = (Input::new(bytes), machine.catalogue().clone());
        let kind = input.pick(&KINDS);
        let command = command(kind, &mut input, &before);
        let answer = machine.apply(index, index.into(), index - 1, command);
        let is_done = matches!(answer, ProposalResult::Done(result) if result.is_ok());
        assert!(
            is_done || before == *machine.catalogue(),
            "a rejected command changed the catalogue"
        );
        labels.see(format_args!("{kind:?}: {}", if is_done { "done" } else { "refused" }));
        check_transition(&before, machine.catalogue());
    }
    let reached = machine.catalogue().trust_store().generation().min(2) as usize;
    labels.see(format_args!("{}", ["plain", "secured", "rotated"][reached]));
    assert!(
        must(FuzzStateMachine::load(&machine.raft_snapshot())).catalogue() == machine.catalogue()
    );
}

fn command(kind: Kind, input: &mut Input<'_>, catalogue: &Catalogue) -> Command {
    let (id, first, second) = (u128::from(input.u8() % IDS), input.u8(), input.u8());
    let (node, disk, volume) =
        (NodeId::from_u128(id), DiskId::from_u128(id), VolumeId::from_u128(id));
    let (key, name) = (Fingerprint([first; 32]), "n".repeat(second.into()));
    let wrapped = |len: u8| "ww".repeat(len.into());
    let [zone, api, nbd] = Default::default();
    let described =
        NodeSpec { id: node, name: name.clone(), zone, peer: format!("h:{second}"), api, nbd };
    Command::Security(match kind {
        Kind::PutNode => return Command::PutNode(described),
        Kind::RemoveNode => return Command::RemoveNode { node, force: first > 0 },
        Kind::PutDisk => {
            return Command::PutDisk(DiskSpec {
                id: disk,
                node,
                path: name,
                capacity_bytes: 1 << 30,
            });
        }
        Kind::Delete => return Command::DeleteVolume { volume },
        Kind::Renew => {
            let authority =
                Authority { key, root: vec![0; usize::from(first) * 9], bridge: Vec::new() };
            SecurityChange::TrustStore(TrustStoreChange::Renew {
                from: second.into(),
                authority,
                maker: node,
            })
        }
        Kind::Advance => {
            let next = catalogue.trust_store().next_authority().filter(|_| second < 128);
            let (authority, step) =
                (next.map_or(key, |next| next.key), STEPS[usize::from(second) % STEPS.len()]);
            SecurityChange::TrustStore(TrustStoreChange::Advance { authority, node, key, step })
        }
        Kind::Strike => SecurityChange::TrustStore(TrustStoreChange::RemoveNode(node)),
        Kind::Enrol => SecurityChange::Enrol(described, key),
        Kind::Grant => SecurityChange::Grant(name, grant(first, volume)),
        Kind::Revoke => SecurityChange::Revoke(name),
        Kind::Create => {
            let member =
                ReplicaMember { replica: ReplicaId::from_u128(id), node, disk, ready: false };
            return Command::CreateVolume(Box::new(Creation {
                volume: new_volume(volume, second, member),
                rules: PlacementRules::default(),
                wrapped_key: Some(wrapped(first)),
                degraded: false,
                further: Vec::new(),
                source: VolumeSource::Empty,
                settings: Vec::new(),
            }));
        }
        Kind::Rewrap => {
            SecurityChange::Rewrap { volume, old: wrapped(first), new: wrapped(second) }
        }
    })
}

fn grant(bits: u8, volume: VolumeId) -> Grant {
    let time = |bits: u8| [0, 1, 1 << 32, u64::MAX][usize::from(bits % 4)];
    let right = match bits >> 6 {
        0 => Right::Admin,
        1 => Right::User(volume),
        many => Right::Open { volumes: (2..many).map(|_| volume).collect(), read_only: true },
    };
    Grant {
        proof: Fingerprint([bits; 32]),
        right,
        made_s: time(bits >> 2),
        until_s: time(bits),
        generation: 1,
    }
}

fn new_volume(id: VolumeId, name: u8, member: ReplicaMember) -> NewVolume {
    NewVolume {
        id,
        name: must(format!("v{name}").parse()),
        size_bytes: 1 << 20,
        logical_block_bytes: 512,
        history: HistoryId::from_u128(1),
        replicas: 1,
        min_replicas: 1,
        members: vec![member],
    }
}

fn check_transition(before: &Catalogue, after: &Catalogue) {
    let (old, trust_store) = (before.trust_store(), after.trust_store());
    assert!(
        trust_store == old || trust_store.version() > old.version(),
        "the trust store changed without a new version"
    );
    assert!((old.generation()..=old.generation() + 1).contains(&trust_store.generation()));
    assert_eq!(trust_store.is_secure(), trust_store.authority().is_some());
    assert!(
        after.nodes().all(|node| trust_store.key(node.id).is_some() == trust_store.is_secure()),
        "a node has no key"
    );
    for node in trust_store.nodes() {
        for key in trust_store.key(node).into_iter().chain(trust_store.next_key(node)) {
            assert_eq!(trust_store.owner(key), Some(node), "two nodes share a key");
        }
    }
    let is_due = trust_store.nodes().into_iter().any(|node| trust_store.due(node).is_some());
    assert_eq!(
        is_due,
        trust_store.next_authority().is_some(),
        "renewals must be due exactly while a next authority exists"
    );
    for id in (0..IDS.into()).map(VolumeId::from_u128) {
        let is_there =
            after.volume(id).is_some_and(|volume| volume.phase == LifecyclePhase::Active);
        assert_eq!(
            after.wrapped_key(id).is_some(),
            is_there,
            "exactly the active volumes must have a wrapped key"
        );
    }
}

/// Returns a secure cluster's life cycle, and two prefixes of it.
fn seeds() -> Vec<Vec<u8>> {
    let mut steps =
        vec![(Kind::PutNode, [0, 0, 1]), (Kind::PutNode, [1, 0, 2]), (Kind::PutDisk, [0, 0, 1])];
    for from in 0..2 {
        steps.push((Kind::Renew, [0, 100 + from, from]));
        for step in 0..STEPS.len() as u8 {
            steps.extend([0, 1].map(|node| (Kind::Advance, [node, 10 * from + node, step])));
        }
    }
    steps.extend([
        (Kind::Enrol, [2, 50, 3]),
        (Kind::Grant, [0, 3, 1]),
        (Kind::Revoke, [0, 0, 1]),
        (Kind::Create, [0, 1, 0]),
        (Kind::Rewrap, [0, 1, 2]),
        (Kind::Delete, [0, 0, 0]),
        (Kind::RemoveNode, [2, 1, 0]),
        (Kind::Strike, [2, 0, 0]),
    ]);
    let steps: Vec<_> = steps
        .into_iter()
        .map(|(kind, [id, first, second])| [kind as u8, id, first, second])
        .collect();
    [3, 12, steps.len()].map(|commands| steps[..commands].concat()).into()
}
