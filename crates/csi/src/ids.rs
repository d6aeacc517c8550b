//! The names and ids of volumes and snapshots, in CSI and in Holdfast.

use holdfast_api::types::{BackupStatus, VolumeStatus};
use sha2::{Digest as _, Sha256};
use std::fmt::Write as _;

/// Longest name of a volume.
const NAME_MAX: usize = 63;
/// The most characters that are kept of an invalid name, before the hash suffix.
const KEPT_MAX: usize = 46;
/// The length of the hash that keeps such names distinct.
const HASH_BYTES: usize = 8;

/// A CSI volume id, `NAME.ID`. The id keeps a delayed call from reaching a later volume of the same
/// name. A statically provisioned volume may omit it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeHandle {
    pub(crate) name: String,
    pub(crate) id: Option<String>,
}

impl VolumeHandle {
    /// Parses a handle, or returns `None` if it has no valid volume name.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (name, id) = match text.split_once('.') {
            Some((name, id)) => (name, Some(id.to_owned())),
            None => (text, None),
        };
        is_name(name).then(|| Self { name: name.to_owned(), id })
    }

    pub(crate) fn of(volume: &VolumeStatus) -> String {
        Self::format(&volume.name, &volume.id)
    }

    pub(crate) fn format(name: &str, id: &str) -> String {
        format!("{name}.{id}")
    }

    /// Whether `text` is a handle of the volume with this name and id.
    pub(crate) fn names(text: &str, name: &str, id: &str) -> bool {
        Self::parse(text).is_some_and(|handle| handle.name == name && handle.is(id))
    }

    pub(crate) fn is(&self, volume_id: &str) -> bool {
        self.id.as_ref().is_none_or(|id| id == volume_id)
    }
}

/// A backup as a CSI snapshot: `TARGET/ID@NAME`, with the id of the stored volume. It is valid in
/// every cluster that knows the target by that name, and equals a restored volume's `restored_from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BackupHandle<'a> {
    pub(crate) target: &'a str,
    pub(crate) volume_id: &'a str,
    pub(crate) name: &'a str,
}

impl<'a> BackupHandle<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let (target, rest) = text.split_once('/')?;
        let (volume_id, name) = rest.split_once('@')?;
        let is_valid = [target, volume_id, name].into_iter().all(is_name);
        is_valid.then_some(Self { target, volume_id, name })
    }

    pub(crate) fn of(backup: &BackupStatus) -> String {
        format!("{}/{}@{}", backup.target, backup.volume_id, backup.name)
    }

    /// The backup as the node's API names it within its target.
    pub(crate) fn path(self) -> String {
        format!("{}@{}", self.volume_id, self.name)
    }
}

/// Whether `text` is a valid volume name: `[a-z0-9][a-z0-9-]{0,62}`.
pub(crate) fn is_name(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    text.len() <= NAME_MAX
        && text.bytes().next().is_some_and(plain)
        && text.bytes().all(|byte| plain(byte) || byte == b'-')
}

/// Maps an orchestrator's arbitrary name to a volume name. A valid name is unchanged. Any other
/// becomes a sanitised prefix and a hash of the whole name.
pub(crate) fn volume_name(asked: &str) -> String {
    if is_name(asked) { asked.to_owned() } else { hashed_name(asked) }
}

/// Like `volume_name`, for a snapshot or a group, whose name cannot consist of digits only.
pub(crate) fn snapshot_name(asked: &str) -> String {
    let is_number = asked.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { hashed_name(asked) } else { volume_name(asked) }
}

/// Whether `text` has the form of an id, a group's name or `VOLUME@NAME`.
pub(crate) fn is_snapshot_handle(text: &str) -> bool {
    text.splitn(2, '@').all(is_name)
}

fn hashed_name(asked: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let kept: String = asked.chars().take(KEPT_MAX).map(plain).collect();
    let mut name = match kept.trim_matches('-') {
        "" => "volume".to_owned(),
        kept => kept.to_owned(),
    };
    name.push('-');
    for byte in &Sha256::digest(asked.as_bytes())[..HASH_BYTES] {
        let _ = write!(name, "{byte:02x}");
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_are_kept_and_mapped_names_do_not_collide() {
        assert_eq!(volume_name("pvc-1b2c"), "pvc-1b2c");
        let long = "x".repeat(128);
        let others = ["Db", "db ", "ä", "-", "a/b", "a.b", &long, &long[1..]];
        let mut names: Vec<String> = others.iter().map(|other| volume_name(other)).collect();
        assert!(names.iter().all(|name| is_name(name)), "{names:?}");
        assert_eq!(names[0], format!("db-{}", &names[0][3..]));
        names.sort();
        names.dedup();
        assert_eq!(names.len(), others.len());
    }

    #[test]
    fn a_snapshot_name_is_never_a_number() {
        assert_eq!(snapshot_name("snapshot-17"), "snapshot-17");
        assert!(snapshot_name("17").starts_with("17-"));
    }

    #[test]
    fn handles_distinguish_volumes_of_the_same_name() {
        let handle = VolumeHandle::parse("db.17").unwrap();
        assert_eq!((handle.name.as_str(), handle.is("17"), handle.is("18")), ("db", true, false));
        assert!(VolumeHandle::parse("db").unwrap().is("18"));
        for other in ["", ".17", "a b", "../x", &"x".repeat(64)] {
            assert_eq!(VolumeHandle::parse(other), None, "{other}");
        }
    }
}
