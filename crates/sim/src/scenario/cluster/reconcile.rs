//! What a node does to become what the catalogue says: it creates replicas, takes
//! epochs for the volumes that are attached here, lets go of those that are not; and
//! what its engines ask of the metadata group.

use super::{
    MetadataRequest, SimEvent, World,
    engine_host::{EngineHost, MemberStream, MemberStreamState},
    machine::{Input, MachineState, Process},
    params::MS,
};
use crate::{
    invariants::{Violation, i11_moves_keep_copies},
    metadata::{CommandResult, MetadataRequestId},
    model::EncryptionModel,
};
use holdfast_engine::{
    Encryption,
    cipher::Salt,
    core::{EngineCore, LinkState as Stage, MEMBERS_MAX, MemberId, MemberView, StopReason},
    shard::{AttachVolume, AttachedVolumeNo, MemberSpec, ReplicaList, SetAnswer},
};
use holdfast_meta::{
    Catalogue, Command, CommandOutcome, Rejected, ReplicaMember, Volume, placement,
};
use holdfast_replica::{DiskStoreError, NewVolume, Tag};
use holdfast_types::{BLOCK_BYTES, Epoch, Generation, NodeId, ReplicaId, VolumeId};
use std::{collections::BTreeSet, rc::Rc, time::Duration};

/// From a question to its arrival, and back, when the group is quick and when it is not.
const QUICK_NS: std::ops::Range<u64> = MS..10 * MS;
const SLOW_NS: std::ops::Range<u64> = 50 * MS..900 * MS;
/// How many questions are slow, in a hundred.
const SLOW_PERCENT: u32 = 10;
/// A question without an answer is asked again after this time.
const ASK_AGAIN_NS: u64 = 300 * MS;
/// News that does not reach a node is sent again after so long.
const LATE_NEWS_NS: u64 = 100 * MS;
/// An engine that stopped is started again after so long.
const REST_NS: u64 = 200 * MS;
/// The same for one that finds a contradiction, which only a person resolves.
const REST_LONG_NS: u64 = 3000 * MS;
/// How long an engine that is asked to stop finishes what it has begun.
const DRAIN: Duration = Duration::from_secs(2);

/// What a question is for.
#[derive(Clone, Debug)]
pub(super) struct RequestPurpose {
    pub(super) command: Command,
    /// Ask again then.
    pub(super) again_ns: u64,
    /// The engine whose set is to change.
    pub(super) attached_volume: Option<AttachedVolumeNo>,
}

impl RequestPurpose {
    /// The volume that a new epoch is asked for.
    fn grants(&self) -> Option<VolumeId> {
        match &self.command {
            Command::GrantEpoch { volume, .. } => Some(*volume),
            _ => None,
        }
    }

    /// The engine that it is void without.
    pub(super) fn epoch(&self) -> Option<(VolumeId, Epoch)> {
        match &self.command {
            Command::ChangeSet { volume, epoch, .. } => Some((*volume, *epoch)),
            _ => None,
        }
    }
}

impl World {
    /// How long an engine's node waits before it starts another one.
    pub(super) fn rest_ns(&mut self, node: usize, reason: &StopReason) -> u64 {
        match reason {
            StopReason::Contradiction { .. } => REST_LONG_NS,
            _ => self.machines[node].rng.within(REST_NS / 4..REST_NS),
        }
    }

    fn question_ns(&mut self, node: usize) -> u64 {
        let rng = &mut self.machines[node].rng;
        match rng.percent(SLOW_PERCENT) {
            true => rng.within(SLOW_NS),
            false => rng.within(QUICK_NS),
        }
    }

    /// Asks the metadata group, again and again until the answer is known.
    pub(super) fn ask(
        &mut self,
        node: usize,
        process: &mut Process,
        command: Command,
        attached_volume: Option<AttachedVolumeNo>,
    ) {
        self.questions += 1;
        let id = MetadataRequestId(self.questions);
        let again_ns = self.now_ns() + ASK_AGAIN_NS;
        self.send_question(node, id, &command);
        process.pending.insert(id, RequestPurpose { command, again_ns, attached_volume });
    }

