//! Requests from simulated nodes to the metadata group, with their delays, retries and answers.

use super::{
    MetadataRequest, SimEvent, World,
    engine_host::EngineHost,
    machine::{Input, MachineState, Process},
    params::MS,
    shards::ShardLocal as _,
};
use crate::{
    invariants::{Violation, i11_moves_keep_copies},
    metadata::{CommandResult, MetadataRequestId},
};
use holdfast_engine::{
    core::{EngineCore, LinkState as Stage, MEMBERS_MAX, MemberId, MemberView},
    shard::{AttachedVolumeNo, SetAnswer},
};
use holdfast_meta::{Command, CommandOutcome, ProgressChange, Rejected};
use holdfast_types::{Epoch, Generation, NodeId, ReplicaId, StripeId};
use std::{collections::BTreeSet, rc::Rc};

/// The one-way delay of a request or reply, when the group is fast and when it is slow.
const QUICK_NS: std::ops::Range<u64> = MS..10 * MS;
const SLOW_NS: std::ops::Range<u64> = 50 * MS..900 * MS;
/// The retry interval for unanswered requests.
const REQUEST_RETRY_NS: u64 = 300 * MS;
/// The retry interval for catalogue updates that cannot reach a node.
const VIEW_RETRY_NS: u64 = 100 * MS;

/// A pending request to the metadata group.
#[derive(Clone, Debug)]
pub(super) struct RequestPurpose {
    pub(super) command: Command,
    /// The time of the next retry.
    pub(super) again_ns: u64,
    /// The attached volume whose engine proposed the replica set change.
    pub(super) attached_volume: Option<AttachedVolumeNo>,
}

impl RequestPurpose {
    /// Returns the volume for which this request asks a new epoch, if any.
    pub(super) fn grants(&self) -> Option<StripeId> {
        match &self.command {
            Command::GrantEpoch { volume, .. } => Some(volume.first_stripe()),
            _ => None,
        }
    }

    /// Returns the volume and epoch on which a replica set change depends.
    pub(super) fn epoch(&self) -> Option<(StripeId, Epoch)> {
        match &self.command {
            Command::ChangeSet { stripe, epoch, .. } => Some((*stripe, *epoch)),
            _ => None,
        }
    }
}

impl World {
    fn metadata_delay_ns(&mut self, node: usize) -> u64 {
        let rng = &mut self.machines[node].rng;
        match rng.percent(self.params.slow_metadata_percent) {
            true => rng.within(SLOW_NS),
            false => rng.within(QUICK_NS),
        }
    }

    /// Sends a request to the metadata group, and retries it until it is answered.
    pub(super) fn ask(
        &mut self,
        node: usize,
        process: &mut Process,
        command: Command,
        attached_volume: Option<AttachedVolumeNo>,
    ) {
        self.questions += 1;
        let id = MetadataRequestId(self.questions);
        let again_ns = self.now_ns() + REQUEST_RETRY_NS;
        self.send_question(node, id, &command);
        process.pending.insert(id, RequestPurpose { command, again_ns, attached_volume });
    }

    /// Proposes a command unless the same command is already waiting for its answer.
    pub(super) fn propose_once(&mut self, node: usize, process: &mut Process, command: Command) {
        let mut pending = process.pending.values();
        if !pending.any(|pending| pending.attached_volume.is_none() && pending.command == command) {
            self.ask(node, process, command, None);
        }
    }

    /// Records the engines' progress without delay. These are the tightest bounds, and no fault of
    /// this scenario may make them block a volume.
    pub(super) fn record_progress(&mut self, node: usize, process: &Process) {
        let reports = process.hosts.keys().filter_map(|no| process.core.progress(*no));
        let reports: Vec<_> = reports.filter(|it| self.metadata.catalogue().is_news(it)).collect();
        if !reports.is_empty() && self.reaches_metadata(node) && self.is_of_this_group(node) {
            let record =
                ProgressChange::Record { node: self.machines[node].id, log_index: 0, reports };
            self.questions += 1;
            self.metadata.ask(MetadataRequestId(self.questions), &Command::Progress(record));
        }
    }

    fn send_question(&mut self, node: usize, id: MetadataRequestId, command: &Command) {
        let question = MetadataRequest {
            node,
            process_no: self.machines[node].process_no,
            id,
            command: command.clone(),
        };
        let in_ns = self.metadata_delay_ns(node);
        self.sched.after(in_ns, SimEvent::Ask(question));
    }

