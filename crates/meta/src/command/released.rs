//! The forms in which releases up to 0.7 create, attach and conditionally change volumes.
//!
//! Logs and older nodes still use these forms. They are translated to and from [`Command`] when a
//! command is decoded or encoded, so that no other module knows them.

use super::{Access, Command, NewVolume};
use crate::{
    Creation, FeatureLevel, Inflow, NodeSpec, PlacementRules, Precondition, ReplicaMember,
    SecurityChange, VolumeSource, VolumeSummary,
};
use holdfast_trust::{Fingerprint, Grant, TrustStoreChange};
use holdfast_types::{AttachmentNo, NodeId, VolumeId};
use serde::{Deserialize, Serialize};

/// A released form of a command.
pub(crate) enum Released {
    /// A creation with all its replicas, and without placement rules or a key.
    Create(NewVolume),
    /// Like `Create`, with placement rules.
    CreateWithPlacement { volume: VolumeSummary, rules: PlacementRules },
    /// A creation that may have fewer members than replicas.
    CreateDegraded { volume: VolumeSummary, rules: PlacementRules, wrapped_key: Option<String> },
    /// A creation with several stripes, each of which may lack members.
    CreateStriped {
        volume: NewVolume,
        further: Vec<Vec<ReplicaMember>>,
        rules: PlacementRules,
        wrapped_key: Option<String>,
        inflow: Option<(Inflow, String)>,
    },
    /// An attachment with [`Access::Unnumbered`].
    Attach { volume: VolumeId, node: NodeId, read_only: bool },
    /// An attachment with [`Access::Exclusive`].
    AttachNumbered { volume: VolumeId, node: NodeId, read_only: bool },
    /// An attachment with [`Access::Reader`], if the volume has this attachment number.
    AttachReader { volume: VolumeId, node: NodeId, attachment: AttachmentNo },
    /// A [`Command::If`] whose command concerns the same volume.
    Change { volume: VolumeId, expected: Precondition, change: Change },
    /// A [`Command::Security`], or the creation of an encrypted volume.
    Security(Security),
}

/// The changes that can have a precondition below feature level 7.
#[derive(Serialize, Deserialize)]
pub(crate) enum Change {
    Attach { node: NodeId, read_only: bool },
    Detach,
    Delete,
    Resize { size_bytes: u64 },
    Share { node: NodeId, read_only: bool },
    Release { node: NodeId },
    AddPath { node: NodeId },
}

/// A [`SecurityChange`], or the creation of an encrypted volume. Variants are appended.
#[derive(Serialize, Deserialize)]
pub(crate) enum Security {
    TrustStore(TrustStoreChange),
    Enrol(NodeSpec, Fingerprint),
    Grant(String, Grant),
    Revoke(String),
    CreateEncrypted { volume: VolumeSummary, rules: PlacementRules, wrapped_key: String },
    Rewrap { volume: VolumeId, old: String, new: String },
}

impl Released {
    /// The oldest released form that means exactly `command`, if there is one.
    pub(crate) fn of(command: &Command) -> Option<Self> {
        match command {
            Command::CreateVolume(new) if new.settings.is_empty() => {
                Self::creation(Creation::clone(new))
            }
            &Command::Attach { volume, node, access: Access::Unnumbered { read_only } } => {
                Some(Self::Attach { volume, node, read_only })
            }
            &Command::Attach { volume, node, access: Access::Exclusive { read_only } } => {
                Some(Self::AttachNumbered { volume, node, read_only })
            }
            Command::If { volume, expected, command } => {
                Self::conditional(*volume, *expected, command)
            }
            Command::Security(change) => Some(Self::Security(match change.clone() {
                SecurityChange::TrustStore(change) => Security::TrustStore(change),
                SecurityChange::Enrol(node, key) => Security::Enrol(node, key),
                SecurityChange::Grant(name, grant) => Security::Grant(name, grant),
                SecurityChange::Revoke(name) => Security::Revoke(name),
                SecurityChange::Rewrap { volume, old, new } => {
                    Security::Rewrap { volume, old, new }
                }
            })),
            _ => None,
        }
    }

    fn creation(new: Creation) -> Option<Self> {
        let Creation { volume, further, rules, wrapped_key, degraded, source, .. } = new;
        let inflow = source.inflow();
        Some(match wrapped_key {
            _ if matches!(source, VolumeSource::Clone(_)) => return None,
            _ if !further.is_empty() && !degraded => return None,
            _ if !further.is_empty() => {
                Self::CreateStriped { volume, further, rules, wrapped_key, inflow }
            }
            _ if inflow.is_some() => return None,
            _ if degraded => Self::CreateDegraded { volume: volume.into(), rules, wrapped_key },
            Some(wrapped_key) => {
                let volume = volume.into();
                Self::Security(Security::CreateEncrypted { volume, rules, wrapped_key })
            }
            None if rules == PlacementRules::default() => Self::Create(volume),
            None => Self::CreateWithPlacement { volume: volume.into(), rules },
        })
    }

