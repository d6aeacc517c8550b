//! Runs the decisions of pods and of the controller against a model of Kubernetes and the catalogue,
//! with random reboots, missing mounts, mistyped and rolled back directories, labels, deleted and
//! restored objects, and restarts of the controller. Each tick is one second.

mod drives;

use super::{
    Storage, fixtures,
    membership::{Machine, Membership, Step},
    roster::{Admission, Applicant, Disposal, Roster},
};
use crate::{NodePool, events::Reason, pools::Disks};
use fastrand::Rng;
use holdfast_api::types::{NodeStatus, ReplicaState};
use serde_json::{from_value, json};
use std::{collections::BTreeMap, time::Duration};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const FORGET_S: u64 = 10;
const DATA_DISK: &str = "/node";

struct Data {
    node: String,
    pool: String,
    disks: Disks,
}

#[derive(Default)]
struct Host {
    is_off: bool,
    is_unmounted: bool,
    is_mistyped: bool,
    is_labelled: bool,
    is_tainted: bool,
    deleted_at: Option<u64>,
    /// The data directories by their place.
    dirs: BTreeMap<&'static str, Data>,
    /// The places of the nodes that the catalogue has refused.
    refused: Vec<&'static str>,
    /// The node of the pod that has passed its init container, and that pod's place.
    running: Option<(String, &'static str)>,
    /// The ticket of the pod that has not.
    ticket: Option<u64>,
    last_online: u64,
    last_event: Option<(Reason, u64)>,
}

impl Host {
    fn place(&self) -> &'static str {
        match (self.is_mistyped, self.is_unmounted) {
            (true, _) => "/var/lib/typo/node",
            (_, true) => "/var/lib/holdfast/node",
            _ => DATA_DISK,
        }
    }

    fn stop_pods(&mut self) {
        (self.running, self.ticket) = (None, None);
    }

    fn place_of(&self, id: &str) -> Option<&'static str> {
        self.dirs.iter().find(|(_, data)| data.node == id).map(|(place, _)| *place)
    }
}

#[derive(Default)]
struct World {
    now: u64,
    hosts: [Host; 4],
    members: [Option<String>; 4],
    removed: BTreeMap<String, bool>,
    /// Whether the one volume's replica on each host votes. It has a minimum of two.
    replicas: BTreeMap<usize, bool>,
    roster: Roster,
    saved_roster: Roster,
    /// The ConfigMap was emptied or restored at some time, so it may lack evidence.
    has_lost_records: bool,
    forget_after: Option<Duration>,
    controller: Membership,
    reused: usize,
}

impl World {
    fn is_online(&self, at: usize) -> bool {
        self.hosts[at].running.as_ref().is_some_and(|(id, _)| Some(id) == self.members[at].as_ref())
    }

    fn in_sync(&self) -> usize {
        self.replicas.iter().filter(|(at, votes)| **votes && self.is_online(**at)).count()
    }

    fn storage(&self) -> Storage {
        let hosts: String = self.replicas.keys().map(|at| NAMES[*at]).collect();
        let mut volume = fixtures::volume("db", &hosts, 3, 2);
        for (replica, (at, votes)) in volume.replicas.iter_mut().zip(&self.replicas) {
            replica.voter = *votes;
            if !self.is_online(*at) {
                replica.state = ReplicaState::Lost;
            }
        }
        let storage = fixtures::storage("abcd", "", [volume]);
        let nodes = storage.nodes.into_iter().enumerate().filter_map(|(at, node)| {
            Some(NodeStatus { id: self.members[at].clone()?, online: self.is_online(at), ..node })
        });
        Storage { nodes: nodes.collect(), removed: self.removed.clone(), ..storage }
    }

