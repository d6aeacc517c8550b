//! What a fault breaks and what it leaves healthy, according to the manual. This does no I/O.

use crate::operate::sickness::{SickPart, Sickness, Variant};
use crate::operate::site::{items, number, text};
use holdfast_api::operation::Dependency;
use serde_json::Value;
use std::time::Duration;

/// The pause that one sick follower, link or disk may cause (`docs/sick-parts.md`).
const SICK_PART_MAX: Duration = Duration::from_millis(500);
/// A set of two loses a replica after 5 s, and that change may need an election.
const SHRINK_MAX: Duration = Duration::from_secs(9);
/// A relay or a restricted node finds a detour within this time (`docs/development/waits.md`).
const DETOUR_MAX: Duration = Duration::from_secs(15);
/// An engine with remote clients leaves a lost node within this time.
const FAILOVER_MAX: Duration = Duration::from_secs(30);
/// Service resumes within this time after a network fault that has cost the quorum.
const RESUME_MAX: Duration = Duration::from_secs(3);

pub(super) fn node_name(node: usize) -> String {
    format!("node{}", node + 1)
}

pub(super) fn node_index(name: &str) -> Option<usize> {
    name.strip_prefix("node")?.parse::<usize>().ok()?.checked_sub(1)
}

/// Where the catalogue has a volume's engine and voting replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) engine: Option<usize>,
    /// The nodes of each stripe's voters.
    pub(super) voters: Vec<Vec<usize>>,
    pub(super) relays: Vec<usize>,
    pub(super) min_replicas: usize,
    pub(super) is_reserved: bool,
}

impl Placement {
    pub(super) fn of(volume: &Value) -> Placement {
        let voters = |stripe| {
            let replicas = items(&volume["replicas"]).iter();
            let own = replicas.filter(|it| it["voter"] == true && number(&it["stripe"]) == stripe);
            own.filter_map(|it| node_index(text(&it["node"]))).collect()
        };
        Placement {
            engine: node_index(text(&volume["attached"]["node"])),
            voters: (0..number(&volume["stripes"]).max(1)).map(voters).collect(),
            relays: items(&volume["relays"]).iter().filter_map(|it| node_index(text(it))).collect(),
            min_replicas: number(&volume["min_replicas"]) as usize,
            is_reserved: volume["placement"]["reserve"] == true,
        }
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = usize> {
        self.voters.iter().flatten().copied().chain(self.engine)
    }
}

/// A client that was being served when the fault began.
#[derive(Clone, Debug)]
pub(super) struct Use {
    pub(super) node: usize,
    pub(super) volume: Placement,
    pub(super) writes: bool,
    /// No other node uses or relays the volume.
    pub(super) is_alone: bool,
}

/// The parts for which the dependencies of one request stand.
#[derive(Clone, Debug, Default)]
pub(super) struct Involved {
    pub(super) asked: usize,
    /// The node that the request names.
    pub(super) named: Option<usize>,
    /// The volume that the request uses. This is empty if there is none.
    pub(super) volume: Placement,
    /// The nodes to which the request may pass the engine.
    pub(super) successors: Vec<usize>,
    pub(super) is_encrypted: bool,
    /// The number of nodes that must be able to take a replica.
    pub(super) new_replicas: usize,
    /// Whether the request reserves space on the volume's disks.
    pub(super) reserves: bool,
    /// Whether every running node must open the target.
    pub(super) probes_target: bool,
}

impl SickPart {
    pub(super) fn is_sick(self, node: usize) -> bool {
        self.sick_nodes().any(|it| it == node)
    }

    /// Whether the node is sick, or is the other end of a sick link.
    pub(super) fn touches(self, node: usize) -> bool {
        self.is_sick(node) || (self.kind.is_of_link() && node == self.engine)
    }

    /// The sick nodes, and the other end of a sick link.
    pub(super) fn touched(self) -> impl Iterator<Item = usize> {
        (0..=self.nodes.max(self.node)).filter(move |it| self.touches(*it))
    }

    /// Whether the sick link joins these two nodes.
    fn is_between(self, a: usize, b: usize) -> bool {
        self.kind.is_of_link()
            && self.variant != Variant::Mild
            && a != b
            && self.touches(a)
            && self.touches(b)
    }

    /// Whether the sick link carries no replication from an engine on `from` to a replica on `to`.
    pub(super) fn blocks(self, from: usize, to: usize) -> bool {
        let is_directed = matches!(self.kind, Sickness::OneWayLink | Sickness::NewConnections);
        self.is_between(from, to) && !self.is_halfway() && (!is_directed || from == self.engine)
    }

    /// Whether the fault is a link between two storage nodes that fails its probes.
    pub(super) fn splits_storage(self) -> bool {
        !self.is_of_guest() && self.blocks(self.engine, self.node)
    }