    fn conditional(checked: VolumeId, expected: Precondition, command: &Command) -> Option<Self> {
        let (volume, change) = match *command {
            Command::Attach { volume, node, access } => match access {
                Access::Exclusive { read_only } => (volume, Change::Attach { node, read_only }),
                Access::Shared { read_only } => (volume, Change::Share { node, read_only }),
                Access::NvmePath => (volume, Change::AddPath { node }),
                Access::Reader => {
                    let attachment = expected.attachment?;
                    let fits =
                        volume == checked && expected == Precondition::attachment(attachment);
                    return fits.then_some(Self::AttachReader { volume, node, attachment });
                }
                Access::Unnumbered { .. } | Access::Restricted { .. } => return None,
            },
            Command::Detach { volume } => (volume, Change::Detach),
            Command::DeleteVolume { volume } => (volume, Change::Delete),
            Command::Resize { volume, size_bytes } => (volume, Change::Resize { size_bytes }),
            Command::Release { volume, node } => (volume, Change::Release { node }),
            _ => return None,
        };
        (volume == checked).then_some(Self::Change { volume, expected, change })
    }

    /// The feature level that introduced this form.
    pub(crate) fn level(&self) -> FeatureLevel {
        match self {
            Self::Change { change: Change::AddPath { .. }, .. } => FeatureLevel::V6,
            _ => self.tag_level(),
        }
    }
}

impl From<Released> for Command {
    fn from(released: Released) -> Self {
        let create = |volume: VolumeSummary, rules, wrapped_key, degraded| {
            let plain = NewVolume::from(volume).into();
            Self::CreateVolume(Box::new(Creation { rules, wrapped_key, degraded, ..plain }))
        };
        match released {
            Released::CreateStriped { volume, further, rules, wrapped_key, inflow } => {
                let source =
                    inflow.map_or(VolumeSource::Empty, |(it, from)| VolumeSource::of(it, from));
                let new = Creation { further, rules, wrapped_key, source, ..volume.into() };
                Self::CreateVolume(Box::new(Creation { degraded: true, ..new }))
            }
            Released::Create(volume) => Self::create(volume),
            Released::CreateWithPlacement { volume, rules } => create(volume, rules, None, false),
            Released::CreateDegraded { volume, rules, wrapped_key } => {
                create(volume, rules, wrapped_key, true)
            }
            Released::Attach { volume, node, read_only } => {
                Self::Attach { volume, node, access: Access::Unnumbered { read_only } }
            }
            Released::AttachNumbered { volume, node, read_only } => {
                Self::Attach { volume, node, access: Access::Exclusive { read_only } }
            }
            Released::AttachReader { volume, node, attachment } => {
                let attach = Self::Attach { volume, node, access: Access::Reader };
                attach.only_if(volume, Precondition::attachment(attachment))
            }
            Released::Change { volume, expected, change } => {
                change.command(volume).only_if(volume, expected)
            }
            Released::Security(change) => Self::Security(match change {
                Security::CreateEncrypted { volume, rules, wrapped_key } => {
                    return create(volume, rules, Some(wrapped_key), false);
                }
                Security::TrustStore(change) => SecurityChange::TrustStore(change),
                Security::Enrol(node, key) => SecurityChange::Enrol(node, key),
                Security::Grant(name, grant) => SecurityChange::Grant(name, grant),
                Security::Revoke(name) => SecurityChange::Revoke(name),
                Security::Rewrap { volume, old, new } => {
                    SecurityChange::Rewrap { volume, old, new }
                }
            }),
        }
    }
}

impl Change {
    fn command(self, volume: VolumeId) -> Command {
        let attach = |node, access| Command::Attach { volume, node, access };
        match self {
            Self::Attach { node, read_only } => attach(node, Access::Exclusive { read_only }),
            Self::Share { node, read_only } => attach(node, Access::Shared { read_only }),
            Self::AddPath { node } => attach(node, Access::NvmePath),
            Self::Detach => Command::Detach { volume },
            Self::Delete => Command::DeleteVolume { volume },
            Self::Resize { size_bytes } => Command::Resize { volume, size_bytes },
            Self::Release { node } => Command::Release { volume, node },
        }
    }
}

impl Creation {
    /// The meaning of [`crate::SnapshotChange::Clone`] and of [`crate::BackupChange::CreateFrom`].
    pub(crate) fn of_summary(
        volume: &VolumeSummary,
        rules: &PlacementRules,
        source: VolumeSource,
    ) -> Self {
        let plain = NewVolume::from(volume.clone()).into();
        Self { rules: rules.clone(), degraded: true, source, ..plain }
    }
}
