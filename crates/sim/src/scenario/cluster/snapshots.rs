//! A simulated operator who creates, deletes and reverts to snapshots during fault injection.
//!
//! It keeps only the rules that the control plane must keep: an id belongs to one epoch, a quorum
//! has space before a create or a revert, and a revert names a snapshot that exists. It also
//! reverts under connected clients, calls engines that have been replaced, and repeats old
//! requests.

use super::{
    CallId, SimEvent, World,
    clones::PendingClone,
    drive::ReplicaLocation,
    machine::{MachineState, PowerCutTrigger, Process},
    params::MS,
    shards::Shards,
    snapshot_checks::Comparison,
};
use crate::{
    invariants::i14_snapshots_are_exact,
    net::{ConnId, EndId},
    rng::SimRng,
};
use holdfast_engine::core::{SnapshotAction, SnapshotError, SnapshotPoint};
use holdfast_replica::Event;
use holdfast_types::{DiskId, Epoch, Lsn, SnapshotId, StripeId};
use holdfast_wire::{
    catchup::CatchUpRequest,
    snapshot::{SNAPSHOT_LABEL_BYTES_MAX, SourceMap},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

/// The number of requests that are kept for repetition.
const RECENT_MAX: usize = 8;
/// The attempts at a revert while clients have requests in flight.
const REVERT_ATTEMPTS: u32 = 20;
/// The delay of a follow-up.
const FOLLOW_UP_NS: Range<u64> = MS / 10..20 * MS;
/// The length of a pause. Some expire before their create arrives.
const PAUSE_MS: Range<u64> = 5..100;
/// The percentage of requests for slots that are delayed while the volume's snapshots change, and
/// their delay, in which the source can apply the change.
const DISTURBED_PERCENT: u32 = 15;
const DISTURBED_NS: Range<u64> = 5 * MS..250 * MS;
/// The percentage of requests after which a replica loses power in its next checkpoint.
const AIMED_PERCENT: u32 = 2;

/// A request to the engine of one epoch.
#[derive(Clone, Debug)]
pub(super) struct EngineCall {
    volume: usize,
    epoch: Epoch,
    action: SnapshotAction,
    /// The commit LSN at the first request, or zero for a repetition.
    committed: Lsn,
    /// The engine's last LSN when it confirmed the pause.
    paused_at: Option<Lsn>,
    attempts: u32,
}

/// What the operator does after a delay.
#[derive(Clone, Debug)]
pub(super) enum FollowUp {
    Operate(usize),
    Call(EngineCall),
    /// Compares a read-only clone's replica with its origin.
    ReadSnapshotView(StripeId, ReplicaLocation),
    /// Puts a clone into service if all its replicas exist, and otherwise abandons it.
    EndClone(StripeId),
}

/// The purpose of a pending call to a shard.
pub(super) enum Awaited {
    Engine(EngineCall),
    Comparison(ReplicaLocation, String, Comparison),
    Clone(StripeId, ReplicaLocation),
}

/// The state of the operator.
pub(super) struct SnapshotOperator {
    pub(super) rng: SimRng,
    pub(super) awaited: BTreeMap<CallId, Awaited>,
    pub(super) clone: Option<PendingClone>,
    /// Clones that are not in the catalogue, whose replicas the nodes delete.
    pub(super) abandoned: BTreeSet<StripeId>,
    recent: VecDeque<EngineCall>,
    serial: u64,
}

impl SnapshotOperator {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: SimRng::of(seed, "operator"),
            awaited: BTreeMap::new(),
            clone: None,
            abandoned: BTreeSet::new(),
            recent: VecDeque::new(),
            serial: 0,
        }
    }

    pub(super) fn awaits(&self, call: CallId) -> bool {
        self.awaited.contains_key(&call)
    }
}

/// Draws one of `items`.
pub(super) fn pick<T>(items: impl IntoIterator<Item = T>, rng: &mut SimRng) -> Option<T> {
    let items: Vec<T> = items.into_iter().collect();
    let at = rng.within(0..items.len().max(1) as u64);
    items.into_iter().nth(at as usize)
}

impl World {
    /// Performs one operation on a volume, or several without waiting in between.
    pub(super) fn operate_snapshots(&mut self, volume: usize, rng: &mut SimRng) {
        self.operate_once(volume, rng);
        while rng.percent(25) {
            self.operate_once(volume, rng);
        }
    }

