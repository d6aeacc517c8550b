//! Decides what a move, a takeover or a further node needs, and how a move ends. This module performs
//! no I/O.

use holdfast_api::types::{ErrorBody, ErrorCode, Reason};
use holdfast_cluster::{
    name_in,
    peer::{Fault, QueryError},
};
use holdfast_meta::{Catalogue, Command, Precondition, Volume, VolumeName};
use holdfast_types::{NodeId, VolumeId};
use std::collections::BTreeSet;

/// What a request to start or end a relay does.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Relay {
    Start,
    End,
    /// The node does not relay the volume.
    EndNone,
    /// The node reads beside the writer.
    EndReader,
}

pub(super) fn relay(volume: &Volume, node: NodeId, relays: bool) -> Relay {
    match relays {
        true => Relay::Start,
        false if volume.readers.contains(&node) => Relay::EndReader,
        false if volume.serving_nodes().any(|at| at == node) => Relay::End,
        false => Relay::EndNone,
    }
}

/// A condition without which a change would cut a volume's clients off.
#[derive(Debug, PartialEq)]
pub(super) enum Need {
    /// This restricted node is in contact with the cluster.
    Present(NodeId),
    Answers(NodeId),
    /// This node reaches a majority of the volume's replicas.
    ReachesQuorum(NodeId),
    /// A relay finds its engine, and an engine admits a relay, through their own catalogues.
    WorkingStores(Vec<NodeId>, Change),
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Change {
    #[error("the move of volume {0}, which it relays")]
    Move(VolumeName),
    #[error("the attachment of volume {0}")]
    Attachment(VolumeName),
    #[error("a further node for volume {0}")]
    FurtherNode(VolumeName),
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("node {node} is down, or cannot reach the cluster")]
    Down { node: String },
    #[error("node {node} does not answer: {cause}")]
    Silent { node: String, cause: QueryError },
    #[error("node {node} cannot reach a majority of the replicas of {volume}, which are on {}", hosts.join(", "))]
    NoQuorum { node: String, volume: VolumeName, hosts: Vec<String> },
    #[error(
        "node {node} would not learn of {change}, because its metadata store hangs or is full ({fault})"
    )]
    HungStore { node: String, change: Change, fault: Fault },
    #[error(
        "a later request or a failover has chosen node {chosen} for the engine instead of {wanted}"
    )]
    Overtaken { chosen: String, wanted: String },
    #[error("the volume was detached meanwhile")]
    Detached,
    #[error("the engine of {volume} is on {node} but is not serving yet")]
    NotServing { volume: VolumeName, node: String, lagging: Option<String> },
    #[error("the engine of {volume} is still on {node}{fate}")]
    NotMoved { volume: VolumeName, node: String, lagging: Option<String>, fate: Fate },
}

/// What becomes of a move that has timed out.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Fate {
    #[error("")]
    Pending,
    #[error(", and the move is cancelled")]
    Withdrawn,
    #[error(", and the move may still happen, because it could not be cancelled")]
    NotWithdrawn,
}

impl From<Refusal> for ErrorBody {
    fn from(refusal: Refusal) -> Self {
        use ErrorCode::{Conflict, Timeout, Unavailable};
        use Refusal::{NotMoved, NotServing};
        let error = |code, remedy: &str| Self::new(code, refusal.to_string(), remedy);
        let stays = "the volume stays where it is; see `holdfast status`";
        match &refusal {
            Refusal::Down { .. } | Refusal::Silent { .. } => error(Unavailable, stays),
            Refusal::NoQuorum { .. } => {
                error(Conflict, "repair the network, or choose another node; see `holdfast status`")
            }
            Refusal::HungStore { .. } => {
                error(Unavailable, "repair its data directory; see `holdfast status`")
            }
            Refusal::Overtaken { .. } | Refusal::Detached => {
                error(Conflict, "see `holdfast events`").because(Reason::Overtaken)
            }
            NotServing { lagging: Some(node), .. } | NotMoved { lagging: Some(node), .. } => error(
                Timeout,
                &format!("the metadata store of {node} hangs or lags; see `holdfast explain`"),
            ),
            NotMoved { fate: Fate::Withdrawn, .. } => error(Timeout, stays),
            NotServing { .. } | NotMoved { .. } => error(
                Timeout,
                "the engine moves once both nodes are reachable and its in-flight requests have \
                 completed; see `holdfast events`",
            ),
        }
    }
}

