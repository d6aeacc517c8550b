//! Finds the volumes for which an upgrade changes the effect of something that is stored (ADR 0104).

use super::{ClusterView, has_health};
use crate::diagnostics::diagnosis::{ChangeEvidence, UpgradeChange};
use holdfast_meta::{FeatureLevel, Volume};
use holdfast_protect::schedules::options_in_force;

impl ClusterView {
    /// The changes that concern `only`, or any volume.
    pub(super) fn changes(&self, only: Option<&[&Volume]>) -> Vec<ChangeEvidence> {
        let volumes = only.map_or_else(|| self.catalogue.volumes().collect(), <[_]>::to_vec);
        let has_nvme = self.portals.has_nvme();
        let mut all = Vec::new();
        for volume in volumes.into_iter().filter(|it| has_health(it) && !it.is_retained()) {
            let mut add = |change| {
                all.push(ChangeEvidence { id: volume.id, name: volume.shown_name(), change })
            };
            if self.catalogue.has_ambiguous_minimum(volume) {
                let copies = self.catalogue.minimum_in_force(volume.lowest_stripe());
                add(UpgradeChange::Minimum { copies, minimum: volume.min_replicas() });
            }
            if has_nvme && volume.attachment_generation.is_some() && volume.nvme_ids_from.is_none()
            {
                let awaits_level = self.catalogue.feature_level() < FeatureLevel::V7;
                add(UpgradeChange::NvmeIdentifiers { awaits_level });
            }
            for ((action, name), spec) in volume.all_schedules() {
                let texts = options_in_force(&spec).cron.zip(spec.options.cron);
                if let Some((in_force, stored)) = texts.filter(|(it, stored)| it != stored) {
                    let schedule = format!("{action} schedule {name}");
                    add(UpgradeChange::Cron { schedule, stored, in_force });
                }
            }
        }
        all
    }
}
