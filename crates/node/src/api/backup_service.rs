//! Dispatches the operations on backups, protection and standbys to their handlers.

use super::ApiService;
use holdfast_api::{
    BackupApi, ServiceFuture,
    types::{
        AddBackupTarget, BackupScheduleStatus, BackupStatus, BackupTargetStatus, BackupVerified,
        Changed, CollectGarbage, CreateBackup, Expect, GarbageCollected, PromoteStandby, Promotion,
        ProtectVolume, ProtectionStatus, PurgeStoredVolume, ResolveVolume, RestorePreview,
        RestoreVolume, SetBackupSchedule, StoredVerified, StoredVolume, Transfer, VerifyStored,
        VolumeFilter,
    },
};
use holdfast_cluster::api::errors;
use holdfast_meta::BackupChange;
use holdfast_protect::{
    backups::{
        api::{
            create, failed, open, promotion, propose, protection, purge, restore, stored, targets,
            transfers, verify,
        },
        collector,
    },
    schedules,
};

#[deny(clippy::missing_trait_methods)]
impl BackupApi for ApiService {
    fn add_backup_target(&self, add: AddBackupTarget) -> ServiceFuture<'_, BackupTargetStatus> {
        Box::pin(targets::add(&self.context.backups, add))
    }

    fn backup_targets(&self) -> ServiceFuture<'_, Vec<BackupTargetStatus>> {
        Box::pin(async { Ok(targets::list(&*self.context.cluster.latest_catalogue().await)) })
    }

    fn remove_backup_target(&self, target: String) -> ServiceFuture<'_, ()> {
        Box::pin(async move {
            propose(&self.context.backups, BackupChange::RemoveTarget(errors::parse(&target)?))
                .await?;
            self.context.cluster.events.record(format!("backup target {target}: removed"));
            Ok(())
        })
    }

    fn stored_volumes(
        &self,
        target: String,
        filter: VolumeFilter,
    ) -> ServiceFuture<'_, Vec<StoredVolume>> {
        Box::pin(async move {
            stored::list(&open(&self.context.backups, &target).await?, filter.volume).await
        })
    }

    fn purge_stored_volume(
        &self,
        target: String,
        purge: PurgeStoredVolume,
    ) -> ServiceFuture<'_, StoredVolume> {
        Box::pin(
            async move { purge::purge(&open(&self.context.backups, &target).await?, purge).await },
        )
    }

    fn create_backup(
        &self,
        target: String,
        expect: Expect,
        create: CreateBackup,
    ) -> ServiceFuture<'_, Vec<BackupStatus>> {
        Box::pin(async move {
            create::create(&open(&self.context.backups, &target).await?, &expect, create).await
        })
    }

    fn backup(&self, target: String, backup: String) -> ServiceFuture<'_, BackupStatus> {
        Box::pin(async move {
            stored::show(&open(&self.context.backups, &target).await?, &backup).await
        })
    }

    fn delete_backup(&self, target: String, backup: String) -> ServiceFuture<'_, ()> {
        Box::pin(async move { stored::delete(&self.context.backups, &target, &backup).await })
    }

    fn verify_backup(&self, target: String, backup: String) -> ServiceFuture<'_, BackupVerified> {
        Box::pin(async move {
            verify::backup(&open(&self.context.backups, &target).await?, &backup).await
        })
    }

    fn verify_stored(
        &self,
        target: String,
        request: VerifyStored,
    ) -> ServiceFuture<'_, Vec<StoredVerified>> {
        Box::pin(async move {
            verify::stored(&open(&self.context.backups, &target).await?, request).await
        })
    }

    fn collect_garbage(
        &self,
        target: String,
        collect: CollectGarbage,
    ) -> ServiceFuture<'_, GarbageCollected> {
        Box::pin(async move {
            let opened = open(&self.context.backups, &target).await?;
            let grace_s = opened.writable()?.grace_s;
            let (backups, grace_s) = (&self.context.backups, collect.grace_s.unwrap_or(grace_s));
            collector::collect_target(backups, &opened.name, grace_s, true).await.map_err(failed)
        })
    }

    fn restore_volume(&self, target: String, restore: RestoreVolume) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let (name, notice, former) =
                restore::restore(&open(&self.context.backups, &target).await?, restore).await?;
            // A standby gets its protection with its promotion, which reports what is missing then.
            let catalogue = self.context.cluster.catalogue();
            let volume = catalogue.find_volume(&name).filter(|it| !it.is_standby());
            let missing_settings = volume.and_then(|it| former.missing(&catalogue, it));
            let notice = holdfast_volumes::creation::both(notice, missing_settings.clone());
            Ok(Changed { missing_settings, ..self.changed(&name, notice).await? })
        })
    }

    fn preview_restore(
        &self,
        target: String,
        restore: RestoreVolume,
    ) -> ServiceFuture<'_, RestorePreview> {
        Box::pin(async move {
            restore::preview(&open(&self.context.backups, &target).await?, restore).await
        })
    }

    fn transfers(&self, filter: VolumeFilter) -> ServiceFuture<'_, Vec<Transfer>> {
        Box::pin(async move {
            Ok(transfers::list(&self.context.backups, filter.volume.as_deref()).await)
        })
    }

    fn backup_schedules(&self) -> ServiceFuture<'_, Vec<BackupScheduleStatus>> {
        Box::pin(async {
            Ok(schedules::api::released::list_backups(
                &*self.context.cluster.latest_catalogue().await,
            ))
        })
    }

    fn set_backup_schedule(
        &self,
        name: String,
        expect: Expect,
        set: SetBackupSchedule,
    ) -> ServiceFuture<'_, BackupScheduleStatus> {
        Box::pin(schedules::api::released::set_backups(&self.context.cluster, name, expect, set))
    }

    fn delete_backup_schedule(
        &self,
        name: String,
        schedule: String,
        expect: Expect,
    ) -> ServiceFuture<'_, ()> {
        Box::pin(async move {
            schedules::api::remove(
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
            protection::protect(&self.context.backups, &name, &expect, Some(protect)).await?;
            protection::status(&self.context.backups, &name).await
        })
    }

    fn protection(&self, name: String) -> ServiceFuture<'_, ProtectionStatus> {
        Box::pin(async move { protection::status(&self.context.backups, &name).await })
    }

    fn unprotect_volume(&self, name: String, expect: Expect) -> ServiceFuture<'_, ()> {
        Box::pin(
            async move { protection::protect(&self.context.backups, &name, &expect, None).await },
        )
    }

    fn promote_standby(
        &self,
        name: String,
        expect: Expect,
        promote: PromoteStandby,
    ) -> ServiceFuture<'_, Promotion> {
        Box::pin(
            async move { promotion::promote(&self.context.backups, &name, &expect, promote).await },
        )
    }

    fn resolve_volume(
        &self,
        name: String,
        expect: Expect,
        resolve: ResolveVolume,
    ) -> ServiceFuture<'_, ()> {
        Box::pin(
            async move { promotion::resolve(&self.context.backups, &name, &expect, resolve).await },
        )
    }
}
