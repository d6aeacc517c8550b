//! Marks the volumes whose settings may be outdated, because their catalogue was recovered.

use crate::{Catalogue, FeatureLevel, Incarnation, LifecyclePhase, Volume};

/// The label with the Unix time of the recovery in milliseconds. An operator removes it to confirm
/// the volume's settings. Unlike a new field, a label fits a catalogue of feature level 5.
pub const RECOVERED_LABEL: &str = "holdfast.io/recovered-ms";

impl Incarnation {
    /// A Unix time that is not earlier than the recovery which began this incarnation, if one did.
    #[must_use]
    pub fn recovered_ms(self) -> Option<u64> {
        (self != Self::FIRST).then_some(self.0 / 1000)
    }
}

impl Volume {
    /// The time of the cluster's recovery, until the volume's settings are confirmed. Meanwhile,
    /// its schedules delete nothing older, and its targets keep their settings and log retention.
    #[must_use]
    pub fn recovered_ms(&self) -> Option<u64> {
        self.labels.get(RECOVERED_LABEL).map(|text| text.parse().unwrap_or(u64::MAX))
    }

    pub(in crate::catalogue) fn mark_recovered(&mut self, incarnation: Incarnation) {
        let at_ms = incarnation.recovered_ms().filter(|_| self.check_writable().is_ok());
        self.labels.extend(at_ms.map(|ms| (RECOVERED_LABEL.to_owned(), ms.to_string())));
    }
}

impl Catalogue {
    /// Marks all volumes, and restarts their drills, whose exports may no longer have replicas.
    pub(in crate::catalogue) fn recover_schedules(&mut self, incarnation: Incarnation) {
        for export in self.select(|it| it.drill_job.is_some()) {
            self.drop_drill_job(export);
        }
        if self.feature_level() >= FeatureLevel::V5 {
            for mut volume in self.select(|it| it.phase == LifecyclePhase::Active) {
                volume.mark_recovered(incarnation);
                self.volumes.put(volume);
            }
        }
    }
}
