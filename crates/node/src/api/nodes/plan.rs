//! Decides how a node leaves the cluster, or yields its name. This module performs no I/O.

use holdfast_api::types::{ErrorBody, ErrorCode, Reason};
use holdfast_cluster::{api::errors, restricted_processes::DOWN_AFTER_MS};
use holdfast_meta::{Catalogue, Command, Removal, WriteOff};
use holdfast_trust::Right;
use holdfast_types::NodeId;
use std::time::Duration;

/// A removal purges a node's trash only after this much silence, which outlasts a stall or a restart.
const LOST_AFTER: Duration = Duration::from_secs(30);

/// What the queries of a node have shown.
#[derive(Clone, Copy, Debug)]
pub(super) enum Contact {
    Answers,
    SilentFor(Duration),
}

/// The consecutive failed queries of a node. A stall of the asking node also fails a query, and ages its
/// leases, so neither one long query nor the leases alone prove anything.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Silence {
    queries: u32,
    observed: Duration,
}

impl Silence {
    /// The most that one query counts.
    const QUERY_MAX: Duration = Duration::from_secs(5);
    /// The leases count after this many queries.
    const QUERIES_MIN: u32 = 3;

    pub(super) fn and_query(self, took: Duration) -> Self {
        Self { queries: self.queries + 1, observed: self.observed + took.min(Self::QUERY_MAX) }
    }

    /// `of_leases` is the time since this node has last heard from the other one.
    pub(super) fn proven(self, of_leases: Duration) -> Duration {
        if self.queries < Self::QUERIES_MIN { self.observed } else { self.observed.max(of_leases) }
    }
}