pub(super) fn needs_of_move(catalogue: &Catalogue, volume: &Volume, to: NodeId) -> Vec<Need> {
    let mut needs = vec![Need::ReachesQuorum(to)];
    // The catalogue refuses a move of a detached volume, and one to a restricted node.
    if volume.attached.is_some_and(|it| it.node != to) && !catalogue.is_restricted(to) {
        let relays = Vec::from_iter(volume.relays.iter().copied());
        if !relays.is_empty() {
            needs.push(Need::WorkingStores(relays, Change::Move(volume.name.clone())));
        }
        needs.push(Need::Answers(to));
    }
    needs
}

/// The needs of attaching a volume to `user`, with its engine on `engine`.
pub(super) fn needs_of_takeover(volume: &Volume, user: NodeId, engine: NodeId) -> Vec<Need> {
    let (Some(attached), mut needs) = (volume.attached, Vec::new()) else { return Vec::new() };
    if user != engine && !volume.restricted_users.contains(&user) {
        needs.push(Need::Present(user));
    }
    if attached.node != engine {
        needs.extend([Need::Answers(engine), Need::ReachesQuorum(engine)]);
    }
    needs.push(Need::WorkingStores(vec![engine], Change::Attachment(volume.name.clone())));
    needs
}

pub(super) fn needs_of_new_user(catalogue: &Catalogue, volume: &Volume, node: NodeId) -> Vec<Need> {
    let is_known =
        volume.serving_nodes().any(|it| it == node) || volume.restricted_users.contains(&node);
    let Some(attached) = volume.attached.filter(|_| !is_known) else { return Vec::new() };
    let nodes = [attached.node, node].into_iter().filter(|it| !catalogue.is_restricted(*it));
    vec![Need::WorkingStores(nodes.collect(), Change::FurtherNode(volume.name.clone()))]
}

/// Whether a requested move has been handed over. Fails if it no longer will be.
pub(super) fn has_arrived(
    catalogue: &Catalogue,
    volume: VolumeId,
    to: NodeId,
) -> Result<bool, Refusal> {
    let at = catalogue.volume(volume).and_then(|it| it.attached).map(|it| it.node);
    match catalogue.moves_to(volume).or(at) {
        _ if at == Some(to) => Ok(true),
        Some(chosen) if chosen == to => Ok(false),
        Some(chosen) => Err(Refusal::Overtaken {
            chosen: name_in(catalogue, chosen),
            wanted: name_in(catalogue, to),
        }),
        None => Err(Refusal::Detached),
    }
}

/// What is wrong with the two ends of a move that has timed out.
pub(super) struct Delay {
    /// The ends whose metadata store hangs or lags.
    pub(super) lagging: BTreeSet<NodeId>,
    pub(super) is_target_silent: bool,
}

/// Withdraws a move whose target is at fault. It would otherwise interrupt the clients whenever that
/// node recovers, long after the caller was told that it had failed. `before` is the volume before
/// the request. A move that another request or a release has made stays, or is restored.
pub(super) fn withdrawal(
    catalogue: &Catalogue,
    before: &Volume,
    to: NodeId,
    delay: &Delay,
) -> Option<Command> {
    let now = catalogue.volume(before.id)?;
    let is_own = now.engine_move == Some(to)
        && before.engine_move != Some(to)
        && now.shared_attachments == before.shared_attachments;
    let is_at_fault = delay.is_target_silent || delay.lagging.contains(&to);
    let earlier = before.engine_move.unwrap_or(now.attached?.node);
    let unchanged = Precondition { epoch: Some(now.epoch), ..Precondition::default() };
    let command = Command::MoveEngine { volume: now.id, to: earlier }.only_if(now.id, unchanged);
    (is_own && is_at_fault).then_some(command)
}

