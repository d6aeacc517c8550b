//! Errors. Each one names its object, where there is one, and the remedy.

use holdfast_types::advice;

/// The result of an operation on a target.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation on a target failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A required object is missing.
    #[error(
        "the object {0} is missing; put it back from a copy or an earlier version of the bucket, \
         or use another backup or time; `holdfast backup verify` shows what is affected"
    )]
    Missing(String),
    /// An object is truncated, altered or malformed.
    #[error(
        "the object {object} is damaged: {detail}; put it back from a copy or an earlier version \
         of the bucket, or use another backup or time; `holdfast backup verify` shows what is affected"
    )]
    Damaged {
        /// The object's URL.
        object: String,
        /// A description of the fault.
        detail: String,
    },
    /// The store cannot read an object, although it reads others. The object may become readable
    /// again, so this is no evidence of a loss.
    #[error(
        "the store cannot read the object {0}: {1}; repair it in the store, or restore it from its \
         archive tier; if the store cannot recover it, delete it there so that it counts as lost"
    )]
    Unreadable(String, String),
    /// A root cannot be read, and an earlier one is used in its place.
    #[error(
        "the object {object} is {fault}, so the backups that it added are not listed and no space \
         is reclaimed; put it back from a copy or an earlier version of the bucket, or give it up \
         with `{give_up_backups}`",
        give_up_backups = advice::give_up_backups(.volume)
    )]
    LostRoot {
        /// The object's URL.
        object: String,
        /// `missing` or `damaged`.
        fault: &'static str,
        /// The id of the repository.
        volume: holdfast_types::VolumeId,
    },
    /// An object was written under another key.
    #[error(
        "the key is wrong: the object {object} was written with key {needed}, and this is key \
         {given}; give the key file that the target was first added with"
    )]
    WrongKey {
        /// The object's URL.
        object: String,
        /// The id of the object's key.
        needed: String,
        /// The id of the target's key.
        given: String,
    },
    /// An object has a format version that this release does not know.
    #[error("the object {0} was written by a later release of Holdfast; upgrade to read it")]
    Newer(String),
    /// The store refused the credentials.
    #[error(
        "access to {0} was denied: {1}; check the permissions, or replace expired credentials by \
         running `holdfast backup target add` again"
    )]
    Denied(String, String),
    /// The store has no free space.
    #[error(
        "cannot write {0}, because the store is full: {1}; add space or quota, or delete backups \
         and run `holdfast backup collect --grace 0s`"
    )]
    Full(String, String),
    /// A request failed, and may succeed when it is repeated. The second text ends with the remedy.
    #[error("cannot access {0}: {1}")]
    Unreachable(String, String),
    /// The target cannot be used as it is configured.
    #[error("{0}")]
    Unusable(String),
    /// Another volume writes to the repository.
    #[error(
        "a standby in cluster {0} was promoted and has taken over this volume's backups; to fail \
         back, run `holdfast standby create` with --overwrite; to keep using this volume, run \
         `holdfast backup create` with --fork"
    )]
    NotOwner(String),
    /// A later attempt, a deletion or the collector has closed this writer.
    #[error("another attempt has taken over the upload, or it was cancelled")]
    Superseded,
    /// A different backup has this name.
    #[error("a backup named {0} exists; choose another name")]
    NameTaken(String),
    /// The repository lacks the requested backup or time.
    #[error("{0}")]
    NotRestorable(String),
    /// The local volume's disks have no free space.
    #[error("the disks that hold the volume are full; add disks, or delete snapshots or volumes")]
    NoSpace,
    /// The local volume cannot be read or written.
    #[error("{0}")]
    Volume(String),
}

impl Error {
    /// Describes a failed request whose cause suggests no particular remedy.
    pub(crate) fn unreachable(object: String, cause: String) -> Self {
        let remedy = "check that the store is running and reachable from every node";
        Self::Unreachable(object, format!("{cause}; {remedy}"))
    }

    /// Whether the fault lies in the stored object and not in the request, so that a retry cannot
    /// help.
    #[must_use]
    pub fn is_data_loss(&self) -> bool {
        matches!(
            self,
            Self::Missing(_) | Self::Damaged { .. } | Self::LostRoot { .. } | Self::WrongKey { .. }
        )
    }
}

/// Why bytes cannot be decoded. [`crate::Target::invalid`] adds the object's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Invalid {
    Damaged(&'static str),
    OtherKey([u8; 8]),
    Newer,
}

impl Invalid {
    pub(crate) const TRUNCATED: Self = Self::Damaged("it is truncated");
    pub(crate) const MALFORMED: Self = Self::Damaged("its contents are malformed");
}

impl From<bytes::TryGetError> for Invalid {
    fn from(_: bytes::TryGetError) -> Self {
        Self::MALFORMED
    }
}
