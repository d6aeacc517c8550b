//! The API's operations on backups, restores, protection and standbys (ADR 0054).

mod cost;
mod create;
mod lines;
mod promotion;
mod protection;
mod purge;
pub(super) mod restore;
mod source;
mod stored;
pub(super) mod targets;
pub(super) mod transfers;
mod verify;

pub use stored::stored_volume;

use super::{ApiService, errors, schedules};
use crate::{cluster::Cluster, context::NodeContext, controllers::backups::collector};
use holdfast_api::{
    BackupApi, ServiceFuture,
    types::{
        AddBackupTarget, BackupScheduleStatus, BackupStatus, BackupTargetStatus, BackupVerified,
        Changed, CollectGarbage, CreateBackup, ErrorBody, ErrorCode, Expect, GarbageCollected,
        PromoteStandby, Promotion, ProtectVolume, ProtectionStatus, PurgeStoredVolume, Reason,
        ResolveVolume, RestorePreview, RestoreVolume, SetBackupSchedule, StoredVerified,
        StoredVolume, Transfer, VerifyStored, VolumeFilter,
    },
};
use holdfast_backup::{Error, Target};
use holdfast_meta::{BackupChange, BackupRejection, Rejected, TargetName};

#[deny(clippy::missing_trait_methods)]
impl BackupApi for ApiService {
    fn add_backup_target(&self, add: AddBackupTarget) -> ServiceFuture<'_, BackupTargetStatus> {
        Box::pin(targets::add(&self.context, add))
    }

    fn backup_targets(&self) -> ServiceFuture<'_, Vec<BackupTargetStatus>> {
        Box::pin(async { Ok(targets::list(&*super::snapshots::latest(&self.context).await)) })
    }

    fn remove_backup_target(&self, target: String) -> ServiceFuture<'_, ()> {
        Box::pin(async move {
            propose(&self.context, BackupChange::RemoveTarget(errors::parse(&target)?)).await?;
            self.context.cluster.events.record(format!("backup target {target}: removed"));
            Ok(())
        })
    }

    fn stored_volumes(
        &self,
        target: String,
        filter: VolumeFilter,
    ) -> ServiceFuture<'_, Vec<StoredVolume>> {
        Box::pin(
            async move { stored::list(&open(&self.context, &target).await?, filter.volume).await },
        )
    }

    fn purge_stored_volume(
        &self,
        target: String,
        purge: PurgeStoredVolume,
    ) -> ServiceFuture<'_, StoredVolume> {
        Box::pin(async move { purge::purge(&open(&self.context, &target).await?, purge).await })
    }

    fn create_backup(
        &self,
        target: String,
        expect: Expect,
        create: CreateBackup,
    ) -> ServiceFuture<'_, Vec<BackupStatus>> {
        Box::pin(async move {
            create::create(&open(&self.context, &target).await?, &expect, create).await
        })
    }

    fn backup(&self, target: String, backup: String) -> ServiceFuture<'_, BackupStatus> {
        Box::pin(async move { stored::show(&open(&self.context, &target).await?, &backup).await })
    }

    fn delete_backup(&self, target: String, backup: String) -> ServiceFuture<'_, ()> {
        Box::pin(async move { stored::delete(&self.context, &target, &backup).await })
    }

    fn verify_backup(&self, target: String, backup: String) -> ServiceFuture<'_, BackupVerified> {
        Box::pin(async move { verify::backup(&open(&self.context, &target).await?, &backup).await })
    }

    fn verify_stored(
        &self,
        target: String,
        request: VerifyStored,
    ) -> ServiceFuture<'_, Vec<StoredVerified>> {
        Box::pin(async move { verify::stored(&open(&self.context, &target).await?, request).await })
    }

    fn collect_garbage(
        &self,
        target: String,
        collect: CollectGarbage,
    ) -> ServiceFuture<'_, GarbageCollected> {
        Box::pin(async move {
            let opened = open(&self.context, &target).await?;
            let grace_s = opened.writable()?.grace_s;
            let (backups, grace_s) = (&self.context.backups, collect.grace_s.unwrap_or(grace_s));
            collector::collect_target(backups, &opened.name, grace_s, true).await.map_err(failed)
        })
    }

    fn restore_volume(&self, target: String, restore: RestoreVolume) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let (name, notice, former) =
                restore::restore(&open(&self.context, &target).await?, restore).await?;
            // A standby gets its protection with its promotion, which reports what is missing then.
            let catalogue = self.context.cluster.catalogue();
            let volume = catalogue.find_volume(&name).filter(|it| !it.is_standby());
            let missing_settings = volume.and_then(|it| former.missing(&catalogue, it));
            let notice = super::volumes::both(notice, missing_settings.clone());
            Ok(Changed { missing_settings, ..self.changed(&name, notice).await? })
        })
    }

    fn preview_restore(
        &self,
        target: String,
        restore: RestoreVolume,
    ) -> ServiceFuture<'_, RestorePreview> {
        Box::pin(
            async move { restore::preview(&open(&self.context, &target).await?, restore).await },
        )
    }

    fn transfers(&self, filter: VolumeFilter) -> ServiceFuture<'_, Vec<Transfer>> {
        Box::pin(async move { Ok(transfers::list(&self.context, filter.volume.as_deref()).await) })
    }

    fn backup_schedules(&self) -> ServiceFuture<'_, Vec<BackupScheduleStatus>> {
        Box::pin(async {
            Ok(schedules::released::list_backups(&*super::snapshots::latest(&self.context).await))
        })
    }

    fn set_backup_schedule(
        &self,
        name: String,
        expect: Expect,
        set: SetBackupSchedule,
    ) -> ServiceFuture<'_, BackupScheduleStatus> {
        Box::pin(schedules::released::set_backups(&self.context.cluster, name, expect, set))
    }

    fn delete_backup_schedule(
        &self,
        name: String,
        schedule: String,
        expect: Expect,
    ) -> ServiceFuture<'_, ()> {
        Box::pin(async move {
            schedules::remove(
                &self.context.cluster,
                holdfast_meta::ScheduleAction::Backup,
                Some(name),
                &expect,
                &schedule,
            )
            .await
        })
    }

    fn protect_volume(
        &self,
        name: String,
        expect: Expect,
        protect: ProtectVolume,
    ) -> ServiceFuture<'_, ProtectionStatus> {
        Box::pin(async move {
            protection::protect(&self.context, &name, &expect, Some(protect)).await?;
            protection::status(&self.context, &name).await
        })
    }

    fn protection(&self, name: String) -> ServiceFuture<'_, ProtectionStatus> {
        Box::pin(async move { protection::status(&self.context, &name).await })
    }

    fn unprotect_volume(&self, name: String, expect: Expect) -> ServiceFuture<'_, ()> {
        Box::pin(async move { protection::protect(&self.context, &name, &expect, None).await })
    }

    fn promote_standby(
        &self,
        name: String,
        expect: Expect,
        promote: PromoteStandby,
    ) -> ServiceFuture<'_, Promotion> {
        Box::pin(async move { promotion::promote(&self.context, &name, &expect, promote).await })
    }

    fn resolve_volume(
        &self,
        name: String,
        expect: Expect,
        resolve: ResolveVolume,
    ) -> ServiceFuture<'_, ()> {
        Box::pin(async move { promotion::resolve(&self.context, &name, &expect, resolve).await })
    }
}

