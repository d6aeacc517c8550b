//! Names of volumes and snapshots: DNS labels, so that a Kubernetes object can carry one.

use holdfast_types::advice;
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// Longest name, in bytes (RFC 1123 §2.1: a DNS label).
const NAME_BYTES_MAX: usize = 63;

/// Implements the conversions of a validated string back to text.
macro_rules! as_text {
    ($name:ident) => {
        impl $name {
            /// The value as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}
pub(crate) use as_text;

/// A volume's name: `[a-z0-9][a-z0-9-]{0,62}`. The read-only view of a snapshot is a volume named
/// `VOLUME@SNAPSHOT`. [`FromStr`] refuses that form, so that users cannot create such a volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct VolumeName(String);
as_text!(VolumeName);

/// An invalid volume name. Its message states the violated rule, and suggests a valid name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid volume name {why}: use 1 to 63 of a-z, 0-9 and '-', beginning with a \
     letter or digit{near}",
    why = why(.0),
    near = nearest(.0)
)]
pub struct BadName(String);

/// The first rule that a bad name breaks.
fn why(name: &str) -> String {
    let known = |c: &char| c.is_ascii_lowercase() || c.is_ascii_digit() || *c == '-';
    match name.chars().find(|c| !known(c)) {
        Some(other) => format!("because it has {other:?}"),
        None if name.is_empty() => "because it is empty".to_owned(),
        None if name.len() > NAME_BYTES_MAX => format!("because it has {} characters", name.len()),
        None => "because it begins with '-'".to_owned(),
    }
}

/// Suggests a valid name by lowercasing, replacing other characters with '-', and truncating.
/// Returns an empty string if no valid name remains.
fn nearest(name: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let near: String = name.chars().map(plain).collect();
    let near = near.trim_matches('-');
    let near = near[..near.len().min(NAME_BYTES_MAX)].trim_end_matches('-');
    match near.parse::<VolumeName>() {
        Ok(near) => format!("; try {near}"),
        Err(_) => String::new(),
    }
}

impl VolumeName {
    /// Parses the name of a volume or of a snapshot's view.
    #[must_use]
    pub fn parse_with_snapshot(text: &str) -> Option<Self> {
        match text.split_once('@') {
            Some((volume, snapshot)) => {
                Some(volume.parse::<Self>().ok()?.at(&snapshot.parse().ok()?))
            }
            None => text.parse().ok(),
        }
    }

    /// `VOLUME@SNAPSHOT`, which names a snapshot of this volume and its view.
    #[must_use]
    pub fn at(&self, snapshot: &SnapshotName) -> Self {
        Self(format!("{self}@{snapshot}"))
    }

    /// Whether this is the name of a snapshot's view.
    #[must_use]
    pub fn is_snapshot_view(&self) -> bool {
        self.0.contains('@')
    }
}

/// The name of a snapshot, a group or a schedule. It follows the rules for volumes, but is never a
/// number, because `VOLUME@NUMBER` names an attachment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SnapshotName(String);
as_text!(SnapshotName);

/// A name that no snapshot, group or schedule can have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid name: use 1 to 63 of a-z, 0-9 and '-', beginning with a letter or digit, \
     and not only digits"
)]
pub struct BadSnapshotName(String);

impl FromStr for SnapshotName {
    type Err = BadSnapshotName;

    fn from_str(text: &str) -> Result<Self, BadSnapshotName> {
        match text.parse::<VolumeName>().is_ok() && !text.bytes().all(|c| c.is_ascii_digit()) {
            true => Ok(Self(text.to_owned())),
            false => Err(BadSnapshotName(text.chars().take(NAME_BYTES_MAX + 1).collect())),
        }
    }
}

impl TryFrom<String> for SnapshotName {
    type Error = BadSnapshotName;

    fn try_from(text: String) -> Result<Self, BadSnapshotName> {
        text.parse()
    }
}

impl advice::Argument<advice::Volume> for VolumeName {
    fn quoted(&self) -> String {
        self.0.clone()
    }
}

impl advice::Argument<advice::Export> for VolumeName {
    fn quoted(&self) -> String {
        self.0.clone()
    }
}

impl FromStr for VolumeName {
    type Err = BadName;

    fn from_str(s: &str) -> Result<Self, BadName> {
        let plain = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit();
        let good = s.len() <= NAME_BYTES_MAX
            && s.bytes().next().is_some_and(plain)
            && s.bytes().all(|c| plain(c) || c == b'-');
        if good { Ok(Self(s.to_owned())) } else { Err(BadName(s.to_owned())) }
    }
}

impl TryFrom<String> for VolumeName {
    type Error = BadName;

    fn try_from(s: String) -> Result<Self, BadName> {
        Self::parse_with_snapshot(&s).ok_or(BadName(s))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dns_labels_pass() {
        let long = "a".repeat(63);
        for good in ["a", "0", "demo", "pg-data-0", long.as_str()] {
            assert!(good.parse::<VolumeName>().is_ok(), "{good}");
        }
        let too_long = "a".repeat(64);
        for bad in ["", "-a", "Demo", "a_b", "a b", "ä", too_long.as_str()] {
            assert!(bad.parse::<VolumeName>().is_err(), "{bad}");
        }
    }
    #[test]
    fn a_refusal_states_the_rule_and_suggests_a_valid_name() {
        let too_long = format!("{}-{}", "a".repeat(62), "b".repeat(9));
        let cut = format!("; try {}", "a".repeat(62));
        for (bad, rule, near) in [
            ("DB_Main.0", "has 'D'", "; try db-main-0"),
            ("pg_data", "has '_'", "; try pg-data"),
            ("-a", "begins with '-'", "; try a"),
            (too_long.as_str(), "has 72 characters", cut.as_str()),
            ("", "is empty", "letter or digit"),
            ("ä", "has 'ä'", "letter or digit"),
        ] {
            let refused = bad.parse::<VolumeName>().unwrap_err().to_string();
            assert!(refused.contains(rule) && refused.ends_with(near), "{refused}");
        }
    }
}
