//! Machines with raw drives, under the real catalogue. Drives move and break, systems are reinstalled,
//! and the catalogue is recovered from an old copy. Every node offers every replica that it sees to
//! [`Catalogue::may_destroy`] in each tick, so safety does not depend on the choice of candidates.

use super::{FORGET_S, NAMES};
use crate::machines::{
    Storage, fixtures,
    membership::{Machine, Membership, Step},
    roster::{Admission, Applicant, Roster},
};
use fastrand::Rng;
use holdfast_api::types::{self as api, NodeStatus, ReplicaStatus};
use holdfast_meta::{
    Catalogue, Command, Destruction, DiskClaim, DiskSpec, FoundReplica, Incarnation, LabelReport,
    NewVolume, NodeSpec, REINSTALLED_TAG, ReplicaLabel, ReplicaMember, ReplicaState, TagOwner,
    Volume,
};
use holdfast_types::{ClusterId, DiskId, Epoch, HistoryId, Lsn, NodeId, ReplicaId, VolumeId};
use std::{collections::BTreeMap, time::Duration};

const HISTORY: HistoryId = HistoryId::from_u128(1);

#[derive(Default)]
struct Host {
    is_off: bool,
    is_deleted: bool,
    /// The node whose data directory the machine has.
    data: Option<NodeId>,
    /// The pod's ticket and address, which change with each boot.
    boot: u128,
    is_running: bool,
}

#[derive(Clone, Default)]
struct Drive {
    host: usize,
    replicas: BTreeMap<VolumeId, (ReplicaState, ReplicaLabel)>,
}

#[derive(Default)]
struct World {
    now: u64,
    serial: u128,
    hosts: [Host; 4],
    drives: BTreeMap<DiskId, Drive>,
    catalogue: Catalogue,
    incarnation: Incarnation,
    export: (Catalogue, Incarnation),
    roster: Roster,
    controller: Membership,
    /// How often each situation has occurred.
    seen: BTreeMap<String, usize>,
}

impl World {
    fn next(&mut self) -> u128 {
        self.serial += 1;
        self.serial
    }

    fn note(&mut self, situation: &str) {
        *self.seen.entry(situation.to_owned()).or_default() += 1;
    }

    fn apply(&mut self, command: Command) -> bool {
        self.catalogue.apply(&command).is_ok()
    }

    fn node_on(&self, at: usize) -> Option<NodeId> {
        self.hosts[at].data.filter(|_| self.hosts[at].is_running)
    }

    fn is_online(&self, node: NodeId) -> bool {
        (0..4).any(|at| self.node_on(at) == Some(node))
    }

    fn state_of(&self, volume: VolumeId, member: &ReplicaMember) -> Option<ReplicaState> {
        let drive = self
            .drives
            .get(&member.disk)
            .filter(|it| self.node_on(it.host) == Some(member.node))?;
        drive.replicas.get(&volume).map(|it| it.0).filter(|it| it.replica == member.replica)
    }

    fn voters(&self, volume: VolumeId) -> Vec<ReplicaState> {
        let members =
            self.catalogue.volume(volume).into_iter().flat_map(|it| &it.stripes[0].set.members);
        members.filter_map(|it| self.state_of(volume, it)).collect()
    }

    /// A place for a new replica of the volume on the machine `at`.
    fn place(&mut self, volume: VolumeId, at: usize) -> Option<ReplicaMember> {
        let (node, replica) = (self.node_on(at)?, ReplicaId::from_u128(self.next()));
        let (&disk, _) = self.drives.iter().find(|(id, drive)| {
            let is_own = self.catalogue.part(**id).is_some_and(|it| it.drive.node == node);
            drive.host == at && is_own && !drive.replicas.contains_key(&volume)
        })?;
        Some(ReplicaMember { replica, node, disk, ready: true })
    }

    fn write(&mut self, volume: VolumeId, member: &ReplicaMember) {
        let (replica, lsn) = (member.replica, Lsn::new(self.now));
        let label = ReplicaLabel::of(
            &self.catalogue,
            self.catalogue.volume(volume).unwrap().lowest_stripe(),
            self.incarnation,
        );
        let state = ReplicaState {
            replica,
            history: HISTORY,
            last: lsn,
            last_epoch: holdfast_types::Epoch::new(1),
            commit: lsn,
            intact: true,
        };
        self.drives.get_mut(&member.disk).unwrap().replicas.insert(volume, (state, label.unwrap()));
        self.apply(Command::ReplicaReady { stripe: volume.first_stripe(), replica });
    }