    fn send_question(&mut self, node: usize, id: MetadataRequestId, command: &Command) {
        let question =
            MetadataRequest { node, life: self.machines[node].life, id, command: command.clone() };
        let in_ns = self.question_ns(node);
        self.sched.after(in_ns, SimEvent::Ask(question));
    }

    pub(super) fn ask_again(&mut self, node: usize, process: &mut Process) {
        let now_ns = self.now_ns();
        let mut again = Vec::new();
        for (id, pending) in &mut process.pending {
            if now_ns >= pending.again_ns {
                pending.again_ns = now_ns + ASK_AGAIN_NS;
                again.push((*id, pending.command.clone()));
            }
        }
        for (id, command) in again {
            self.send_question(node, id, &command);
        }
    }

    /// A node reaches the metadata group when it reaches a majority of the nodes.
    pub(super) fn reaches_metadata(&self, node: usize) -> bool {
        let up = |peer: &usize| {
            self.machines[*peer].state == MachineState::Up
                && (*peer == node || self.net.conditions().connects(node, *peer))
        };
        let reached = (0..self.machines.len()).filter(up).count();
        self.machines[node].state != MachineState::Down && reached > self.machines.len() / 2
    }

    /// A question arrives.
    pub(super) fn question_arrives(&mut self, question: MetadataRequest) {
        let MetadataRequest { node, life, id, command } = question;
        if !self.reaches_metadata(node) || !self.is_of_this_group(node) {
            return;
        }
        let before = Rc::clone(self.metadata.catalogue());
        let Some(answer) = self.metadata.ask(id, &command) else { return };
        self.trace.note(&[60, node as u64, id.0, u64::from(answer.is_ok())], || {
            format!("metadata: {node} asks {command:?}: {}", outcome_text(&answer))
        });
        self.counters.questions += 1;
        if !Rc::ptr_eq(&before, self.metadata.catalogue()) {
            self.note_change(&command, &answer);
            if matches!(command, Command::ReportReplicas { .. } | Command::DropReplica { .. }) {
                self.follow_sets();
            }
            self.spread();
        }
        let in_ns = self.question_ns(node);
        self.sched.after(in_ns, SimEvent::Answer(node, life, id, answer));
    }

    fn note_change(&mut self, command: &Command, answer: &CommandResult) {
        match (command, answer) {
            (Command::GrantEpoch { .. }, Ok(_)) => self.counters.epochs += 1,
            (Command::HandOver { .. }, Ok(CommandOutcome::Volume(volume))) => {
                self.engine_moved(&volume.clone().into())
            }
            (Command::ChangeSet { members, .. }, Ok(CommandOutcome::Volume(volume))) => {
                let grown = volume.set.learners.is_empty();
                self.counters.set_grown += u64::from(grown);
                self.counters.set_shrunk += u64::from(!grown);
                debug_assert_eq!(members.len(), volume.set.members.len());
            }
            _ => {}
        }
    }

    /// News of the catalogue is on its way to every node.
    pub(super) fn spread(&mut self) {
        for node in 0..self.machines.len() {
            let in_ns = self.question_ns(node);
            self.sched.after(in_ns, SimEvent::View(node));
        }
    }

    /// News arrives, or is late because the node cannot be reached.
    pub(super) fn view_arrives(&mut self, node: usize) {
        if self.machines[node].state == MachineState::Down {
            // Its next process will know.
            return;
        }
        if !self.reaches_metadata(node) || self.metadata.is_away() || !self.is_of_this_group(node) {
            return self.sched.after(LATE_NEWS_NS, SimEvent::View(node));
        }
        let view = Rc::clone(self.metadata.catalogue());
        let version = self.counters.questions;
        self.hand(node, Input::View(version, view));
    }

    pub(super) fn answer_arrives(
        &mut self,
        node: usize,
        life: u64,
        id: MetadataRequestId,
        answer: CommandResult,
    ) {
        if self.machines[node].life == life && self.reaches_metadata(node) {
            self.hand(node, Input::Answered(id, answer));
        }
    }

