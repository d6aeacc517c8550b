//! The volumes, backups and disks that the cluster must have. This module performs no I/O.

use super::settings::{GROUP, LOCAL, Settings, TAGS};
use crate::operate::model::{BLOCK_BYTES, Image};
use crate::operate::volume::Volume;
use std::collections::{BTreeMap, BTreeSet};

/// Few names, so that the trash and the bucket hold namesakes of live volumes.
pub(super) const NAMES: [&str; 4] = ["db", "web", "mail", "logs"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Live,
    Trash,
    /// Only its backups are left.
    Purged,
}

pub(super) struct Held {
    pub(super) volume: Volume,
    pub(super) state: State,
    pub(super) settings: Settings,
    pub(super) snapshot: Option<(String, Image)>,
    /// Whether it is a clone, or has had one.
    pub(super) is_shared: bool,
    /// Its former names, each with the number of all backups at the time of the rename.
    pub(super) former_names: BTreeMap<String, usize>,
}

pub(super) struct Backup {
    /// The index of its volume.
    pub(super) source: usize,
    pub(super) name: &'static str,
    /// The name that its volume had then.
    pub(super) taken_as: String,
    pub(super) image: Image,
}

#[derive(Clone)]
pub(super) struct Disk {
    pub(super) id: String,
    pub(super) node: String,
    pub(super) is_tagged: bool,
    /// Whether it is not the disk in its node's data directory.
    pub(super) is_added: bool,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) held: Vec<Held>,
    pub(super) backups: Vec<Backup>,
    pub(super) disks: Vec<Disk>,
    pub(super) overcommit_percent: Option<u64>,
    /// The name of the node that has lost power.
    pub(super) down: Option<String>,
}

impl Held {
    pub(super) fn size_bytes(&self) -> usize {
        self.volume.image().len() * BLOCK_BYTES
    }

    /// The name by which commands accept it.
    pub(super) fn handle(&self) -> &str {
        if self.state == State::Live { &self.volume.name } else { &self.volume.id }
    }

    /// Whether no preference outweighs that for few nodes.
    pub(super) fn prefers_few_nodes(&self) -> bool {
        !self.is_shared && !self.settings.has(GROUP) && !self.settings.has(LOCAL)
    }
}

impl Model {
    pub(super) fn all(&self, state: State) -> Vec<usize> {
        (0..self.held.len()).filter(|at| self.held[*at].state == state).collect()
    }

    /// The volumes that have replicas.
    pub(super) fn placed(&self) -> impl Iterator<Item = &Held> {
        self.held.iter().filter(|it| it.state != State::Purged)
    }

    pub(super) fn named(&self, name: &str) -> Option<usize> {
        self.all(State::Live).into_iter().find(|at| self.held[*at].volume.name == name)
    }

    pub(super) fn free_names(&self) -> Vec<&'static str> {
        NAMES.into_iter().filter(|it| self.named(it).is_none()).collect()
    }

    pub(super) fn suitable(&self, settings: &Settings) -> impl Iterator<Item = &Disk> {
        self.disks.iter().filter(|it| it.is_tagged || !settings.has(TAGS))
    }

    /// Whether enough nodes have a disk for the replicas, without the disks that are `closed`.
    pub(super) fn fits(&self, settings: &Settings, closed: impl Fn(&Disk) -> bool) -> bool {
        let nodes = self.suitable(settings).filter(|it| !closed(it)).map(|it| &it.node);
        BTreeSet::from_iter(nodes).len() as u64 >= settings.replicas()
    }

    pub(super) fn is_down(&self, disk: &Disk) -> bool {
        self.down.as_ref() == Some(&disk.node)
    }

    /// Whether a new volume that fits the cluster gets a quorum, although a node may be down.
    pub(super) fn can_start(&self, settings: &Settings) -> bool {
        settings.replicas() >= 3 || self.fits(settings, |it| self.is_down(it))
    }

    pub(super) fn first_backup(&self, at: usize) -> Option<usize> {
        self.backups.iter().position(|it| it.source == at)
    }

    /// Says why `volume@name` must not mean the backup of `chosen`, or why it must not be refused, by the
    /// rules of `docs/backups.md` for volumes with the same name.
    pub(super) fn judge_choice(
        &self,
        (volume, name): (&str, &str),
        chosen: Option<usize>,
    ) -> Option<&'static str> {
        let has_name = |at: usize| self.held[at].volume.name == volume;
        let renamed_at = |at: usize| self.held[at].former_names.get(volume).copied();
        let is_candidate = |at: usize| has_name(at) || renamed_at(at).is_some();
        let candidates =
            self.backups.iter().filter(|it| it.name == name && is_candidate(it.source));
        let (own, others): (Vec<_>, Vec<_>) = candidates.partition(|it| Some(it.source) == chosen);
        let is_live = |it: &&Backup| self.named(volume) == Some(it.source);
        let Some(own) = own.first() else {
            let is_clear = |it: &&Backup| {
                self.held[it.source].former_names.is_empty() && (is_live(it) || others.len() == 1)
            };
            return match chosen {
                Some(_) => Some("that volume has no such backup"),
                None => others.iter().any(is_clear).then_some("only one volume can be meant"),
            };
        };
        let mut earlier_holders = others.iter().filter(|it| it.taken_as == volume);
        let is_rival = |it: &&Backup| {
            has_name(it.source)
                || it.taken_as == volume && renamed_at(it.source) > self.first_backup(own.source)
        };
        if own.taken_as != volume && earlier_holders.next().is_some() {
            Some("an earlier holder of the name has that backup")
        } else if !is_live(own) && others.iter().any(is_rival) {
            Some("a namesake has that backup too")
        } else {
            None
        }
    }
}