/// An open backup target from the current catalogue.
struct Opened<'a> {
    context: &'a NodeContext,
    name: TargetName,
    target: Target,
}

async fn open<'a>(context: &'a NodeContext, name: &str) -> Result<Opened<'a>, ErrorBody> {
    let name = errors::parse(name)?;
    errors::catch_up(&context.cluster).await?;
    context
        .cluster
        .catalogue()
        .backup_target(&name)
        .map_err(|no| rejected(&context.cluster, no))?;
    let target = context.backups.targets.open(&name).await.map_err(failed)?;
    Ok(Opened { context, name, target })
}

impl Opened<'_> {
    /// The target's record, unless the target is read-only.
    fn writable(&self) -> Result<holdfast_meta::BackupTarget, ErrorBody> {
        let catalogue = self.context.cluster.catalogue();
        catalogue
            .writable_target(&self.name)
            .cloned()
            .map_err(|no| rejected(&self.context.cluster, no))
    }
}

async fn propose(context: &NodeContext, change: BackupChange) -> Result<(), ErrorBody> {
    context.backups.propose(change).await.map_err(|error| errors::refused(&context.cluster, error))
}

fn rejected(cluster: &Cluster, rejection: BackupRejection) -> ErrorBody {
    errors::refused(cluster, Rejected::Backup(rejection).into())
}

pub(super) fn classify(rejection: &BackupRejection) -> (ErrorCode, Reason, &'static str) {
    use {BackupRejection as Why, ErrorCode::Conflict};
    match rejection {
        Why::NoTarget(_) => {
            (ErrorCode::NotFound, Reason::NoTarget, "see `holdfast backup target list`")
        }
        Why::TargetExists(_) | Why::NameTaken(_) => {
            (Conflict, Reason::Exists, "choose another name")
        }
        Why::TargetInUse(..) => {
            (Conflict, Reason::InUse, "end that first, or purge the volume if it is in the trash")
        }
        Why::ReadOnly(_) => (Conflict, Reason::Other, "add it again without --read-only"),
        Why::Uploading(_) => (
            Conflict,
            Reason::InProgress,
            "wait for it, or cancel it with `holdfast backup delete`",
        ),
        Why::Restoring(_) | Why::Copying(_) => {
            (Conflict, Reason::InProgress, "wait until its data has arrived")
        }
        Why::Standby(_) => (Conflict, Reason::Other, "promote it first (holdfast standby promote)"),
        Why::NoStandby(_) => (Conflict, Reason::Other, "see `holdfast standby list`"),
        Why::Limit(_) => (Conflict, Reason::LimitReached, ""),
    }
}

/// Converts a backup error into an API error. It adds no remedy, because the text includes one.
fn failed(error: Error) -> ErrorBody {
    let (code, reason) = match error {
        Error::Unreachable(..) | Error::Unreadable(..) | Error::Volume(_) | Error::Superseded => {
            (ErrorCode::Unavailable, Reason::Other)
        }
        Error::NotRestorable(_) => (ErrorCode::NotFound, Reason::NoBackup),
        Error::NameTaken(_) => (ErrorCode::Conflict, Reason::Exists),
        _ => (ErrorCode::Conflict, Reason::Other),
    };
    ErrorBody::new(code, error.to_string(), "").because(reason)
}

fn invalid(message: impl Into<String>) -> ErrorBody {
    ErrorBody::new(ErrorCode::Invalid, message, "")
}