    fn disturb(&mut self, random: &mut Rng) {
        let at = random.usize(..NAMES.len());
        let is_spare = self.replicas.get(&at) != Some(&true);
        let is_whole = self.in_sync() == 3;
        let host = &mut self.hosts[at];
        match random.u8(..16) {
            0..=3 => {
                host.stop_pods();
                (host.is_off, host.is_unmounted) = (random.u8(..3) == 0, random.u8(..3) == 0);
                host.deleted_at.take_if(|_| !host.is_off);
            }
            4 | 5 => (host.is_mistyped, host.ticket) = (!host.is_mistyped, None),
            6 => host.is_labelled ^= true,
            7 | 8 => {
                host.stop_pods();
                host.is_tainted = false;
                host.deleted_at = host.deleted_at.xor(Some(self.now));
            }
            9 if is_spare || is_whole => {
                host.stop_pods();
                host.dirs.clear();
                host.refused.clear();
            }
            10 => self.saved_roster = self.roster.clone(),
            11 => (self.roster, self.has_lost_records) = (self.saved_roster.clone(), true),
            12 if is_spare => self.remove(at, false),
            _ => self.controller = Membership::new(self.forget_after),
        }
    }

    fn remove(&mut self, at: usize, is_forgotten: bool) {
        assert_ne!(self.replicas.remove(&at), Some(true), "a voting replica was removed");
        self.removed.extend(self.members[at].take().map(|id| (id, is_forgotten)));
    }

    /// Runs the init container, unless the machine has a pod with the chart's current directory.
    fn run_pod(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let place = host.place();
        let is_current = host.running.as_ref().is_some_and(|it| it.1 == place);
        if host.is_off || host.deleted_at.is_some() || is_current {
            return;
        }
        let node = host.dirs.get(place).map(|data| data.node.clone());
        let ticket = host.ticket.get_or_insert(self.now).to_string();
        let was_refused = node.is_none() && host.refused.contains(&place);
        let me = Applicant {
            node,
            place: place.to_owned(),
            was_refused,
            ticket,
            beat: self.now / 2,
            has_devices: false,
        };
        let admission = self.roster.admit(NAMES[at], &me);
        if me.node.is_some() && me.node == self.members[at] {
            assert_eq!(admission, Admission::Start, "a member with its data was not taken back");
        }
        match admission {
            Admission::Wait(_) => {}
            Admission::Clear(disposal) => {
                let is_forgotten = self.removed[&host.dirs.remove(place).unwrap().node];
                assert!(disposal == Disposal::SetAside || is_forgotten);
                self.reused += usize::from(disposal == Disposal::ReuseDisks);
            }
            // The catalogue refuses a second node of the same name.
            Admission::Start if me.node.is_none() && self.members[at].is_some() => {
                host.refused.push(place)
            }
            Admission::Start => {
                let data = host.dirs.entry(place).or_insert_with(|| {
                    let node = self.members[at].insert(format!("{at}-{}", self.now)).clone();
                    Data { node, pool: String::new(), disks: Disks::new() }
                });
                choose_disks(data, host.is_labelled);
                (host.running, host.ticket) = (Some((data.node.clone(), place)), None);
            }
        }
    }

    /// Shrinks and rebuilds the volume while it has a quorum.
    fn repair(&mut self) {
        if self.in_sync() < 2 && !self.replicas.is_empty() {
            return;
        }
        let online = [0, 1, 2, 3].map(|at| self.is_online(at));
        self.replicas.iter_mut().for_each(|(at, votes)| *votes = online[*at]);
        for at in (0..4).filter(|at| online[*at]) {
            if self.in_sync() < 3 {
                self.replicas.insert(at, true);
            }
        }
        if self.in_sync() == 3 {
            self.replicas.retain(|_, votes| *votes);
        }
    }

    fn control(&mut self) {
        let listed = self.hosts.iter().zip(NAMES).filter(|(host, _)| host.deleted_at.is_none());
        let machines = listed
            .map(|(host, name)| {
                (name.into(), Machine { is_tainted: host.is_tainted, has_pod: true })
            })
            .collect();
        let (now, storage) = (Duration::from_secs(self.now), self.storage());
        for (name, step) in self.controller.decide(now, &storage, &machines, &mut self.roster) {
            let at = NAMES.iter().position(|it| *it == name).unwrap();
            match step {
                Step::SetTaint(is_tainted) => self.hosts[at].is_tainted = is_tainted,
                Step::Event(reason, _) => self.hosts[at].last_event = Some((reason, self.now)),
                Step::SetReinstalled { .. } | Step::Release => panic!("no machine has devices"),
                Step::RestartPod => {
                    assert!(!self.is_online(at), "a working node was restarted");
                    self.hosts[at].running = None;
                }
                Step::Forget { id, .. } => {
                    self.check_removal(at, &id);
                    self.remove(at, true);
                }
            }
        }
    }