    fn create_volume(&mut self, first: usize, count: usize) {
        let id = VolumeId::from_u128(self.next());
        let members: Vec<_> =
            (first..first + count).filter_map(|at| self.place(id, at % 4)).collect();
        let new = NewVolume {
            id,
            name: format!("v{}", self.serial).parse().unwrap(),
            size_bytes: 1 << 20,
            logical_block_bytes: 512,
            history: HISTORY,
            replicas: members.len() as u8,
            members: members.clone(),
            min_replicas: 1,
        };
        if self.apply(Command::create(new)) {
            members.iter().for_each(|member| self.write(id, member));
        }
    }

    fn add_drive(&mut self, drive: Drive) {
        let id = DiskId::from_u128(self.next());
        self.drives.insert(id, drive);
    }

    fn reboot(&mut self, at: usize) {
        self.hosts[at] = Host { data: self.hosts[at].data, boot: self.next(), ..Host::default() };
    }

    fn disturb(&mut self, random: &mut Rng) {
        let (at, disk) = (random.usize(..4), *random.choice(self.drives.keys()).unwrap());
        match random.u8(..20) {
            0..=4 => self.reboot(at),
            5..=7 => {
                self.reboot(at);
                (self.hosts[at].is_off, self.hosts[at].is_deleted) = (true, random.u8(..4) > 0);
            }
            8..=10 => {
                self.reboot(at);
                self.hosts[at].data = None;
            }
            // The drive moves, and an operator may take it over there.
            11..=13 => {
                self.drives.get_mut(&disk).unwrap().host = at;
                let owner =
                    self.catalogue.part(disk).map(|it| it.drive.node).filter(|_| random.bool());
                if let Some((from, node)) = owner.zip(self.node_on(at)) {
                    self.apply(Command::MoveDisk { disk: spec(disk, node), from });
                }
            }
            14 => {
                let host = self.drives.remove(&disk).unwrap().host;
                self.add_drive(Drive { host, ..Drive::default() });
            }
            // A drive of another cluster arrives.
            15 => {
                let mut replicas = BTreeMap::new();
                for (state, label) in self.drives[&disk].replicas.clone().into_values() {
                    let label = ReplicaLabel { cluster: ClusterId::from_u128(2), ..label };
                    replicas.insert(VolumeId::from_u128(self.next()), (state, label));
                }
                self.add_drive(Drive { host: at, replicas });
            }
            16 => self.export = (self.catalogue.clone(), self.incarnation),
            17 => {
                self.incarnation = Incarnation(1000 * self.now);
                self.catalogue = self.export.0.restored(self.export.1, self.incarnation);
                self.hosts.iter_mut().for_each(|host| host.is_running = false);
            }
            _ => self.create_volume(at, random.usize(1..=3)),
        }
    }

    fn run_pod(&mut self, at: usize) {
        let Host { is_off: false, is_running: false, data, boot, .. } = self.hosts[at] else {
            return;
        };
        let me = Applicant {
            node: data.map(|id| id.to_string()),
            place: super::DATA_DISK.to_owned(),
            was_refused: false,
            has_devices: self.drives.values().any(|it| it.host == at),
            ticket: boot.to_string(),
            beat: self.now / 2,
        };
        match self.roster.admit(NAMES[at], &me) {
            Admission::Wait(_) => {}
            Admission::Clear(_) => self.hosts[at].data = None,
            Admission::Start => {
                let id = data.unwrap_or(NodeId::from_u128(self.next()));
                let old = self.catalogue.node_by_name(NAMES[at]).filter(|old| old.id != id);
                for command in
                    old.map(|old| self.catalogue.name_release(old, id)).unwrap_or_default()
                {
                    assert!(self.apply(command));
                }
                let (name, peer) = (NAMES[at].to_owned(), format!("h{boot}:1"));
                let (zone, api, nbd) = Default::default();
                if self.apply(Command::PutNode(NodeSpec { id, name, zone, peer, api, nbd })) {
                    (self.hosts[at].data, self.hosts[at].is_running) = (Some(id), true);
                }
            }
        }
    }

