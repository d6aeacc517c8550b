//! Decides when the node of a departed machine leaves the cluster, and how a machine returns
//! (ADR 0081). This module does no I/O.
//!
//! All waiting times count on this controller's own clock, so a restart begins them again.

use super::{
    Storage,
    roster::{Applicant, Disposal, Report, Roster},
    volume_names,
};
use crate::events::Reason;
use holdfast_api::types::{NodeStatus, VolumeStatus};
use holdfast_meta::REINSTALLED_TAG;
use holdfast_types::advice;
use std::{collections::BTreeMap, fmt, time::Duration};

/// A waiting pod whose beat has not risen for this long is taken to be gone.
const BEAT_MAX: Duration = Duration::from_secs(20);

/// What Kubernetes knows of a machine that has a Node object.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Machine {
    /// The machine has the taint that keeps new pods away until it runs a node.
    pub(super) is_tainted: bool,
    /// The chart runs a storage or compute pod there.
    pub(super) has_pod: bool,
}

/// Why an offline node is not expected to return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// The machine's Node object is gone, but its disks may still exist.
    Deleted,
    /// A pod has found the node's data gone from its place, and waits for the node's name.
    Reinstalled,
}

impl fmt::Display for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Deleted => "its Node object is gone",
            Self::Reinstalled => "its machine has returned without its data",
        })
    }
}

/// What the controller does about one machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    SetTaint(bool),
    /// Delete the pods that run a removed node, so that their successor asks for admission.
    RestartPod,
    Forget {
        id: String,
        absence: Absence,
    },
    /// Set or clear [`REINSTALLED_TAG`], with which the node yields its name and its disks.
    SetReinstalled {
        id: String,
        is_set: bool,
    },
    /// End the attachments of a node that has been replaced, whose clients are gone.
    Release,
    Event(Reason, String),
}

#[derive(Debug, Default)]
pub(super) struct Membership {
    /// `None` leaves every removal to the operator.
    forget_after: Option<Duration>,
    /// The pod that waits on each machine, and when its beat was last seen to rise.
    waiting: BTreeMap<String, (Applicant, Option<Duration>)>,
    /// Since when each departed node has been absent for the same reason, by id.
    absent: BTreeMap<String, (Absence, Duration)>,
}

impl Membership {
    pub(super) fn new(forget_after: Option<Duration>) -> Self {
        Self { forget_after, ..Self::default() }
    }

    pub(super) fn has_departed(&self, id: &str) -> bool {
        self.absent.contains_key(id)
    }

    /// Updates the roster, and returns the steps with the names of their machines.
    pub(super) fn decide(
        &mut self,
        now: Duration,
        storage: &Storage,
        machines: &BTreeMap<String, Machine>,
        roster: &mut Roster,
    ) -> Vec<(String, Step)> {
        roster.follow(storage, |name| machines.contains_key(name));
        self.follow_beats(now, machines, roster);
        let (before, mut steps) = (std::mem::take(&mut self.absent), Vec::new());
        let members: Vec<_> = storage.nodes.iter().filter(|node| roster.has(&node.id)).collect();
        for node in members {
            let is_listed = machines.contains_key(&node.name);
            let newcomer =
                self.applicant(&node.name).map(|(pod, _)| pod).filter(|pod| pod.node.is_none());
            let set_reinstalled = |is_set| Step::SetReinstalled { id: node.id.clone(), is_set };
            if node.tags.iter().any(|tag| tag == REINSTALLED_TAG) {
                let is_used = || storage.volumes.iter().any(|it| is_used_on(it, &node.name));
                // A node that has yielded its name matches no machine.
                match (is_listed, node.online, newcomer) {
                    (true, true, _) => steps.push((node.name.clone(), set_reinstalled(false))),
                    (true, false, Some(pod)) => {
                        roster.vacate(&node.id, pod);
                        continue;
                    }
                    (false, false, _) if is_used() => {
                        steps.push((node.name.clone(), Step::Release))
                    }
                    _ => {}
                }
            }
            let has_devices = newcomer.is_some_and(|pod| pod.has_devices);
            let report = roster.report(&node.name).unwrap_or_default();
            let found = match self.applicant(&node.name) {
                _ if !is_listed => Some((Absence::Deleted, now)),
                Some((pod, seen)) if has_lost(storage, node, &report, pod) => {
                    Some((Absence::Reinstalled, seen))
                }
                _ => None,
            };
            let step = match found.filter(|_| !node.online).zip(self.forget_after) {
                Some(((absence, seen), after)) => {
                    let since = before.get(&node.id).filter(|it| it.0 == absence);
                    let since = since.map_or(now, |it| it.1);
                    self.absent.insert(node.id.clone(), (absence, since));
                    let is_due = seen == now && now.saturating_sub(since) >= after;
                    // The new node reads the devices, and the old one stays until no volume needs it.
                    is_due.then(|| {
                        if has_devices {
                            set_reinstalled(true)
                        } else {
                            departure(storage, node, absence)
                        }
                    })
                }
                None => self.applicant(&node.name).map(|(pod, _)| misplaced(node, &report, pod)),
            };
            steps.extend(step.map(|step| (node.name.clone(), step)));
        }
        for (name, machine) in machines {
            let own = self.readmit(name, *machine, storage, roster);
            steps.extend(own.into_iter().map(|step| (name.clone(), step)));
        }
        steps
    }