#[derive(Debug, PartialEq)]
pub(super) enum Step {
    /// Takes the node out of the catalogue and of the metadata group.
    Remove {
        node: NodeId,
        force: bool,
    },
    /// Takes a lost node out of the catalogue, together with its volumes in the trash.
    WriteOff(WriteOff),
    /// Takes a departed node out of the catalogue. The leader then drops it from the group.
    Forget(NodeId),
    RevokeToken(String),
    /// Also revokes all join tokens, with which the node could return.
    RevokeKey(NodeId),
    /// Waits until every reachable node enforces the earlier steps.
    Propagate,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Refusal {
    /// A restricted node cannot join under this name.
    NameInUse(String, NameHolder),
    NoNode(String),
    Running(String),
}

impl Refusal {
    pub(crate) fn into_error(self) -> ErrorBody {
        let conflict =
            |message: String, remedy: &str| ErrorBody::new(ErrorCode::Conflict, message, remedy);
        let or_rename = |first: &str| format!("{first}, or give this machine its own name");
        match self {
            Self::NameInUse(name, NameHolder::Storage) => conflict(
                format!("a storage node has the name {name}"),
                &or_rename("drain and remove that node"),
            ),
            Self::NameInUse(name, NameHolder::Compute { .. }) => {
                conflict(format!("a compute node named {name} is running"), &or_rename("stop it"))
            }
            Self::NameInUse(name, NameHolder::Restricted { .. }) => conflict(
                format!("another restricted node named {name} may still be running"),
                &or_rename(&format!("stop it and wait {} s", DOWN_AFTER_MS / 1000)),
            )
            .because(Reason::InProgress),
            Self::NoNode(name) => errors::no_node(&name),
            Self::Running(name) => {
                conflict(format!("node {name} is running"), "drain and remove it instead")
            }
        }
    }
}

fn revocations(catalogue: &Catalogue, right: &Right) -> Vec<Step> {
    let tokens = catalogue.grants().iter().filter(|(_, grant)| grant.right == *right);
    tokens.map(|(name, _)| Step::RevokeToken(name.to_string())).collect()
}

fn propagated(mut steps: Vec<Step>) -> Vec<Step> {
    steps.extend((!steps.is_empty()).then_some(Step::Propagate));
    steps
}

/// Revokes the tokens with which a restricted node that the cluster has forgotten would return.
pub(super) fn tokens_of_absent(catalogue: &Catalogue, name: &str) -> Vec<Step> {
    match catalogue.node_by_name(name) {
        Some(_) => Vec::new(),
        None => propagated(revocations(catalogue, &Right::Restricted(name.to_owned()))),
    }
}

/// The node with this name or id, if its forced removal would purge volumes from the trash.
pub(super) fn holder_of_trash(catalogue: &Catalogue, name: &str) -> Option<NodeId> {
    named(catalogue, name).filter(|it| catalogue.plan_write_off(*it, Removal::Forced).is_some())
}

/// The node with this name or id. A recovered catalogue may trust the key of a node that it does not list.
fn named(catalogue: &Catalogue, name: &str) -> Option<NodeId> {
    let id = name.parse().ok();
    let listed = catalogue.node_by_name(name).or_else(|| catalogue.node(id?));
    id.filter(|it| catalogue.trust_store().nodes().contains(it)).or(listed.map(|it| it.id))
}

/// Removes the node with this name or id. `had_tokens` says whether [`tokens_of_absent`] found any.
/// `contact` is that with the [`holder_of_trash`]. `None` means that the caller must query it again.
pub(super) fn removal(
    catalogue: &Catalogue,
    me: NodeId,
    name: &str,
    force: bool,
    had_tokens: bool,
    contact: Option<(NodeId, Contact)>,
) -> Result<Option<Vec<Step>>, Refusal> {
    let Some(node) = named(catalogue, name) else {
        return had_tokens
            .then(|| Some(Vec::new()))
            .ok_or_else(|| Refusal::NoNode(name.to_owned()));
    };
    // A compute node may already have the token for its conversion.
    let compute = catalogue.node(node).filter(|it| it.is_compute);
    let right = compute.map(|it| Right::Restricted(it.name.clone()));
    let mut tokens = right.map(|it| revocations(catalogue, &it)).unwrap_or_default();
    // A node that is down may only be away, unless the operator says that it is lost.
    let write_off = catalogue.plan_write_off(node, Removal::Forced).filter(|_| force);
    let write_off = match (write_off, contact.filter(|it| it.0 == node).map(|it| it.1)) {
        (None, _) | (_, Some(Contact::Answers)) => None,
        (planned, Some(Contact::SilentFor(silence))) if silence >= LOST_AFTER => planned,
        _ => return Ok(None),
    };
    // After a write-off, the removal is a repetition that waits for the metadata group.
    let remove = write_off.map(Step::WriteOff).into_iter().chain([Step::Remove { node, force }]);
    if !catalogue.trust_store().nodes().contains(&node) {
        let propagate = catalogue.is_restricted(node).then_some(Step::Propagate);
        return Ok(Some(remove.chain(propagate).collect()));
    }
    if node != me {
        // The other nodes would revoke the key only a moment after the answer.
        return Ok(Some(propagated(remove.chain([Step::RevokeKey(node)]).chain(tokens).collect())));
    }
    // This node can propose nothing after its removal, so it revokes the tokens first. A removal that
    // will be refused must not cost them.
    let is_possible = catalogue.storage_nodes().any(|it| it.id != node)
        && catalogue.clone().apply(&Command::RemoveNode { node, force }).is_ok();
    tokens.extend(revocations(catalogue, &Right::Join));
    Ok(Some(propagated(tokens).into_iter().filter(|_| is_possible).chain(remove).collect()))
}

/// Forgets a node that does not answer. `None` means that the caller must query it again.
pub(super) fn forget(
    catalogue: &Catalogue,
    node: NodeId,
    name: &str,
    contact: Contact,
) -> Result<Option<Step>, Refusal> {
    let Contact::SilentFor(silence) = contact else {
        return Err(Refusal::Running(name.to_owned()));
    };
    Ok(match catalogue.plan_write_off(node, Removal::Forgotten) {
        Some(planned) => (silence >= LOST_AFTER).then_some(Step::WriteOff(planned)),
        None => Some(Step::Forget(node)),
    })
}

/// The node that has the name under which a restricted node wants to join.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum NameHolder {
    Storage,
    /// A compute node can be asked, so its conversion need not wait for a silence.
    Compute {
        answers: bool,
    },
    Restricted {
        silent_ms: Option<u64>,
    },
}

