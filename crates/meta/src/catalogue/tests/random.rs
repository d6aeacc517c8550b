//! Seeded commands for property tests. They are drawn from the catalogue's present state, so that
//! most are accepted, and from a few ids, so that they interact.

use super::*;
use crate::{
    Creation, Incarnation, LabelReport, PartRef, Removal, ReplicaLabel, Tags, TrashChange,
    VolumeSource,
};
use holdfast_types::reservations::{InitiatorNexus, ReservationChange};
use rand::{RngExt, SeedableRng, seq::IteratorRandom};
use rand_chacha::ChaCha8Rng;

const NODES: u128 = 12;
const VOLUMES: u128 = 40;

pub(crate) struct RandomCommands(ChaCha8Rng);

impl RandomCommands {
    pub(crate) fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    fn tags(&mut self) -> Tags {
        let chosen = ["ssd", "rack"].into_iter().filter(|_| self.0.random());
        chosen.map(|tag| tag.parse().unwrap()).collect()
    }

    /// A new replica, on a known disk if there is one.
    fn member(&mut self, catalogue: &Catalogue) -> ReplicaMember {
        let disk = catalogue.parts().choose(&mut self.0).map_or(disk(0), PartRef::spec);
        let replica = ReplicaId::from_u128(self.0.random());
        ReplicaMember { replica, node: disk.node, disk: disk.id, ready: self.0.random_bool(0.8) }
    }

    fn new_volume(&mut self, catalogue: &Catalogue) -> crate::VolumeSummary {
        let replicas = self.0.random_range(1..=3);
        crate::VolumeSummary {
            id: VolumeId::from_u128(self.0.random()).first_stripe(),
            name: format!("v{}", self.0.random_range(0..VOLUMES)).parse().unwrap(),
            size_bytes: 4096 * self.0.random_range(1..100),
            logical_block_bytes: 512,
            history: HistoryId::from_u128(self.0.random()),
            epoch: Epoch::ZERO,
            attached: None,
            set: ReplicaSet::first((0..replicas).map(|_| self.member(catalogue)).collect()),
            replicas,
            min_replicas: 1,
            phase: LifecyclePhase::Active,
        }
    }

    /// A change of the trash. [`Self::next`] draws none, because they raise the feature level.
    pub(crate) fn next_for_trash(&mut self, catalogue: &Catalogue) -> Command {
        let new = self.new_volume(catalogue);
        let rng = &mut self.0;
        let any = catalogue.volumes().choose(rng).map_or(new.id, |it| it.id.first_stripe());
        let (stripe, version) = catalogue
            .trash()
            .choose(rng)
            .map_or((any, 0), |it| (it.id.first_stripe(), it.trash_version));
        Command::Trash(match rng.random_range(0..8) {
            0 => TrashChange::Undelete { volume: stripe.volume(), name: new.name },
            1 => TrashChange::Purge { volume: stripe.volume(), version, snapshots: Vec::new() },
            2 => TrashChange::Age(vec![(stripe.volume(), version, rng.random())]),
            3 => TrashChange::SetDefault(60),
            _ => TrashChange::Put { volume: any.volume(), now_s: rng.random(), keep_s: 60 },
        })
    }

    /// The write-off of a node that holds a replica in the trash, if it needs one.
    pub(crate) fn next_write_off(&mut self, catalogue: &Catalogue) -> Option<crate::WriteOff> {
        let node = catalogue.trash().flat_map(Volume::copies).choose(&mut self.0)?.node;
        let removal = if self.0.random() { Removal::Forced } else { Removal::Forgotten };
        catalogue.plan_write_off(node, removal)
    }

