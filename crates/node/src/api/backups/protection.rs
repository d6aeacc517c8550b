//! Starts, ends and describes continuous protection.

use super::{failed, open, stored, transfers};
use crate::{
    api::{errors, preconditions, snapshots::latest},
    context::NodeContext,
    controllers::backups::{detached, settings::note_protection},
    peer::{BackupQuery, TransferRole},
};
use holdfast_api::types::{
    ErrorBody, ErrorCode, Expect, ProtectVolume, ProtectionState, ProtectionStatus, Reason,
    TimeSpan,
};
use holdfast_meta::{BackupChange, Command, TargetName};
use std::time::Duration;
use tokio::time::timeout;

/// The wait for the target when a status is read. The client waits ten seconds in all.
const READ_MAX: Duration = Duration::from_secs(6);

pub(super) async fn protect(
    context: &NodeContext,
    name: &str,
    expect: &Expect,
    wanted: Option<ProtectVolume>,
) -> Result<(), ErrorBody> {
    let volume = preconditions::volume(&context.cluster, name, expect).await?;
    let mut protection = None;
    if let Some(ProtectVolume { target, keep_s }) = wanted {
        let opened = open(context, &target).await?;
        let root = opened
            .target
            .repository(volume.repository(&opened.name))
            .root()
            .await
            .map_err(failed)?;
        if !volume.is_standby() {
            root.check_owner(context.backups.owner(volume.id)).map_err(failed)?;
        }
        protection = Some((opened.name, keep_s));
    }
    let event = match (&protection, &volume.backups.protection) {
        (Some((target, _)), None) => {
            Some(format!("its writes are shipped to {target} from now on"))
        }
        (None, Some(_)) => Some("its protection is turned off".to_owned()),
        _ => None,
    };
    let is_abandoned = |old: &&TargetName| protection.as_ref().is_none_or(|(new, _)| new != *old);
    let old_target = volume.backups.protection.as_ref().map(|it| &it.target).filter(is_abandoned);
    let is_new = old_target.is_some() || volume.backups.protection.is_none();
    let begun = protection.clone().filter(|_| is_new && volume.inflow().is_none());
    let command = Command::Backup(BackupChange::Protect { volume: volume.id, protection });
    preconditions::propose(&context.cluster, &volume, expect, command).await?;
    if let Some(target) = old_target {
        // If this fails, the leader stores the settings when the target is back.
        let _ =
            timeout(READ_MAX / 2, note_protection(&context.backups, &volume, target, None)).await;
    }
    if let Some((target, keep_s)) = begun {
        let note = note_protection(&context.backups, &volume, &target, Some(keep_s));
        let _ = timeout(READ_MAX / 2, note).await;
    }
    event
        .into_iter()
        .for_each(|event| context.cluster.events.record(format!("volume {name}: {event}")));
    Ok(())
}

pub(super) async fn status(
    context: &NodeContext,
    name: &str,
) -> Result<ProtectionStatus, ErrorBody> {
    latest(context).await;
    let volume = errors::volume(&context.cluster, name)?;
    let Some(protection) = &volume.backups.protection else {
        let (message, remedy) =
            (format!("volume {name} is not protected"), "see `holdfast volume protect`");
        return Err(ErrorBody::new(ErrorCode::NotFound, message, remedy).because(Reason::NoBackup));
    };
    let (mut has_changed, mut other_lines) =
        (false, volume.other_lines(&protection.target).to_vec());
    let read = async {
        let compared = context.backups.compare_lines(volume.id, &protection.target).await?;
        (has_changed, other_lines) = (compared.has_changed, compared.other_lines);
        let target = context.backups.targets.open(&protection.target).await?;
        target.repository(volume.repository(&protection.target)).line().await
    };
    let report = transfers::report(
        &context.cluster,
        &volume,
        TransferRole::Shipper,
        BackupQuery::Transfers(Some(volume.id)),
    );
    let (report, timeline) = tokio::join!(report, timeout(READ_MAX, read));
    let timeline = timeline.map_err(|_| format!("target {} does not answer", protection.target));
    let timeline = timeline.and_then(|read| read.map_err(|error| error.to_string()));
    let restorable = timeline.as_ref().map(stored::spans).unwrap_or_default();
    let owner = context.backups.owner(volume.id);
    let has_other_owner = timeline.as_ref().is_ok_and(|it| it.root.check_owner(owner).is_err());
    // The error of a base that is being retried is recorded with the volume.
    let base_error =
        context.cluster.catalogue().backup_failure(&volume, &protection.target).map(str::to_owned);
    let base_error = base_error.filter(|_| protection.needs_base);
    let error = report.as_ref().and_then(|it| it.error.clone()).or(base_error);
    let state = match &report {
        _ if has_other_owner || report.as_ref().is_some_and(|it| it.superseded) => {
            ProtectionState::Superseded
        }
        _ if error.is_some() => ProtectionState::Behind,
        _ if protection.needs_base => ProtectionState::Starting,
        Some(report)
            if report.needs_base
                || timeline.as_ref().is_ok_and(|it| !it.is_last_run_restorable()) =>
        {
            ProtectionState::Starting
        }
        Some(report) if report.lag_ms > Some(ProtectionStatus::CURRENT_LAG_MS) => {
            ProtectionState::Behind
        }
        // The comparison has just interrupted the log.
        Some(_) if has_changed => ProtectionState::Starting,
        Some(_) if !other_lines.is_empty() => ProtectionState::Diverged,
        Some(_) => ProtectionState::Current,
        None if context.cluster.catalogue().engine_node(&volume).is_some() => {
            ProtectionState::Unknown
        }
        // A planned switch waits for `idle`, so only a target that answers can justify it.
        None if !timeline.as_ref().is_ok_and(|it| detached::is_shipped(&volume, it)) => {
            ProtectionState::Behind
        }
        None => ProtectionState::Idle,
    };
    let gap = |pair: &[TimeSpan]| TimeSpan {
        from_ms: pair[0].until_ms + 1,
        until_ms: pair[1].from_ms.saturating_sub(1),
    };
    let diverged = other_lines
        .first()
        .map(|line| format!("another copy of this cluster has stored other states as {line}"));
    Ok(ProtectionStatus {
        target: protection.target.to_string(),
        keep_s: protection.keep_s,
        state,
        lag_ms: report.and_then(|it| it.lag_ms),
        error: error
            .or(timeline.map_or_else(Some, |it| it.problems().first().map(ToString::to_string)))
            .or(diverged),
        gaps: restorable.windows(2).map(gap).filter(|gap| gap.from_ms <= gap.until_ms).collect(),
        restorable,
    })
}
