//! Starts, ends and describes continuous protection, and promotes standbys.

use super::{Opened, failed, open, propose, rejected, stored, transfers};
use crate::{
    api::{errors, snapshots::latest, volumes},
    clock::{format_time, now_ms},
    context::NodeContext,
    peer::{BackupQuery, TransferRole},
};
use holdfast_api::types::{
    ErrorBody, ErrorCode, PromoteStandby, Promotion, ProtectVolume, ProtectionStatus, Reason,
    TimeSpan,
};
use holdfast_meta::{BackupChange, BackupRejection, InflowStage, Volume};
use holdfast_types::VolumeId;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The wait for the target when a status is read. The client waits ten seconds in all.
const READ_MAX: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A promotion that has been failing for this many polls is reported. It goes on in the background.
const FAILED_POLLS_MAX: u32 = 100;

pub(super) async fn protect(
    member: &NodeContext,
    name: &str,
    wanted: Option<ProtectVolume>,
) -> Result<(), ErrorBody> {
    let volume = volumes::current(member, name).await?;
    let mut protection = None;
    if let Some(ProtectVolume { target, keep_s }) = wanted {
        let opened = open(member, &target).await?;
        let root = opened
            .target
            .repository(volume.repository(&opened.name))
            .root()
            .await
            .map_err(failed)?;
        if !volume.is_standby() {
            root.check_owner(member.backups.owner(volume.id)).map_err(failed)?;
        }
        protection = Some((opened.name, keep_s));
    }
    let event = match (&protection, &volume.protection) {
        (Some((target, _)), None) => {
            Some(format!("its writes are shipped to {target} from now on"))
        }
        (None, Some(_)) => Some("its protection is turned off".to_owned()),
        _ => None,
    };
    propose(member, BackupChange::Protect { volume: volume.id, protection }).await?;
    event.into_iter().for_each(|event| member.events.record(format!("volume {name}: {event}")));
    Ok(())
}

pub(super) async fn status(
    member: &NodeContext,
    name: &str,
) -> Result<ProtectionStatus, ErrorBody> {
    latest(member).await;
    let volume = errors::volume(member, name)?;
    let Some(protection) = &volume.protection else {
        let (message, remedy) =
            (format!("volume {name} is not protected"), "see `holdfast volume protect`");
        return Err(ErrorBody::new(ErrorCode::NotFound, message, remedy).because(Reason::NoBackup));
    };
    let read = async {
        let target = member.backups.targets.open(&protection.target).await?;
        target.repository(volume.repository(&protection.target)).timeline().await
    };
    let report = transfers::report(
        member,
        &volume,
        TransferRole::Shipper,
        BackupQuery::Transfers(Some(volume.id)),
    );
    let (report, timeline) = tokio::join!(report, timeout(READ_MAX, read));
    let timeline = timeline.map_err(|_| format!("target {} does not answer", protection.target));
    let timeline = timeline.and_then(|read| read.map_err(|error| error.to_string()));
    let restorable = timeline.as_ref().map(stored::spans).unwrap_or_default();
    let owner = member.backups.owner(volume.id);
    let is_taken = timeline.as_ref().is_ok_and(|it| it.root.check_owner(owner).is_err());
    // The error of a base that is being retried is recorded with the volume.
    let base_error = volume.backup_results.get(&protection.target).and_then(|it| it.error.clone());
    let base_error = base_error.filter(|_| protection.needs_base);
    let error = report.as_ref().and_then(|it| it.error.clone()).or(base_error);
    let state = match &report {
        _ if is_taken || report.as_ref().is_some_and(|it| it.superseded) => "superseded",
        _ if error.is_some() => "behind",
        _ if protection.needs_base => "starting",
        Some(report)
            if report.needs_base
                || timeline.as_ref().is_ok_and(|it| !it.is_last_run_restorable()) =>
        {
            "starting"
        }
        Some(report) if report.lag_ms > Some(ProtectionStatus::CURRENT_LAG_MS) => "behind",
        Some(_) => "current",
        None if member.catalogue().engine_node(&volume).is_none() => "idle",
        None => "unknown",
    };
    let gap = |pair: &[TimeSpan]| TimeSpan {
        from_ms: pair[0].until_ms + 1,
        until_ms: pair[1].from_ms.saturating_sub(1),
    };
    Ok(ProtectionStatus {
        target: protection.target.to_string(),
        keep_s: protection.keep_s,
        state: state.to_owned(),
        lag_ms: report.and_then(|it| it.lag_ms),
        error: error.or(timeline.err()),
        gaps: restorable.windows(2).map(gap).filter(|gap| gap.from_ms <= gap.until_ms).collect(),
        restorable,
    })
}

pub(super) async fn promote(
    member: &NodeContext,
    name: &str,
    promote: PromoteStandby,
) -> Result<Promotion, ErrorBody> {
    let volume = volumes::current(member, name).await?;
    let Some(inflow) = volume.inflow.clone().filter(|_| volume.is_standby()) else {
        return Err(rejected(member, BackupRejection::NoStandby(volume.name)));
    };
    let opened = open(member, inflow.target.as_str()).await?;
    let outlook = assess(&opened, inflow.repository, false).await?;
    if promote.dry_run {
        return Ok(outlook);
    }
    let is_requested = matches!(inflow.stage, InflowStage::Standby { promote: true, .. });
    if !(outlook.complete || promote.accept_data_loss || is_requested) {
        let remedy = "detach the volume in the old cluster first, or give --accept-data-loss";
        return Err(ErrorBody::new(ErrorCode::Conflict, outlook.summary, remedy)
            .because(Reason::WouldLoseData));
    }
    propose(member, BackupChange::Promote(volume.id)).await?;
    let mut failed_polls = 0;
    while let Some(volume) = member.volume(volume.id).filter(Volume::is_standby) {
        let report = transfers::report(
            member,
            &volume,
            TransferRole::Inflow,
            BackupQuery::Transfers(Some(volume.id)),
        );
        let cause = report.await.map_or(Some("the volume has no engine".to_owned()), |it| it.error);
        failed_polls = if cause.is_some() { failed_polls + 1 } else { 0 };
        if let Some(cause) = cause.filter(|_| failed_polls >= FAILED_POLLS_MAX) {
            let message = format!("the promotion of volume {name} is not complete yet: {cause}");
            return Err(ErrorBody::new(
                ErrorCode::Timeout,
                message,
                "it continues in the background",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
    // The old cluster may have shipped more until it was fenced.
    assess(&opened, inflow.repository, true).await
}

async fn assess(
    opened: &Opened<'_>,
    repository: VolumeId,
    promoted: bool,
) -> Result<Promotion, ErrorBody> {
    let timeline = opened.read(repository).await.map_err(failed)?.timeline;
    let (until_ms, complete) = match timeline.root.taken_over.filter(|_| promoted) {
        Some(taken) => taken,
        None => timeline.latest().await.map(|it| (it.time_ms, it.stopped)).map_err(failed)?,
    };
    let (time, age_s) = (format_time(until_ms), now_ms().saturating_sub(until_ms) / 1000);
    let summary = match (complete, promoted) {
        (true, _) => format!(
            "the old cluster detached the volume at {time} and shipped all its writes; nothing is lost unless it has been attached there since"
        ),
        (false, false) => format!(
            "the target has the volume as of {time}, {age_s} s ago; any write that the old cluster acknowledged later would be lost"
        ),
        (false, true) => format!(
            "the volume has every write up to {time}; any write that the old cluster acknowledged later is not in it"
        ),
    };
    Ok(Promotion { promoted, until_ms, complete, summary })
}
