//! What returns to an image, and what the manual then promises. This module performs no I/O.

use crate::operate::scenario::Random;
use crate::operate::site::{items, number};
use serde_json::Value;
use std::collections::BTreeSet;

/// The part of a node that an image holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Machine,
    Disk,
    Metadata,
}

/// What a majority of the nodes has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    Nothing,
    /// The catalogue is newer than the disks.
    Data,
    /// The disks are newer than the catalogue.
    Catalogue,
    /// The majority cannot know of the lost future, and may begin another history.
    Both,
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) nodes: usize,
    pub(super) part: Part,
    pub(super) restored: Vec<usize>,
    /// This node is down from the images until their restore.
    pub(super) lagging: Option<usize>,
    /// The images are taken from running nodes, so no epoch begins after them.
    pub(super) is_live: bool,
    /// No step of the lost future begins an epoch or changes a replica's label.
    pub(super) is_quiet: bool,
}

impl Plan {
    pub(super) fn draw(random: &Random) -> Plan {
        let (nodes, part, count, has_lagging) = random.weighted(&[
            (10, (3, Part::Machine, 2, false)),
            (2, (3, Part::Machine, 1, true)),
            (2, (3, Part::Machine, 3, false)),
            (2, (1, Part::Machine, 1, false)),
            (5, (1, Part::Metadata, 1, false)),
            (1, (3, Part::Metadata, 3, false)),
            (1, (3, Part::Metadata, 2, false)),
            (1, (3, Part::Metadata, 1, false)),
            (2, (3, Part::Machine, 1, false)),
            (1, (3, Part::Disk, 1, false)),
            (2, (3, Part::Disk, 2, false)),
            (1, (3, Part::Disk, 3, false)),
        ]);
        let mut restored = shuffled(random, 0..nodes);
        let lagging = restored.get(count).copied().filter(|_| has_lagging);
        restored.truncate(count);
        let is_quiet = !has_lagging && random.one_in(3);
        Plan { nodes, part, restored, lagging, is_live: is_quiet || random.one_in(2), is_quiet }
    }

    /// The nodes that lack some of the lost future.
    pub(super) fn outdated(&self) -> Vec<usize> {
        self.restored.iter().copied().chain(self.lagging).collect()
    }

    /// The nodes whose disks have the lost future.
    pub(super) fn witnesses(&self) -> Vec<usize> {
        let has_disk = |it: &usize| self.part == Part::Metadata || !self.outdated().contains(it);
        (0..self.nodes).filter(has_disk).collect()
    }

    /// Whether the witnesses are known to have a voter of each stripe of `volume`, as the API lists it.
    pub(super) fn spares(&self, volume: &Value) -> bool {
        let witnesses = self.witnesses();
        // The trash shows only the number of replicas.
        if let Some(count) = volume["replicas"].as_u64() {
            return count as usize + witnesses.len() > self.nodes;
        }
        let is_spared = |it: &&Value| {
            it["voter"] == true
                && witnesses.iter().any(|at| it["node"] == format!("node{}", at + 1))
        };
        let spared = items(&volume["replicas"]).iter().filter(is_spared);
        let stripes = BTreeSet::from_iter(spared.map(|it| number(&it["stripe"])));
        stripes.len() as u64 == number(&volume["stripes"]).max(1)
    }

    /// `has_future` says whether the catalogue of the lost future has prevailed.
    pub(super) fn loss(&self, has_future: bool) -> Loss {
        match (self.part, has_future) {
            _ if 2 * self.outdated().len() < self.nodes => Loss::Nothing,
            (Part::Disk, _) | (Part::Machine, true) => Loss::Data,
            (Part::Machine, false) => Loss::Both,
            (Part::Metadata, false) => Loss::Catalogue,
            (Part::Metadata, true) => Loss::Nothing,
        }
    }
}

pub(super) fn shuffled(random: &Random, all: impl IntoIterator<Item = usize>) -> Vec<usize> {
    let mut order = Vec::new();
    all.into_iter().for_each(|it| order.insert(random.index(order.len() + 1), it));
    order
}