pub(super) fn timed_out(
    catalogue: &Catalogue,
    volume: &Volume,
    to: NodeId,
    delay: &Delay,
    has_withdrawal_failed: bool,
) -> Refusal {
    let Some(at) = catalogue.volume(volume.id).and_then(|it| it.attached) else {
        return Refusal::Detached;
    };
    let fate = match catalogue.moves_to(volume.id) == Some(to) {
        false => Fate::Withdrawn,
        true if has_withdrawal_failed => Fate::NotWithdrawn,
        true => Fate::Pending,
    };
    let (volume, node) = (volume.name.clone(), name_in(catalogue, at.node));
    let lagging = delay.lagging.first().map(|it| name_in(catalogue, *it));
    match at.node == to {
        true => Refusal::NotServing { volume, node, lagging },
        false => Refusal::NotMoved { volume, node, lagging, fate },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, after, attached, node};

    #[test]
    fn only_a_node_that_gets_the_engine_must_answer() {
        let ((catalogue, volume), [n1, n2]) = (attached(1), [1, 2].map(node));
        let stores =
            |node| Need::WorkingStores(vec![node], Change::Attachment(volume.name.clone()));
        assert_eq!(
            needs_of_move(&catalogue, &volume, n2),
            [Need::ReachesQuorum(n2), Need::Answers(n2)]
        );
        assert_eq!(needs_of_move(&catalogue, &volume, n1), [Need::ReachesQuorum(n1)]);
        assert_eq!(
            needs_of_takeover(&volume, n2, n2),
            [Need::Answers(n2), Need::ReachesQuorum(n2), stores(n2)]
        );
        assert_eq!(needs_of_takeover(&volume, n2, n1), [Need::Present(n2), stores(n1)]);
        assert_eq!(needs_of_takeover(&after(&[]).1, n2, n2), []);
        assert_eq!(needs_of_new_user(&catalogue, &volume, n1), []);
    }

    #[test]
    fn the_error_says_if_a_move_may_still_happen() {
        let moved = Command::MoveEngine { volume: VOLUME, to: node(2) };
        let pending = after(&[Command::attach(VOLUME, node(1)), moved]);
        let delay = Delay { lagging: [node(2)].into(), is_target_silent: false };
        for ((catalogue, volume), has_withdrawal_failed, end) in [
            (attached(1), false, "n1, and the move is cancelled"),
            (pending.clone(), false, "still on n1"),
            (pending, true, "the move may still happen, because it could not be cancelled"),
        ] {
            let refusal = timed_out(&catalogue, &volume, node(2), &delay, has_withdrawal_failed);
            assert!(refusal.to_string().ends_with(end), "{refusal}");
        }
    }

    #[test]
    fn a_move_that_times_out_is_withdrawn_if_its_target_is_at_fault() {
        let moved = Command::MoveEngine { volume: VOLUME, to: node(2) };
        let (catalogue, volume) = after(&[Command::attach(VOLUME, node(1)), moved]);
        assert_eq!(has_arrived(&catalogue, VOLUME, node(2)), Ok(false));
        assert!(matches!(has_arrived(&catalogue, VOLUME, node(3)), Err(Refusal::Overtaken { .. })));
        for (lagging, is_target_silent, remains) in [
            (None, true, false),
            (Some(2), false, false),
            (Some(1), false, true),
            (None, false, true),
        ] {
            let delay =
                Delay { lagging: lagging.map(node).into_iter().collect(), is_target_silent };
            let mut later = catalogue.clone();
            assert_eq!(
                withdrawal(&catalogue, &volume, node(2), &delay),
                None,
                "an earlier request"
            );
            if let Some(withdrawal) = withdrawal(&catalogue, &attached(1).1, node(2), &delay) {
                later.apply(&withdrawal).unwrap();
            }
            assert_eq!(later.moves_to(VOLUME).is_some(), remains, "{lagging:?} {is_target_silent}");
        }
    }
}
