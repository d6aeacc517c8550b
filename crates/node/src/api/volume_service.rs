//! Dispatches the operations on volumes to their handlers.

use super::ApiService;
use holdfast_api::{
    VolumeApi,
    types::{
        ApiResult, AttachVolume, ChangeLabels, ChangeSettings, Changed, CreateVolume, ErrorBody,
        ErrorCode, Expect, MoveVolume, RecoverVolume, Recovery, RelayVolume, ReleaseVolume,
        ResizeVolume, SetDeletionProtection, SetPlacement, SetQos, SetReplicas, SettingsChanged,
        StrayVolume, VerifyReport, VolumePage, VolumePatch, VolumeSearch, VolumeStatus,
    },
};
use holdfast_cluster::{
    Cluster,
    api::{errors, preconditions},
    volume_settings,
};
use holdfast_health::view::{ClusterView, search, usage::with_usage};
use holdfast_meta::Catalogue;
use holdfast_protect::{
    schedules::api::missing::SET_AGAIN,
    snapshots::api::{clones, views},
};
use holdfast_types::{NodeId, StripeId};
use holdfast_volumes::{
    attach, creation, growth, moves,
    recover::{self, orphans},
    scrub::{scrubbing_node, verify},
    settings, trash,
};

#[deny(clippy::missing_trait_methods)]
impl VolumeApi for ApiService {
    async fn volumes(&self) -> ApiResult<Vec<VolumeStatus>> {
        Ok(ClusterView::collect(&self.health).await.volumes(|it| it.is_listed()))
    }

    async fn search_volumes(&self, search: VolumeSearch) -> ApiResult<VolumePage> {
        Ok(search::search(&self.health, &search).await)
    }

    async fn label_volume(
        &self,
        name: String,
        expect: Expect,
        change: ChangeLabels,
    ) -> ApiResult<()> {
        let patch = VolumePatch { labels: change.labels, ..VolumePatch::default() };
        settings::change(&self.cluster, &name, &expect, &patch).await.map(drop)
    }

    async fn volume(&self, name: String) -> ApiResult<VolumeStatus> {
        let volume = ClusterView::volume(&self.health, &name).await?;
        Ok(with_usage(&self.cluster, &name, volume).await)
    }

    async fn create_volume(&self, create: CreateVolume) -> ApiResult<Changed> {
        let (name, security) = (create.name.clone(), &self.context.security);
        let notice = match create.source.clone() {
            Some(source) => clones::create(&self.cluster, security, create, source).await?,
            None => creation::create(&self.cluster, security, create).await?,
        };
        self.changed(&name, notice).await
    }

    async fn delete_volume(&self, name: String, expect: Expect) -> ApiResult<()> {
        trash::api::delete(&self.cluster, &name, &expect, None).await
    }

    async fn set_deletion_protection(
        &self,
        name: String,
        expect: Expect,
        set: SetDeletionProtection,
    ) -> ApiResult<Changed> {
        let deletion_protection = Some(set.enabled);
        self.set(name, expect, VolumePatch { deletion_protection, ..VolumePatch::default() }).await
    }

    async fn resize_volume(
        &self,
        name: String,
        expect: Expect,
        resize: ResizeVolume,
    ) -> ApiResult<Changed> {
        let notice = growth::resize(&self.cluster, &name, &expect, resize).await?;
        self.changed(&name, notice).await
    }

    async fn attach_volume(
        &self,
        name: String,
        expect: Expect,
        attach: AttachVolume,
    ) -> ApiResult<Changed> {
        let attach = views::prepare(&self.cluster, &name, &expect, attach).await?;
        let notice = attach::attach(&self.cluster, &name, &expect, attach).await?;
        self.changed(&name, notice).await
    }

    async fn detach_volume(&self, name: String, expect: Expect) -> ApiResult<Changed> {
        let detached = attach::detach(&self.cluster, &name, &expect).await;
        let notice = views::clean_up(&self.cluster, &name, &expect, detached).await?;
        self.changed(&name, notice).await
    }

    async fn share_volume(
        &self,
        name: String,
        expect: Expect,
        with: AttachVolume,
    ) -> ApiResult<Changed> {
        let with = views::prepare(&self.cluster, &name, &expect, with).await?;
        attach::attach_shared(&self.cluster, &name, &expect, with).await?;
        self.changed(&name, None).await
    }

    async fn release(
        &self,
        name: String,
        expect: Expect,
        from: ReleaseVolume,
    ) -> ApiResult<Changed> {
        let released = attach::release(&self.cluster, &name, &expect, &from.node).await;
        let notice = views::clean_up(&self.cluster, &name, &expect, released).await?;
        self.changed(&name, notice).await
    }

