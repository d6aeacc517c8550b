//! The model stores objects as JSON, as the API server does.

use serde_json::Value;

pub(super) const CLAIM: &str = "persistentvolumeclaim";
pub(super) const VOLUME: &str = "persistentvolume";
pub(super) const POD: &str = "pod";
pub(super) const STATE: &str = "configmap";
/// The two objects that keep the application stopped.
pub(super) const FENCE: [&str; 2] =
    ["validatingadmissionpolicybinding", "validatingadmissionpolicy"];

/// Reads fields by their JSON pointers. A missing field is empty.
pub(super) trait Fields {
    fn at(&self, path: &str) -> &Value;

    fn text(&self, path: &str) -> &str {
        self.at(path).as_str().unwrap_or_default()
    }

    fn items(&self, path: &str) -> std::slice::Iter<'_, Value> {
        self.at(path).as_array().map(|it| it.iter()).unwrap_or_default()
    }

    fn has(&self, path: &str) -> bool {
        !self.at(path).is_null()
    }

    fn name(&self) -> &str {
        self.text("/metadata/name")
    }

    fn uid(&self) -> &str {
        self.text("/metadata/uid")
    }

    fn is_deleted(&self) -> bool {
        self.has("/metadata/deletionTimestamp")
    }
}

impl Fields for Value {
    fn at(&self, path: &str) -> &Value {
        self.pointer(path).unwrap_or(&Value::Null)
    }
}