    /// A command of any kind that changes nodes, disks or volumes, at any feature level.
    pub(crate) fn next(&mut self, catalogue: &Catalogue) -> Command {
        let (new, member) = (self.new_volume(catalogue), self.member(catalogue));
        let (tags, remove) = (self.tags(), self.tags());
        let rng = &mut self.0;
        let held = catalogue.volumes().choose(rng).cloned().unwrap_or_else(|| new.clone().into());
        let (volume, epoch, generation) = (held.id, held.epoch, held.stripes[0].set.generation);
        let copy = held.stripes[0].set.all().choose(rng).copied().unwrap_or(member);
        let (replica, disk) = (copy.replica, if rng.random() { copy.disk } else { member.disk });
        let spec = |id| catalogue.part(id).map_or(super::disk(0), PartRef::spec);
        let (n, flag) = (rng.random_range(0..NODES), rng.random());
        let involved = held.relays.iter().chain(held.shared_attachments.keys()).choose(rng);
        let node = involved.filter(|_| rng.random()).copied().unwrap_or(member.node);
        let owner = if flag { TagOwner::Node(node) } else { TagOwner::Disk(disk.drive()) };
        let rules = PlacementRules { tags: tags.clone(), zones: ZonePolicy::Soft };
        let change = |command: Command| command.only_if(volume, Precondition::default());
        let attach = |access| Command::Attach { volume, node, access };
        let report = |held: &Volume| LabelReport {
            stripe: held.id.first_stripe(),
            replica,
            history: held.stripes[0].history,
            promised: held.epoch,
            blocks: 50,
            replica_label: ReplicaLabel::of(catalogue, held.lowest_stripe(), Incarnation(n as u64)),
        };
        match rng.random_range(0..56) {
            0 => Command::InitCluster { cluster: ClusterId::from_u128(1) },
            1 => Command::PutNode(super::node(n)),
            2 => Command::RemoveNode { node, force: flag },
            3 => Command::PutDisk(DiskSpec {
                id: disk_id(n + u128::from(flag) * NODES),
                ..super::disk(n)
            }),
            4 => Command::RemoveDisk { drive: disk.drive() },
            5 => create(new.name.as_str(), rng.random(), new.set.members),
            kind @ 6..=8 => {
                let wrapped_key = (kind == 8).then(|| "a".to_owned());
                Command::CreateVolume(Box::new(Creation {
                    volume: new.into(),
                    rules,
                    wrapped_key,
                    degraded: false,
                    further: Vec::new(),
                    source: VolumeSource::Empty,
                    settings: Vec::new(),
                }))
            }
            9 => {
                let (old, new) = ("a".to_owned(), "b".to_owned());
                Command::Security(SecurityChange::Rewrap { volume, old, new })
            }
            10 => Command::DeleteVolume { volume },
            11 => change(Command::DeleteVolume { volume }),
            12 | 13 => Command::ReplicaReady { stripe: volume.first_stripe(), replica },
            14 | 15 => Command::ReplicaGone { stripe: volume.first_stripe(), replica },
            16 => match catalogue.dropped().choose(rng) {
                Some(it) => Command::ReplicaGone { stripe: it.stripe, replica: it.copy.replica },
                None => Command::Detach { volume },
            },
            17 => attach(Access::Unnumbered { read_only: flag }),
            18 => attach(Access::Exclusive { read_only: flag }),
            19 => change(attach(Access::Exclusive { read_only: flag })),
            20..=22 => change(attach(Access::Shared { read_only: false })),
            23 => change(Command::Release { volume, node }),
            24 => Command::Detach { volume },
            25 => {
                let node = catalogue.engine_node(&held).unwrap_or(node);
                Command::GrantEpoch { volume, node, expected: epoch }
            }
            26 | 27 => {
                let mut members: BTreeSet<_> =
                    held.stripes[0].set.members.iter().map(|it| it.replica).collect();
                if !members.remove(&replica) {
                    members.insert(replica);
                }
                Command::ChangeSet {
                    stripe: volume.first_stripe(),
                    epoch,
                    generation,
                    members: Vec::from_iter(members),
                }
            }
            28 => Command::Resize { volume, size_bytes: new.size_bytes },
            29 => Command::AddReplica { stripe: volume.first_stripe(), generation, member },
            30 => Command::DropReplica { stripe: volume.first_stripe(), generation, replica },
            31 => Command::MaintenanceAttach { volume, epoch, node: flag.then_some(node) },
            32 => {
                let state = if flag { SchedulingState::Cordoned } else { SchedulingState::Full };
                Command::SetSchedulingState { node, state }
            }
            33 => Command::SetReplicas { volume, replicas: new.replicas, min_replicas: 1 },
            34 => Command::MoveEngine { volume, to: node },
            35 => Command::HandOver { volume, epoch, to: held.engine_move.unwrap_or(node) },
            36 => Command::Relay { volume, node, relays: flag },
            37 => Command::RecoverVolume {
                stripe: volume.first_stripe(),
                epoch,
                generation,
                replica,
                history: new.history,
            },
            38 => {
                Command::MoveDisk { disk: DiskSpec { node, ..spec(disk) }, from: spec(disk).node }
            }
            39 => {
                let by = InitiatorNexus { initiator: format!("iqn.{n}"), isid: [1; 6], port: 2 };
                let (key, new, ports) = (None, u64::from(flag), Vec::new());
                let change = ReservationChange::Register { key, new, ports, persists: true };
                Command::Reserve { volume, by, change }
            }
            40 => Command::Enforce { volume, epoch, fence: 1 },
            41 => {
                let mut later = held.clone();
                later.stripes[0].set.learners = vec![ReplicaMember { node, ..member }];
                Command::ReportReplicas { disk: spec(copy.disk), replicas: vec![report(&later)] }
            }
            42 => Command::Adopt { report: Box::new(report(&new.into())), member, floor: epoch },
            43 => Command::DeclareTags { owner, tags },
            44 => Command::ChangeTags { owner, add: tags, remove },
            45 => Command::SetPlacementRules { volume, rules },
            46 => Command::MoveReplica {
                stripe: volume.first_stripe(),
                generation,
                replica,
                to: disk,
            },
            47 => Command::SetFillLimits {
                drive: disk.drive(),
                limits: flag.then(FillLimits::default),
            },
            48 => {
                let fullness = if flag { Fullness::Full } else { Fullness::Normal };
                Command::NoteFullness { disk, fullness }
            }
            49 => Command::Rebalance { volume: (n > 2).then_some(volume), wanted: flag },
            50 => Command::KeepLocal { volume, local: flag },
            51 => Command::DrainDisk { drive: disk.drive(), draining: flag },
            52 => Command::MoveWithinNode { stripe: volume.first_stripe(), generation, member },
            53 | 54 => {
                let expected = Precondition::attachment(catalogue.attachment_no(volume));
                attach(Access::Reader).only_if(volume, expected)
            }
            _ => {
                Command::PutNode(NodeSpec { id: NodeId::from_u128(rng.random()), ..super::node(n) })
            }
        }
    }
}

/// A catalogue with the nodes that [`RandomCommands`] uses, and two disks on each.
pub(crate) fn first_catalogue() -> Catalogue {
    let mut catalogue = Catalogue::default();
    for n in 0..NODES {
        catalogue.apply(&Command::PutNode(node(n))).unwrap();
        for id in [disk_id(n), disk_id(n + NODES)] {
            catalogue.apply(&Command::PutDisk(DiskSpec { id, ..disk(n) })).unwrap();
        }
    }
    catalogue
}