    fn reconcile(&mut self, disk: DiskId, drive: Drive) {
        let Some(node) = self.node_on(drive.host) else { return };
        let labels: Vec<_> = drive.replicas.values().map(|it| Some(it.1.clone())).collect();
        let has_returned = self.catalogue.part(disk).is_none() && !labels.is_empty();
        match self.catalogue.disk_claim(self.incarnation, disk.drive(), &labels) {
            DiskClaim::Register => {
                if self.apply(Command::PutDisk(spec(disk, node))) && has_returned {
                    self.note("Readmitted");
                }
            }
            DiskClaim::Inherit(from) => {
                assert!(!self.is_online(from), "a running node has lost its name");
                if self.apply(Command::MoveDisk { disk: spec(disk, node), from }) {
                    self.note("Inherited");
                }
            }
            DiskClaim::Removed | DiskClaim::Foreign => self.note("Refused"),
        }
        for (volume, (state, label)) in drive.replicas {
            let (replica, label) = (state.replica, Some(label));
            if self.catalogue.unconfirmed_stripe(volume.first_stripe()).is_some() {
                let (promised, replica_label) = (Epoch::ZERO, label.clone());
                let report = LabelReport {
                    stripe: volume.first_stripe(),
                    replica,
                    history: HISTORY,
                    promised,
                    blocks: 0,
                    replica_label,
                };
                self.apply(Command::ReportReplicas {
                    disk: spec(disk, node),
                    replicas: vec![report],
                });
            }
            let found = FoundReplica {
                node,
                disk,
                stripe: volume.first_stripe(),
                state,
                label,
                has_local_origin: false,
            };
            match self.catalogue.may_destroy(
                self.incarnation,
                Destruction::Delete,
                &found,
                &self.voters(volume),
            ) {
                Ok(()) => {
                    self.drives.get_mut(&disk).unwrap().replicas.remove(&volume);
                    let mut left = self.drives.values().filter_map(|it| it.replicas.get(&volume));
                    assert!(left.any(|it| it.0.last >= state.last), "the newest copy was deleted");
                    self.apply(Command::ReplicaGone { stripe: volume.first_stripe(), replica });
                    self.note("Deleted");
                }
                Err(reason) => self.note(format!("{reason:?}").split(' ').next().unwrap()),
            }
        }
    }

    /// Takes one step of repair and commits a write, if the volume has a quorum.
    fn serve(&mut self, Volume { epoch, settings, mut stripes, .. }: Volume) {
        let replicas = settings.replicas;
        let holdfast_meta::Stripe { id: volume, set, unconfirmed, .. } = stripes.remove(0);
        if unconfirmed.is_some() || 2 * self.voters(volume.volume()).len() <= set.members.len() {
            return;
        }
        let (mut up, down): (Vec<ReplicaMember>, Vec<_>) =
            set.all().copied().partition(|it| self.state_of(volume.volume(), it).is_some());
        let (generation, voters) = (set.generation, set.members.iter().map(|it| it.replica));
        let change = |members| Command::ChangeSet { stripe: volume, epoch, generation, members };
        if let Some(&ReplicaMember { replica, .. }) = down.first() {
            self.apply(match voters.clone().any(|it| it == replica) {
                true => change(voters.filter(|it| *it != replica).collect()),
                false => Command::DropReplica { stripe: volume, generation, replica },
            });
        } else if let Some(learner) = set.learners.first() {
            self.apply(change(voters.chain([learner.replica]).collect()));
        } else if up.len() < replicas.into() {
            up.extend((0..4).find_map(|at| {
                let member = self.place(volume.volume(), at)?;
                self.apply(Command::AddReplica { stripe: volume, generation, member })
                    .then_some(member)
            }));
        }
        up.iter().for_each(|member| self.write(volume.volume(), member));
    }

