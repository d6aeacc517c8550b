//! Decides how a node replaces its ephemeral disks after a wipe (ADR 0135). This module performs no I/O.
//!
//! The replacement is a new disk with a new id, so it never answers for a lost replica. The durable
//! steps have this order, and each follows from the state that the previous one has left:
//!
//! 1. The catalogue marks the old disk as wiped. The mark is withdrawn if that disk opens again.
//! 2. The node formats the medium, which checks once more that it is empty.
//! 3. The new disk gets the settings of the old one.
//! 4. The old disk leaves the catalogue when it holds no voter. Only this step cannot be undone. Nothing
//!    is purged for it, because an empty medium may be another one than that of the old disk.

#[cfg(test)]
mod tests;

use super::{
    Contents,
    ephemeral::{AWAITING_TAG, EPHEMERAL_TAG, WIPED_TAG, awaits_replacement, has_tag, is_wiped},
};
use crate::PlacementConfig;
use holdfast_meta::{Catalogue, Command, Drive, LifecyclePhase, TagOwner, Tags, Volume};
use holdfast_types::{DriveId, NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

/// What a node knows about its own disks.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub me: NodeId,
    pub placement: PlacementConfig,
    /// The disks of which any part is open.
    pub open: BTreeMap<DriveId, PathBuf>,
    /// The configured paths at which no disk has opened.
    pub unopened: BTreeMap<PathBuf, UnopenedPath>,
    /// The disks whose device file no longer exists.
    pub vanished: BTreeSet<DriveId>,
    /// The paths that got their first disk at this start, unless that has replaced another already.
    pub new_paths: BTreeSet<PathBuf>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct UnopenedPath {
    /// The disk that was last opened there.
    pub known: Option<DriveId>,
    /// `None` until an inspection has finished.
    pub contents: Option<Contents>,
    /// The capacity that a disk would have there, if the path is a device.
    pub device_capacity_bytes: Option<u64>,
}

impl UnopenedPath {
    /// Device names can change at a boot, and a wipe keeps the size. A device of another size therefore
    /// says nothing about `drive`.
    fn may_be_medium_of(&self, drive: &Drive) -> bool {
        self.device_capacity_bytes.is_none_or(|bytes| bytes == drive.capacity_bytes)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Records that the disk was wiped.
    Mark(DriveId),
    /// Withdraws that mark, because the disk is open.
    Unmark(DriveId),
    /// Formats and opens a new disk at the path of this one.
    Format(DriveId),
    /// Gives the settings of a wiped disk to its replacement, if it has one.
    HandOver { old: DriveId, new: Option<DriveId> },
    /// Takes a wiped disk out of the catalogue.
    Remove(DriveId),
}

/// The next steps for the disks of a node.
#[must_use]
pub fn plan(catalogue: &Catalogue, seen: &Observation) -> Vec<Step> {
    let mut steps = renamed(catalogue, seen);
    for drive in catalogue.drives().filter(|it| it.node == seen.me) {
        let is_marked = is_wiped(catalogue, drive.id);
        if seen.open.contains_key(&drive.id) {
            steps.extend(is_marked.then_some(Step::Unmark(drive.id)));
        } else if seen.has_found(drive.id) {
            // The disk exists, so the disk monitor or an operator will open it.
        } else if !is_marked {
            let is_empty = seen.unopened.get(Path::new(&drive.path)).is_some_and(|it| {
                it.known == Some(drive.id)
                    && it.contents == Some(Contents::Empty)
                    && it.may_be_medium_of(drive)
            });
            let is_wipe = is_empty && seen.is_declared(catalogue, drive);
            steps.extend(is_wipe.then_some(Step::Mark(drive.id)));
        } else if awaits_replacement(drive) {
            steps.extend(replace(catalogue, seen, drive));
        } else {
            steps.extend(retire(catalogue, drive.id));
        }
    }
    steps
}

fn replace(catalogue: &Catalogue, seen: &Observation, old: &Drive) -> Option<Step> {
    let path = Path::new(&old.path);
    if let Some((&new, _)) = seen.open.iter().find(|(_, at)| *at == path) {
        return catalogue.drive(new).map(|_| Step::HandOver { old: old.id, new: Some(new) });
    }
    let Some(place) = seen.unopened.get(path) else {
        // The operator has taken the path out of the settings.
        return Some(Step::HandOver { old: old.id, new: None });
    };
    // A later disk at this path needs its own mark, unless it was wiped before its registration.
    let is_own = place.known.is_some_and(|it| it == old.id || catalogue.drive(it).is_none());
    let is_empty = matches!(place.contents, Some(Contents::Empty | Contents::Leftovers));
    (is_own && is_empty && place.may_be_medium_of(old) && seen.is_declared(catalogue, old))
        .then_some(Step::Format(old.id))
}

fn retire(catalogue: &Catalogue, drive: DriveId) -> Option<Step> {
    let has_voter = |it: &Volume| {
        it.phase == LifecyclePhase::Active && it.voters().any(|copy| copy.disk.drive() == drive)
    };
    (!catalogue.volumes_on_drive(drive).any(has_voter)).then_some(Step::Remove(drive))
}

/// A cloud may give a restarted machine devices with other serial numbers, and so with other paths. A
/// vanished device proves nothing by itself, so each needs an empty one of its size in its place.
fn renamed(catalogue: &Catalogue, seen: &Observation) -> Vec<Step> {
    let declared = |is_chosen: &dyn Fn(&Drive) -> bool| {
        let own = catalogue.drives().filter(|it| it.node == seen.me && is_chosen(it));
        let mut all = Vec::from_iter(own.filter(|it| seen.is_declared(catalogue, it)));
        all.sort_by(|a, b| (a.capacity_bytes, &a.path).cmp(&(b.capacity_bytes, &b.path)));
        all
    };
    let old = declared(&|it| {
        let is_expected = seen.unopened.contains_key(Path::new(&it.path));
        let is_present = seen.open.contains_key(&it.id) || seen.has_found(it.id);
        seen.vanished.contains(&it.id) && !is_expected && !is_present && !is_wiped(catalogue, it.id)
    });
    let new = declared(&|it| seen.open.get(&it.id).is_some_and(|at| seen.new_paths.contains(at)));
    if !old.iter().map(|it| it.capacity_bytes).eq(new.iter().map(|it| it.capacity_bytes)) {
        return Vec::new();
    }
    old.iter()
        .zip(new)
        .map(|(old, new)| Step::HandOver { old: old.id, new: Some(new.id) })
        .collect()
}

impl Observation {
    /// The settings count instead of the catalogue's copy of them, which may be from the last start.
    #[must_use]
    pub fn is_declared(&self, catalogue: &Catalogue, drive: &Drive) -> bool {
        let of_node = catalogue.node(self.me).map(|it| &it.added_tags);
        let of_path = self.placement.tags_of_disk(Path::new(&drive.path));
        let all = [of_node, of_path, Some(&self.placement.tags), Some(&drive.added_tags)];
        all.into_iter().flatten().any(|tags| has_tag(tags, EPHEMERAL_TAG))
    }

    fn has_found(&self, drive: DriveId) -> bool {
        self.unopened.values().any(|it| it.contents == Some(Contents::Disk(drive)))
    }
}

impl Step {
    /// The step's changes of the catalogue, in order. A format has none.
    #[must_use]
    pub fn commands(self, catalogue: &Catalogue) -> Vec<Command> {
        let tags = |all: &[&str]| Tags::from_iter(all.iter().flat_map(|it| it.parse()));
        let change =
            |drive, add, remove| Command::ChangeTags { owner: TagOwner::Disk(drive), add, remove };
        let marks = tags(&[WIPED_TAG, AWAITING_TAG]);
        match self {
            Self::Mark(drive) => vec![change(drive, marks, Tags::new())],
            Self::Unmark(drive) => vec![change(drive, Tags::new(), marks)],
            Self::HandOver { old, new } => {
                let mut all = Vec::new();
                if let Some((old, drive)) = catalogue.drive(old).zip(new) {
                    let limits = old.fill_limits;
                    all.extend(
                        old.draining.then_some(Command::DrainDisk { drive, draining: true }),
                    );
                    all.extend(limits.map(|_| Command::SetFillLimits { drive, limits }));
                    all.push(change(drive, &old.added_tags - &marks, Tags::new()));
                }
                // This comes last, so that an interrupted handover is repeated.
                all.push(change(old, tags(&[WIPED_TAG]), tags(&[AWAITING_TAG])));
                all
            }
            Self::Remove(drive) => vec![Command::RemoveDisk { drive }],
            Self::Format(_) => Vec::new(),
        }
    }
}