    fn check_removal(&self, at: usize, id: &str) {
        let host = &self.hosts[at];
        assert!(self.forget_after.is_some(), "never must mean never");
        assert!(self.now - host.last_online >= FORGET_S, "the time has not passed");
        assert!(!self.replicas.contains_key(&at) || self.in_sync() >= 2, "the data is not safe");
        let is_deleted = host.deleted_at.is_some_and(|since| self.now - since >= FORGET_S);
        assert!(is_deleted || host.ticket.is_some(), "the pod that reported is gone");
        let found = host.dirs.get(host.place());
        let has_predecessor = found.is_some_and(|it| self.removed.get(&it.node) == Some(&true));
        assert!(is_deleted || has_predecessor || host.place_of(id).is_none(), "the data exists");
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now += 1;
            for at in 0..4 {
                self.run_pod(at);
                if self.is_online(at) {
                    self.hosts[at].last_online = self.now;
                }
            }
            self.repair();
            self.control();
        }
    }

    /// Corrects every mistake, and checks that each machine works or asks for an operator with cause.
    fn settle(&mut self) {
        for host in &mut self.hosts {
            host.stop_pods();
            (host.is_off, host.is_unmounted, host.is_mistyped, host.deleted_at) =
                (false, false, false, None);
        }
        self.run(4 * FORGET_S);
        for (at, host) in self.hosts.iter().enumerate() {
            assert_ne!(self.is_online(at), host.is_tainted, "machine {at}");
            if host.is_tainted {
                assert!(host.last_event.is_some_and(|(_, at)| self.now - at <= 2), "no event");
                let id = self.members[at].as_ref().expect("a removed machine has not rejoined");
                assert_ne!(host.place_of(id), Some(DATA_DISK));
                let has_moved = self.roster.report(NAMES[at]).unwrap().place != DATA_DISK;
                let is_unsure = self.has_lost_records || has_moved || self.in_sync() < 2;
                assert!(self.forget_after.is_none() || is_unsure, "machine {at} waits for nothing");
            }
        }
    }
}

fn choose_disks(data: &mut Data, is_labelled: bool) {
    let fast = json!([{"name": "fast", "selector": {"fast": "true"}, "devices": ["/dev/fast"]}]);
    let pools: Vec<NodePool> = from_value(fast).unwrap();
    let labels = [("fast".to_owned(), is_labelled.to_string())].into();
    let disks_of = |pool: &NodePool| {
        let path = pool.devices.as_ref().map_or("directory", |it| &it[0]);
        Disks::from([(path.into(), path.into())])
    };
    let pool = NodePool::choose(&pools, &labels, Some(&data.pool), &data.disks, disks_of);
    let disks = disks_of(&pool);
    assert!(data.disks.is_empty() || data.disks == disks, "a label has changed a node's disks");
    (data.pool, data.disks) = (pool.name, disks);
}

#[test]
fn no_sequence_of_mistakes_removes_a_node_that_has_its_data() {
    let (mut forgotten, mut reused) = (0, 0);
    for seed in 0..300 {
        println!("seed {seed}");
        let mut random = Rng::with_seed(seed);
        let forget_after = (seed % 4 > 0).then_some(Duration::from_secs(FORGET_S));
        let controller = Membership::new(forget_after);
        let mut world = World { forget_after, controller, ..World::default() };
        world.run(2);
        for _ in 0..random.u8(1..40) {
            world.disturb(&mut random);
            let longest = if random.bool() { 3 } else { 2 * FORGET_S };
            world.run(random.u64(1..longest));
        }
        world.settle();
        forgotten += world.removed.values().filter(|it| **it).count();
        reused += world.reused;
    }
    assert!(forgotten > 50 && reused > 20, "{forgotten} forgotten and {reused} reused");
}
