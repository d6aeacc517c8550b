//! Decides how a volume is attached, and when an attachment has taken effect. This module performs
//! no I/O.

use super::refusal::Refusal;
use holdfast_api::types::ReplicaState;
use holdfast_cluster::{Fitness, NodeStates, name_in, peer::NodeReport};
use holdfast_engine::{runtime::INBOUND_MAX, shard::ATTACHED_VOLUMES_MAX};
use holdfast_meta::{Access, Catalogue, Command, Precondition, SchedulingState, StripeRef, Volume};
use holdfast_types::{AttachmentNo, Epoch, NodeId, VolumeId, advice};
use std::{cmp::Reverse, time::Duration};

/// How long an attach that is served waits for its last replicas. A volume's first engine has no data
/// to copy, and no client that waits for a failover, so it gets longer.
const JOINING_MAX: Duration = Duration::from_millis(250);
const FIRST_JOINING_MAX: Duration = Duration::from_secs(3);

/// A requested attachment. Only a restricted `user` does not run the engine itself.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    pub(super) user: NodeId,
    pub(super) engine: NodeId,
    pub(super) read_only: bool,
}

/// Orders the `hosts` that could run the engine of a restricted node, the best one first.
pub(super) fn rank_hosts(
    catalogue: &Catalogue,
    volume: &Volume,
    mut hosts: Vec<NodeId>,
    states: &NodeStates,
) -> Vec<NodeId> {
    hosts.sort_by_key(|&node| {
        (
            // A late answer must not take the engine from a node that serves.
            states.fitness(catalogue, volume.id, node) == Fitness::Unfit,
            catalogue.scheduling_state(node) == SchedulingState::Draining,
            volume.attached.is_none_or(|at| at.node != node),
            Reverse(volume.voters().filter(|copy| copy.node == node).count()),
            catalogue.stripe_engine_count(node),
        )
    });
    hosts
}

/// The command that gives a volume to one node. Below level 2, attachments have no numbers.
pub(super) fn exclusive(
    catalogue: &Catalogue,
    volume: &Volume,
    Wanted { user, engine, read_only }: Wanted,
    is_numbered: bool,
) -> Result<Command, Refusal> {
    check_engine_limit(catalogue, volume, engine)?;
    let access = match is_numbered {
        _ if engine != user => Access::Restricted { engine, shared: false, read_only },
        true => Access::Exclusive { read_only },
        false => Access::Unnumbered { read_only },
    };
    Ok(Command::Attach { volume: volume.id, node: user, access })
}

/// The command that adds a node to a volume's shared attachment.
pub(super) fn shared(
    catalogue: &Catalogue,
    volume: &Volume,
    Wanted { user, engine, read_only }: Wanted,
) -> Result<Command, Refusal> {
    if volume.attached.is_none() {
        check_engine_limit(catalogue, volume, engine)?;
    }
    let access = match engine == user {
        true => Access::Shared { read_only },
        false => Access::Restricted { engine, shared: true, read_only },
    };
    Ok(Command::Attach { volume: volume.id, node: user, access })
}

/// Whether `attach` would leave the volume as it is, so that no node has to learn of it.
pub(super) fn is_repetition(catalogue: &Catalogue, volume: &Volume, attach: &Command) -> bool {
    let mut after = catalogue.clone();
    after.apply(attach).is_ok() && after.volume(volume.id) == Some(volume)
}

/// Refuses an engine that the node's shard would refuse, which the caller would otherwise learn only
/// after the timeout of the attach.
fn check_engine_limit(catalogue: &Catalogue, volume: &Volume, node: NodeId) -> Result<(), Refusal> {
    if catalogue.stripe_engine_count(node) + volume.id.stripes().len() <= ATTACHED_VOLUMES_MAX
        || catalogue.engine_node(volume) == Some(node)
    {
        return check_stream_limit(catalogue, volume, node, INBOUND_MAX);
    }
    Err(Refusal::EngineLimit)
}

/// Refuses to attach a detached volume to `node` if one of its replicas is on another node that
/// already receives `limit` replication streams. An attached volume may always move.
fn check_stream_limit(
    catalogue: &Catalogue,
    volume: &Volume,
    node: NodeId,
    limit: usize,
) -> Result<(), Refusal> {
    let is_full = |host: &NodeId| {
        let disks = catalogue.parts().filter(|disk| disk.drive.node == *host);
        let replicas: usize = disks.map(|disk| catalogue.disk_totals(disk.id).volumes).sum();
        let streams = |other: &StripeRef<'_>| {
            catalogue.engine_node(other.volume).is_some_and(|engine| engine != *host)
                && other.set.all().any(|copy| copy.node == *host)
        };
        // Checking the totals first avoids a scan of the volumes on all but the largest nodes.
        let own = volume.copies().filter(|copy| copy.node == *host).count();
        replicas > limit && catalogue.stripes_on(*host).filter(streams).count() + own > limit
    };
    let mut hosts = volume.copies().map(|copy| copy.node).filter(|host| *host != node);
    let full = catalogue.engine_node(volume).is_none().then(|| hosts.find(is_full)).flatten();
    full.map_or(Ok(()), |it| Err(Refusal::StreamLimit { node: name_in(catalogue, it), limit }))
}

