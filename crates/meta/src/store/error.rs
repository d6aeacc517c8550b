//! The errors of the metadata store.

use crate::MetaError;
use std::path::{Path, PathBuf};
use std::{fmt::Display, io};

/// A failed store operation.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}: {cause}", path.display())]
pub(crate) struct StoreError {
    path: PathBuf,
    cause: String,
}

impl StoreError {
    pub(super) fn new(path: &Path, cause: impl Display) -> Self {
        Self { path: path.to_owned(), cause: cause.to_string() }
    }
}

impl From<StoreError> for MetaError {
    fn from(error: StoreError) -> Self {
        Self::Store { path: error.path, cause: error.cause }
    }
}

impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> Self {
        Self::other(error)
    }
}

/// Why the database file cannot be opened, used or replaced.
#[derive(Debug, thiserror::Error)]
pub(super) enum DatabaseError {
    #[error("the file is empty and is not a metadata store")]
    Empty,
    #[error("the file was truncated")]
    Truncated,
    #[error("another process has it open")]
    Locked,
    #[error("it is not open")]
    NotOpen,
    #[error("closed")]
    Closed,
    #[error("rejected because of an earlier failure: {0}")]
    EarlierFailure(String),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Backend(#[from] redb::BackendError),
    #[error(transparent)]
    Open(redb::DatabaseError),
    #[error(transparent)]
    Redb(#[from] redb::Error),
}

impl DatabaseError {
    /// Whether the file was read and its contents are wrong. A failure to read it shows no damage.
    pub(super) fn is_damage(&self) -> bool {
        use redb::{DatabaseError::Storage, StorageError};
        match self {
            Self::Empty | Self::Open(Storage(StorageError::Corrupted(_))) => true,
            Self::Open(Storage(StorageError::Io(error))) => {
                matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
            }
            _ => false,
        }
    }
}
