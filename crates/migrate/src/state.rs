//! The data of a migration's ConfigMap. Its values are texts, of which the empty one means none.

use crate::error::{Error, Result};
use k8s_openapi::api::core::v1::ConfigMap;
use serde::{Deserialize, Serialize, de::Error as _};
use serde_json::json;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    #[default]
    Copying,
    Pausing,
    Switching,
    Reverting,
}

/// A part of the source's identity, which can be set only once.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Pin(String);

impl Pin {
    pub(crate) fn get(&self) -> Option<&str> {
        Some(&*self.0).filter(|it| !it.is_empty())
    }

    /// Keeps the first value, and says whether `found` is that one.
    pub(crate) fn pin(&mut self, found: &str) -> bool {
        if self.0.is_empty() {
            found.clone_into(&mut self.0);
        }
        self.0 == found
    }
}

impl std::fmt::Display for Pin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// Releases 0.6 and 0.7 have written some of these keys, with the same meanings.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct State {
    pub(crate) phase: Phase,
    /// The run that may change this state.
    pub(crate) runner: String,
    pub(crate) class: String,
    pub(crate) size: String,
    #[serde(with = "flag")]
    pub(crate) offline: bool,
    /// The node that the user has named.
    pub(crate) node: String,
    /// The node on which the application has used a host path.
    pub(crate) seen_on: Pin,
    /// The node from which a host path is copied, and its UID.
    pub(crate) source_node: Pin,
    pub(crate) node_uid: Pin,
    /// The UIDs of the old claim and of its PersistentVolume. Releases before 0.8 lack the second.
    pub(crate) uid: Pin,
    pub(crate) old_uid: Pin,
    /// See [`crate::report::Survey::origin`].
    pub(crate) origin: Pin,
    /// The last look at the source has found another one, so the copy may be the only good data.
    #[serde(with = "flag")]
    pub(crate) source_changed: bool,
    /// The verified copy holds no data.
    #[serde(with = "flag")]
    pub(crate) is_empty: bool,
    /// The old PersistentVolume, and its reclaim policy before the switch.
    pub(crate) old: String,
    pub(crate) old_policy: String,
    /// The new PersistentVolume, and its reclaim policy after the switch.
    pub(crate) new: String,
    pub(crate) policy: String,
    /// The controllers of the claim's pods, as `KIND.apps/NAME` with spaces between them.
    pub(crate) owners: String,
    /// The UIDs that the fence had when the copy was verified.
    pub(crate) fence: String,
    /// The manifest of the new claim.
    pub(crate) claim: String,
}

impl State {
    /// Anyone in the namespace can write the ConfigMap, and its names become parts of an admission
    /// policy and of the commands that the user is told to run.
    pub(crate) fn read(map: &ConfigMap) -> Result<Self> {
        let state = Self::deserialize(json!(map.data)).map_err(Error::State)?;
        let owners = state.owners.to_lowercase();
        let State { old, new, class, node, seen_on, source_node, .. } = &state;
        let names = [old, new, class, node, &seen_on.0, &source_node.0].map(String::as_str);
        for name in owners.split([' ', '/']).chain(names).filter(|it| !it.is_empty()) {
            crate::object_name(name)
                .map_err(|error| Error::State(serde_json::Error::custom(error)))?;
        }
        Ok(state)
    }

    pub(crate) fn data(&self) -> Result<BTreeMap<String, String>> {
        serde_json::from_value(json!(self)).map_err(Error::State)
    }
}

mod flag {
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(is_set: &bool, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(if *is_set { "yes" } else { "" })
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
        Ok(!String::deserialize(from)?.is_empty())
    }
}
