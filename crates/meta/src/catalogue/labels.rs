//! The descriptive labels of volumes.

use super::Catalogue;
use crate::{CommandOutcome, Rejected};
use holdfast_types::VolumeId;
use std::collections::BTreeMap;

const LABELS_MAX: usize = 16;
/// The total size of keys and values. The description of a Kubernetes volume and its claim fits.
const LABELS_BYTES_MAX: usize = 4096;

impl Catalogue {
    pub(super) fn label_volume(
        &mut self,
        id: VolumeId,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Result<CommandOutcome, Rejected> {
        let mut volume = self.active(id)?;
        volume.check_writable()?;
        for (key, value) in changes {
            match value {
                Some(value) => volume.labels.insert(key.clone(), value.clone()),
                None => volume.labels.remove(key),
            };
        }
        let texts = || volume.labels.iter().flat_map(|(key, value)| [key, value]);
        if volume.labels.len() > LABELS_MAX
            || texts().map(String::len).sum::<usize>() > LABELS_BYTES_MAX
            || texts().any(|text| text.contains(char::is_control))
            || volume.labels.contains_key("")
        {
            return Err(Rejected::Text(format!(
                "a volume can have up to {LABELS_MAX} labels with {LABELS_BYTES_MAX} bytes in \
                 total and no control characters, and a label's key cannot be empty"
            )));
        }
        let outcome = self.store(volume);
        self.select_schedules(id).map(|()| outcome)
    }
}
