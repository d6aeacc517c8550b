//! Decides what a request changes about a volume's settings, and whether it may.

use crate::creation::Refusal;
use holdfast_api::types::VolumePatch;
use holdfast_cluster::volume_settings::resolve;
use holdfast_meta::{
    Catalogue, Command, PlacementRules, Rejected, SettingsPatch, Volume, VolumeSettings,
    placement::{self, PlacementRequest},
};

#[derive(Debug)]
pub struct Plan {
    /// The settings that differ.
    pub patch: SettingsPatch,
    /// What to propose. It has all labels of the request, so that a concurrent request cannot split them.
    pub(crate) entry: SettingsPatch,
    pub(crate) before: Volume,
    /// The volume after the change.
    pub after: Volume,
}

pub(crate) fn plan(
    catalogue: &Catalogue,
    volume: &Volume,
    wanted: &VolumePatch,
) -> Result<Plan, Refusal> {
    let settings = resolve(wanted, &volume.settings)?;
    let asks_for_rules = wanted.tags.is_some() || wanted.zones.is_some() || wanted.local.is_some();
    // Without rules, a count that the cluster cannot meet is met when it has grown.
    if (asks_for_rules || settings.replicas > volume.settings.replicas)
        && settings.rules != PlacementRules::default()
    {
        check_placement(catalogue, volume, &settings, volume.size_bytes)?;
    }
    let (patch, mut next) =
        (SettingsPatch::between(&volume.settings, &settings), catalogue.clone());
    next.apply(&Command::ChangeSettings { volume: volume.id, patch: Box::new(patch.clone()) })?;
    let after = next.volume(volume.id).ok_or(Rejected::NoVolume(volume.id))?.clone();
    let entry = SettingsPatch {
        labels: patch.labels.as_ref().map(|_| wanted.labels.clone()),
        ..patch.clone()
    };
    Ok(Plan { patch, entry, before: volume.clone(), after })
}

/// Checks that the replicas of `volume`, or of its clone, can move to where `settings` want them.
pub fn check_placement(
    catalogue: &Catalogue,
    volume: &Volume,
    settings: &VolumeSettings,
    size_bytes: u64,
) -> Result<(), Rejected> {
    let request =
        PlacementRequest { replicas: settings.replicas, size_bytes, rules: &settings.rules };
    placement::check(catalogue, request, &|disk| {
        volume.stripes().any(|it| placement::is_open(catalogue, it, disk))
    })
}
