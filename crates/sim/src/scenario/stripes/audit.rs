//! Compares the stripes' logs and the commit tap with what the clients have observed.

use super::engine::SimStripe;
use crate::invariants::{
    Invariant::{I16RestorableTimesAreExact, I19StripesAreOneVolume, I21PagesNeverTear},
    Violation, ensure,
};
use bytes::Buf;
use holdfast_engine::core::Commits;
use holdfast_types::{BLOCK_BYTES, BlockRange, Lsn, SnapshotId};
use holdfast_wire::{RecordOp, snapshot::SnapshotOp};
use std::{collections::BTreeMap, rc::Rc};

/// Times are the scheduler's steps.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) writes: Vec<Write>,
    pub(super) cuts: Vec<Cut>,
    /// Each abandoned write, and the stripes' commit LSNs when its client had identified itself again.
    pub(super) fenced: Vec<(usize, Vec<Lsn>)>,
}

pub(super) struct Write {
    pub(super) began: u64,
    pub(super) acked: u64,
    pub(super) blocks: usize,
    /// Whether the write lies within one atomic unit.
    pub(super) is_page: bool,
}

pub(super) struct Cut {
    pub(super) id: SnapshotId,
    pub(super) began: u64,
}

/// The data of the write with this number.
pub(super) fn contents(number: usize, blocks: usize) -> Vec<u8> {
    (number as u64).to_le_bytes().repeat(blocks * BLOCK_BYTES / 8)
}

/// The result of some changes.
#[derive(Default, PartialEq)]
struct State {
    /// The write that each block holds.
    image: BTreeMap<u64, usize>,
    /// The number of blocks that each write has stored, even if they were overwritten.
    stored: BTreeMap<usize, usize>,
}

impl State {
    fn apply(&mut self, range: BlockRange, data: Option<&[u8]>) {
        let blocks = range.start.get()..range.end().get();
        let Some(write) = data.map(|mut it| it.get_u64_le() as usize) else {
            return self.image.retain(|block, _| !blocks.contains(block));
        };
        *self.stored.entry(write).or_default() += blocks.clone().count();
        self.image.extend(blocks.map(|block| (block, write)));
    }

    fn of_logs(stripes: &[Rc<SimStripe>], lsns: &[Lsn]) -> Self {
        let mut whole = Self::default();
        for (stripe, lsn) in stripes.iter().zip(lsns) {
            let mut others = std::mem::take(&mut whole.image);
            for record in stripe.log.borrow().iter().take_while(|it| it.lsn <= *lsn) {
                match &record.op {
                    RecordOp::Write { range, data, .. } => whole.apply(*range, Some(data)),
                    RecordOp::Discard { range } => whole.apply(*range, None),
                    _ => {}
                }
            }
            whole.image.append(&mut others);
        }
        whole
    }
}

impl Observed {
    pub(super) fn check(&self, stripes: &[Rc<SimStripe>], tap: &Commits) -> Result<(), Violation> {
        let ends: Vec<_> = stripes.iter().map(|it| it.engine.borrow().last_lsn()).collect();
        let last = State::of_logs(stripes, &ends);
        self.check_cut("the volume", &last, u64::MAX)?;
        for (write, commits) in &self.fenced {
            let is_settled =
                State::of_logs(stripes, commits).stored.get(write) == last.stored.get(write);
            ensure(I19StripesAreOneVolume, is_settled, || {
                format!("write {write} took effect after it was fenced")
            })?;
        }
        let mut points = Vec::new();
        for cut in &self.cuts {
            let lsns: Vec<_> = stripes.iter().map(|stripe| lsn_of(stripe, cut.id)).collect();
            let state = State::of_logs(stripes, &lsns);
            self.check_cut("a snapshot", &state, cut.began)?;
            points.push((
                stripes.iter().zip(lsns).map(|(it, lsn)| it.id.place().position(lsn)).sum(),
                state,
            ));
        }
        points.push((u64::MAX, last));
        points.sort_by_key(|(position, _)| *position);
        let (mut replayed, mut changes) = (State::default(), tap.changes.iter().peekable());
        for (position, state) in points {
            while let Some(change) = changes.next_if(|it| it.lsn.get() <= position) {
                replayed.apply(change.range, change.data.map(|at| &tap.data[at..]));
                self.check_cut("the shipped log", &replayed, 0)?;
            }
            ensure(I16RestorableTimesAreExact, replayed == state, || {
                format!("the shipped log differs from the volume at position {position}")
            })?;
        }
        Ok(())
    }

    /// A state must have every write that was acknowledged before `requested`, or before one of its
    /// own writes began. It must not have a part of a page.
    fn check_cut(&self, what: &str, state: &State, requested: u64) -> Result<(), Violation> {
        let torn = state.stored.iter().find(|(number, blocks)| {
            self.writes[**number].is_page && self.writes[**number].blocks != **blocks
        });
        ensure(I21PagesNeverTear, torn.is_none(), || {
            format!("{what} has a part of a page; the write and its stored blocks are {torn:?}")
        })?;
        let newest = state.stored.last_key_value().map(|(number, _)| *number);
        let is_due = |number, write: &Write| {
            write.acked < requested
                || newest.is_some_and(|it| number < it && write.acked <= self.writes[it].began)
        };
        let lacks = |(number, write): &(usize, &Write)| {
            is_due(*number, write) && state.stored.get(number) != Some(&write.blocks)
        };
        let missing = self.writes.iter().enumerate().find(lacks).map(|(number, _)| number);
        ensure(I19StripesAreOneVolume, missing.is_none(), || {
            format!("{what} has write {newest:?}, but lacks write {missing:?}")
        })
    }
}

fn lsn_of(stripe: &SimStripe, snapshot: SnapshotId) -> Lsn {
    let own = snapshot.on(stripe.id.place());
    let is_create = |op: &RecordOp| matches!(op, RecordOp::Snapshot(SnapshotOp::Create { id, .. }) if *id == own);
    stripe.log.borrow().iter().find(|it| is_create(&it.op)).map_or(Lsn::ZERO, |it| it.lsn)
}
