//! Generates catalogue commands from the fuzz input.

use crate::Input;
use holdfast_meta::{
    Access, Catalogue, Command, DiskSpec, FeatureLevel, NodeSpec, Precondition, ReplicaMember,
    SchedulingState, TrashChange, VolumeName,
};
use holdfast_types::{
    AttachmentNo, ClusterId, DiskId, Epoch, Generation, HistoryId, NodeId, ReplicaId, VolumeId,
};

/// The ids that generated commands refer to.
pub(super) struct KnownIds {
    nodes: Vec<NodeId>,
    disks: Vec<(DiskId, NodeId)>,
    volumes: Vec<VolumeId>,
    replicas: Vec<ReplicaId>,
}

impl KnownIds {
    pub(super) fn few() -> Self {
        let nodes: Vec<NodeId> = (1..6).map(NodeId::from_u128).collect();
        Self {
            disks: (1..9).map(|n| (DiskId::from_u128(n), nodes[n as usize % 5])).collect(),
            volumes: (1..5).map(VolumeId::from_u128).collect(),
            replicas: (1..13).map(ReplicaId::from_u128).collect(),
            nodes,
        }
    }

    /// Returns up to four ids of each kind from `catalogue`, followed by the default ids.
    pub(super) fn of(catalogue: &Catalogue) -> Self {
        let mut known = Self::few();
        let front = |known: usize| known.min(4);
        let nodes: Vec<NodeId> = catalogue.nodes().map(|node| node.id).take(front(4)).collect();
        let disks = catalogue.parts().map(|disk| (disk.id, disk.drive.node)).take(front(4));
        let volumes = catalogue.volumes().map(|volume| volume.id).take(front(4));
        let sets = catalogue.volumes().flat_map(|volume| volume.stripes[0].set.all());
        let replicas = sets.map(|member| member.replica).take(front(4));
        known.disks.splice(0..0, disks);
        known.volumes.splice(0..0, volumes);
        known.replicas.splice(0..0, replicas);
        known.nodes.splice(0..0, nodes);
        known
    }
}

/// The number of basic command kinds.
pub(super) const KINDS: u8 = 14;
/// Kind bytes from this value upwards select `repair_command`. The separate range preserves the
/// meaning of existing corpus inputs.
const REPAIR_KINDS_FROM: u8 = 240;
/// The replica count that selects `trash_change`.
pub(super) const TRASH: u8 = 250;

fn node(input: &mut Input<'_>, known: &KnownIds) -> NodeSpec {
    let id = input.pick(&known.nodes);
    let number = input.u8();
    let text = |front: &str| format!("{front}{}", number % 8);
    NodeSpec {
        id,
        name: if number == 255 { "a b".to_owned() } else { text("node") },
        zone: if number > 200 { "z".repeat(usize::from(number) + 10) } else { text("z") },
        peer: text("h:"),
        api: String::new(),
        nbd: text("n:"),
    }
}

pub(super) fn command(input: &mut Input<'_>, known: &KnownIds) -> Command {
    let kind = input.u8();
    let volume = input.pick(&known.volumes);
    if kind >= REPAIR_KINDS_FROM {
        return repair_command(kind, volume, input, known);
    }
    match kind % KINDS {
        0 => Command::InitCluster { cluster: ClusterId::from_u128(u128::from(input.u8() % 2)) },
        1 => Command::PutNode(node(input, known)),
        2 => Command::RemoveNode { node: input.pick(&known.nodes), force: input.u8() % 2 == 1 },
        3 => {
            let (id, of) = input.pick(&known.disks);
            let of = if input.u8() == 255 { input.pick(&known.nodes) } else { of };
            Command::PutDisk(DiskSpec {
                id,
                node: of,
                path: "p".repeat(usize::from(input.u8()) * 20),
                capacity_bytes: input.u64(),
            })
        }
        4 => Command::RemoveDisk { drive: input.pick(&known.disks).0.drive() },
        5 => {
            let count = 1 + input.below(4);
            let first = input.u8();
            let member = |number: u8| {
                let (disk, node) = known.disks[usize::from(number) % known.disks.len()];
                let replica = known.replicas[usize::from(number) % known.replicas.len()];
                ReplicaMember { replica, node, disk, ready: number.is_multiple_of(3) }
            };
            let odd = input.u8();
            let name = format!("v{}", odd % 3);
            let Ok(name) = name.parse::<VolumeName>() else {
                unreachable!("the generated name is valid")
            };
            Command::create(holdfast_meta::NewVolume {
                id: volume,
                name,
                size_bytes: if odd > 250 { input.u64() } else { 4096 * u64::from(odd) },
                logical_block_bytes: if odd == 249 { 7 } else { 512 },
                history: HistoryId::from_u128(9),
                members: (0..count as u8).map(|at| member(first.wrapping_add(at))).collect(),
                replicas: if odd == 248 { 9 } else { count as u8 },
                min_replicas: if odd == 247 { 9 } else { 1 },
            })
        }
        6 => Command::DeleteVolume { volume },
        7 => Command::ReplicaReady {
            stripe: volume.first_stripe(),
            replica: input.pick(&known.replicas),
        },
        8 => Command::ReplicaGone {
            stripe: volume.first_stripe(),
            replica: input.pick(&known.replicas),
        },
        9 => {
            let node = input.pick(&known.nodes);
            Command::Attach {
                volume,
                node,
                access: Access::Unnumbered { read_only: input.u8() % 2 == 1 },
            }
        }
        10 => Command::Detach { volume },
        11 => Command::GrantEpoch {
            volume,
            node: input.pick(&known.nodes),
            expected: Epoch::new(input.u8().into()),
        },
        12 => {
            let (epoch, generation) = (input.u8(), input.u8());
            let bits = input.u16();
            let chosen = known.replicas.iter().enumerate().filter(|(at, _)| bits >> at & 1 == 1);
            Command::ChangeSet {
                stripe: volume.first_stripe(),
                epoch: Epoch::new(epoch.into()),
                generation: Generation::new(generation.into()),
                members: chosen.map(|(_, replica)| *replica).collect(),
            }
        }
        _ => Command::Resize { volume, size_bytes: u64::from(input.u8()) * 2048 },
    }
}