    fn storage(&self) -> Storage {
        let blank = fixtures::storage("a", "", []).nodes.remove(0);
        let nodes = self.catalogue.nodes().map(|node| NodeStatus {
            id: node.id.to_string(),
            name: node.name.clone(),
            online: self.is_online(node.id),
            tags: node.added_tags.iter().map(ToString::to_string).collect(),
            ..blank.clone()
        });
        let volumes = self.catalogue.volumes().map(|volume| {
            let replicas = volume.stripes[0].set.all().map(|member| ReplicaStatus {
                node: self
                    .catalogue
                    .node(member.node)
                    .map(|it| it.name.clone())
                    .unwrap_or_default(),
                voter: volume.stripes[0].set.members.contains(member),
                state: self
                    .state_of(volume.id, member)
                    .map_or(api::ReplicaState::Lost, |_| api::ReplicaState::Streaming),
                ..ReplicaStatus::default()
            });
            api::VolumeStatus {
                replicas: replicas.collect(),
                ..fixtures::volume("v", "", volume.settings.replicas, 1)
            }
        });
        let removed = self.catalogue.removals().map(|(id, how)| (id.to_string(), how)).collect();
        Storage {
            nodes: nodes.collect(),
            volumes: volumes.collect(),
            removed,
            ..Storage::default()
        }
    }

    fn control(&mut self) {
        let listed = self.hosts.iter().zip(NAMES).filter(|(host, _)| !host.is_deleted);
        let machines = listed
            .map(|(_, name)| (name.into(), Machine { is_tainted: false, has_pod: true }))
            .collect();
        let (now, storage) = (Duration::from_secs(self.now), self.storage());
        for (_, step) in self.controller.decide(now, &storage, &machines, &mut self.roster) {
            match step {
                Step::Forget { id, .. } => {
                    assert!(self.apply(Command::ForgetNode { node: id.parse().unwrap() }))
                }
                Step::SetReinstalled { id, is_set } => {
                    let node = id.parse().unwrap();
                    assert!(
                        !is_set || self.hosts.iter().all(|it| it.data != Some(node)),
                        "the data exists"
                    );
                    let (tag, none) = ([REINSTALLED_TAG.parse().unwrap()].into(), [].into());
                    let (add, remove) = if is_set { (tag, none) } else { (none, tag) };
                    assert!(self.apply(Command::ChangeTags {
                        owner: TagOwner::Node(node),
                        add,
                        remove
                    }));
                }
                Step::SetTaint(_) | Step::RestartPod | Step::Release | Step::Event(..) => {}
            }
        }
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now += 1;
            (0..4).for_each(|at| self.run_pod(at));
            self.drives.clone().into_iter().for_each(|(disk, drive)| self.reconcile(disk, drive));
            self.catalogue.clone().volumes().for_each(|volume| self.serve(volume.clone()));
            self.control();
        }
    }
}

fn spec(id: DiskId, node: NodeId) -> DiskSpec {
    DiskSpec { id, node, path: format!("/dev/{id}"), capacity_bytes: 1 << 40 }
}

#[test]
fn no_moved_drive_reinstallation_or_recovery_costs_the_newest_copy() {
    let mut seen = BTreeMap::new();
    for seed in 0..100 {
        println!("seed {seed}");
        let controller = Membership::new(Some(Duration::from_secs(FORGET_S)));
        let (mut world, mut random) =
            (World { controller, seen, ..World::default() }, Rng::with_seed(seed));
        assert!(world.apply(Command::InitCluster { cluster: ClusterId::from_u128(1) }));
        for host in 0..4 {
            world.reboot(host);
            world.add_drive(Drive { host, ..Drive::default() });
        }
        world.run(2);
        world.create_volume(0, 3);
        world.export.0 = world.catalogue.clone();
        world.create_volume(3, 1);
        for _ in 0..random.u8(1..25) {
            world.disturb(&mut random);
            world.run(random.u64(1..2 * FORGET_S));
        }
        (0..4).for_each(|at| world.reboot(at));
        world.run(3 * FORGET_S);
        // A recovered catalogue may list a machine's earlier node, which is left to the operator.
        let is_stranded = |drive: &Drive| world.node_on(drive.host).is_none();
        assert!(world.incarnation != Incarnation::FIRST || !world.drives.values().any(is_stranded));
        seen = world.seen;
    }
    for situation in
        ["Inherited", "Readmitted", "Refused", "Deleted", "NotOwned", "Unknown", "NoQuorum"]
    {
        assert!(seen.get(situation) > Some(&10), "too few of {situation}: {seen:?}");
    }
}
