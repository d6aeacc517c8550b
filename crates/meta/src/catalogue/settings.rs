//! Checks and applies changes of a volume's settings.

use super::{Catalogue, check_numbers, limits::check_tags, model::Labels};
use crate::{CommandResult, Rejected, SettingsPatch, VolumeSettings};
use holdfast_types::{Qos, VolumeId};

const LABELS_MAX: usize = 16;
/// The total size of keys and values. The description of a Kubernetes volume and its claim fits.
const LABELS_BYTES_MAX: usize = 4096;

impl Catalogue {
    /// Executes a released command that changes one setting, as the patch that `fill` describes.
    pub(super) fn set(
        &mut self,
        id: VolumeId,
        fill: impl FnOnce(&mut SettingsPatch),
    ) -> CommandResult {
        let mut patch = SettingsPatch::default();
        fill(&mut patch);
        self.change_settings(id, &patch)
    }

    pub(super) fn change_settings(&mut self, id: VolumeId, patch: &SettingsPatch) -> CommandResult {
        if let Some((replicas, min_replicas)) = patch.counts {
            check_numbers(replicas, min_replicas.unwrap_or(1))?;
        }
        if let Some(rules) = &patch.rules {
            check_tags(&rules.tags)?;
        }
        if let Some(qos) = &patch.qos {
            check_qos(qos)?;
        }
        let mut volume = self.active(id)?;
        if patch.labels.is_some() || patch.deletion_protection.is_some() {
            volume.check_writable()?;
        }
        patch.apply_to(&mut volume.settings);
        if patch.labels.is_some() {
            check_labels(&volume.settings.labels)?;
        }
        if let Some((replicas, min_replicas)) = patch.counts {
            for stripe in &mut volume.stripes {
                match min_replicas {
                    Some(chosen) => stripe.min_replicas = chosen,
                    None => stripe.raise_default_minimum(replicas),
                }
            }
        }
        let outcome = self.store(volume);
        if patch.labels.is_some() {
            self.select_schedules(id)?;
        }
        Ok(outcome)
    }
}

impl VolumeSettings {
    /// Checks all settings but the counts, so that an operation can refuse them before its first step.
    ///
    /// # Errors
    /// The catalogue would reject one of them.
    pub fn check(&self) -> Result<(), Rejected> {
        check_qos(&self.qos)?;
        check_tags(&self.rules.tags)?;
        check_labels(&self.labels)
    }
}

fn check_qos(qos: &Qos) -> Result<(), Rejected> {
    qos.check().map_err(|error| Rejected::Text(error.to_string()))
}

fn check_labels(labels: &Labels) -> Result<(), Rejected> {
    let texts = || labels.iter().flat_map(|(key, value)| [key, value]);
    if labels.len() > LABELS_MAX
        || texts().map(String::len).sum::<usize>() > LABELS_BYTES_MAX
        || texts().any(|text| text.contains(char::is_control))
        || labels.contains_key("")
    {
        return Err(Rejected::Text(format!(
            "a volume can have up to {LABELS_MAX} labels with {LABELS_BYTES_MAX} bytes in total \
             and no control characters, and a label's key cannot be empty"
        )));
    }
    Ok(())
}
