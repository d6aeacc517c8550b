//! The sink's passes over a source with snapshots. `plan` chooses each pass, and this module
//! prepares the head that it fills and freezes the result.
//!
//! The log does not move until the last pass. The frozen maps of an abandoned catch-up are therefore
//! ahead of the log, and stay valid. Its staging head is discarded.
//!
//! A head that is filled from a source with a newer revert is *crossing* that revert (ADR 0087).
//! The records in between no longer fit the head, and may name snapshots that the catch-up skips.
//! The replica therefore rejects records, and sources that have not applied the revert, until its
//! log has jumped. The checkpoint that stores the first change to the head also stores this state.

use crate::disk_store::{
    Event, ReadError, Tag,
    apply::pass::ApplyPhase,
    rebuild::calls::{FillError, FillPass},
    rebuild::fill::FillHandler,
    rebuild::full::Release,
    rebuild::plan::{Base, Planner, needed},
    replica::{Replica, VolIx},
};
use crate::store::{MapId, NotReady, SlotStore, Unreadable};
use holdfast_types::{IdMap, Lsn, SnapshotId, VolumeId};
use holdfast_wire::{
    Refusal,
    catchup::SourceState,
    snapshot::{FrozenMap, SourceMap},
};

/// The map that a replica's catch-up is filling.
#[derive(Debug, Default)]
pub(crate) enum SinkPass {
    /// The head, from a source without snapshots.
    #[default]
    None,
    Running(Box<RunningPass>),
    /// The last pass has ended, and no slots are accepted until the next one begins.
    Ended,
}

#[derive(Debug)]
pub(crate) struct RunningPass {
    serial: u64,
    /// The frozen map that is fetched, or `None` for the head.
    frozen: Option<FrozenMap>,
    /// For a staging head, an LSN that none of its slots exceeds.
    staged: Option<Lsn>,
    /// The source's applied LSN when it listed its maps.
    opened: Lsn,
}

impl SinkPass {
    pub(crate) fn is_of_frozen_map(&self) -> bool {
        matches!(self, Self::Running(pass) if pass.frozen.is_some())
    }

    /// Whether this pass was begun for a source in this state.
    pub(crate) fn is_for(&self, opened: &SourceState) -> bool {
        match self {
            Self::None => opened.maps.is_empty(),
            Self::Running(pass) => pass.opened == opened.applied,
            Self::Ended => false,
        }
    }

    /// Records that a slot as of `applied` was stored. Returns whether it went to a staging head.
    pub(crate) fn note_staged(&mut self, applied: Lsn) -> bool {
        let Self::Running(pass) = self else { return false };
        pass.staged.as_mut().map(|newest| *newest = applied.max(*newest)).is_some()
    }
}

/// The times that pace a replica's catch-ups, on the clock of the disk store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SinkTimes {
    /// When the replica received its first and its latest slots.
    pub(super) fetched_ms: Option<(u64, u64)>,
    /// A rebuild that did not fit starts again at this time.
    pub(super) paused_until_ms: u64,
    /// When the replica of a clone began to wait for its origin.
    pub(super) awaits_origin_ms: Option<u64>,
}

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
    waiting: Vec<(Tag, VolIx, PassStep)>,
    /// The replicas that ran out of space, and what each of them must free.
    pub(super) releases: Vec<(VolIx, Release)>,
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
            store.remove_head(MapId::Staging(self.id));
        }
    }

    /// Records that the head has slots as new as `lsn`, for the next checkpoint too.
    pub(crate) fn raise_fetched(&mut self, lsn: Lsn, store: &mut SlotStore) {
        self.fetched = self.fetched.max(lsn);
        if let Some(state) = store.volume_mut(self.id) {
            state.fetched = self.fetched;
        }
    }
}

/// Gives a replica its source's head and snapshot list, ahead of the checkpoint that moves the log
/// to the source's applied LSN.
pub(crate) fn adopt_source_state(
    volume: &mut Replica,
    opened: &SourceState,
    pass: SinkPass,
    store: &mut SlotStore,
) {
    if let SinkPass::Running(pass) = pass
        && let Some(newest) = pass.staged
    {
        store.switch_to_staging(volume.id, opened.maps.since);
        // Raise the fetched LSN to block reads at the log's old position, whose contents the new
        // head does not hold.
        volume.raise_fetched(newest.max(opened.applied), store);
    }
    drop_deleted(volume, opened, &[], store);
}

/// Deletes the snapshots that the source no longer lists, except for `kept`.
pub(super) fn drop_deleted(
    volume: &Replica,
    opened: &SourceState,
    kept: &[SnapshotId],
    store: &mut SlotStore,
) {
    let is_listed: IdMap<_, _> =
        opened.maps.frozen.iter().map(|map| (map.id, map.label.is_some())).collect();
    for snapshot in store.snapshots(volume.id, opened.applied) {
        match is_listed.get(&snapshot.id) {
            _ if kept.contains(&snapshot.id) => {}
            Some(true) => {}
            Some(false) => store.keep_as_origin(volume.id, snapshot.id),
            None => store.delete_snapshot(volume.id, snapshot.id),
        }
    }
}