    /// The metadata group's answer is known.
    pub(super) fn answered(
        &mut self,
        node: usize,
        process: &mut Process,
        id: MetadataRequestId,
        answer: CommandResult,
    ) -> Result<(), Violation> {
        let Some(pending) = process.pending.remove(&id) else { return Ok(()) };
        match (&pending.command, answer) {
            (Command::GrantEpoch { .. }, Ok(CommandOutcome::Volume(volume))) => {
                let volume = volume.into();
                self.watch_grant(node, &volume)?;
                self.start_engine(node, process, &volume)?;
            }
            (Command::HandOver { volume, .. }, answer) => {
                self.handed_over(process, *volume, answer.is_ok());
            }
            (Command::ChangeSet { volume, epoch, generation, .. }, answer)
                if pending.attached_volume.is_none() =>
            {
                self.rejoin_answered(node, process, (*volume, *epoch, *generation), answer);
            }
            (Command::ChangeSet { volume, generation, .. }, answer) => {
                let Some(attached_volume) = pending.attached_volume else { return Ok(()) };
                let Some(post) = process.posts.get_mut(&attached_volume) else { return Ok(()) };
                debug_assert_eq!(post.volume, *volume, "a question ends with its engine");
                let answer = set_in_force(post, *generation, answer);
                return self.with_core(node, process, |core, hands| {
                    core.set_answered(attached_volume, &answer, hands);
                });
            }
            _ => {}
        }
        Ok(())
    }

    /// An engine wants another set.
    pub(super) fn propose_set(
        &mut self,
        node: usize,
        process: &mut Process,
        attached_volume: AttachedVolumeNo,
        generation: Generation,
        members: Vec<ReplicaId>,
    ) {
        self.counters.set_proposals += 1;
        let Some(post) = process.posts.get(&attached_volume) else { return };
        let (volume, epoch) = (post.volume, post.epoch);
        let good = |view: &MemberView| view.link == Stage::Streaming && !view.slow;
        let engine = process.core.engine(attached_volume).into_iter();
        let good = engine.flat_map(EngineCore::status).filter(good);
        let good = good.filter_map(|view| process.core.member(attached_volume, view.member));
        let goes = |replica| post.voters.contains(&replica) && !members.contains(&replica);
        if good.map(|spec| spec.replica).any(goes) {
            let held = process.view.volume(volume);
            let wanted = held.map_or(0, |volume| usize::from(volume.replicas));
            // A swap within a node keeps the size of the set, even of one that is too small.
            let wanted = wanted.min(post.voters.len());
            let kept = i11_moves_keep_copies::check_left(volume, members.len(), wanted);
            self.garbled = self.garbled.take().or(kept.err());
        }
        let specs =
            (0..MEMBERS_MAX).filter_map(|id| process.core.member(attached_volume, MemberId(id)));
        let voters = specs.filter(|spec| members.contains(&spec.replica));
        let nodes: BTreeSet<NodeId> = voters.map(|spec| spec.node).collect();
        let apart = i11_moves_keep_copies::check_apart(volume, members.len(), nodes.len());
        self.garbled = self.garbled.take().or(apart.err());
        let is_swap =
            members.len() == post.voters.len() && post.voters.iter().any(|old| goes(*old));
        self.counters.set_swapped += u64::from(is_swap);
        let command = Command::ChangeSet { volume, epoch, generation, members };
        self.ask(node, process, command, Some(attached_volume));
    }