    fn operate_once(&mut self, volume: usize, rng: &mut SimRng) -> Option<()> {
        let workload = self.params.snapshots?;
        let log = &self.volumes[volume].reference_log;
        let (committed, count) = (log.committed(), log.live_snapshots().count());
        let existing = pick(log.live_snapshots().map(|(id, _)| id), rng);
        let (_, epoch) = pick(self.engines_of(volume), rng)?;
        let id = SnapshotId::from_u128(u128::from(rng.bits()) << 64 | 6);
        let action = match rng.within(0..100 + workload.reverts) {
            0..40 if count < workload.kept => create(id, false, rng),
            40..46 if count < workload.kept => {
                SnapshotAction::Pause { id, for_ms: rng.within(PAUSE_MS) }
            }
            0..62 => {
                self.compare_snapshot(volume, existing?, rng);
                SnapshotAction::Delete { id: existing? }
            }
            62..66 => {
                // This deletion can overtake its create.
                let (SnapshotAction::Create { id, .. } | SnapshotAction::Pause { id, .. }) =
                    self.operator.recent.back().filter(|call| call.volume == volume)?.action
                else {
                    return None;
                };
                SnapshotAction::Delete { id }
            }
            66..72 => {
                let call = pick(self.operator.recent.iter().cloned(), rng)?;
                return self.call_engine(EngineCall { committed: Lsn::ZERO, ..call });
            }
            72..86 => return self.compare_snapshot(volume, existing?, rng),
            86..100 => return self.begin_clone(volume, existing?, rng),
            // Revert only through the engine that committed last, whose log must contain the
            // snapshot.
            _ if epoch == committed.epoch => {
                self.operator.serial += 1;
                SnapshotAction::Revert { id: existing?, serial: self.operator.serial }
            }
            _ => return None,
        };
        if rng.percent(AIMED_PERCENT) {
            let (node, _) = *pick(self.volumes[volume].replicas.keys(), rng)?;
            self.machines[node].cut_trigger = Some((PowerCutTrigger::Checkpoint, rng.bits()));
        }
        let call = EngineCall {
            volume,
            epoch,
            action,
            committed: committed.lsn,
            paused_at: None,
            attempts: 1,
        };
        self.operator.recent.push_back(call.clone());
        if self.operator.recent.len() > RECENT_MAX {
            self.operator.recent.pop_front();
        }
        self.call_engine(call)
    }

    /// Returns the nodes that are running an engine of the volume, with its epoch.
    fn engines_of(&self, volume: usize) -> impl Iterator<Item = (usize, Epoch)> {
        let up = self.machines.iter().enumerate().filter(|(_, it)| it.state == MachineState::Up);
        up.filter_map(move |(node, machine)| {
            let core = &machine.process.as_ref()?.core;
            Some((node, core.engine(core.attached_volume_of(self.volumes[volume].id)?)?.epoch()))
        })
    }

    /// Returns the shards and the disk at a location if its process is running, and arranges a turn
    /// for the effects of a call.
    pub(super) fn shard_at(&mut self, site: ReplicaLocation) -> Option<(&mut Shards, DiskId)> {
        let disk = self.drive_at(site).id;
        if self.machines[site.0].state != MachineState::Up {
            return None;
        }
        self.turn_soon(site.0);
        Some((&mut self.machines[site.0].process.as_mut()?.core, disk))
    }

    fn call_engine(&mut self, call: EngineCall) -> Option<()> {
        let id = self.volumes[call.volume].id;
        // Prefer the engine of the call's epoch. Otherwise call another, which must refuse.
        let engines = self.engines_of(call.volume);
        let (node, _) = engines.max_by_key(|(_, epoch)| *epoch == call.epoch)?;
        match call.action {
            SnapshotAction::Create { .. } | SnapshotAction::Revert { .. } => {
                let space = self.space_on_voters(call.volume);
                if 2 * space.iter().filter(|it| **it == Some(true)).count() <= space.len() {
                    self.counters.snapshots_refused += u64::from(space.contains(&Some(false)));
                    return None;
                }
            }
            SnapshotAction::Delete { id } => {
                if self.operator.clone.as_ref().is_some_and(|clone| clone.origin == id) {
                    return None;
                }
                let is_full = self.space_on_voters(call.volume).contains(&Some(false));
                self.counters.snapshots_deleted_when_full += u64::from(is_full);
            }
            SnapshotAction::Pause { .. } | SnapshotAction::Resume { .. } => {}
        }
        self.trace.note(&[130, node as u64, call.epoch.get()], || {
            let action = match &call.action {
                SnapshotAction::Create { id, paused, .. } => {
                    format!("Create {id}, paused {paused}")
                }
                other => format!("{other:?}"),
            };
            format!("operator: engine {} of {id} on {node}: {action}", call.epoch)
        });
        let (core, _) = self.shard_at((node, 0))?;
        let tag = core.snapshot_action(id, call.epoch, call.action.clone()).ok()?;
        self.operator.awaited.insert(self.call_id(node, tag), Awaited::Engine(call));
        Some(())
    }

    /// Returns whether each voter has space for a snapshot, or `None` for one that does not answer.
    fn space_on_voters(&mut self, volume: usize) -> Vec<Option<bool>> {
        let id = self.volumes[volume].id;
        let voters = self.metadata.catalogue().stripe(id).map(|it| it.set.members.clone());
        let has_space = |voter: holdfast_meta::ReplicaMember| {
            let (core, disk) = self.shard_at(self.site_of(voter.node, voter.disk)?)?;
            core.of_disk(disk).has_space_for_snapshot(disk, id).ok()
        };
        voters.into_iter().flatten().map(has_space).collect()
    }

