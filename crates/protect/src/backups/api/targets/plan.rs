//! Validates a new backup target. This module performs no I/O.

use crate::backups::{api::invalid, targets::seal_credentials};
use holdfast_api::types::{AddBackupTarget, ErrorBody};
use holdfast_backup::{Credentials, Key};
use holdfast_meta::{
    BackupRejection, BackupTarget, Catalogue, FeatureLevel, TargetKey, TargetName,
};

const GRACE_S_DEFAULT: u64 = 86_400;
/// The lowest accepted rate limit. Below it, one pack would take about ten minutes or more.
const RATE_BYTES_MIN: u64 = 64 << 10;

#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the rate must be at least {} KiB per second", RATE_BYTES_MIN >> 10)]
    RateTooLow,
    #[error("a directory takes no credentials")]
    NeedlessCredentials,
    #[error("give either an access key's id and secret, --credentials-file or --node-credentials")]
    AmbiguousCredentials,
}

impl From<Refusal> for ErrorBody {
    fn from(refusal: Refusal) -> Self {
        invalid(refusal.to_string())
    }
}

/// The record of a target, whose key is not wrapped yet, and the level that it needs.
pub(super) fn target(
    add: AddBackupTarget,
    bytes: &[u8; 32],
) -> Result<(BackupTarget, FeatureLevel), Refusal> {
    if add.rate_bytes.is_some_and(|rate| rate < RATE_BYTES_MIN) {
        return Err(Refusal::RateTooLow);
    }
    let is_new =
        add.proxy.is_some() || matches!(add.url.split_once("://"), Some(("gs" | "azure", _)));
    let key = Key::new(bytes);
    let url = add.url.strip_suffix('/').filter(|it| !it.ends_with('/')).unwrap_or(&add.url);
    let target = BackupTarget {
        credentials: seal_credentials(&key, &credentials(&add)?, add.proxy.as_deref()),
        url: url.to_owned(),
        endpoint: add.endpoint,
        region: add.region,
        ca_certificates: add.ca_certificates,
        key: TargetKey::Plain(*bytes),
        key_id: key.id(),
        rate_bytes: add.rate_bytes,
        grace_s: add.grace_s.unwrap_or(GRACE_S_DEFAULT),
        read_only: add.read_only,
    };
    Ok((target, if is_new { FeatureLevel::V6 } else { FeatureLevel::V5 }))
}

/// A name can be added again, but only for the same URL.
pub(super) fn check_name(
    catalogue: &Catalogue,
    name: &TargetName,
    new: &BackupTarget,
) -> Result<(), BackupRejection> {
    let is_taken = catalogue.backup_target(name).is_ok_and(|old| old.url != new.url);
    if is_taken { Err(BackupRejection::TargetExists(name.clone())) } else { Ok(()) }
}

fn credentials(add: &AddBackupTarget) -> Result<Credentials, Refusal> {
    let (id, secret, token) =
        (add.access_key_id.clone(), add.secret_access_key.clone(), add.session_token.clone());
    match (id, secret, token, add.credentials.clone(), add.node_credentials) {
        (None, None, None, None, false) => Ok(Credentials::None),
        _ if add.url.starts_with("file://") => Err(Refusal::NeedlessCredentials),
        (None, None, None, None, true) => Ok(Credentials::Environment),
        (None, None, None, Some(secret), false) => Ok(Credentials::Secret(secret)),
        (Some(id), Some(secret), token, None, false) => {
            Ok(Credentials::AccessKey { id, secret, token })
        }
        _ => Err(Refusal::AmbiguousCredentials),
    }
}