pub(crate) fn check_vacant(name: &str, holder: NameHolder) -> Result<(), Refusal> {
    match holder {
        NameHolder::Compute { answers: false }
        | NameHolder::Restricted { silent_ms: Some(DOWN_AFTER_MS..) } => Ok(()),
        _ => Err(Refusal::NameInUse(name.to_owned(), holder)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, after, copy, node};
    use holdfast_meta::{FeatureLevel, NewVolume, ReplicaMember, SecurityChange, TrashChange};
    use holdfast_trust::{Authority, Fingerprint, Grant, TrustStoreChange};
    use holdfast_types::{HistoryId, ReplicaId, VolumeId};

    /// A secure cluster with the join token `j`, and the token `r` of a restricted node `gone`.
    fn secure(further: &[Command]) -> Catalogue {
        let key = |n: u8| Fingerprint([n; 32]);
        let grant = |name: &str, n, right| {
            let grant = Grant { proof: key(n), right, made_s: 0, until_s: 9, generation: 1 };
            Command::Security(SecurityChange::Grant(name.to_owned(), grant))
        };
        let authority = Authority { key: key(0), root: Vec::new(), bridge: Vec::new() };
        let renew = TrustStoreChange::Renew { from: 0, authority, maker: node(1) };
        let mut commands = vec![Command::Security(SecurityChange::TrustStore(renew))];
        commands
            .extend([grant("j", 8, Right::Join), grant("r", 9, Right::Restricted("gone".into()))]);
        commands.extend_from_slice(further);
        after(&commands).0
    }

    #[test]
    fn the_join_tokens_are_revoked_before_a_removal_is_answered() {
        let (empty, in_use) = (secure(&[Command::DeleteVolume { volume: VOLUME }]), secure(&[]));
        let steps =
            |catalogue, me| removal(catalogue, node(me), "n1", true, false, None).unwrap().unwrap();
        let remove = || Step::Remove { node: node(1), force: true };
        assert_eq!(steps(&empty, 2), [remove(), Step::RevokeKey(node(1)), Step::Propagate]);
        assert_eq!(steps(&empty, 1), [Step::RevokeToken("j".into()), Step::Propagate, remove()]);
        assert_eq!(steps(&in_use, 1), [remove()], "a refused removal revokes nothing");
        assert_eq!(steps(&after(&[]).0, 2), [remove()], "a plain cluster has no keys");
    }

    #[test]
    fn an_absent_node_loses_its_tokens_and_a_running_one_is_not_forgotten() {
        let catalogue = secure(&[]);
        let revoked = [Step::RevokeToken("r".into()), Step::Propagate];
        assert_eq!(tokens_of_absent(&catalogue, "gone"), revoked);
        assert_eq!(removal(&catalogue, node(1), "gone", false, true, None), Ok(Some(Vec::new())));
        let unknown = Err(Refusal::NoNode("gone".into()));
        assert_eq!(removal(&catalogue, node(1), "gone", false, false, None), unknown);
        let running = Err(Refusal::Running("n2".into()));
        assert_eq!(forget(&catalogue, node(2), "n2", Contact::Answers), running);
    }

    #[test]
    fn a_stall_of_the_asking_node_is_no_silence_of_the_other() {
        let is_lost = |queries: &[u64], of_leases| {
            let took = queries.iter().copied().map(Duration::from_secs);
            let silence = took.fold(Silence::default(), Silence::and_query);
            silence.proven(Duration::from_secs(of_leases)) >= LOST_AFTER
        };
        assert!(!is_lost(&[600], 600) && !is_lost(&[1, 600], 600) && !is_lost(&[1; 29], 29));
        assert!(is_lost(&[0, 1, 1], 30) && is_lost(&[1; 30], 0));
    }

    #[test]
    fn only_a_long_silence_of_the_same_node_purges_its_trash() {
        let volume = VolumeId::from_u128(2);
        let only_on_n1 = NewVolume {
            id: volume,
            name: "single".parse().unwrap(),
            size_bytes: 1 << 20,
            logical_block_bytes: 512,
            history: HistoryId::from_u128(2),
            members: vec![ReplicaMember { replica: ReplicaId::from_u128(2), ..copy(1) }],
            replicas: 1,
            min_replicas: 1,
        };
        let (catalogue, _) = after(&[
            Command::RaiseFeatureLevel { level: FeatureLevel::V9 },
            Command::create(only_on_n1),
            Command::Trash(TrashChange::Put { volume, now_s: 0, keep_s: 60 }),
        ]);
        let silent = |seconds| Contact::SilentFor(Duration::from_secs(seconds));
        let purges = |step: &Step| matches!(step, Step::WriteOff(_));
        for (force, contact, expected) in [
            (true, Some((node(1), silent(30))), Some(true)),
            (true, Some((node(1), silent(29))), None),
            (true, Some((node(2), silent(30))), None),
            (true, None, None),
            (true, Some((node(1), Contact::Answers)), Some(false)),
            (false, Some((node(1), silent(30))), Some(false)),
        ] {
            let steps = removal(&catalogue, node(2), "n1", force, false, contact).unwrap();
            assert_eq!(steps.map(|it| it.iter().any(purges)), expected, "{force} {contact:?}");
        }
        let forgets = |n, seconds| forget(&catalogue, node(n), "n", silent(seconds)).unwrap();
        assert_eq!((forgets(1, 29), forgets(2, 0)), (None, Some(Step::Forget(node(2)))));
        assert!(forgets(1, 30).as_ref().is_some_and(purges));
    }
}
