//! Operations on backup targets, backups, restores, continuous protection and standbys.
//!
//! The path parameter `{backup}` is `VOLUME@NAME`, where `VOLUME` is the name or the id of a stored
//! volume. Operations below `/v1/backup-targets/{target}` read the target itself.

use crate::{
    operation::{Json, List, Null, Route, operations},
    types::{
        AddBackupTarget, BackupScheduleStatus, BackupStatus, BackupTargetStatus, BackupVerified,
        Changed, CollectGarbage, CreateBackup, Expect, GarbageCollected, PromoteStandby, Promotion,
        ProtectVolume, ProtectionStatus, PurgeStoredVolume, ResolveVolume, RestorePreview,
        RestoreVolume,
        Role::{Operator, User, Viewer},
        SetBackupSchedule, StoredVerified, StoredVolume, Transfer, VerifyStored, VolumeFilter,
    },
};

operations! {
    /// Operations on backups.
    trait BackupApi, tag "backups";

    /// Tests a target's credentials, key and conditional writes, and stores the target. Adding a
    /// name again with the same URL replaces its credentials and settings.
    fn add_backup_target(body add: AddBackupTarget) -> Json<BackupTargetStatus>
        = Route::post("/v1/backup-targets").audits_only(&["name", "read_only"]),
        within 90 s, depends on [Metadata, Target];

    /// Lists the backup targets.
    fn backup_targets() -> List<BackupTargetStatus>
        = Route::get("/v1/backup-targets").id("list_backup_targets").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Removes a target from the cluster, and leaves its contents. Refused while a schedule or a
    /// transfer uses it.
    fn remove_backup_target(path target) -> Null
        = Route::delete("/v1/backup-targets/{target}"),
        within 30 s, depends on [Metadata];

    /// Lists the volumes in a target, of any cluster, with their backups and restorable times.
    fn stored_volumes(path target, query filter: VolumeFilter) -> List<StoredVolume>
        = Route::get("/v1/backup-targets/{target}/volumes").id("list_stored_volumes")
            .roles(&[Viewer, Operator]).long_running(),
        within 90 s, depends on [Metadata, Target];

    /// Deletes all backups and restorable times of a stored volume, such as one of a lost cluster,
    /// and returns what it held. Its space is reclaimed after the target's grace period.
    fn purge_stored_volume(path target, body purge: PurgeStoredVolume) -> Json<StoredVolume>
        = Route::post("/v1/backup-targets/{target}/purge").long_running(),
        within 90 s, depends on [Metadata, Target];

    /// Starts backups, and returns at once. A volume that already has a complete or running backup
    /// of that name gets no other, and that backup is returned.
    fn create_backup(path target, context expect: Expect, body create: CreateBackup)
        -> List<BackupStatus>
        = Route::post("/v1/backup-targets/{target}/backups").roles(&[Operator])
            .conditional_since(7),
        within 90 s, depends on [Metadata, Space, Engine, Quorum, Key, Target];

    /// Returns one backup, complete or running.
    fn backup(path target, path backup) -> Json<BackupStatus>
        = Route::get("/v1/backup-targets/{target}/backups/{backup}").id("show_backup")
            .roles(&[Viewer, Operator]).long_running(),
        within 90 s, depends on [Metadata, Target];

    /// Deletes a backup, or cancels a running one. Other backups stay complete. Its space is
    /// reclaimed after the target's grace period.
    fn delete_backup(path target, path backup) -> Null
        = Route::delete("/v1/backup-targets/{target}/backups/{backup}").roles(&[Operator])
            .long_running(),
        within 90 s, depends on [Metadata, Target];

    /// Downloads a backup and checks all its data, without writing it anywhere.
    fn verify_backup(path target, path backup) -> Json<BackupVerified>
        = Route::post("/v1/backup-targets/{target}/backups/{backup}/verify").roles(&[Operator])
            .long_running().cancellable(),
        within 90 s, depends on [Metadata, Target];

    /// Checks every backup, base and log object of one stored volume or of all, and records the
    /// damage. The cluster also does this by itself, spread over a month.
    fn verify_stored(path target, body request: VerifyStored) -> List<StoredVerified>
        = Route::post("/v1/backup-targets/{target}/verify").roles(&[Operator]).long_running()
            .cancellable(),
        within 90 s, depends on [Metadata, Target];

    /// Deletes the objects that no backup and no restorable time needs. The cluster also does this
    /// by itself once a day.
    fn collect_garbage(path target, body collect: CollectGarbage) -> Json<GarbageCollected>
        = Route::post("/v1/backup-targets/{target}/collect").roles(&[Operator]).long_running(),
        within 90 s, depends on [Metadata, Target];

    /// Creates a volume from a target. It can be attached at once, while its data still arrives.
    /// Repeating the request returns the same volume, unless the request now means other data.
    fn restore_volume(path target, body restore: RestoreVolume) -> Json<Changed>
        = Route::post("/v1/backup-targets/{target}/restore").roles(&[Operator]).long_running(),
        within 90 s, depends on [Metadata, Space, Key, Target];

    /// Says what a restore would do, and changes nothing. It fails if the restore would be refused.
    fn preview_restore(path target, body restore: RestoreVolume) -> Json<RestorePreview>
        = Route::post("/v1/backup-targets/{target}/restore/preview").roles(&[Operator])
            .long_running().cancellable(),
        within 90 s, depends on [Metadata, Space, Key, Target];

    /// Lists the running backups, restores, standbys and protections with their progress, without
    /// reading any target.
    fn transfers(query filter: VolumeFilter) -> List<Transfer>
        = Route::get("/v1/transfers").id("list_transfers").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Lists the backup schedules of all volumes.
    fn backup_schedules() -> List<BackupScheduleStatus>
        = Route::get("/v1/backup-schedules").id("list_backup_schedules").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Adds a backup schedule to a volume, or replaces the schedule of that name.
    fn set_backup_schedule(path name, context expect: Expect, body set: SetBackupSchedule)
        -> Json<BackupScheduleStatus>
        = Route::post("/v1/volumes/{name}/backup-schedules").roles(&[Operator])
            .conditional_since(7),
        within 30 s, depends on [Metadata];

    /// Removes a backup schedule. The backups that it has created stay.
    fn delete_backup_schedule(path name, path schedule, context expect: Expect) -> Null
        = Route::delete("/v1/volumes/{name}/backup-schedules/{schedule}").roles(&[Operator])
            .conditional_since(7),
        within 30 s, depends on [Metadata];

    /// Starts to ship a volume's committed writes to a target, or changes the retention. Times are
    /// restorable from the first base backup on.
    fn protect_volume(path name, context expect: Expect, body protect: ProtectVolume)
        -> Json<ProtectionStatus>
        = Route::post("/v1/volumes/{name}/protection").roles(&[Operator]).conditional_since(7),
        within 90 s, depends on [Metadata, Target];

    /// Returns the state of a volume's protection, and the times that can be restored.
    fn protection(path name) -> Json<ProtectionStatus>
        = Route::get("/v1/volumes/{name}/protection").id("show_protection")
            .roles(&[User, Viewer, Operator]),
        within 10 s, depends on [];

    /// Stops protecting a volume. The shipped times stay restorable until their retention ends.
    fn unprotect_volume(path name, context expect: Expect) -> Null
        = Route::delete("/v1/volumes/{name}/protection").roles(&[Operator]).conditional_since(7),
        within 30 s, depends on [Metadata];

    /// Promotes a standby: takes the stored volume over, which stops the old cluster from shipping,
    /// applies the rest of its log, and makes the volume attachable. If the target cannot be read or
    /// written, `accept_data_loss` promotes the standby with the data that it has.
    fn promote_standby(path name, context expect: Expect, body promote: PromoteStandby)
        -> Json<Promotion>
        = Route::post("/v1/volumes/{name}/promote").roles(&[Operator]).long_running()
            .conditional_since(7),
        within 90 s, depends on [Metadata, Engine, Quorum, Key, Target];

    /// Decides whether a restore or a standby had ended, if a recovered catalogue cannot tell.
    fn resolve_volume(path name, context expect: Expect, body resolve: ResolveVolume) -> Null
        = Route::post("/v1/volumes/{name}/resolve").roles(&[Operator]).conditional_since(7),
        within 30 s, depends on [Metadata];
}