    pub(super) fn ask_again(&mut self, node: usize, process: &mut Process) {
        let now_ns = self.now_ns();
        let mut again = Vec::new();
        for (id, pending) in &mut process.pending {
            if now_ns >= pending.again_ns {
                pending.again_ns = now_ns + REQUEST_RETRY_NS;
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

    /// Handles a request that arrives at the metadata group.
    pub(super) fn question_arrives(&mut self, question: MetadataRequest) {
        let MetadataRequest { node, process_no, id, command } = question;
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
            self.publish_catalogue();
        }
        let in_ns = self.metadata_delay_ns(node);
        self.sched.after(in_ns, SimEvent::Answer(node, process_no, id, answer));
    }

    fn note_change(&mut self, command: &Command, answer: &CommandResult) {
        match (command, answer) {
            (Command::GrantEpoch { .. }, Ok(_)) => self.counters.epochs += 1,
            (Command::HandOver { .. }, Ok(CommandOutcome::Volume(volume))) => {
                self.engine_moved(volume)
            }
            (Command::ChangeSet { members, .. }, Ok(CommandOutcome::Volume(volume))) => {
                let grown = volume.set.learners.is_empty();
                self.counters.set_grown += u64::from(grown);
                self.counters.set_shrunk += u64::from(!grown);
                assert_eq!(members.len(), volume.set.members.len());
            }
            _ => {}
        }
    }

    /// Schedules a catalogue update for every node.
    pub(super) fn publish_catalogue(&mut self) {
        for node in 0..self.machines.len() {
            let in_ns = self.metadata_delay_ns(node);
            self.sched.after(in_ns, SimEvent::View(node));
        }
    }

    /// Delivers a catalogue update, or postpones it if the node is unreachable.
    pub(super) fn view_arrives(&mut self, node: usize) {
        if self.machines[node].state == MachineState::Down {
            // The next process starts with the current catalogue.
            return;
        }
        if !self.reaches_metadata(node) || self.metadata.is_away() || !self.is_of_this_group(node) {
            return self.sched.after(VIEW_RETRY_NS, SimEvent::View(node));
        }
        let view = Rc::clone(self.metadata.catalogue());
        let version = self.counters.questions;
        self.enqueue(node, Input::View(version, view));
    }

    pub(super) fn answer_arrives(
        &mut self,
        node: usize,
        process_no: u64,
        id: MetadataRequestId,
        answer: CommandResult,
    ) {
        if self.machines[node].process_no == process_no && self.reaches_metadata(node) {
            self.enqueue(node, Input::Answered(id, answer));
        }
    }

    /// Handles the metadata group's reply to a request.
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
                let volume = holdfast_meta::Volume::from(volume);
                self.watch_grant(node, volume.lowest_stripe())?;
                self.start_engine(node, process, volume.lowest_stripe())?;
            }
            (Command::HandOver { volume, .. }, answer) => {
                self.handed_over(process, volume.first_stripe(), answer.is_ok());
            }
            (Command::ChangeSet { stripe, generation, .. }, answer)
                if pending.attached_volume.is_none() =>
            {
                self.rejoin_answered(node, process, (*stripe, *generation), answer);
            }
            (Command::ChangeSet { stripe, generation, .. }, answer) => {
                let Some(attached_volume) = pending.attached_volume else { return Ok(()) };
                let Some(host) = process.hosts.get_mut(&attached_volume) else { return Ok(()) };
                assert_eq!(host.stripe, *stripe, "the reply is for another volume's engine");
                let answer = set_in_force(host, *generation, answer);
                let (shard, attached_volume) = attached_volume.split();
                return self.with_core(node, process, shard, |core, shard_io| {
                    core.set_answered(attached_volume, &answer, shard_io);
                });
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks an engine's replica set change, and proposes it.
    pub(super) fn propose_set(
        &mut self,
        node: usize,
        process: &mut Process,
        attached_volume: AttachedVolumeNo,
        generation: Generation,
        members: Vec<ReplicaId>,
    ) {
        let Some(host) = process.hosts.get(&attached_volume) else { return };
        let (stripe, epoch) = (host.stripe, host.epoch);
        self.counters.shrinks_for_space += u64::from(members.len() + 1 < host.voters.len());
        let good = |view: &MemberView| view.link == Stage::Streaming && !view.slow;
        let engine = process.core.engine(attached_volume).into_iter();
        let good = engine.flat_map(EngineCore::status).filter(good);
        let good = good.filter_map(|view| process.core.member(attached_volume, view.member));
        let goes = |replica| host.voters.contains(&replica) && !members.contains(&replica);
        if good.map(|spec| spec.replica).any(goes) {
            let held = process.view.stripe(stripe);
            let wanted = held.map_or(0, |stripe| usize::from(stripe.volume.settings.replicas));
            // A swap within a node keeps the size of the set, even of one that is too small.
            let wanted = wanted.min(host.voters.len());
            let kept = i11_moves_keep_copies::check_left(stripe, members.len(), wanted);
            self.pending_violation = self.pending_violation.take().or(kept.err());
        }
        let specs =
            (0..MEMBERS_MAX).filter_map(|id| process.core.member(attached_volume, MemberId(id)));
        let voters = specs.filter(|spec| members.contains(&spec.replica));
        let nodes: BTreeSet<NodeId> = voters.map(|spec| spec.node).collect();
        let apart = i11_moves_keep_copies::check_distinct_nodes(stripe, members.len(), nodes.len());
        self.pending_violation = self.pending_violation.take().or(apart.err());
        let is_swap =
            members.len() == host.voters.len() && host.voters.iter().any(|old| goes(*old));
        self.counters.set_swapped += u64::from(is_swap);
        let command = Command::ChangeSet { stripe, epoch, generation, members };
        self.ask(node, process, command, Some(attached_volume));
    }
}

/// Translates the result of a replica set proposal for the engine.
fn set_in_force(host: &mut EngineHost, asked: Generation, answer: CommandResult) -> SetAnswer {
    let generation = match answer {
        Ok(CommandOutcome::Volume(volume)) => {
            host.voters = volume.set.members.iter().map(|member| member.replica).collect();
            volume.set.generation
        }
        Err(Rejected::EpochMoved { held, .. }) => return SetAnswer::Fenced { epoch: held },
        // Apart from the engine, only a node that resets its replica and the repair controllers
        // advance the generation. Neither changes the voters.
        Err(Rejected::GenerationMoved { held, .. }) => held,
        _ => asked,
    };
    SetAnswer::InForce { generation, members: host.voters.clone() }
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
