//! A volume's settings, and the copies that inherit each. This module performs no I/O.

use crate::operate::inventory::field;
use crate::operate::scenario::Random;
use crate::operate::site::{NONE, items};
use Heirs::{All, Labelled, Nobody, Replacements, Restores};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) const TAG: &str = "fast";
pub(super) const REPLICAS: &str = "/replicas";
pub(super) const MINIMUM: &str = "/min_replicas";
pub(super) const STRIPES: &str = "/stripes";
pub(super) const BLOCK_BYTES: &str = "/logical_block_bytes";
pub(super) const TAGS: &str = "/tags";
pub(super) const LOCAL: &str = "/local";
pub(super) const GROUP: &str = "/spread_group";
pub(super) const RESERVE: &str = "/reserve";
pub(super) const IOPS: &str = "/qos/max_iops";
pub(super) const BANDWIDTH: &str = "/qos/max_bytes_per_s";
pub(super) const BURST: &str = "/qos/burst_seconds";
pub(super) const LOCK: &str = "/deletion_protection";

/// The copies of a volume that inherit a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Heirs {
    All,
    Restores,
    /// Restores under the source's name.
    Replacements,
    /// Restores that ask for labels and schedules.
    Labelled,
    Nobody,
}

/// The field of each setting in requests and in a target, its field in a volume's status if that is
/// another, its heirs, and the values that are drawn.
const TABLE: [(&str, Option<&str>, Heirs, &str); 16] = [
    (REPLICAS, Some("/replicas_wanted"), All, "[1, 1, 2, 2, 3, 4]"),
    (MINIMUM, None, All, "[1, 2]"),
    (STRIPES, None, All, "[1, 2, 3, 4]"),
    (BLOCK_BYTES, None, All, "[512, 4096]"),
    (TAGS, Some("/placement/tags"), All, r#"[["fast"], []]"#),
    (LOCAL, Some("/placement/local"), Restores, "[true, false]"),
    (GROUP, Some("/placement/spread_group"), Replacements, r#"["pg", "pg", "none"]"#),
    (RESERVE, Some("/placement/reserve"), Replacements, "[true, true, false]"),
    (IOPS, None, Restores, "[40, 60, 0]"),
    (BANDWIDTH, None, Restores, "[3145728, 0]"),
    (BURST, None, Restores, "[1, 0]"),
    ("/qos/weight", None, Restores, "[50, 400]"),
    ("/qos/cross_zone_reads", None, Restores, "[true, false]"),
    ("/labels/app", None, Labelled, r#"["shop", "it's (1)", null]"#),
    ("/labels/tier", None, Labelled, r#"["gold", null]"#),
    (LOCK, None, Nobody, "[true, false]"),
];

/// The settings of a volume, or those that a request changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings(pub(super) BTreeMap<&'static str, Value>);

/// Null for each way to say that a setting is off.
fn normal(value: &Value) -> &Value {
    let is_off = *value == false || *value == 0 || *value == "none" || *value == json!([]);
    if is_off { &Value::Null } else { value }
}

impl Settings {
    pub(super) fn of<const N: usize>(all: [(&'static str, Value); N]) -> Settings {
        Settings(all.into())
    }

    /// Draws a request for a volume with these settings, which names none of the `fixed` ones.
    pub(super) fn draw_patch(&self, random: &Random, fixed: &[&str]) -> Settings {
        let mut patch = Settings::default();
        for (key, _, _, values) in TABLE {
            let values: Value = serde_json::from_str(values).unwrap_or_default();
            // A restore may turn a chosen minimum into a default, which then follows the count.
            let is_needed = key == MINIMUM && self.has(key) && patch.has(REPLICAS);
            let odds = if [REPLICAS, STRIPES].contains(&key) { 2 } else { 4 };
            if !fixed.contains(&key) && (is_needed || random.one_in(odds)) {
                patch.0.extend(random.pick(items(&values)).map(|it| (key, it.clone())));
            }
        }
        let replicas = self.with(&patch).replicas();
        patch.0.entry(MINIMUM).and_modify(|it| *it = it.as_u64().min(Some(replicas)).into());
        patch
    }

    pub(super) fn with(&self, patch: &Settings) -> Settings {
        Settings(self.0.clone().into_iter().chain(patch.0.clone()).collect())
    }

    pub(super) fn inherited_by(&self, heirs: &[Heirs]) -> Settings {
        let is_kept = |key| TABLE.iter().any(|it| it.0 == key && heirs.contains(&it.2));
        Settings(self.0.clone().into_iter().filter(|it| is_kept(it.0)).collect())
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.0.get(key).is_some_and(|it| !normal(it).is_null())
    }

    pub(super) fn number(&self, key: &str) -> Option<u64> {
        normal(self.0.get(key)?).as_u64()
    }

    pub(super) fn replicas(&self) -> u64 {
        self.number(REPLICAS).unwrap_or(3)
    }

    pub(super) fn stripes(&self) -> u64 {
        self.number(STRIPES).unwrap_or(1)
    }

    /// Adds the settings to a request.
    pub(super) fn added_to(&self, mut request: Value) -> Value {
        for (key, value) in &self.0 {
            *key.split('/').skip(1).fold(&mut request, |it, name| &mut it[name]) = value.clone();
        }
        request
    }

    /// The value that reports must have, apart from the ways to say that it is off.
    fn expected(&self, key: &str) -> Value {
        match key {
            REPLICAS => self.replicas().into(),
            MINIMUM => self.number(key).unwrap_or(if self.replicas() < 3 { 1 } else { 2 }).into(),
            STRIPES => self.number(key).filter(|it| *it > 1).into(),
            BLOCK_BYTES => self.number(key).unwrap_or(512).into(),
            _ => self.0.get(key).map_or(NONE, |it| normal(it).clone()),
        }
    }

    /// Describes the first setting that differs in a volume's status, or in what a target has stored.
    pub(super) fn difference(&self, report: &Value, is_stored: bool) -> Option<String> {
        let mut rows = TABLE.into_iter().filter(|it| !is_stored || it.2 != Nobody);
        rows.find_map(|(key, shown, ..)| {
            let found = normal(field(report, shown.filter(|_| !is_stored).unwrap_or(key)));
            let expected = self.expected(key);
            (*found != expected).then(|| format!("{key} is {found} instead of {expected}"))
        })
    }
}
