//! Marks the volumes whose settings may be outdated, because their catalogue was recovered.

use crate::{
    BackupJob, BackupKind, BackupSchedule, Catalogue, FeatureLevel, Incarnation, LifecyclePhase,
    Volume,
};

/// The label with the Unix time of the recovery in milliseconds. An operator removes it to confirm
/// the volume's settings. Unlike a new field, a label fits a catalogue of feature level 5.
pub const RECOVERED_LABEL: &str = "holdfast.io/recovered-ms";

impl Incarnation {
    /// An upper bound on the Unix time of the recovery that began this incarnation, if there was
    /// one.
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
        self.settings.labels.get(RECOVERED_LABEL).map(|text| text.parse().unwrap_or(u64::MAX))
    }

    /// Handles a job that a recovery interrupted. A scheduled or base backup becomes due again, and
    /// a manual backup is recorded as failed.
    fn note_interrupted(&mut self, job: BackupJob) {
        match &job.kind {
            BackupKind::Scheduled(name) => {
                if let Some(BackupSchedule { schedule, .. }) = self.schedules.backups.get_mut(name)
                {
                    schedule.last_s = schedule.last_s.saturating_sub(schedule.interval_s);
                }
            }
            BackupKind::Base => self.break_protection(),
            BackupKind::Manual => {
                self.target_record(&job.target).error = Some(format!(
                    "backup {} may have been interrupted by the cluster's recovery; make a new backup",
                    job.name
                ));
            }
        }
    }

    pub(in crate::catalogue) fn mark_recovered(&mut self, incarnation: Incarnation) {
        let has_settings = self.check_writable().is_ok() || self.is_in_trash();
        let at_ms = incarnation.recovered_ms().filter(|_| has_settings);
        self.settings.labels.extend(at_ms.map(|ms| (RECOVERED_LABEL.to_owned(), ms.to_string())));
        self.backups.is_protection_confirmed = false;
    }
}

impl Catalogue {
    /// Marks all volumes, and ends the running drills and backups. Their views may have been
    /// deleted since, and would then never get an engine and block all later jobs. No snapshot is
    /// deleted.
    pub(in crate::catalogue) fn recover_schedules(&mut self, incarnation: Incarnation) {
        for mut view in self.select(|it| it.view_origin().is_some()) {
            let jobs = std::mem::take(&mut view.jobs.backups);
            if let Some(mut source) = view.view_origin().and_then(|it| self.active(it.volume).ok())
            {
                jobs.into_iter().for_each(|job| source.note_interrupted(job));
                self.volumes.put(source);
            }
            // A clone that still copies the snapshot creates another view.
            view.jobs.is_copied = false;
            self.drop_drill_job(view);
        }
        if self.feature_level() >= FeatureLevel::V5 {
            let is_active = |it: &Volume| it.phase == LifecyclePhase::Active;
            self.update_each(is_active, |it| it.mark_recovered(incarnation));
        }
    }
}