    fn start_engine(
        &mut self,
        node: usize,
        process: &mut Process,
        volume: &Volume,
    ) -> Result<(), Violation> {
        if process.core.attached_volume_of(volume.id).is_some() {
            return Ok(());
        }
        let secrets = self.volume_of(volume.id).and_then(|at| self.volumes[at].secrets.as_mut());
        let (encryption, salt) =
            secrets.map_or((Encryption::Plain, Salt([0; 12])), EncryptionModel::for_engine);
        let attach = AttachVolume {
            volume: volume.id,
            history: volume.history,
            epoch: volume.epoch,
            size_blocks: volume.size_bytes / BLOCK_BYTES as u64,
            logical_block_bytes: volume.logical_block_bytes,
            encryption,
            read_only: false,
            replicas: replicas(volume, &process.view),
        };
        self.trace.note(&[61, node as u64, volume.epoch.get()], || {
            format!("{node}: engine {} of {} begins", volume.epoch, volume.id)
        });
        let now = self.time_at(node);
        let attached =
            self.with_core(node, process, |core, hands| core.attach(attach, salt, now, hands))?;
        let attached_volume = match attached {
            Ok(attached_volume) => attached_volume,
            Err(error) => {
                self.trace.note(&[68, node as u64, volume.epoch.get()], || {
                    format!("{node}: engine {} cannot begin: {error}", volume.epoch)
                });
                process.rest_until_ns.insert(volume.id, self.now_ns() + REST_LONG_NS);
                return Ok(());
            }
        };
        let post = EngineHost {
            volume: volume.id,
            epoch: volume.epoch,
            lines: process
                .core
                .remotes(attached_volume)
                .filter_map(|remote| self.line_to(remote))
                .collect(),
            voters: volume.set.members.iter().map(|member| member.replica).collect(),
            detaching: false,
            blocks_asked: volume.size_bytes / BLOCK_BYTES as u64,
        };
        self.watch_beginning(node, &post);
        process.posts.insert(attached_volume, post);
        self.watch_members(node, process, attached_volume);
        self.dial_members(node, process);
        Ok(())
    }

    fn line_to(&self, (member, spec): (MemberId, MemberSpec)) -> Option<MemberStream> {
        let node = self.node_of(spec.node)?;
        Some(MemberStream {
            member,
            replica: spec.replica,
            node,
            id: spec.node,
            link: MemberStreamState::Not(0),
        })
    }

    /// Tells an engine of replicas that are new, and of those that are none any more.
    fn follow_replicas(
        &mut self,
        node: usize,
        process: &mut Process,
        attached_volume: AttachedVolumeNo,
        volume: &Volume,
    ) {
        let joined = process.core.set_replicas(attached_volume, &replicas(volume, &process.view));
        let lines: Vec<MemberStream> =
            joined.into_iter().filter_map(|new| self.line_to(new)).collect();
        let Some(post) = process.posts.get_mut(&attached_volume) else { return };
        post.lines.extend(&lines);
        self.watch_members(node, process, attached_volume);
    }

    /// Does what the catalogue, as it is known here, asks for.
    pub(super) fn reconcile(&mut self, node: usize, process: &mut Process) {
        let view = Rc::clone(&process.view);
        let me = self.machines[node].id;
        self.follow_routes(node, process);
        self.delete_retired(node, process, me);
        for volume in view.volumes() {
            // What the catalogue says of a volume in doubt may be of the past.
            if self.remember(node, process, volume) {
                continue;
            }
            self.begin_history(node, process, volume, me);
            for member in volume.set.all().filter(|member| member.node == me) {
                self.keep_replica(node, process, volume, member);
            }
            self.rejoin(node, process, volume, me);
            let here = view.engine_node(volume) == Some(me);
            let Some(attached_volume) = process.core.attached_volume_of(volume.id) else {
                if here {
                    self.take_epoch(node, process, volume, me);
                }
                continue;
            };
            self.follow_replicas(node, process, attached_volume, volume);
            let Some(post) = process.posts.get_mut(&attached_volume) else { continue };
            let blocks = volume.size_bytes / BLOCK_BYTES as u64;
            let moved = |line: &MemberStream| {
                let mut all = volume.set.all();
                all.any(|copy| copy.replica == line.replica && copy.node != line.id)
            };
            // A member that is on another node now is reached by another engine.
            let is_void = post.epoch <= volume.epoch && post.lines.iter().any(moved);
            if is_void || !here && post.epoch <= volume.epoch {
                if !std::mem::replace(&mut post.detaching, true) {
                    process.core.detach(attached_volume, self.time_at(node).instant + DRAIN);
                }
            } else if blocks > post.blocks_asked {
                post.blocks_asked = blocks;
                process.core.resize(attached_volume, blocks);
            }
        }
    }

