//! The ConfigMap through which machines and the controller agree on who runs which node, and the
//! machine's side of that exchange (ADR 0081). This module does no I/O.
//!
//! A machine writes only the report under its own name. The controller mirrors the catalogue.

use super::Storage;
use crate::founder::Record;
use serde::{Deserialize, Serialize};

/// The prefix of the keys that map a node id to its machine's name.
const MEMBER: &str = "member.";
/// The prefix of the keys that name a removed node. The value is empty, or a [`Disposal`] and a ticket.
const REMOVED: &str = "removed.";
/// The prefix of the keys that name a member whose machine was reinstalled. The value is the ticket of
/// the pod that may start its successor.
const VACANT: &str = "vacant.";
/// The prefix of the keys that map a machine's name to its [`Report`].
const MACHINE: &str = "machine.";
/// The prefix of release 0.6's reports, which could outlive their cause and are deleted.
const REINSTALLED: &str = "reinstalled.";

/// The ConfigMap's data, of which this type changes only its own keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Roster(pub(crate) Record);

/// What a machine last started, and whether a pod waits there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    /// The controller fills this in for a new node, whose id is not known before it starts.
    pub(super) node: Option<String>,
    pub(super) place: String,
    pub(super) waiting: Option<Applicant>,
}

/// A pod that wants to start a storage node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Applicant {
    /// The node whose data the pod has.
    pub(crate) node: Option<String>,
    /// The path of the data directory within its file system. A missing mount changes it, as a
    /// mistyped directory does, but a reinstallation or a new disk does not.
    pub(crate) place: String,
    /// A node has started in this directory, but has never joined. The directory was therefore not
    /// erased, even if the controller has taken that node for the member of its name.
    pub(crate) was_refused: bool,
    /// The pod sees raw devices, which may have outlived the data directory.
    pub(crate) has_devices: bool,
    /// A random text, which ties the controller's answer to this pod.
    pub(crate) ticket: String,
    /// This rises while the pod waits, so that the report of a pod that is gone counts for nothing.
    pub(crate) beat: u64,
}

/// What a machine does with the data of a removed node before it joins again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disposal {
    /// Set the data directory aside, and give the disks to the new node as they are.
    ReuseDisks,
    /// Set the data directory aside with the disk in it.
    SetAside,
}

impl Disposal {
    fn answer(self, to: &Applicant) -> String {
        format!("{self:?} {}", to.ticket)
    }

    fn of_answer(answer: &str, to: &Applicant) -> Option<Self> {
        match answer.split_once(' ').filter(|(_, ticket)| *ticket == to.ticket)?.0 {
            // A controller of release 0.7 answers `Erase`.
            "ReuseDisks" | "Erase" => Some(Self::ReuseDisks),
            "SetAside" => Some(Self::SetAside),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Start,
    /// Dispose of the data, and ask again.
    Clear(Disposal),
    Wait(String),
}

impl Roster {
    fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a String)> {
        self.0.iter().filter_map(move |(key, value)| Some((key.strip_prefix(prefix)?, value)))
    }

    /// Whether the node is a member that has run on a Kubernetes machine.
    pub(super) fn has(&self, id: &str) -> bool {
        self.0.contains_key(&format!("{MEMBER}{id}"))
    }

    /// Whether the node is or was a member.
    pub(crate) fn knows(&self, id: &str) -> bool {
        self.has(id) || self.0.contains_key(&format!("{REMOVED}{id}"))
    }

    pub(crate) fn has_members(&self) -> bool {
        self.with_prefix(MEMBER).next().is_some()
    }

    /// The id of the storage node that has a machine's name.
    pub(crate) fn member(&self, machine: &str) -> Option<&str> {
        self.with_prefix(MEMBER).find(|(_, name)| *name == machine).map(|(id, _)| id)
    }

    pub(super) fn report(&self, machine: &str) -> Option<Report> {
        serde_json::from_str(self.0.get(&format!("{MACHINE}{machine}"))?).ok()
    }

    fn set_report(&mut self, machine: &str, report: &Report) {
        self.0.insert(format!("{MACHINE}{machine}"), serde_json::json!(report).to_string());
    }

    /// Mirrors the catalogue, and drops the reports of compute machines and of those that are gone.
    pub(super) fn follow(&mut self, storage: &Storage, is_machine: impl Fn(&str) -> bool) {
        self.0.retain(|key, _| match key.split_at(key.find('.').map_or(0, |dot| dot + 1)) {
            (MEMBER, id) => storage.nodes.iter().any(|node| node.id == id),
            (REMOVED, id) => storage.removed.contains_key(id),
            (MACHINE, name) if storage.online_compute.contains(name) => false,
            (MACHINE, name) => is_machine(name) || storage.node(name).is_some(),
            // Each pass decides this again.
            (VACANT, _) => false,
            (prefix, _) => prefix != REINSTALLED,
        });
        for id in storage.removed.keys() {
            self.0.entry(format!("{REMOVED}{id}")).or_default();
        }
        for node in &storage.nodes {
            if is_machine(&node.name) || self.has(&node.id) {
                self.0.insert(format!("{MEMBER}{}", node.id), node.name.clone());
            }
        }
    }

    /// Records a removal ahead of [`Self::follow`].
    pub(super) fn remove(&mut self, id: &str) {
        self.0.remove(&format!("{MEMBER}{id}"));
        self.0.entry(format!("{REMOVED}{id}")).or_default();
    }

    /// Records that a machine's new node has this id.
    pub(super) fn adopt(&mut self, machine: &str, id: &str) {
        if let Some(report) = self.report(machine).filter(|it| it.node.is_none()) {
            self.set_report(machine, &Report { node: Some(id.to_owned()), ..report });
        }
    }

    pub(super) fn answer(&mut self, removed: &str, to: &Applicant, disposal: Disposal) {
        self.0.insert(format!("{REMOVED}{removed}"), disposal.answer(to));
    }

    /// Lets a pod start a new node under the name of the member `id`.
    pub(super) fn vacate(&mut self, id: &str, to: &Applicant) {
        self.0.insert(format!("{VACANT}{id}"), to.ticket.clone());
    }

    /// Decides whether a pod on `machine` starts its node, and updates that machine's report.
    ///
    /// A node that has its data starts unless it is known to be removed. It never waits for the
    /// controller, which may need this node for its quorum.
    pub(crate) fn admit(&mut self, machine: &str, me: &Applicant) -> Admission {
        let removal = me.node.as_ref().and_then(|id| self.0.get(&format!("{REMOVED}{id}")));
        let is_vacant = |id: &&str| self.0.get(&format!("{VACANT}{id}")) == Some(&me.ticket);
        let member = self.member(machine).filter(|id| !is_vacant(id));
        let cause = match (&me.node, removal, member) {
            (Some(_), None, _) | (None, _, None) => {
                let (node, place) = (me.node.clone(), me.place.clone());
                self.set_report(machine, &Report { node, place, waiting: None });
                return Admission::Start;
            }
            (_, _, Some(member)) => format!("node.dir does not have the data of node {member}"),
            (Some(id), Some(answer), None) => {
                if let Some(disposal) = Disposal::of_answer(answer, me) {
                    return Admission::Clear(disposal);
                }
                format!("node {id} was removed, and the controller has not readmitted its machine")
            }
        };
        let report = self.report(machine).unwrap_or_default();
        self.set_report(machine, &Report { waiting: Some(me.clone()), ..report });
        Admission::Wait(format!("{cause}; see `kubectl describe node {machine}`"))
    }
}