    fn follow_beats(
        &mut self,
        now: Duration,
        machines: &BTreeMap<String, Machine>,
        roster: &Roster,
    ) {
        let follow = |name: &String| {
            let pod = roster.report(name)?.waiting?;
            let seen = match self.waiting.get(name).filter(|(last, _)| last.ticket == pod.ticket) {
                Some((last, _)) if last.beat < pod.beat => Some(now),
                Some((_, seen)) => seen.filter(|seen| now.saturating_sub(*seen) < BEAT_MAX),
                None => None,
            };
            Some((name.clone(), (pod, seen)))
        };
        self.waiting = machines.keys().filter_map(follow).collect();
    }

    /// The pod that is known to wait on a machine, and when it last proved that.
    fn applicant(&self, machine: &str) -> Option<(&Applicant, Duration)> {
        self.waiting.get(machine).and_then(|(pod, seen)| Some((pod, (*seen)?)))
    }

    /// Keeps pods off a machine that cannot run its node, and lets a removed machine join again.
    fn readmit(
        &self,
        name: &str,
        machine: Machine,
        storage: &Storage,
        roster: &mut Roster,
    ) -> Vec<Step> {
        let member = storage.node(name);
        let online = member.filter(|node| node.online);
        if online.is_some() || storage.online_compute.contains(name) || !machine.has_pod {
            if let Some(node) = online {
                roster.adopt(name, &node.id);
            }
            return machine.is_tainted.then_some(Step::SetTaint(false)).into_iter().collect();
        }
        let Some(report) = roster.report(name) else { return Vec::new() };
        let stray = report.node.as_ref().filter(|id| member.is_none_or(|node| node.id != **id));
        let is_stuck = stray.is_some() || report.waiting.is_some();
        let mut steps =
            Vec::from_iter((is_stuck && !machine.is_tainted).then_some(Step::SetTaint(true)));
        let pod = self.applicant(name).map(|(pod, _)| pod).filter(|_| member.is_none());
        if let Some((pod, id)) = pod.and_then(|pod| Some((pod, pod.node.as_ref()?)))
            && let Some(&is_forgotten) = storage.removed.get(id)
        {
            // An operator's removal may have abandoned writes.
            let (disposal, fate) = match is_forgotten {
                true => {
                    (Disposal::ReuseDisks, "keeps each replica that a volume may need".to_owned())
                }
                false => (
                    Disposal::SetAside,
                    format!("keeps that node's data in removed-{id} in its node.dir"),
                ),
            };
            roster.answer(id, pod, disposal);
            let message = format!("the machine of the removed node {id} joins again, and {fate}");
            steps.extend([Step::RestartPod, Step::Event(Reason::StorageNodeRejoins, message)]);
        } else if let Some(id) = stray.filter(|_| self.applicant(name).is_none()) {
            let missing = |message| Step::Event(Reason::StorageNodeMissing, message);
            steps.push(match storage.removed.get(id) {
                Some(true) => Step::RestartPod,
                // The operator may be about to turn this machine off.
                Some(false) => missing(format!(
                    "node {id} was removed; the machine joins as a new node when its holdfast-node \
                     pod is deleted"
                )),
                None => missing(format!(
                    "node.dir has the data of node {id}, which this cluster does not know; correct \
                     node.dir or rename the directory `node` in it, and delete the machine's holdfast-node pod"
                )),
            });
        }
        steps
    }
}

/// Whether a waiting pod has looked where the node's data belongs. A forgotten node's data also
/// marks that place, if the machine has joined once without its mount.
fn has_lost(storage: &Storage, node: &NodeStatus, report: &Report, pod: &Applicant) -> bool {
    report.node.as_ref() == Some(&node.id) && report.place == pod.place && !pod.was_refused
        || pod.node.as_ref().is_some_and(|id| storage.removed.get(id) == Some(&true))
}