    /// Whether the network keeps an engine on that node from a majority of some stripe.
    pub(super) fn cuts_off(self, volume: &Placement, engine: usize) -> bool {
        let is_lost = |it: &&usize| self.blocks(engine, **it) || !self.reaches(engine, **it);
        self.kind.is_of_network()
            && volume.voters.iter().any(|all| 2 * all.iter().filter(is_lost).count() >= all.len())
    }

    pub(super) fn runs(self, node: usize) -> bool {
        !(self.kind.is_of_process() && self.is_sick(node))
    }

    /// Whether the node can talk to the others, if only on a detour.
    pub(super) fn is_connected(self, node: usize) -> bool {
        let cuts_off = matches!(self.kind, Sickness::IsolatedNode | Sickness::LostQuorum);
        self.runs(node) && !(cuts_off && self.is_sick(node))
    }

    /// Whether the node is a restricted one that reaches no other. It has nothing of its own to report.
    pub(super) fn is_cut_off_restricted(self, node: usize) -> bool {
        node > self.nodes && !self.is_connected(node)
    }

    pub(super) fn has_metadata(self, node: usize) -> bool {
        match self.kind {
            Sickness::LostMetadataQuorum => false,
            kind if kind.stops_store() => !self.is_sick(node),
            _ => self.is_connected(node),
        }
    }

    /// Whether the fault is a reason to avoid the node's replicas, or to replace them.
    pub(super) fn harms_replicas(self, node: usize) -> bool {
        self.touches(node) && self.kind != Sickness::StalledLog && !self.kind.is_of_keys()
    }

    pub(super) fn lacks_key(self, node: usize) -> bool {
        self.kind.is_of_keys() && self.is_sick(node)
    }

    pub(super) fn reaches(self, from: usize, to: usize) -> bool {
        if from == to { self.runs(to) } else { self.is_connected(from) && self.is_connected(to) }
    }

    fn has_disk(self, node: usize) -> bool {
        !(self.kind.is_of_disk() && self.is_sick(node)) || self.variant == Variant::Mild
    }

    /// The longest pause that the manual allows for a client, or `None` if it may wait for the repair.
    pub(super) fn pause_max(self, client: &Use) -> Option<Duration> {
        let (Use { node, volume, .. }, engine) = (client, client.volume.engine?);
        if !self.is_connected(engine) && *node != engine {
            // A restricted node's engine moves to a storage node.
            let mut successors = if *node > self.nodes { 0..self.nodes } else { *node..node + 1 };
            let has_successor =
                successors.any(|it| self.has_metadata(it) && self.has_quorum(volume, it));
            return (self.is_connected(*node) && has_successor).then_some(FAILOVER_MAX);
        }
        if !self.reaches(*node, engine) {
            return None;
        }
        let of_replicas = if self.has_quorum(volume, engine) {
            SICK_PART_MAX
        } else if !self.has_metadata(engine)
            || !self.has_copies(volume, engine, |_| volume.min_replicas)
        {
            return None;
        } else if self.kind == Sickness::CleanStop {
            SICK_PART_MAX
        } else {
            SHRINK_MAX
        };
        Some(if self.is_between(*node, engine) { DETOUR_MAX } else { of_replicas })
    }

    /// The longest wait after the repair, if the manual promises one.
    pub(super) fn resume_max(self, client: &Use) -> Option<Duration> {
        let is_of_network = matches!(self.kind, Sickness::LostQuorum | Sickness::IsolatedNode);
        (is_of_network && client.is_alone && client.volume.engine == Some(client.node))
            .then_some(RESUME_MAX)
    }

    /// Whether an engine on that node can commit writes.
    pub(super) fn has_quorum(self, volume: &Placement, engine: usize) -> bool {
        self.has_copies(volume, engine, |voters| volume.min_replicas.max(voters / 2 + 1))
    }

    /// Whether an engine on `successor` can commit writes although the node `lost` has stopped too.
    pub(super) fn survives(self, volume: &Placement, lost: usize, successor: usize) -> bool {
        volume.voters.iter().all(|all| {
            let rest = Placement {
                voters: vec![all.iter().copied().filter(|it| *it != lost).collect()],
                ..Placement::default()
            };
            self.has_copies(&rest, successor, |_| volume.min_replicas.max(all.len() / 2 + 1))
        })
    }

    /// Whether the node's first disk must get no new replica (`docs/placement.md`).
    pub(super) fn repels_replicas(self, node: usize) -> bool {
        self.is_sick(node)
            && !self.is_halfway()
            && !(self.has_disk(node) && self.has_metadata(node))
    }