impl FillHandler<'_> {
    /// Returns the map that receives slots as of `applied`, if they belong to the replica's current
    /// pass.
    pub(super) fn target_of(&self, at: VolIx, applied: Lsn) -> Result<FillTarget, FillError> {
        let Some(volume) = self.replicas.get(at) else { return Err(Refusal::Unknown.into()) };
        let head = FillTarget {
            map: volume.id.into(),
            serial: 0,
            since: self.storage.store.since(volume.id),
        };
        let pass = match &volume.pass {
            SinkPass::None if volume.is_crossing() => return Err(volume.log.mismatch().into()),
            SinkPass::None => return Ok(head),
            SinkPass::Running(pass) => pass,
            SinkPass::Ended => return Err(Refusal::Full.into()),
        };
        if !pass.frozen.as_ref().map_or(applied >= pass.opened, |map| applied == map.lsn) {
            return Err(FillError::Malformed("slots of another map than was requested"));
        }
        let map = if pass.staged.is_some() { MapId::Staging(volume.id) } else { head.map };
        Ok(FillTarget { map, serial: pass.serial, ..head })
    }

    pub(crate) fn take_begin_pass(&mut self, tag: Tag, id: VolumeId, opened: SourceState) {
        let well_formed = |at| match opened.maps.is_well_formed(opened.applied) {
            true => Ok(at),
            false => Err(FillError::Malformed("a list of snapshots that is out of order")),
        };
        match self.may_fill(id).and_then(well_formed) {
            Ok(at) => self.passes.waiting.push((tag, at, PassStep::Begin(opened))),
            Err(error) => self.out.emit(Event::PassBegun { tag, result: Err(error) }),
        }
    }

    pub(super) fn freeze_later(&mut self, tag: Tag, at: VolIx) {
        if let Some(SinkPass::Running(pass)) = self.replicas.get(at).map(|volume| &volume.pass) {
            self.passes.waiting.push((tag, at, PassStep::Freeze(pass.serial)));
        }
    }

    /// Begins and ends the waiting passes that are ready. They wait for checkpoints and folds.
    pub(crate) fn turn_passes(&mut self) {
        if self.passes.is_empty()
            || (self.apply_pass.phase() == ApplyPhase::Checkpoint || self.apply_pass.is_folding())
                && !self.health.has_failed()
        {
            return;
        }
        self.turn_releases();
        for (tag, at, step) in std::mem::take(&mut self.passes.waiting) {
            let event = match &step {
                PassStep::Begin(opened) => self
                    .begin(at, opened)
                    .transpose()
                    .map(|result| Event::PassBegun { tag, result }),
                PassStep::Freeze(serial) => self
                    .freeze(at, *serial)
                    .transpose()
                    .map(|result| Event::FillDone { tag, result }),
            };
            match event {
                Some(event) => self.out.emit(event),
                None => self.passes.waiting.push((tag, at, step)),
            }
        }
    }

    /// Checks that the replica may be filled and has applied its whole log.
    fn check_settled(&self, at: VolIx) -> Result<(), FillError> {
        let volume = self.replicas.get(at).ok_or(Refusal::Unknown)?;
        self.may_fill(volume.id)?;
        if volume.log.last() != volume.log.applied() {
            return Err(volume.log.mismatch().into());
        }
        if self.storage.store.can_add_map() { Ok(()) } else { Err(FillError::Full) }
    }

    /// Returns `None` while the base's map is being loaded.
    fn begin(&mut self, at: VolIx, opened: &SourceState) -> Result<Option<FillPass>, FillError> {
        self.check_settled(at)?;
        self.check_not_paused(at)?;
        self.share_origin(at, opened)?;
        let (Some(volume), store) = (self.replicas.get_mut(at), &mut self.storage.store) else {
            unreachable!("`check_settled` found the replica")
        };
        if opened.applied <= volume.log.applied()
            || opened.maps.since < volume.skips_to && volume.is_crossing()
        {
            return Err(volume.log.mismatch().into());
        }
        volume.abandon_pass(store);
        for map in needed(volume, opened, store).into_iter().filter(|map| map.volume == volume.id) {
            if store
                .frozen_state(map.id)
                .is_some_and(|it| (it.volume, it.applied) != (map.volume, map.lsn))
            {
                return Err(FillError::Malformed("a snapshot whose volume or LSN differs here"));
            }
            store.adopt_snapshot(map);
        }
        let plan = Planner::new(volume, opened, store).plan();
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
            Base::Rewound(base) => store.replace_head(volume.id, base, since),
            Base::Staging(base) => store.add_staging(volume.id, base),
        }
        if since > volume.log.applied() && !matches!(plan.base, Base::Staging(_)) {
            store.cross_revert(volume.id, plan.above, since);
            volume.raise_fetched(plan.frozen.map_or(opened.applied, |map| map.lsn), store);
            volume.skips_to = since;
            self.fills.note_unsaved();
        }
        self.passes.begun += 1;
        volume.pass = SinkPass::Running(Box::new(RunningPass {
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
    fn freeze(&mut self, at: VolIx, serial: u64) -> Result<Option<()>, FillError> {
        self.check_settled(at)?;
        let (Some(volume), store) = (self.replicas.get_mut(at), &mut self.storage.store) else {
            unreachable!("`check_settled` found the replica")
        };
        let (map, is_staged) = match &volume.pass {
            SinkPass::Running(pass) if pass.serial == serial => {
                (pass.frozen.clone(), pass.staged.is_some())
            }
            _ => (None, false),
        };
        let map = map.filter(|map| is_staged || volume.fetched <= map.lsn).ok_or(Refusal::Full)?;
        let head = if is_staged { MapId::Staging(volume.id) } else { MapId::Head(volume.id) };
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
            volume.raise_fetched(map.lsn, store);
        }
        volume.pass = SinkPass::Ended;
        self.fills.note_unsaved();
        Ok(Some(()))
    }
}
