//! Runs consecutive scrubs of each volume on the node where it is attached. The production
//! [`Scrub`] and [`Walk`] make the decisions. This module delivers their requests to the shards,
//! one at a time and subject to partitions.

mod snapshot_repair;

use super::{
    CallId, SimEvent, World,
    machine::MachineState,
    params::{MS, SECOND},
    shards::Shards,
};
use crate::{
    invariants::{Invariant::I7AppliedIsCommitted, Violation, ensure},
    rng::SimRng,
};
use holdfast_engine::scrub::{
    HOLD_MS, ReplicaPosition, Scrub, ScrubStep, Walk, WalkRequest, WalkResponse, WalkResult,
    WalkStep,
};
use holdfast_meta::{ReplicaMember, StripeRef};
use holdfast_replica::{ReadError, SlotDigest, Tag};
use holdfast_types::StripeId;
use holdfast_wire::Refusal;
use snapshot_repair::BlockRepair;
use std::{collections::BTreeMap, ops::Range};

/// The delay between two steps or requests.
const STEP_NS: Range<u64> = MS / 10..3 * MS;
/// The delay between two scrubs, and before a scrub retries an unreachable replica.
const REST_NS: u64 = SECOND;
/// Longest wait for a digest.
const READ_MAX_NS: u64 = 5 * SECOND;
/// The slots per part, few enough that the small volumes have several parts.
const PART_SLOTS: Range<u64> = 2..24;
const BYTES_PER_S: u64 = 4 << 20;

/// The scrubs of a cluster.
pub(super) struct Scrubs {
    pub(super) rng: SimRng,
    /// Whether the scenario scrubs its volumes.
    pub(super) enabled: bool,
    /// The running scrubs, by volume index.
    runs: BTreeMap<usize, ScrubRun>,
    /// The volumes that get one more scrub. With `None`, all volumes are scrubbed continuously.
    pub(super) wanted: Option<Vec<usize>>,
    /// A node whose control plane is unresponsive, and the time at which it recovers.
    pub(super) unresponsive: Option<(usize, u64)>,
}

/// A scrub, which ends with its process.
struct ScrubRun {
    node: usize,
    process_no: u64,
    scrub: Scrub,
    walking: Option<ActiveWalk>,
    repairs: Vec<BlockRepair>,
}

struct ActiveWalk {
    walk: Walk,
    members: Vec<ReplicaMember>,
    began_ms: u64,
    questions: Vec<(usize, WalkRequest)>,
    awaited: Option<PendingDigest>,
}

/// A digest that a shard is working on.
struct PendingDigest {
    member: usize,
    /// The call whose result is awaited.
    from: CallId,
    until_ns: u64,
}

impl Scrubs {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: SimRng::of(seed, "scrubs"),
            enabled: false,
            runs: BTreeMap::new(),
            wanted: None,
            unresponsive: None,
        }
    }

    /// Returns whether no scrub is running or still wanted.
    pub(super) fn are_over(&self) -> bool {
        self.runs.is_empty() && self.wanted.as_ref().is_some_and(Vec::is_empty)
    }
}

impl World {
    /// Runs the next step of a volume's scrub.
    pub(super) fn scrub(&mut self, index: usize) -> Result<(), Violation> {
        let pause_ns = self.scrub_step(index)?;
        let in_ns = pause_ns + self.scrubs.rng.within(STEP_NS);
        self.sched.after(in_ns, SimEvent::Scrub(index));
        Ok(())
    }