/// Tells the operator why a machine waits for a node that the controller will not remove.
fn misplaced(node: &NodeStatus, report: &Report, pod: &Applicant) -> Step {
    let NodeStatus { id, .. } = node;
    let expected = match report.place.as_str() {
        place if place.is_empty() || place == pod.place => String::new(),
        place => format!(", but was at {place}"),
    };
    let message = format!(
        "the data of node {id} is not at {} in the file system of node.dir{expected}. Correct \
         node.dir, or mount its file system and reboot. If the machine was reinstalled, run `kubectl \
         {mark_reinstalled}`, which keeps what its devices hold",
        pod.place,
        mark_reinstalled = advice::mark_reinstalled(&id)
    );
    Step::Event(Reason::StorageNodeMissing, message)
}

pub(super) fn is_used_on(volume: &VolumeStatus, node: &str) -> bool {
    volume.attached.as_ref().is_some_and(|it| it.users.contains_key(node))
}

fn in_sync(volume: &VolumeStatus) -> usize {
    volume.replicas.iter().filter(|it| it.holds_all()).count()
}

fn has_quorum(volume: &VolumeStatus) -> bool {
    2 * in_sync(volume) > volume.replicas.iter().filter(|it| it.voter).count()
}

/// A deleted node stays until all its replicas are rebuilt. A reinstalled machine may be the only
/// place for those replicas, so its old node leaves when each volume has all its other replicas, or
/// one on every running node.
///
/// The removal writes off the trash that only this node holds, and the catalogue refuses it for a volume
/// that must stay. The trash of a node whose devices a successor reads may yet be found, so it counts.
fn departure(storage: &Storage, node: &NodeStatus, absence: Absence) -> Step {
    let running = storage.nodes.iter().filter(|it| it.online).count();
    let has_successor = node.tags.iter().any(|tag| tag == REINSTALLED_TAG);
    let is_written_off = |volume: &VolumeStatus| {
        let is_only_here = volume.replicas.iter().all(|it| it.node == node.name);
        volume.stay.is_some() && is_only_here && !has_successor
    };
    let depends = |volume: &&VolumeStatus| {
        let others = usize::from(volume.replicas_wanted).saturating_sub(1).min(running);
        let is_spare =
            absence == Absence::Reinstalled && has_quorum(volume) && in_sync(volume) >= others;
        volume.replicas.iter().any(|it| it.node == node.name && (it.voter || !is_spare))
            && !is_written_off(volume)
    };
    let Some(names) = volume_names(storage.volumes.iter().filter(depends)) else {
        return Step::Forget { id: node.id.clone(), absence };
    };
    let message = format!(
        "the node stays a member although {absence}, until these volumes are rebuilt, recovered or \
         deleted: {names}; see `kubectl holdfast status`"
    );
    Step::Event(Reason::StorageNodeKept, message)
}

#[cfg(test)]
mod tests {
    use super::{
        super::fixtures::{storage, volume},
        *,
    };
    use holdfast_api::types::ReplicaState;

    /// Whether the node `a` stays if it is deleted, and if it is reinstalled.
    fn is_kept(volume: VolumeStatus) -> [bool; 2] {
        let storage = storage("abc", "d", [volume]);
        [Absence::Deleted, Absence::Reinstalled].map(|absence| {
            let step = departure(&storage, &storage.nodes[0], absence);
            matches!(step, Step::Event(_, cause) if cause.contains(": db;"))
        })
    }

    #[test]
    fn the_trash_keeps_a_node_only_if_it_may_survive() {
        let trashed = |nodes| VolumeStatus { stay: Some(1), ..volume("db", nodes, 3, 1) };
        assert_eq!(is_kept(trashed("a")), [false, false]);
        assert_eq!(is_kept(trashed("abc")), [true, true]);
        let mut storage = storage("abc", "", [trashed("a")]);
        storage.nodes[0].tags.push(REINSTALLED_TAG.to_owned());
        let step = departure(&storage, &storage.nodes[0], Absence::Deleted);
        assert!(matches!(step, Step::Event(Reason::StorageNodeKept, _)), "{step:?}");
    }

    #[test]
    fn a_node_stays_until_its_volumes_are_safe_without_it() {
        assert_eq!(is_kept(volume("db", "bcd", 3, 2)), [false, false]);
        assert_eq!(is_kept(volume("db", "a", 1, 1)), [true, true]);
        let mut shrunk = volume("db", "abc", 3, 1);
        shrunk.replicas[0].voter = false;
        assert_eq!(is_kept(shrunk.clone()), [true, false]);
        let mut on_one_copy = shrunk.clone();
        on_one_copy.replicas[1].voter = false;
        assert_eq!(is_kept(on_one_copy), [true, true]);
        shrunk.replicas.iter_mut().for_each(|it| it.state = ReplicaState::Lost);
        assert_eq!(is_kept(shrunk), [true, true]);
    }
}