    /// Whether the engine can write to `needed(voters)` replicas of each stripe. Replication takes no detour.
    fn has_copies(
        self,
        volume: &Placement,
        engine: usize,
        needed: impl Fn(usize) -> usize,
    ) -> bool {
        let stores = |node: &&usize| {
            !self.is_between(engine, **node)
                && self.reaches(engine, **node)
                && self.has_disk(**node)
        };
        volume.voters.iter().all(|all| all.iter().filter(stores).count() >= needed(all.len()))
    }

    pub(super) fn breaks(self, dependency: Dependency, involved: &Involved) -> bool {
        let Involved { asked, named, volume, .. } = involved;
        let is_unfit = |node: usize| !self.has_metadata(node) || !self.reaches(*asked, node);
        let mut actors = named.iter().chain(&volume.engine).chain([asked]).copied();
        match dependency {
            Dependency::Metadata => !self.has_metadata(*asked),
            Dependency::Engine => volume.engine.is_some_and(|it| {
                // A handover takes no detour.
                is_unfit(it)
                    || named
                        .is_some_and(|to| !self.has_quorum(volume, it) || self.is_between(it, to))
            }),
            Dependency::Successor => involved.successors.iter().any(|it| {
                is_unfit(*it)
                    || !self.has_quorum(volume, *it)
                    || (involved.is_encrypted && self.lacks_key(*it))
            }),
            Dependency::Relays => {
                volume.relays.iter().any(|it| self.is_connected(*it) && !self.has_metadata(*it))
            }
            Dependency::AllReplicas => volume.nodes().any(|it| !self.reaches(*asked, it)),
            Dependency::Node => named.is_some_and(is_unfit),
            Dependency::Disk => named.is_some_and(|it| is_unfit(it) || !self.has_disk(it)),
            Dependency::AllNodes => (0..=self.nodes).any(is_unfit),
            Dependency::Quorum => {
                // A replica learns of a new engine, snapshot or clone from its node's catalogue.
                let is_behind = |all: &Vec<usize>| {
                    2 * all.iter().filter(|it| !self.has_metadata(**it)).count() >= all.len()
                };
                let lacks_quorum = match named.or(volume.engine) {
                    Some(engine) => !self.has_quorum(volume, engine),
                    None => !(0..self.nodes).any(|it| self.has_quorum(volume, it)),
                };
                lacks_quorum || volume.voters.iter().any(is_behind)
            }
            Dependency::Replica => volume
                .voters
                .iter()
                .any(|all| !all.iter().any(|it| self.reaches(*asked, *it) && self.has_disk(*it))),
            Dependency::Space => {
                let fit = (0..self.nodes).filter(|it| !self.harms_replicas(*it)).count();
                let mut holders = volume.voters.iter().flatten();
                // A snapshot of a reserved volume needs space on each disk that answers.
                let lacks_space = volume.is_reserved && self.kind == Sickness::FullDisk;
                fit < involved.new_replicas
                    || ((involved.reserves || lacks_space)
                        && holders.any(|it| self.harms_replicas(*it)))
            }
            Dependency::Key => involved.is_encrypted && actors.any(|it| self.lacks_key(it)),
            Dependency::Target if involved.probes_target && self.kind.is_of_keys() => true,
            Dependency::Target => self.kind.is_of_bucket() || actors.any(|it| self.lacks_key(it)),
        }
    }
}

impl std::fmt::Display for Placement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names =
            |all: &Vec<usize>| Vec::from_iter(all.iter().map(|it| node_name(*it))).join(" ");
        let voters = Vec::from_iter(self.voters.iter().map(names)).join(", ");
        write!(f, "engine [{}], voters [{voters}]", self.engine.map(node_name).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_depends_on_the_replicas_and_the_path_that_remain() {
        let pause_max = |kind, node, engine, voters: &[usize]| {
            let (voters, min_replicas) = (vec![voters.to_vec()], voters.len() - 1);
            let volume =
                Placement { engine: Some(engine), voters, min_replicas, ..Placement::default() };
            let client = Use { node, volume, writes: true, is_alone: true };
            SickPart { kind, variant: Variant::Plain, node: 1, engine: 0, nodes: 3 }
                .pause_max(&client)
        };
        assert_eq!(pause_max(Sickness::HungDisk, 1, 1, &[0, 1, 2]), Some(SICK_PART_MAX));
        assert_eq!(pause_max(Sickness::DeadNode, 0, 0, &[0, 1]), Some(SHRINK_MAX));
        assert_eq!(pause_max(Sickness::CleanStop, 0, 0, &[0, 1]), Some(SICK_PART_MAX));
        assert_eq!(pause_max(Sickness::HungLink, 1, 0, &[0, 1, 2]), Some(DETOUR_MAX));
        assert_eq!(pause_max(Sickness::DeadNode, 0, 1, &[0, 1, 2]), Some(FAILOVER_MAX));
        assert_eq!(pause_max(Sickness::IsolatedNode, 1, 1, &[0, 1, 2]), None);
    }
}