    /// Advances a volume's scrub, and returns the delay until its next step.
    fn scrub_step(&mut self, index: usize) -> Result<u64, Violation> {
        let run = self.scrubs.runs.remove(&index);
        let run = run.filter(|run| self.machines[run.node].process_no == run.process_no);
        let home = self.volumes[index].home;
        let node = run.as_ref().map_or(home, |run| run.node);
        let machine = &self.machines[node];
        let view = machine.process.as_ref().map(|process| &process.view);
        let Some(volume) =
            view.and_then(|view| view.volume(self.volumes[index].id.volume())).cloned()
        else {
            return Ok(REST_NS);
        };
        let mut run = run.unwrap_or_else(|| {
            let part_slots = self.scrubs.rng.within(PART_SLOTS);
            let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
            let disks = processes.flat_map(|process| process.core.disk_stores());
            let voters = disks.filter(|(_, disk_store)| {
                volume.stripes[0]
                    .set
                    .members
                    .iter()
                    .any(|member| member.disk == disk_store.disk_id())
            });
            let snapshots =
                voters.flat_map(|(_, disk_store)| disk_store.snapshots(volume.id.first_stripe()));
            let scrub =
                Scrub::new(volume.size_bytes, part_slots, BYTES_PER_S).with_snapshots(snapshots);
            ScrubRun {
                node,
                process_no: machine.process_no,
                scrub,
                walking: None,
                repairs: Vec::new(),
            }
        });
        let wanted = self.scrubs.wanted.as_ref().is_none_or(|wanted| wanted.contains(&index));
        let pause_ns = if machine.state != MachineState::Up {
            Some(REST_NS)
        } else if run.walking.is_some() {
            Some(self.advance_walk(&mut run, volume.lowest_stripe())?)
        } else if !run.repairs.is_empty() {
            self.continue_repairs(&mut run, volume.lowest_stripe());
            Some(0)
        } else if wanted && node == home {
            self.decide(index, &mut run, volume.lowest_stripe())
        } else {
            None
        };
        self.scrubs.runs.extend(pause_ns.map(|_| (index, run)));
        Ok(pause_ns.unwrap_or(REST_NS))
    }

    /// Executes the scrub's next step. Returns the delay until the following one, or `None` when
    /// done.
    fn decide(&mut self, index: usize, run: &mut ScrubRun, stripe: StripeRef<'_>) -> Option<u64> {
        let (node, step) = (run.node, run.scrub.step());
        self.trace.note(&[120, node as u64], || format!("{node}: scrub {}: {step:?}", stripe.id));
        let (members, began_ms) = (&stripe.set.members, self.time_at(node).boot_ms);
        let mut begin = |walk| {
            let (members, questions) = (members.clone(), Vec::new());
            run.walking = Some(ActiveWalk { walk, members, began_ms, questions, awaited: None });
            Some(0)
        };
        match step {
            ScrubStep::Compare(slots) => begin(Walk::new(members.len(), slots)),
            ScrubStep::CompareSnapshot(of, slots) => {
                begin(Walk::of_snapshot(members.len(), of, slots))
            }
            ScrubStep::RepairSnapshot(snapshot, blocks) => {
                let repair = |block| self.begin_repair(node, stripe, snapshot, block);
                run.repairs = blocks.into_iter().map(repair).collect();
                Some(0)
            }
            ScrubStep::Repair(blocks) => {
                let core = self.reach(node, node)?;
                let Some(attached_volume) = core.attached_volume_of(stripe.id) else {
                    return Some(REST_NS);
                };
                blocks.into_iter().for_each(|block| core.repair(attached_volume, block));
                Some(0)
            }
            ScrubStep::Pause(ms) => Some(ms * MS),
            ScrubStep::Later(_) => {
                self.counters.scrubs_deferred += 1;
                Some(REST_NS)
            }
            ScrubStep::Done => {
                self.counters.scrubs += 1;
                self.scrubs.wanted.as_mut()?.retain(|wanted| *wanted != index);
                None
            }
        }
    }

    /// Executes the walk's next step, and returns the delay until the following one.
    fn advance_walk(
        &mut self,
        run: &mut ScrubRun,
        stripe: StripeRef<'_>,
    ) -> Result<u64, Violation> {
        let Some(walking) = &mut run.walking else { return Ok(0) };
        let (node, now_ns, now_ms) = (run.node, self.now_ns(), self.time_at(run.node).boot_ms);
        if let Some(late) = walking.awaited.take_if(|awaited| awaited.until_ns < now_ns) {
            walking.walk.answered(late.member, WalkResponse::Failed("no answer".to_owned()));
        }
        if walking.awaited.is_some() {
            return Ok(0);
        }
        if let Some(asked) = walking.questions.pop() {
            if let Err(why) = self.send_walk_request(node, stripe.id, walking, asked) {
                walking.walk.answered(asked.0, WalkResponse::Failed(why));
            }
            return Ok(0);
        }
        match walking.walk.step(now_ms) {
            WalkStep::Ask(questions) => walking.questions = questions,
            WalkStep::AskEngine => {
                let commit = self.reach(node, node).and_then(|core| {
                    let attached_volume = core
                        .attached_volume_of(stripe.id)
                        .filter(|attached_volume| core.is_serving(*attached_volume))?;
                    Some(core.engine(attached_volume)?.commit_lsn())
                });
                walking.walk.committed(commit, now_ms);
            }
            WalkStep::Pause(ms) => return Ok(ms * MS),
            WalkStep::Done(walked) => {
                for member in walking.members.iter().filter(|_| walking.walk.holds()) {
                    if let Some(core) =
                        self.node_of(member.node).and_then(|to| self.reach(node, to))
                    {
                        drop(core.of_disk(member.disk).release(member.disk, stripe.id));
                    }
                }
                self.check_walk(stripe.id, &walked)?;
                run.scrub.compared(&walked, now_ms - walking.began_ms);
                run.walking = None;
            }
        }
        Ok(0)
    }

