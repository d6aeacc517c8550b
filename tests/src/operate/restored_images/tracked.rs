//! The model of a volume in the images and in both histories. This module performs no I/O.

use super::plan::Loss;
use crate::operate::layout::Layout;
use crate::operate::model::Image;
use crate::operate::volume::Volume;
use holdfast_types::STRIPE_UNIT_BYTES;
use std::collections::{BTreeMap, BTreeSet};

/// The stripes of a striped volume. Consecutive regions of the wide layout lie in different ones.
pub(super) const STRIPES: u64 = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Place {
    /// The history has never known the volume.
    #[default]
    Absent,
    Live,
    Trash,
    Deleted,
}

/// A volume in one history.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) place: Place,
    pub(super) name: String,
    pub(super) image: Image,
    pub(super) size_bytes: usize,
    /// The snapshots that were requested and not deleted.
    pub(super) snapshots: BTreeMap<String, Image>,
    /// The snapshots that a schedule has taken since the images, and must keep.
    pub(super) scheduled: BTreeSet<String>,
    pub(super) undeletes: usize,
    pub(super) is_protected: bool,
    pub(super) has_lost_a_replica: bool,
}

impl State {
    pub(super) fn exists(&self) -> bool {
        matches!(self.place, Place::Live | Place::Trash)
    }

    /// Whether a region of `stripe`, or of any stripe, holds other data than in `other`.
    pub(super) fn has_other_data(&self, other: &State, stripe: Option<u64>) -> bool {
        let mut blocks = 0..self.image.len().max(other.image.len());
        blocks.any(|it| {
            stripe.is_none_or(|stripe| stripe_of(it) == stripe)
                && block(&self.image, it) != block(&other.image, it)
        })
    }

    fn has_changed_since(&self, earlier: &State) -> bool {
        self.has_other_data(earlier, None)
            || !self.snapshots.keys().eq(earlier.snapshots.keys())
            || !self.scheduled.is_empty()
    }
}

fn block(image: &Image, at: usize) -> u32 {
    image.get(at).copied().unwrap_or(0)
}

fn stripe_of(block: usize) -> u64 {
    Layout::Wide.offset(block) as u64 / STRIPE_UNIT_BYTES % STRIPES
}

/// The loss that an operator has accepted with `volume recover`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    None,
    /// The most up-to-date replica of a single history.
    Best,
    Current,
    /// The returning history, except for these stripes.
    Returning(Vec<u64>),
}

pub(super) struct Tracked {
    pub(super) volume: Volume,
    pub(super) is_striped: bool,
    pub(super) has_schedule: bool,
    /// The state in the history that is running.
    pub(super) now: State,
    pub(super) imaged: State,
    /// The state at the end of the lost future.
    pub(super) lost: State,
    /// Whether the restore has spared a current replica of each stripe.
    pub(super) is_witnessed: bool,
    /// Whether an engine starts as soon as the images boot.
    pub(super) starts_by_itself: bool,
    /// The present has attached it, and takes no step that could log a record.
    pub(super) is_idle: bool,
}

impl Tracked {
    pub(super) fn new(volume: Volume, size_bytes: usize, is_striped: bool) -> Tracked {
        let (name, image) = (volume.name.clone(), volume.image());
        Tracked {
            volume,
            is_striped,
            has_schedule: false,
            now: State { place: Place::Live, name, image, size_bytes, ..State::default() },
            imaged: State::default(),
            lost: State::default(),
            is_witnessed: false,
            starts_by_itself: false,
            is_idle: false,
        }
    }

    /// Lets the client continue from `state`.
    pub(super) fn enter(&mut self, state: State) {
        self.volume.name.clone_from(&state.name);
        self.volume.changed(state.image.clone(), 0);
        self.volume.node.set(None);
        self.now = state;
    }

    /// The state that the volume must have after `choice`. Without a choice, no acknowledged change
    /// that a disk still has may be missing.
    pub(super) fn expected(&self, loss: Loss, choice: &Choice) -> Result<&State, &'static str> {
        let Tracked { now, imaged, lost, .. } = self;
        match choice {
            Choice::Current => Ok(now),
            Choice::Returning(_) => Ok(lost),
            Choice::Best if loss == Loss::Data && !self.is_witnessed => Ok(imaged),
            _ if loss != Loss::Both || !self.is_witnessed => Ok(now),
            _ if !now.exists() => Ok(lost),
            _ if !lost.has_changed_since(imaged) => Ok(now),
            _ if !now.has_changed_since(imaged) => Ok(lost),
            _ => Err("has two histories, but offers no choice between them"),
        }
    }

    /// The data of the lost future, with that of the present on the `mixed` stripes.
    pub(super) fn mix(&self, mixed: &[u64]) -> Image {
        let (now, lost) = (&self.now.image, &self.lost.image);
        let source = |at| if mixed.contains(&stripe_of(at)) { now } else { lost };
        Vec::from_iter((0..now.len().max(lost.len())).map(|at| block(source(at), at))).into()
    }
}