    fn take_epoch(&mut self, node: usize, process: &mut Process, volume: &Volume, me: NodeId) {
        let rest = process.rest_until_ns.get(&volume.id).copied().unwrap_or(0);
        let asked = process.pending.values().any(|pending| pending.grants() == Some(volume.id));
        let created = volume.set.members.iter().all(|member| member.ready);
        if asked || !created || self.now_ns() < rest {
            return;
        }
        let command = Command::GrantEpoch { volume: volume.id, node: me, expected: volume.epoch };
        // Refused when what is known here is old: not again before news may have come.
        process.rest_until_ns.insert(volume.id, self.now_ns() + REST_NS);
        self.ask(node, process, command, None);
    }

    /// Creates the replica that is to be here, and says that it is.
    fn keep_replica(
        &mut self,
        node: usize,
        process: &mut Process,
        volume: &Volume,
        member: &ReplicaMember,
    ) {
        if member.ready {
            return;
        }
        let (id, replica) = (volume.id, member.replica);
        if process.creating.values().any(|creating| *creating == (id, replica)) {
            return;
        }
        if process.replica(id, replica).is_some() {
            let command = Command::ReplicaReady { volume: id, replica };
            let asked = process.pending.values().any(|pending| pending.command == command);
            if !asked {
                self.ask(node, process, command, None);
            }
            return;
        }
        // Its size is in the log, from its first epoch on.
        let new = NewVolume {
            volume: id,
            replica,
            history: volume.history,
            blocks: 0,
            encrypted: self.shape.encrypted.is_some(),
        };
        // A disk that has failed is told again after a restart.
        if let Ok(tag) = process.core.create_replica(member.disk, &new) {
            process.creating.insert(tag, (id, replica));
        }
    }

    /// A replica was created, durably.
    pub(super) fn created(
        &mut self,
        node: usize,
        process: &mut Process,
        tag: Tag,
        result: &Result<(), DiskStoreError>,
    ) {
        let Some((volume, replica)) = process.creating.remove(&tag) else { return };
        if result.is_ok() {
            self.ask(node, process, Command::ReplicaReady { volume, replica }, None);
        }
    }
}

fn replicas(volume: &Volume, view: &Catalogue) -> ReplicaList {
    let leaving = placement::leaving(view, volume);
    let spec = |member: &ReplicaMember, voter| MemberSpec {
        replica: member.replica,
        node: member.node,
        disk: member.disk,
        voter,
        leaving: leaving.contains(&member.replica),
    };
    let voters = volume.set.members.iter().map(|member| spec(member, true));
    let learners = volume.set.learners.iter().map(|member| spec(member, false));
    ReplicaList {
        generation: volume.set.generation,
        members: voters.chain(learners).collect(),
        wanted: volume.replicas,
        least: volume.min_replicas,
    }
}

/// What the group's answer to a proposal means.
fn set_in_force(post: &mut EngineHost, asked: Generation, answer: CommandResult) -> SetAnswer {
    let generation = match answer {
        Ok(CommandOutcome::Volume(volume)) => {
            post.voters = volume.set.members.iter().map(|member| member.replica).collect();
            volume.set.generation
        }
        Err(Rejected::EpochMoved { held, .. }) => return SetAnswer::Fenced { epoch: held },
        // Only a node that has its replica start over moves it beside the engine, and repair controllers;
        // they leave the members as they are.
        Err(Rejected::GenerationMoved { held, .. }) => held,
        _ => asked,
    };
    SetAnswer::InForce { generation, members: post.voters.clone() }
}

fn outcome_text(answer: &CommandResult) -> String {
    match answer {
        Ok(CommandOutcome::Volume(volume)) => format!(
            "epoch {}, generation {}, {} members",
            volume.epoch,
            volume.set.generation,
            volume.set.members.len()
        ),
        Ok(outcome) => format!("{outcome:?}"),
        Err(rejected) => format!("no: {rejected}"),
    }
}