    pub(super) fn follow_up_later(&mut self, follow_up: FollowUp) {
        let in_ns = self.operator.rng.within(FOLLOW_UP_NS);
        self.sched.after(in_ns, SimEvent::Snapshot(follow_up));
    }

    pub(super) fn follow_up(&mut self, follow_up: FollowUp) {
        let rng = &mut SimRng::new(self.operator.rng.bits());
        match follow_up {
            FollowUp::EndClone(clone) => self.end_clone(clone, rng),
            _ if !self.in_fault_phase => {}
            FollowUp::Operate(volume) => self.operate_snapshots(volume, rng),
            FollowUp::Call(call) => _ = self.call_engine(call),
            FollowUp::ReadSnapshotView(clone, site) => _ = self.read_snapshot_view(clone, site),
        }
    }

    /// Handles an engine's answer.
    pub(super) fn snapshot_done(
        &mut self,
        id: CallId,
        process: &Process,
        result: Result<SnapshotPoint, SnapshotError>,
    ) {
        let Some(Awaited::Engine(call)) = self.operator.awaited.remove(&id) else { return };
        let (volume, rng) = (&self.volumes[call.volume], &mut self.operator.rng);
        let next = match (&call.action, result) {
            (SnapshotAction::Create { id, paused, .. }, Ok(point)) => {
                self.counters.snapshots_paused += u64::from(*paused);
                let pause = call.paused_at.map(|lsn| (call.epoch, lsn));
                let log = &volume.reference_log;
                let checked =
                    i14_snapshots_are_exact::check_created(log, *id, point, call.committed, pause);
                self.pending_violation = self.pending_violation.take().or(checked.err());
                return;
            }
            (SnapshotAction::Pause { id, .. }, Ok(_)) => {
                let core = &process.core;
                let engine = core.attached_volume_of(volume.id).and_then(|it| core.engine(it));
                let action = match rng.percent(85) {
                    true => create(*id, true, rng),
                    false => SnapshotAction::Resume { id: *id },
                };
                EngineCall { action, paused_at: engine.map(|it| it.last_lsn()), ..call }
            }
            (SnapshotAction::Revert { id, .. }, Ok(_)) if rng.percent(30) => {
                EngineCall { action: SnapshotAction::Delete { id: *id }, ..call }
            }
            (_, Err(SnapshotError::InUse)) if call.attempts < REVERT_ATTEMPTS => {
                EngineCall { attempts: call.attempts + 1, ..call }
            }
            _ => return,
        };
        self.follow_up_later(FollowUp::Call(next));
    }

    /// Handles a disk store's answer.
    pub(super) fn replica_answered(&mut self, id: CallId, event: Event) {
        match (self.operator.awaited.remove(&id), event) {
            (Some(Awaited::Clone(clone, site)), Event::VolumeChanged { result, .. }) => {
                self.clone_created(clone, site, result.is_ok());
            }
            (Some(Awaited::Comparison(site, what, comparison)), event) => {
                let checked = self.check_comparison(site, &what, &comparison, event);
                self.pending_violation = self.pending_violation.take().or(checked.err());
            }
            (_, event) => unreachable!("the operator did not ask for {event:?}"),
        }
    }

    /// Counts a request of a replica that is catching up. Some requests for slots are delayed, and
    /// the operator changes the volume's snapshots meanwhile.
    pub(super) fn disturb_catch_up(
        &mut self,
        process: &Process,
        conn: ConnId,
        request: &CatchUpRequest,
    ) {
        let map = match request {
            _ if self.params.snapshots.is_none() => return,
            CatchUpRequest::MapSlots { map, .. } => Some(*map),
            CatchUpRequest::WholeSlots { map, .. } => *map,
            CatchUpRequest::Slots { .. } => None,
            CatchUpRequest::Open { .. } | CatchUpRequest::Records { .. } => return,
        };
        self.counters.frozen_maps_fetched += u64::from(matches!(map, Some(SourceMap::Frozen(_))));
        let pull = pick(process.core.pulls(), &mut self.operator.rng);
        let Some(index) = pull.and_then(|pull| self.volume_of(pull.stripe)) else { return };
        let volume = &self.volumes[index];
        let missed = 1..volume.reference_log.reverted_at().get();
        let mut replicas = process.replicas(volume.id);
        self.counters.pulls_past_revert +=
            u64::from(replicas.any(|(_, held)| missed.contains(&held.last_lsn.get())));
        if self.in_fault_phase && self.operator.rng.percent(DISTURBED_PERCENT) {
            let until_ns = self.now_ns() + self.operator.rng.within(DISTURBED_NS);
            self.net.hold(EndId { conn, dialled: true }, until_ns);
            self.follow_up_later(FollowUp::Operate(index));
        }
    }
}

fn create(id: SnapshotId, paused: bool, rng: &mut SimRng) -> SnapshotAction {
    let bytes = [0, 40, SNAPSHOT_LABEL_BYTES_MAX][rng.within(0..3) as usize];
    SnapshotAction::Create { id, label: vec![rng.bits() as u8; bytes], paused }
}