/// How a node gets read-only access without disconnecting the volume's clients.
#[derive(Debug, PartialEq)]
pub(super) enum ReadOnly {
    /// The node holds a read-only attachment already.
    Held,
    /// An ordinary attach is harmless, provided that the `idle` nodes have no clients.
    Replace { idle: Vec<NodeId> },
    /// The node reads beside `holder`, provided that the `idle` nodes have no clients. It needs no
    /// command if it does so already.
    Join { holder: NodeId, idle: Vec<NodeId>, command: Option<Box<Command>> },
}

pub(super) fn read_only(
    catalogue: &Catalogue,
    volume: &Volume,
    node: NodeId,
) -> Result<ReadOnly, Refusal> {
    let (users, mut serving) = (catalogue.users(volume), volume.serving_nodes());
    let (Some(attached), Some(&holder)) = (volume.attached, users.keys().next()) else {
        return Ok(ReadOnly::Replace { idle: Vec::new() });
    };
    if users.contains_key(&node) {
        let is_held = attached.read_only && !catalogue.is_shared(volume.id);
        let idle = serving.collect();
        return Ok(if is_held { ReadOnly::Held } else { ReadOnly::Replace { idle } });
    }
    if catalogue.is_restricted(node) {
        return Err(Refusal::RestrictedReader);
    }
    if volume.readers.contains(&node) {
        return Ok(ReadOnly::Join { holder, idle: Vec::new(), command: None });
    }
    let attachment = catalogue.attachment_no(volume.id);
    if attachment == AttachmentNo::ZERO {
        return Err(Refusal::Unnumbered(volume.name.clone()));
    }
    let idle = Vec::from_iter(serving.find(|it| *it == node && !attached.read_only));
    let attach = Command::Attach { volume: volume.id, node, access: Access::Reader };
    let command = attach.only_if(volume.id, Precondition::attachment(attachment));
    Ok(ReadOnly::Join { holder, idle, command: Some(command.into()) })
}

/// The node to which the engine must return before `reader` stops reading, if it has failed over there.
pub(super) fn refuge(
    catalogue: &Catalogue,
    volume: &Volume,
    reader: NodeId,
) -> Result<Option<NodeId>, Refusal> {
    let has_engine = volume.attached.is_some_and(|attached| attached.node == reader)
        || catalogue.moves_to(volume.id) == Some(reader);
    match catalogue.engine_refuge(volume, reader).filter(|_| has_engine) {
        Some(holder) if catalogue.node(holder).is_none() => {
            let detach =
                advice::detach(&volume.name, &volume.shown_id(), &volume.current_attachment());
            Err(Refusal::HolderRemoved { volume: volume.name.clone(), detach: detach.to_string() })
        }
        holder => Ok(holder),
    }
}

/// The node of the engine, as long as the volume is attached to `user`.
pub(super) fn engine_of(
    catalogue: &Catalogue,
    volume: VolumeId,
    user: NodeId,
) -> Result<NodeId, Refusal> {
    let volume = catalogue.volume(volume).filter(|it| catalogue.users(it).contains_key(&user));
    volume.and_then(|it| it.attached).map(|it| it.node).ok_or(Refusal::Overtaken)
}

/// Whether no move of the engine away from the released `node` is pending.
pub(super) fn has_left(catalogue: &Catalogue, volume: VolumeId, node: NodeId) -> bool {
    let at = catalogue.volume(volume).and_then(|now| now.attached).map(|it| it.node);
    catalogue.moves_to(volume).is_none() || at != Some(node)
}

/// How far a node has got with a new attachment.
#[derive(Debug, PartialEq)]
pub(super) enum Progress {
    Served,
    /// A quorum serves, and the last replicas are worth this wait. They would otherwise look like
    /// rebuilds in the answer.
    Joining(Duration),
    /// The text is for the operator. It is absent if the node has reported nothing about the volume.
    Waiting(Option<String>),
}