    async fn move_volume(
        &self,
        name: String,
        expect: Expect,
        wanted: MoveVolume,
    ) -> ApiResult<Changed> {
        moves::move_engine(&self.cluster, &name, &expect, wanted).await?;
        self.changed(&name, None).await
    }

    async fn relay_volume(
        &self,
        name: String,
        expect: Expect,
        wanted: RelayVolume,
    ) -> ApiResult<Changed> {
        let notice = moves::relay(&self.cluster, &name, &expect, wanted).await?;
        self.changed(&name, notice).await
    }

    async fn set_replicas(
        &self,
        name: String,
        expect: Expect,
        set: SetReplicas,
    ) -> ApiResult<Changed> {
        let (replicas, min_replicas) = (Some(set.replicas), set.min_replicas);
        let patch = VolumePatch { replicas, min_replicas, ..VolumePatch::default() };
        self.set(name, expect, patch).await
    }

    async fn recovery(&self, name: String) -> ApiResult<Recovery> {
        recover::show(&self.cluster, &name).await
    }

    async fn recover_volume(
        &self,
        name: String,
        expect: Expect,
        recover: RecoverVolume,
    ) -> ApiResult<Changed> {
        let notice = recover::recover(&self.cluster, &name, &expect, recover).await?;
        self.changed(&name, Some(notice)).await
    }

    async fn orphans(&self) -> ApiResult<Vec<StrayVolume>> {
        Ok(orphans::list(&self.cluster).await)
    }

    async fn adopt_volume(&self, volume: String) -> ApiResult<Changed> {
        let name = orphans::adopt(&self.cluster, &volume).await?;
        let notice = adoption_notice(&self.cluster.catalogue(), &name);
        self.changed(&name, notice).await
    }

    async fn scrub_volume(&self, name: String, expect: Expect) -> ApiResult<Changed> {
        for step in plan_scrub(&self.cluster, &name, &expect)? {
            let (reader, stripe) = step?;
            let begun = self.cluster.scrub_progress(reader, stripe, true).await;
            begun.map_err(|it| {
                ErrorBody::new(ErrorCode::Unavailable, it.to_string(), "try again")
            })?;
        }
        let volume = Box::pin(self.volume(name)).await?;
        Ok(Changed { volume, notice: None, missing_settings: None })
    }

    async fn verify_volume(&self, name: String) -> ApiResult<VerifyReport> {
        verify::verify(&self.cluster, &name).await
    }

    async fn set_qos(&self, name: String, expect: Expect, set: SetQos) -> ApiResult<Changed> {
        self.set(name, expect, VolumePatch { qos: set, ..VolumePatch::default() }).await
    }

    async fn set_placement(
        &self,
        name: String,
        expect: Expect,
        set: SetPlacement,
    ) -> ApiResult<Changed> {
        self.set(name, expect, set.into()).await
    }

    async fn change_settings(
        &self,
        name: String,
        expect: Expect,
        change: ChangeSettings,
    ) -> ApiResult<SettingsChanged> {
        let (cluster, wanted) = (&self.cluster, &change.settings);
        let settings::Plan { patch, after, .. } = match change.dry_run {
            true => settings::rehearse(cluster, &name, &expect, wanted).await?,
            false => settings::change(cluster, &name, &expect, wanted).await?,
        };
        Ok(SettingsChanged {
            volume: self.changed(&name, None).await?.volume,
            changes: volume_settings::describe(patch),
            settings: volume_settings::describe_all(&after.settings),
        })
    }
}

impl ApiService {
    /// Serves a route that changes only some settings.
    async fn set(&self, name: String, expect: Expect, patch: VolumePatch) -> ApiResult<Changed> {
        settings::change(&self.cluster, &name, &expect, &patch).await?;
        self.changed(&name, None).await
    }
}

fn adoption_notice(catalogue: &Catalogue, name: &str) -> Option<String> {
    catalogue.find_volume(name)?.automatic_targets().is_empty().then(|| {
        format!(
            "replicas do not store schedules or protection, so volume {name} has come back \
             without any; if it had some, {SET_AGAIN}"
        )
    })
}

/// A stripe and the node that scrubs it, or the refusal at which the request ends.
type ScrubStep = ApiResult<(NodeId, StripeId)>;

fn plan_scrub(cluster: &Cluster, name: &str, expect: &Expect) -> ApiResult<Vec<ScrubStep>> {
    let volume = errors::volume(cluster, name)?;
    preconditions::check_id(&volume, expect)?;
    preconditions::compare(cluster, &volume, expect)?;
    let catalogue = cluster.catalogue();
    let steps = volume.stripes().map(|stripe| {
        scrubbing_node(&catalogue, stripe).map(|reader| (reader, stripe.id)).ok_or_else(|| {
            let message = format!("no replica of volume {name} has been created yet");
            ErrorBody::new(ErrorCode::Conflict, message, "try again")
        })
    });
    Ok(steps.collect())
}