    /// Checks that all readable copies are identical at one LSN, regardless of concurrent activity.
    fn check_walk(&mut self, stripe: StripeId, walked: &WalkResult) -> Result<(), Violation> {
        let WalkResult { at, found, .. } = walked;
        self.counters.blocks_scrubbed += found.blocks;
        ensure(I7AppliedIsCommitted, found.intact_differences() == 0, || {
            format!("a scrub of {stripe} at {at:?} finds {:?}", found.listed.first())
        })
    }

    /// Returns the shards of node `to`, if node `from` can reach them.
    fn reach(&mut self, from: usize, to: usize) -> Option<&mut Shards> {
        let unresponsive = self
            .scrubs
            .unresponsive
            .is_some_and(|(node, until)| node == to && self.now_ns() < until);
        let cut_off = from != to && (unresponsive || !self.net.conditions().connects(from, to));
        if cut_off || self.machines[to].state != MachineState::Up {
            return None;
        }
        self.turn_soon(to);
        Some(&mut self.machines[to].process.as_mut()?.core)
    }

    fn send_walk_request(
        &mut self,
        node: usize,
        stripe: StripeId,
        walking: &mut ActiveWalk,
        (member, question): (usize, WalkRequest),
    ) -> Result<(), String> {
        let copy = &walking.members[member];
        let to = self.node_of(copy.node).ok_or("no such node")?;
        let (process_no, now_ms) = (self.machines[to].process_no, self.time_at(to).boot_ms);
        let process = self.machines[to].process.as_ref();
        let held = process.and_then(|process| process.replica(stripe, copy.replica));
        let (disk, held) = held.ok_or("not there")?;
        let core = self.reach(node, to).ok_or("away")?;
        let tag = match question {
            WalkRequest::Hold => {
                core.of_disk(disk)
                    .hold(disk, stripe, now_ms + HOLD_MS)
                    .map_err(|error| error.to_string())?;
                let (last, commit, fetched) = (held.last_lsn, held.commit_lsn, held.fetched_lsn);
                let standing = ReplicaPosition { blocks: held.blocks, last, commit, fetched };
                walking.walk.answered(member, WalkResponse::Held(standing));
                return Ok(());
            }
            WalkRequest::Digest { at, from, count } => {
                core.call(disk, |core| core.digest(disk, stripe, at, from, count))
            }
            WalkRequest::SnapshotDigest { of, from, count } => core.call(disk, |core| {
                core.digest_snapshot(disk, stripe, (of.id, of.above), from, count)
            }),
        };
        let from = (to, process_no, tag.map_err(|error| error.to_string())?);
        let until_ns = self.now_ns() + READ_MAX_NS;
        walking.awaited = Some(PendingDigest { member, from, until_ns });
        Ok(())
    }

    /// Passes a shard's digest to the scrub that requested it.
    pub(super) fn digested(
        &mut self,
        node: usize,
        tag: Tag,
        read: Result<Vec<SlotDigest>, ReadError>,
    ) {
        let from = (node, self.machines[node].process_no, tag);
        for walking in self.scrubs.runs.values_mut().filter_map(|run| run.walking.as_mut()) {
            if let Some(awaited) = walking.awaited.take_if(|awaited| awaited.from == from) {
                let answer = match read {
                    Ok(slots) => WalkResponse::Digest(slots),
                    Err(ReadError::Corrupt { block }) => WalkResponse::Corrupt(block),
                    Err(ReadError::Refused(Refusal::NoSnapshot)) => WalkResponse::NoSnapshot,
                    Err(error) => WalkResponse::Failed(error.to_string()),
                };
                return walking.walk.answered(awaited.member, answer);
            }
        }
    }
}
