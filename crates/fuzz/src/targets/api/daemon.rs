//! A fake daemon that translates API calls into catalogue commands.

#[path = "../../../../api/tests/api/served/fake.rs"]
mod fake;

use crate::Labels;
use fake::Call;
use holdfast_api::types::{
    ChangeTags, Changed, CreateVolume, ErrorBody, ErrorCode, Recovery, VolumePhase, VolumeState,
    VolumeStatus,
};
use holdfast_meta::{
    Attachment, Catalogue, Command, CommandOutcome, DiskSpec, FillLimits, LifecyclePhase, NodeSpec,
    PlacementRules, Rejected, ReplicaMember, TagOwner, Tags, Volume, VolumeName, ZonePolicy,
};
use holdfast_types::{DiskId, HistoryId, NodeId, ReplicaId, VolumeId};
use serde_json::{Value, json};
use std::sync::{Mutex, MutexGuard, PoisonError};

const NODE: NodeId = NodeId::from_u128(1);
const NO_NODE: NodeId = NodeId::from_u128(9);
const DISK: DiskId = DiskId::from_u128(2);

/// A fake daemon that applies API calls to an in-memory catalogue and stores no volume data.
pub(super) struct Daemon {
    catalogue: Mutex<Catalogue>,
    asked: Mutex<Vec<String>>,
}

impl Default for Daemon {
    fn default() -> Self {
        let mut catalogue = Catalogue::default();
        let node = NodeSpec {
            id: NODE,
            name: "node1".to_owned(),
            zone: String::new(),
            peer: "h:1".to_owned(),
            api: String::new(),
            nbd: String::new(),
        };
        let disk =
            DiskSpec { id: DISK, node: NODE, path: "/d".to_owned(), capacity_bytes: 1 << 40 };
        for command in [Command::PutNode(node), Command::PutDisk(disk)] {
            assert!(
                catalogue.apply(&command).is_ok(),
                "an empty catalogue rejected a node or a disk"
            );
        }
        Self { catalogue: Mutex::new(catalogue), asked: Mutex::default() }
    }
}

