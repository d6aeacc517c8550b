//! The state that belongs to no single node, disk or volume.

use crate::{BackupTarget, FeatureLevel, RebalanceRequest, TargetName, record::fields};
use holdfast_trust::{Grants, TrustStore};
use holdfast_types::{ClusterId, NodeId};
use std::collections::{BTreeMap, VecDeque};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cluster {
    pub(crate) id: Option<ClusterId>,
    /// Removed nodes, the latest last. They cannot join again.
    pub(crate) removed: VecDeque<NodeId>,
    /// Those of them that [`crate::Command::ForgetNode`] has removed.
    pub(crate) forgotten: Vec<NodeId>,
    pub(crate) rebalance: RebalanceRequest,
    pub(crate) trust_store: TrustStore,
    pub(crate) grants: Grants,
    /// Level 1 until it is raised to 3 or higher; see [`crate::Catalogue::feature_level`].
    pub(crate) stored_level: FeatureLevel,
    pub(crate) backup_targets: BTreeMap<TargetName, BackupTarget>,
    /// The schedules that select volumes by label.
    pub(crate) schedules: BTreeMap<crate::ScheduleKey, crate::ScheduleSpec>,
    /// See [`crate::Catalogue::defaults_to_two_copies`].
    pub(crate) defaults_to_two_copies: bool,
    /// See [`crate::Catalogue::default_trash_s`].
    pub(crate) default_trash_s: Option<u64>,
    /// See [`crate::Catalogue::overcommit_percent`].
    pub(crate) overcommit_percent: Option<u32>,
    /// See [`crate::Catalogue::default_replicas`].
    pub(crate) default_replicas: Option<u8>,
    /// See [`crate::Catalogue::last_gap`].
    pub(crate) outdated_at: crate::Incarnation,
}

fields!(Cluster {
    required: {}
    optional: {
        1 => id,
        2 => removed,
        3 => rebalance,
        4 => trust_store,
        5 => grants,
        6 => stored_level,
        7 => backup_targets,
        11 => schedules,
        16 => defaults_to_two_copies,
        17 => forgotten,
        40 => outdated_at,
        57 => default_trash_s,
        80 => overcommit_percent,
        81 => default_replicas,
    }
});
