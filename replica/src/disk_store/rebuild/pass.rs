//! The sink's passes over a source with snapshots. `plan` chooses each pass, and this module
//! prepares the head that it fills and freezes the result.
//!
//! The log does not move until the last pass. The frozen maps of an abandoned catch-up are therefore
//! ahead of the log, and stay valid. Its staging head is discarded.
//!
//! A head that is filled from a source with a newer revert is *crossing* that revert (ADR 0014).
//! The records in between no longer fit the head, and may name snapshots that the catch-up skips.
//! The replica therefore rejects records, and sources that have not applied the revert, until its
//! log has jumped. The checkpoint that stores the first change to the head also stores this state.

use crate::disk_store::{
    Event, ReadError, Tag,
    api::{FillError, FillPass},
    rebuild::fill::FillHandler,
    rebuild::full::Release,
    rebuild::plan::{Base, Planner},
    state::{
        apply_phase::ApplyPhase,
        replica::{Replica, ReplicaNo},
        sink::{RunningPass, SinkPass},
    },
};
use crate::store::{MapId, NotReady, SlotStore, Unreadable};
use holdfast_types::{IdMap, Lsn, SnapshotId, StripeId};
use holdfast_wire::{Refusal, catchup::SourceState, snapshot::SourceMap};

/// The map that fetched slots go to. A call fails if this changes while it is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FillTarget {
    pub(crate) map: MapId,
    serial: u64,
    /// The LSN of the head's last revert.
    since: Lsn,
}

#[derive(Debug)]
enum PassStep {
    Begin(SourceState),
    /// Freezes the map of the pass with this serial number, after a checkpoint.
    Freeze(u64),
}

/// The calls that wait to begin or to end a pass.
#[derive(Debug, Default)]
pub(crate) struct Passes {
    waiting: Vec<(Tag, ReplicaNo, PassStep)>,
    /// The replicas that ran out of space, and what each of them must free.
    pub(crate) releases: Vec<(ReplicaNo, Release)>,
    begun: u64,
}

impl Passes {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.releases.is_empty()
    }

    pub(crate) fn await_checkpoint(&self) -> bool {
        self.waiting.iter().any(|(.., step)| matches!(step, PassStep::Freeze(_)))
    }
}

impl Replica {
    /// Ends the pass of a catch-up that the log or another catch-up has overtaken.
    pub(crate) fn abandon_pass(&mut self, store: &mut SlotStore) {
        if matches!(self.pass, SinkPass::Running(_)) {
            self.pass = SinkPass::Ended;
            store.remove_head(MapId::Staging(self.stripe));
        }
    }

    /// Records that the head has slots as new as `lsn`, for the next checkpoint too.
    pub(crate) fn raise_fetched(&mut self, lsn: Lsn, store: &mut SlotStore) {
        self.fetched = self.fetched.max(lsn);
        if let Some(state) = store.volume_mut(self.stripe) {
            state.fetched = self.fetched;
        }
    }
}

/// Gives a replica its source's head and snapshot list, ahead of the checkpoint that moves the log
/// to the source's applied LSN.
pub(crate) fn adopt_source_state(
    replica: &mut Replica,
    opened: &SourceState,
    pass: SinkPass,
    store: &mut SlotStore,
) {
    if let SinkPass::Running(pass) = pass
        && let Some(newest) = pass.staged
    {
        store.switch_to_staging(replica.stripe, opened.maps.since);
        // Raise the fetched LSN to block reads at the log's old position, whose contents the new
        // head does not hold.
        replica.raise_fetched(newest.max(opened.applied), store);
    }
    drop_deleted(replica, opened, &[], store);
}

/// Deletes the snapshots that the source no longer lists, except for `kept`.
pub(crate) fn drop_deleted(
    replica: &Replica,
    opened: &SourceState,
    kept: &[SnapshotId],
    store: &mut SlotStore,
) {
    let is_listed: IdMap<_, _> =
        opened.maps.frozen.iter().map(|map| (map.id, map.label.is_some())).collect();
    for snapshot in store.snapshots(replica.stripe, opened.applied) {
        match is_listed.get(&snapshot.id) {
            _ if kept.contains(&snapshot.id) => {}
            Some(true) => {}
            Some(false) => store.keep_as_origin(replica.stripe, snapshot.id),
            None => store.delete_snapshot(replica.stripe, snapshot.id),
        }
    }
}