impl Daemon {
    /// Records a label for each API call that reached the daemon.
    pub(super) fn labels(&self, labels: &mut Labels) {
        for asked in self.asked.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            labels.see(format_args!("asked: {asked}"));
        }
    }

    fn audit(&self, _: String) {}

    async fn answer(&self, call: Call) -> Result<Value, ErrorBody> {
        let mut label: String = format!("{call:?}").chars().take_while(|it| *it != '(').collect();
        label += if matches!(call, Call::remove_node(_, true)) { " by force" } else { "" };
        self.asked.lock().unwrap_or_else(PoisonError::into_inner).push(label);
        let outcome = self.command(&call)?.map(|command| self.apply(&command)).transpose()?;
        let volumes = || Vec::from_iter(self.catalogue().volumes().map(shown));
        let changed = |volume| {
            json!(Changed { volume: shown(&volume), notice: None, missing_settings: None })
        };
        Ok(match (&call, outcome) {
            (Call::status(_), _) => json!(fake::status(volumes())),
            (Call::volumes(), _) => json!(volumes()),
            (Call::volume(name), _) => json!(shown(&self.named(name)?)),
            (Call::adopt_volume(name) | Call::scrub_volume(name, _), _) => {
                changed(self.named(name)?)
            }
            (Call::recovery(name), _) => {
                let (volume, reason) = (self.named(name)?.name.to_string(), String::new());
                json!(Recovery { volume, needed: false, reason, best: None, replicas: Vec::new() })
            }
            (Call::delete_volume(..) | Call::remove_disk(_), _) => Value::Null,
            (Call::rebalance(_), _) => fake::default_answer(&call)?,
            (_, Some(CommandOutcome::Volume(volume))) => changed(volume.into()),
            _ => fake::default_answer(&call)?,
        })
    }

    /// Returns the command for a call that changes the catalogue.
    fn command(&self, call: &Call) -> Result<Option<Command>, ErrorBody> {
        let id = |name: &str| self.named(name).map(|volume| volume.id);
        let node = |name: &str| self.catalogue().node_by_name(name).map_or(NO_NODE, |it| it.id);
        let tag = |owner, change: &ChangeTags| -> Result<_, ErrorBody> {
            Ok(Command::ChangeTags {
                owner,
                add: tags(&change.add)?,
                remove: tags(&change.remove)?,
            })
        };
        Ok(Some(match call {
            Call::create_volume(create) => self.create(create)?,
            Call::delete_volume(name, _) => Command::DeleteVolume { volume: id(name)? },
            Call::resize_volume(name, _, to) => {
                Command::Resize { volume: id(name)?, size_bytes: to.size_bytes }
            }
            Call::attach_volume(name, _, to) | Call::share_volume(name, _, to) => {
                let node = to.node.as_deref().map_or(NODE, node);
                Command::Attach {
                    volume: id(name)?,
                    node,
                    access: holdfast_meta::Access::Unnumbered { read_only: to.read_only },
                }
            }
            Call::detach_volume(name, _) | Call::release(name, ..) => {
                Command::Detach { volume: id(name)? }
            }
            Call::move_volume(name, _, to) => {
                Command::MoveEngine { volume: id(name)?, to: node(&to.node) }
            }
            Call::relay_volume(name, _, at) => {
                Command::Relay { volume: id(name)?, node: node(&at.node), relays: at.relays }
            }
            Call::set_replicas(name, _, set) => {
                let min_replicas = set.min_replicas.unwrap_or(1);
                Command::SetReplicas { volume: id(name)?, replicas: set.replicas, min_replicas }
            }
            Call::set_placement(name, _, set) => {
                let tags = tags(set.tags.as_deref().unwrap_or_default())?;
                let rules = PlacementRules { tags, zones: ZonePolicy::Soft };
                Command::SetPlacementRules { volume: id(name)?, rules }
            }
            Call::recover_volume(name, _, recover) => {
                let held = self.named(name)?;
                let (volume, epoch, generation) =
                    (held.id, held.epoch, held.stripes[0].set.generation);
                let replica = recover.from.parse().unwrap_or(ReplicaId::from_u128(3));
                let history = HistoryId::from_u128(u128::from(epoch.get()) + 1000);
                Command::RecoverVolume {
                    stripe: volume.first_stripe(),
                    epoch,
                    generation,
                    replica,
                    history,
                }
            }
            Call::rebalance(it) => Command::Rebalance {
                volume: it.volume.as_deref().map(id).transpose()?,
                wanted: true,
            },
            Call::remove_node(name, force) => {
                Command::RemoveNode { node: node(name), force: *force }
            }
            Call::tag_node(_, change) => tag(TagOwner::Node(NODE), change)?,
            Call::tag_disk(_, change) => tag(TagOwner::Disk(DISK.drive()), change)?,
            Call::set_disk_limits(_, set) => {
                let nearly_full = set.nearly_full.unwrap_or(FillLimits::default().nearly_full);
                let full = set.full.unwrap_or(FillLimits::default().full);
                Command::SetFillLimits {
                    drive: DISK.drive(),
                    limits: Some(FillLimits { nearly_full, full }),
                }
            }
            Call::drain_disk(_) => Command::DrainDisk { drive: DISK.drive(), draining: true },
            Call::cancel_disk_drain(_) => {
                Command::DrainDisk { drive: DISK.drive(), draining: false }
            }
            Call::remove_disk(_) => Command::RemoveDisk { drive: DISK.drive() },
            Call::join(_) => return Err(ErrorBody::new(ErrorCode::Conflict, "already joined", "")),
            _ => return Ok(None),
        }))
    }

    fn catalogue(&self) -> MutexGuard<'_, Catalogue> {
        self.catalogue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn named(&self, name: &str) -> Result<Volume, ErrorBody> {
        let name: VolumeName = name.parse().map_err(invalid)?;
        let none = || ErrorBody::new(ErrorCode::NotFound, "there is none", "create it");
        self.catalogue().by_name(&name).cloned().ok_or_else(none)
    }

    fn apply(&self, command: &Command) -> Result<CommandOutcome, ErrorBody> {
        self.catalogue().apply(command).map_err(|rejected| {
            let code = match rejected {
                Rejected::Geometry(_) | Rejected::Members(_) | Rejected::Text(_) => {
                    ErrorCode::Invalid
                }
                Rejected::NoVolume(_) | Rejected::NoNode(_) | Rejected::NoDisk(_) => {
                    ErrorCode::NotFound
                }
                _ => ErrorCode::Conflict,
            };
            ErrorBody::new(code, rejected.to_string(), "")
        })
    }

    fn create(&self, create: &CreateVolume) -> Result<Command, ErrorBody> {
        let name = create.name.parse().map_err(invalid)?;
        let count = self.catalogue().volumes().count() as u128;
        Ok(Command::create(holdfast_meta::NewVolume {
            id: VolumeId::from_u128(count + 1),
            name,
            size_bytes: create.size_bytes,
            logical_block_bytes: create.logical_block_bytes.unwrap_or(512),
            history: HistoryId::from_u128(1),
            members: vec![ReplicaMember {
                replica: ReplicaId::from_u128(count + 1),
                node: NODE,
                disk: DISK,
                ready: true,
            }],
            replicas: create.settings.replicas.unwrap_or(1),
            min_replicas: create.settings.min_replicas.unwrap_or(1),
        }))
    }
}

fn shown(volume: &Volume) -> VolumeStatus {
    VolumeStatus {
        name: volume.name.as_str().to_owned(),
        id: volume.id.to_string(),
        size_bytes: volume.size_bytes,
        logical_block_bytes: volume.logical_block_bytes,
        phase: match volume.phase {
            LifecyclePhase::Active => VolumePhase::Active,
            LifecyclePhase::Deleting => VolumePhase::Deleting,
        },
        state: VolumeState::Detached,
        attached: volume.attached.map(|Attachment { node, read_only }| {
            let node = node.to_string();
            let home = node.clone();
            holdfast_api::types::Attachment {
                shared: false,
                users: [].into(),
                readers: [].into(),
                node,
                home,
                uri: None,
                iscsi: None,
                nvme: None,
                read_only,
            }
        }),
        epoch: volume.epoch.get(),
        generation: volume.stripes[0].set.generation.get(),
        replicas_wanted: volume.settings.replicas,
        min_replicas: volume.stripes[0].min_replicas,
        labels: volume.settings.labels.clone(),
        ..VolumeStatus::default()
    }
}

fn tags(words: &[String]) -> Result<Tags, ErrorBody> {
    let all = words.iter().map(|word| word.parse());
    all.collect::<Result<_, _>>().map_err(invalid)
}

fn invalid(why: impl ToString) -> ErrorBody {
    ErrorBody::new(ErrorCode::Invalid, why.to_string(), "")
}
