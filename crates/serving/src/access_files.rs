//! Reads the files that list the iSCSI initiators and the NVMe hosts that a node admits.

use holdfast_frontend::{
    iscsi::{BadCredentials, Credentials},
    nvme::{BadHosts, Hosts},
};
use holdfast_io::text;
use std::path::{Path, PathBuf};

/// Why an access file is unusable. The message contains no secret.
#[derive(Debug, thiserror::Error)]
pub enum AccessFileError<E> {
    #[error("cannot read {0}: {1}")]
    Unreadable(PathBuf, std::io::Error),
    #[error("{0}: {1}")]
    Invalid(PathBuf, E),
}

/// Reads the initiators' CHAP names and secrets from `file`.
///
/// # Errors
/// The file cannot be read or parsed.
pub fn credentials(file: &Path) -> Result<Credentials, AccessFileError<BadCredentials>> {
    read(file, Credentials::parse)
}

pub fn hosts(file: &Path) -> Result<Hosts, AccessFileError<BadHosts>> {
    read(file, Hosts::parse)
}

fn read<T, E>(file: &Path, parse: fn(&str) -> Result<T, E>) -> Result<T, AccessFileError<E>> {
    let text = text::read_promptly(file);
    let text = text.map_err(|error| AccessFileError::Unreadable(file.into(), error))?;
    parse(&text).map_err(|error| AccessFileError::Invalid(file.into(), error))
}
