//! Dispatches the operations on volumes to their handlers.

use super::ApiService;
use holdfast_api::{
    ServiceFuture, VolumeApi,
    types::{
        AttachVolume, ChangeLabels, ChangeSettings, Changed, CreateVolume, ErrorBody, ErrorCode,
        Expect, MoveVolume, RecoverVolume, Recovery, RelayVolume, ReleaseVolume, ResizeVolume,
        SetDeletionProtection, SetPlacement, SetQos, SetReplicas, SettingsChanged, StrayVolume,
        VerifyReport, VolumePage, VolumePatch, VolumeSearch, VolumeStatus,
    },
};
use holdfast_cluster::{
    api::{errors, preconditions},
    volume_settings,
};
use holdfast_health::view::{ClusterView, search, usage::with_usage};
use holdfast_protect::snapshots;
use holdfast_volumes::{
    attach, creation, moves,
    recover::{self, orphans},
    scrub::{scrubbing_node, verify},
    settings,
};

#[deny(clippy::missing_trait_methods)]
impl VolumeApi for ApiService {
    fn volumes(&self) -> ServiceFuture<'_, Vec<VolumeStatus>> {
        Box::pin(async {
            Ok(ClusterView::collect(&self.context.health).await.volumes(|it| it.is_listed()))
        })
    }

    fn search_volumes(&self, search: VolumeSearch) -> ServiceFuture<'_, VolumePage> {
        Box::pin(async move { Ok(search::search(&self.context.health, &search).await) })
    }

    fn label_volume(
        &self,
        name: String,
        expect: Expect,
        change: ChangeLabels,
    ) -> ServiceFuture<'_, ()> {
        let patch = VolumePatch { labels: change.labels, ..VolumePatch::default() };
        Box::pin(async move {
            settings::change(&self.context.cluster, &name, &expect, &patch).await.map(drop)
        })
    }

    fn volume(&self, name: String) -> ServiceFuture<'_, VolumeStatus> {
        Box::pin(async move {
            let volume = ClusterView::volume(&self.context.health, &name).await?;
            Ok(with_usage(&self.context.cluster, &name, volume).await)
        })
    }

    fn create_volume(&self, create: CreateVolume) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let name = create.name.clone();
            let notice = match create.source.clone() {
                Some(source) => {
                    snapshots::api::clones::create(
                        &self.context.cluster,
                        &self.context.security,
                        create,
                        source,
                    )
                    .await?
                }
                None => {
                    creation::create(&self.context.cluster, &self.context.security, create).await?
                }
            };
            self.changed(&name, notice).await
        })
    }

    fn delete_volume(&self, name: String, expect: Expect) -> ServiceFuture<'_, ()> {
        Box::pin(async move {
            holdfast_volumes::trash::api::delete(&self.context.cluster, &name, &expect, None).await
        })
    }

    fn set_deletion_protection(
        &self,
        name: String,
        expect: Expect,
        set: SetDeletionProtection,
    ) -> ServiceFuture<'_, Changed> {
        let deletion_protection = Some(set.enabled);
        self.set(name, expect, VolumePatch { deletion_protection, ..VolumePatch::default() })
    }

    fn resize_volume(
        &self,
        name: String,
        expect: Expect,
        resize: ResizeVolume,
    ) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let notice =
                holdfast_volumes::growth::resize(&self.context.cluster, &name, &expect, resize)
                    .await?;
            self.changed(&name, notice).await
        })
    }

    fn attach_volume(
        &self,
        name: String,
        expect: Expect,
        attach: AttachVolume,
    ) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let attach =
                snapshots::api::views::prepare(&self.context.cluster, &name, &expect, attach)
                    .await?;
            let notice = attach::attach(&self.context.cluster, &name, &expect, attach).await?;
            self.changed(&name, notice).await
        })
    }

    fn detach_volume(&self, name: String, expect: Expect) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let detached = attach::detach(&self.context.cluster, &name, &expect).await;
            let notice =
                snapshots::api::views::clean_up(&self.context.cluster, &name, &expect, detached)
                    .await?;
            self.changed(&name, notice).await
        })
    }

    fn share_volume(
        &self,
        name: String,
        expect: Expect,
        with: AttachVolume,
    ) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let with =
                snapshots::api::views::prepare(&self.context.cluster, &name, &expect, with).await?;
            attach::attach_shared(&self.context.cluster, &name, &expect, with).await?;
            self.changed(&name, None).await
        })
    }

    fn release(
        &self,
        name: String,
        expect: Expect,
        from: ReleaseVolume,
    ) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let released = attach::release(&self.context.cluster, &name, &expect, &from.node).await;
            let notice =
                snapshots::api::views::clean_up(&self.context.cluster, &name, &expect, released)
                    .await?;
            self.changed(&name, notice).await
        })
    }

    fn move_volume(
        &self,
        name: String,
        expect: Expect,
        wanted: MoveVolume,
    ) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            moves::move_engine(&self.context.cluster, &name, &expect, wanted).await?;
            self.changed(&name, None).await
        })
    }

    fn relay_volume(
        &self,
        name: String,
        expect: Expect,
        wanted: RelayVolume,
    ) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let notice = moves::relay(&self.context.cluster, &name, &expect, wanted).await?;
            self.changed(&name, notice).await
        })
    }

    fn set_replicas(
        &self,
        name: String,
        expect: Expect,
        set: SetReplicas,
    ) -> ServiceFuture<'_, Changed> {
        let (replicas, min_replicas) = (Some(set.replicas), set.min_replicas);
        self.set(name, expect, VolumePatch { replicas, min_replicas, ..VolumePatch::default() })
    }

    fn recovery(&self, name: String) -> ServiceFuture<'_, Recovery> {
        Box::pin(async move { recover::show(&self.context.cluster, &name).await })
    }

    fn recover_volume(
        &self,
        name: String,
        expect: Expect,
        recover: RecoverVolume,
    ) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let notice = recover::recover(&self.context.cluster, &name, &expect, recover).await?;
            self.changed(&name, Some(notice)).await
        })
    }

    fn orphans(&self) -> ServiceFuture<'_, Vec<StrayVolume>> {
        Box::pin(async move { Ok(orphans::list(&self.context.cluster).await) })
    }

    fn adopt_volume(&self, volume: String) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let name = orphans::adopt(&self.context.cluster, &volume).await?;
            let is_bare = |it: &holdfast_meta::Volume| it.automatic_targets().is_empty();
            let notice = self.context.cluster.catalogue().find_volume(&name).is_some_and(is_bare).then(|| {
                format!(
                    "replicas do not store schedules or protection, so volume {name} has come back \
                     without any; if it had some, {}",
                    holdfast_protect::schedules::api::missing::SET_AGAIN
                )
            });
            self.changed(&name, notice).await
        })
    }

    fn scrub_volume(&self, name: String, expect: Expect) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let volume = errors::volume(&self.context.cluster, &name)?;
            preconditions::check_id(&volume, &expect)?;
            preconditions::compare(&self.context.cluster, &volume, &expect)?;
            let catalogue = self.context.cluster.catalogue();
            for stripe in volume.stripes() {
                let Some(reader) = scrubbing_node(&catalogue, stripe) else {
                    let message = format!("no replica of volume {name} has been created yet");
                    return Err(ErrorBody::new(ErrorCode::Conflict, message, "try again"));
                };
                let begun = self.context.cluster.scrub_progress(reader, stripe.id, true).await;
                begun.map_err(|cause| {
                    ErrorBody::new(ErrorCode::Unavailable, cause.to_string(), "try again")
                })?;
            }
            Ok(Changed { volume: self.volume(name).await?, notice: None, missing_settings: None })
        })
    }

    fn verify_volume(&self, name: String) -> ServiceFuture<'_, VerifyReport> {
        Box::pin(async move { verify::verify(&self.context.cluster, &name).await })
    }

    fn set_qos(&self, name: String, expect: Expect, set: SetQos) -> ServiceFuture<'_, Changed> {
        self.set(name, expect, VolumePatch { qos: set, ..VolumePatch::default() })
    }

    fn set_placement(
        &self,
        name: String,
        expect: Expect,
        set: SetPlacement,
    ) -> ServiceFuture<'_, Changed> {
        self.set(name, expect, set.into())
    }

    fn change_settings(
        &self,
        name: String,
        expect: Expect,
        change: ChangeSettings,
    ) -> ServiceFuture<'_, SettingsChanged> {
        Box::pin(async move {
            let (context, wanted) = (&self.context, &change.settings);
            let settings::Plan { patch, after, .. } = match change.dry_run {
                true => settings::rehearse(&context.cluster, &name, &expect, wanted).await?,
                false => settings::change(&context.cluster, &name, &expect, wanted).await?,
            };
            Ok(SettingsChanged {
                volume: self.changed(&name, None).await?.volume,
                changes: volume_settings::describe(patch),
                settings: volume_settings::describe_all(&after.settings),
            })
        })
    }
}

impl ApiService {
    /// Serves a route that changes only some settings.
    fn set(&self, name: String, expect: Expect, patch: VolumePatch) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            settings::change(&self.context.cluster, &name, &expect, &patch).await?;
            self.changed(&name, None).await
        })
    }
}