impl FillHandler<'_> {
    /// Returns the map that receives slots as of `applied`, if they belong to the replica's current
    /// pass.
    pub(crate) fn target_of(
        &self,
        replica_no: ReplicaNo,
        applied: Lsn,
    ) -> Result<FillTarget, FillError> {
        let Some(replica) = self.replicas.get(replica_no) else {
            return Err(Refusal::Unknown.into());
        };
        let head = FillTarget {
            map: replica.stripe.into(),
            serial: 0,
            since: self.storage.store.since(replica.stripe),
        };
        let pass = match &replica.pass {
            SinkPass::None if replica.is_crossing() => return Err(replica.log.mismatch().into()),
            SinkPass::None => return Ok(head),
            SinkPass::Running(pass) => pass,
            SinkPass::Ended => return Err(Refusal::Full.into()),
        };
        if !pass.frozen.as_ref().map_or(applied >= pass.opened, |map| applied == map.lsn) {
            return Err(FillError::Malformed("slots of another map than was requested"));
        }
        let map = if pass.staged.is_some() { MapId::Staging(replica.stripe) } else { head.map };
        Ok(FillTarget { map, serial: pass.serial, ..head })
    }

    pub(crate) fn take_begin_pass(&mut self, tag: Tag, id: StripeId, opened: SourceState) {
        let well_formed = |replica_no| match opened.maps.is_well_formed(opened.applied) {
            true => Ok(replica_no),
            false => Err(FillError::Malformed("a list of snapshots that is out of order")),
        };
        match self.may_fill(id).and_then(well_formed) {
            Ok(replica_no) => self.passes.waiting.push((tag, replica_no, PassStep::Begin(opened))),
            Err(error) => self.out.emit(Event::PassBegun { tag, result: Err(error) }),
        }
    }

    pub(crate) fn freeze_later(&mut self, tag: Tag, replica_no: ReplicaNo) {
        if let Some(SinkPass::Running(pass)) =
            self.replicas.get(replica_no).map(|replica| &replica.pass)
        {
            self.passes.waiting.push((tag, replica_no, PassStep::Freeze(pass.serial)));
        }
    }

    /// Begins and ends the waiting passes that are ready. They wait for checkpoints and folds.
    pub(crate) fn turn_passes(&mut self) {
        if self.passes.is_empty()
            || (self.apply_phase == ApplyPhase::Checkpoint || self.is_folding)
                && !self.health.has_failed()
        {
            return;
        }
        self.turn_releases();
        for (tag, replica_no, step) in std::mem::take(&mut self.passes.waiting) {
            let event = match &step {
                PassStep::Begin(opened) => self
                    .begin(replica_no, opened)
                    .transpose()
                    .map(|result| Event::PassBegun { tag, result }),
                PassStep::Freeze(serial) => self
                    .freeze(replica_no, *serial)
                    .transpose()
                    .map(|result| Event::FillDone { tag, result }),
            };
            match event {
                Some(event) => self.out.emit(event),
                None => self.passes.waiting.push((tag, replica_no, step)),
            }
        }
    }

    /// Checks that the replica may be filled and has applied its whole log.
    fn check_settled(&self, replica_no: ReplicaNo) -> Result<(), FillError> {
        let replica = self.replicas.get(replica_no).ok_or(Refusal::Unknown)?;
        self.may_fill(replica.stripe)?;
        if replica.log.last() != replica.log.applied() {
            return Err(replica.log.mismatch().into());
        }
        if self.storage.store.can_add_map() { Ok(()) } else { Err(FillError::Full) }
    }

    /// Returns `None` while the base's map is being loaded.
    fn begin(
        &mut self,
        replica_no: ReplicaNo,
        opened: &SourceState,
    ) -> Result<Option<FillPass>, FillError> {
        self.check_settled(replica_no)?;
        self.check_not_paused(replica_no)?;
        self.share_origin(replica_no, opened)?;
        let (Some(replica), store) = (self.replicas.get_mut(replica_no), &mut self.storage.store)
        else {
            unreachable!("`check_settled` found the replica")
        };
        if opened.applied <= replica.log.applied()
            || opened.maps.since < replica.skips_to && replica.is_crossing()
        {
            return Err(replica.log.mismatch().into());
        }
        replica.abandon_pass(store);
        for map in Planner::new(replica, opened, store)
            .needed()
            .into_iter()
            .filter(|map| map.stripe == replica.stripe)
        {
            if store
                .frozen_state(map.id)
                .is_some_and(|it| (it.stripe, it.applied) != (map.stripe, map.lsn))
            {
                return Err(FillError::Malformed("a snapshot whose volume or LSN differs here"));
            }
            store.adopt_snapshot(map);
        }
        let plan = Planner::new(replica, opened, store).plan();
        if let Base::Rewound(Some(base)) | Base::Staging(Some(base)) = plan.base {
            match store.prepare_fork(base) {
                Ok(()) => {}
                Err(NotReady::Loading) => return Ok(None),
                Err(NotReady::Unreadable(Unreadable::Disk(error))) => {
                    return Err(ReadError::Disk(error).into());
                }
                Err(NotReady::Unreadable(Unreadable::Damaged)) => {
                    store.note_damage(MapId::Frozen(base));
                    return Err(ReadError::Corrupt { block: 0 }.into());
                }
            }
        }
        let since = opened.maps.since;
        match plan.base {
            Base::Head => {}
            Base::Rewound(base) => store.replace_head(replica.stripe, base, since),
            Base::Staging(base) => store.add_staging(replica.stripe, base),
        }
        if since > replica.log.applied() && !matches!(plan.base, Base::Staging(_)) {
            store.cross_revert(replica.stripe, plan.above, since);
            replica.raise_fetched(plan.frozen.map_or(opened.applied, |map| map.lsn), store);
            replica.skips_to = since;
            self.fills.note_unsaved();
        }
        self.passes.begun += 1;
        replica.pass = SinkPass::Running(Box::new(RunningPass {
            serial: self.passes.begun,
            frozen: plan.frozen.cloned(),
            staged: matches!(plan.base, Base::Staging(_)).then_some(Lsn::ZERO),
            opened: opened.applied,
        }));
        let head = SourceMap::Head { since: opened.maps.since };
        Ok(Some(FillPass {
            map: plan.frozen.map_or(head, |map| SourceMap::Frozen(map.id)),
            above: plan.above,
        }))
    }

    /// Returns `None` until a checkpoint has stored the fetched slots.
    fn freeze(&mut self, replica_no: ReplicaNo, serial: u64) -> Result<Option<()>, FillError> {
        self.check_settled(replica_no)?;
        let (Some(replica), store) = (self.replicas.get_mut(replica_no), &mut self.storage.store)
        else {
            unreachable!("`check_settled` found the replica")
        };
        let (map, is_staged) = match &replica.pass {
            SinkPass::Running(pass) if pass.serial == serial => {
                (pass.frozen.clone(), pass.staged.is_some())
            }
            _ => (None, false),
        };
        let map = map.filter(|map| is_staged || replica.fetched <= map.lsn).ok_or(Refusal::Full)?;
        let head =
            if is_staged { MapId::Staging(replica.stripe) } else { MapId::Head(replica.stripe) };
        if store.parent_lsn(head) >= map.lsn {
            return Err(FillError::Malformed("a snapshot that is not newer than its parent"));
        }
        if !store.is_stored(head) {
            return Ok(None);
        }
        // Discard the staging head if another replica's catch-up has fetched the same origin in the
        // meantime.
        match store.has_map(MapId::Frozen(map.id)) && is_staged {
            true => drop(store.remove_head(head)),
            false => store.freeze(head, &map),
        }
        if !is_staged {
            replica.raise_fetched(map.lsn, store);
        }
        replica.pass = SinkPass::Ended;
        self.fills.note_unsaved();
        Ok(Some(()))
    }
}
