//! The flags for the settings of a new volume or a clone.

use super::{QosArgs, placement::group_name};
use clap::Args;
use holdfast_api::types::VolumePatch;
use holdfast_values::label;

/// The settings that every new volume takes.
#[derive(Debug, Args)]
pub(crate) struct SettingsArgs {
    /// Group of volumes that avoid each other's nodes and zones, such as those of one replicated
    /// database [default: none]
    #[arg(long, value_name = "NAME", value_parser = group_name)]
    spread_group: Option<String>,
    /// Keep the space to fill and overwrite the volume, whatever other volumes do.
    #[arg(long)]
    reserve: bool,
    #[command(flatten)]
    qos: QosArgs,
}

impl SettingsArgs {
    /// Names only the given settings, because a node of an earlier release refuses unknown ones.
    pub(crate) fn patch(&self) -> VolumePatch {
        VolumePatch {
            spread_group: self.spread_group.clone(),
            reserve: self.reserve.then_some(true),
            qos: self.qos.into(),
            ..VolumePatch::default()
        }
    }
}

/// Labels and the lock. An import has neither, because it deletes its volume if it fails.
#[derive(Debug, Args)]
pub(crate) struct MarkArgs {
    /// A label for the volume, by which schedules can select it. Can be repeated.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label::parse)]
    pub(crate) labels: Vec<(String, String)>,
    /// Refuse to delete the volume until `holdfast volume unlock`.
    #[arg(long)]
    lock: bool,
}

impl MarkArgs {
    pub(crate) fn add_to(&self, patch: &mut VolumePatch) {
        patch.labels.extend(self.labels.iter().map(|it| (it.0.clone(), Some(it.1.clone()))));
        patch.deletion_protection = self.lock.then_some(true);
    }
}
