//! Adds and lists backup targets, and rewraps their keys.

mod plan;

use super::{conflict, failed, invalid, propose, rejected};
use crate::backups::Backups;
use holdfast_api::types::{AddBackupTarget, BackupTargetStatus, ErrorBody, Rewrapped};
use holdfast_cluster::{
    Cluster, REPORT_MAX,
    api::errors,
    name_of,
    peer::{BackupQuery, PeerQuery, QueryError},
    security::{volume_keys, wrapping_keys::KEY_OWNER},
};
use holdfast_keys::KeyError;
use holdfast_meta::{BackupChange, BackupTarget, Catalogue, TargetKey, TargetName};
use holdfast_types::NodeId;
use std::time::Duration;

/// The wait for another node to read the target.
const PROBE_MAX: Duration = Duration::from_secs(20);

pub fn list(catalogue: &Catalogue) -> Vec<BackupTargetStatus> {
    catalogue.backup_targets().map(|(name, target)| describe(name, target)).collect()
}

fn describe(name: &TargetName, target: &BackupTarget) -> BackupTargetStatus {
    let wrapped_by = match &target.key {
        TargetKey::Plain(_) => None,
        TargetKey::Wrapped(wrapped) => Some(holdfast_keys::wrapped_by(wrapped)),
    };
    BackupTargetStatus {
        name: name.to_string(),
        url: target.url.clone(),
        endpoint: target.endpoint.clone(),
        region: target.region.clone(),
        key_id: target.key_id.clone(),
        wrapped_by,
        rate_bytes: target.rate_bytes,
        grace_s: target.grace_s,
        read_only: target.read_only,
    }
}

pub async fn add(backups: &Backups, add: AddBackupTarget) -> Result<BackupTargetStatus, ErrorBody> {
    let (cluster, name) = (&backups.cluster, errors::parse::<TargetName>(&add.name)?);
    let bytes = holdfast_keys::single_key(&add.key);
    let bytes = bytes.map_err(|cause| invalid(format!("the key file is invalid: {cause}")))?;
    let (mut target, level) = plan::target(add, &bytes)?;
    errors::catch_up(cluster).await?;
    errors::require_level(cluster, level).await?;
    match volume_keys::wrap(&backups.targets.security, KEY_OWNER, &bytes).await {
        Err(KeyError::NoSource) => {}
        wrapped => target.key = TargetKey::Wrapped(wrapped.map_err(cannot_wrap)?),
    }
    // Check for a name conflict and for the keys first, so that a rejected request does not initialise the store.
    plan::check_name(&cluster.catalogue(), &name, &target).map_err(|no| rejected(cluster, no))?;
    if let TargetKey::Wrapped(wrapped) = &target.key {
        let query = PeerQuery::CanUnwrapKey { volume: KEY_OWNER, wrapped: wrapped.clone() };
        require_of_all(cluster, query, REPORT_MAX, "").await?;
    }
    prepare_store(backups, &target).await?;
    let is_added = cluster.catalogue().backup_target(&name).is_err();
    let probe = PeerQuery::Backup(BackupQuery::Probe(Box::new(target.clone())));
    let remedy =
        "fix that, and repeat the command with the same key file, to which the store now belongs";
    require_of_all(cluster, probe, PROBE_MAX, remedy).await?;
    propose(backups, BackupChange::PutTarget(name.clone(), Box::new(target.clone()))).await?;
    if is_added {
        backups.discover_listings(&name).await;
    }
    cluster.events.record(format!("backup target {name}: set to {}", target.url));
    Ok(describe(&name, &target))
}

/// Initialises the store of a target, or only checks it if the target is read-only.
async fn prepare_store(backups: &Backups, target: &BackupTarget) -> Result<(), ErrorBody> {
    let opened = backups.targets.open_record(target).await.map_err(|it| invalid(it.to_string()))?;
    if target.read_only {
        return opened.check().await.map_err(failed);
    }
    // Use the reserved space, so that a full store still accepts new credentials. Without them, nothing
    // could be deleted from it.
    opened.with_half_reserve().initialize().await.map_err(failed)?;
    opened.refill_reserve().await;
    Ok(())
}

fn cannot_wrap(cause: impl std::fmt::Display) -> ErrorBody {
    conflict(format!("cannot wrap the target's key: {cause}"), "")
}

/// Fails if a reachable node refuses a query about a target, because a transfer may run on any node.
async fn require_of_all(
    cluster: &Cluster,
    query: PeerQuery,
    within: Duration,
    remedy: &str,
) -> Result<(), ErrorBody> {
    for (node, answer) in cluster.query_active(query, within).await {
        if let Err(QueryError::Failed(cause)) = answer {
            let message = format!("node {} cannot use the target: {cause}", name_of(cluster, node));
            return Err(conflict(message, remedy));
        }
    }
    Ok(())
}

/// Wraps the wrapped keys of all targets with this node's first wrapping key.
pub async fn rewrap(backups: &Backups, nodes: &[NodeId]) -> Vec<Rewrapped> {
    let (catalogue, mut all) = (backups.cluster.catalogue(), Vec::new());
    for (name, target) in catalogue.backup_targets() {
        let TargetKey::Wrapped(old) = &target.key else { continue };
        let rewrapped = async {
            let new =
                volume_keys::wrap_again(&backups.targets.security, KEY_OWNER, old, nodes).await;
            let new = new.map_err(cannot_wrap)?;
            // Asking the nodes takes time, in which the target may have been changed or removed.
            let now = backups.cluster.catalogue();
            let Some(target) = now.backup_target(name).ok().filter(|it| it.key == target.key)
            else {
                return Ok(new);
            };
            let target = BackupTarget { key: TargetKey::Wrapped(new.clone()), ..target.clone() };
            let change = BackupChange::PutTarget(name.clone(), Box::new(target));
            propose(backups, change).await.map(|()| new)
        };
        let new = rewrapped.await;
        all.push(Rewrapped {
            volume: format!("backup target {name}"),
            wrapped_by: holdfast_keys::wrapped_by(new.as_deref().unwrap_or(old)),
            failure: new.err().map(|error| error.to_string()),
        });
    }
    all
}