/// Generates a command for repair, replica placement or attachment changes.
fn repair_command(kind: u8, volume: VolumeId, input: &mut Input<'_>, known: &KnownIds) -> Command {
    let generation = Generation::new(input.u8().into());
    let replica = input.pick(&known.replicas);
    match kind % 5 {
        0 => {
            let (disk, node) = input.pick(&known.disks);
            let member = ReplicaMember { replica, node, disk, ready: input.u8() % 2 == 1 };
            Command::AddReplica { stripe: volume.first_stripe(), generation, member }
        }
        1 => Command::DropReplica { stripe: volume.first_stripe(), generation, replica },
        2 => {
            let node = input.pick(&known.nodes);
            let node = (!input.u8().is_multiple_of(4)).then_some(node);
            Command::MaintenanceAttach { volume, epoch: Epoch::new(generation.get()), node }
        }
        3 => {
            let states =
                [SchedulingState::Full, SchedulingState::Cordoned, SchedulingState::Draining];
            let scheduling_state = states[usize::from(input.u8()) % states.len()];
            Command::SetSchedulingState { node: input.pick(&known.nodes), state: scheduling_state }
        }
        // Implausible replica counts select further commands.
        _ => match (input.u8(), input.u8()) {
            (u8::MAX, epoch) => Command::RecoverVolume {
                stripe: volume.first_stripe(),
                epoch: Epoch::new(epoch.into()),
                generation,
                replica,
                history: HistoryId::from_u128(generation.get().into()),
            },
            (254, to) => {
                let (id, from) = input.pick(&known.disks);
                let node = known.nodes[usize::from(to) % known.nodes.len()];
                let (path, capacity_bytes) = ("p".to_owned(), generation.get());
                Command::MoveDisk { disk: DiskSpec { id, node, path, capacity_bytes }, from }
            }
            (253, at) => {
                let to = known.nodes[usize::from(at) % known.nodes.len()];
                match generation.get() % 5 {
                    4 => Command::Attach {
                        volume,
                        node: to,
                        access: Access::Exclusive { read_only: at > 127 },
                    },
                    0 => Command::MoveEngine { volume, to },
                    1 => Command::HandOver { volume, epoch: Epoch::new(u64::from(at / 16)), to },
                    relays => Command::Relay { volume, node: to, relays: relays == 2 },
                }
            }
            (252, at) => {
                let node = known.nodes[usize::from(at) % known.nodes.len()];
                let number = generation.get();
                let expected = Precondition {
                    free: at & 16 != 0,
                    node: (at & 32 != 0).then_some(node),
                    attachment: (at & 64 != 0).then_some(AttachmentNo::new(number)),
                    epoch: (at & 128 != 0).then_some(Epoch::new(number)),
                };
                let change = match number % 5 {
                    0 if at & 8 != 0 => Command::Release { volume, node },
                    4 if at & 8 != 0 => Command::Attach {
                        volume,
                        node,
                        access: Access::Shared { read_only: false },
                    },
                    0 => Command::Detach { volume },
                    1 => Command::DeleteVolume { volume },
                    2 => Command::Resize { volume, size_bytes: number * 4096 },
                    read_only => Command::Attach {
                        volume,
                        node,
                        access: Access::Exclusive { read_only: read_only == 3 },
                    },
                };
                change.only_if(volume, expected)
            }
            (251, 0) => Command::RaiseFeatureLevel { level: FeatureLevel::V3 },
            (251, at) => {
                let node = known.nodes[usize::from(at) % known.nodes.len()];
                let expected = Precondition::attachment(AttachmentNo::new(generation.get()));
                Command::Attach { volume, node, access: Access::Reader }.only_if(volume, expected)
            }
            (TRASH, kind) => Command::Trash(trash_change(kind, volume, generation.get())),
            (replicas, min_replicas) => {
                let (replicas, min_replicas) = (replicas % 9, min_replicas % 4);
                Command::SetReplicas { volume, replicas, min_replicas }
            }
        },
    }
}

/// Generates a change of the trash. `number` is its trash version, and selects its name and time.
fn trash_change(kind: u8, volume: VolumeId, number: u64) -> TrashChange {
    let Ok(name) = format!("v{}", number % 3).parse::<VolumeName>() else {
        unreachable!("the generated name is valid")
    };
    let (version, time_s) = (number as u32, if number > 250 { u64::MAX } else { number });
    match kind % 6 {
        0 => TrashChange::Put { volume, now_s: u64::MAX - number, keep_s: time_s },
        1 => TrashChange::Undelete { volume, name },
        2 => TrashChange::Purge { volume, version, snapshots: Vec::new() },
        3 => TrashChange::Age(vec![(volume, version, time_s)]),
        4 => TrashChange::SetDefault(time_s),
        _ => TrashChange::Recover {
            stripe: volume.first_stripe(),
            name,
            lineage: Box::default(),
            version,
        },
    }
}