/// `volume` is the record that the attach to `user` has returned.
pub(super) fn progress(
    catalogue: &Catalogue,
    volume: &Volume,
    (user, read_only): (NodeId, bool),
    report: &NodeReport,
) -> Progress {
    if catalogue.volume(volume.id).is_some_and(|it| report.missed_users(it).contains(&user)) {
        let cause = "its engine's node has not learnt of the change, because its metadata store hangs or is full";
        return Progress::Waiting(Some(cause.to_owned()));
    }
    // The engine of an earlier attachment may still be running.
    let since = catalogue.attachment_generation(volume.id).map(|it| it.since);
    let is_new = |epoch| epoch >= volume.epoch && since.is_none_or(|since| epoch > since);
    let engine = report.engine(volume.id.first_stripe());
    let Some(engine) =
        engine.filter(|it| it.serving && is_new(it.epoch) && it.read_only == read_only)
    else {
        let waits = report.waiting.iter().find(|(it, _)| it.volume() == volume.id);
        let state = || engine.map(|it| format!("its engine is {}", it.state));
        return Progress::Waiting(waits.map(|(_, reason)| reason.to_string()).or_else(state));
    };
    let engines = volume.id.stripes().filter_map(|it| report.engine(it));
    let is_joining = engines
        .flat_map(|it| &it.members)
        .any(|it| matches!(it.state, ReplicaState::Joining | ReplicaState::CatchingUp));
    match (is_joining, engine.epoch.get()) {
        (false, _) => Progress::Served,
        (true, 1) => Progress::Joining(FIRST_JOINING_MAX),
        (true, _) => Progress::Joining(JOINING_MAX),
    }
}

/// Whether a node has stopped the engines up to `epoch`. A later one belongs to a later attachment.
pub(super) fn has_stopped(report: &NodeReport, volume: VolumeId, epoch: Epoch) -> bool {
    volume.stripes().filter_map(|it| report.engine(it)).all(|engine| engine.epoch > epoch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, after, copy, node, one_volume};
    use holdfast_meta::ReplicaMember;
    use holdfast_types::{HistoryId, ReplicaId};

    #[test]
    fn a_reader_disconnects_no_client() {
        let attach = |n, access| Command::Attach { volume: VOLUME, node: node(n), access };
        let [writer, reader] =
            [false, true].map(|it| attach(1, Access::Exclusive { read_only: it }));
        let relay = Command::Relay { volume: VOLUME, node: node(2), relays: true };
        let plan = |commands: &[&Command], n| {
            let (catalogue, volume) = after(&commands.iter().copied().cloned().collect::<Vec<_>>());
            read_only(&catalogue, &volume, node(n))
        };
        let join = |idle| {
            let current = Precondition::attachment(AttachmentNo::new(1));
            let command = Some(attach(2, Access::Reader).only_if(VOLUME, current).into());
            Ok(ReadOnly::Join { holder: node(1), idle, command })
        };
        assert_eq!(plan(&[], 1), Ok(ReadOnly::Replace { idle: vec![] }));
        assert_eq!(plan(&[&reader], 1), Ok(ReadOnly::Held));
        assert_eq!(
            plan(&[&writer, &relay], 1),
            Ok(ReadOnly::Replace { idle: vec![node(1), node(2)] })
        );
        assert_eq!(plan(&[&writer], 2), join(vec![]));
        assert_eq!(plan(&[&writer, &relay], 2), join(vec![node(2)]));
        assert_eq!(plan(&[&reader, &relay], 2), join(vec![]));
        let unnumbered = attach(1, Access::Unnumbered { read_only: false });
        assert!(matches!(plan(&[&unnumbered], 2), Err(Refusal::Unnumbered(_))));
    }

    #[test]
    fn an_attach_is_refused_if_a_node_could_not_accept_its_stream() {
        let (mut catalogue, other) = (one_volume(), VolumeId::from_u128(2));
        let create = Command::create(holdfast_meta::NewVolume {
            id: other,
            name: "other".parse().unwrap(),
            size_bytes: 1 << 30,
            logical_block_bytes: 512,
            history: HistoryId::from_u128(9),
            members: vec![ReplicaMember { replica: ReplicaId::from_u128(1), ..copy(2) }],
            replicas: 1,
            min_replicas: 1,
        });
        catalogue.apply(&create).unwrap();
        let check = |catalogue: &Catalogue, volume, node, limit| {
            check_stream_limit(catalogue, catalogue.volume(volume).unwrap(), copy(node).node, limit)
        };
        assert!(check(&catalogue, VOLUME, 1, 1).is_ok(), "a detached volume has no stream");
        let attach = Command::attach(other, copy(1).node);
        catalogue.apply(&attach).unwrap();
        let full = Refusal::StreamLimit { node: "n2".into(), limit: 1 };
        assert_eq!(check(&catalogue, VOLUME, 1, 1), Err(full));
        assert!(check(&catalogue, VOLUME, 1, 2).is_ok());
        assert!(check(&catalogue, VOLUME, 2, 1).is_ok(), "a local replica needs no stream");
        assert!(check(&catalogue, other, 3, 1).is_ok(), "an attached volume may move");
    }
}
