//! Dispatches the operations on volumes to their handlers.

use super::{
    ApiService, attach, errors, labels, moves, orphans, preconditions, qos, rebuild_progress,
    recover, snapshots, verify,
    view::ClusterView,
    volumes::{self, settings},
};
use crate::{
    clock::now_s,
    cluster::{Cluster, name_of, volume_settings},
    controllers::scrub::scrubbing_node,
    peer::{ClientReport, ScrubRecord},
};
use holdfast_api::{
    ServiceFuture, VolumeApi,
    types::{
        AttachVolume, ChangeLabels, ChangeSettings, Changed, ClientStatus, CreateVolume, ErrorBody,
        ErrorCode, Expect, MoveVolume, RecoverVolume, Recovery, RelayVolume, ReleaseVolume,
        ResizeVolume, ScrubStatus, SetDeletionProtection, SetPlacement, SetQos, SetReplicas,
        SettingsChanged, StrayVolume, VerifyReport, VolumePage, VolumePatch, VolumeSearch,
        VolumeStatus,
    },
};

#[deny(clippy::missing_trait_methods)]
impl VolumeApi for ApiService {
    fn volumes(&self) -> ServiceFuture<'_, Vec<VolumeStatus>> {
        Box::pin(async {
            Ok(ClusterView::collect(&self.context).await.volumes(|it| it.is_listed()))
        })
    }

    fn search_volumes(&self, search: VolumeSearch) -> ServiceFuture<'_, VolumePage> {
        Box::pin(async move { Ok(labels::search(&self.context, &search).await) })
    }

    fn label_volume(
        &self,
        name: String,
        expect: Expect,
        change: ChangeLabels,
    ) -> ServiceFuture<'_, ()> {
        let patch = VolumePatch { labels: change.labels, ..VolumePatch::default() };
        Box::pin(
            async move { settings::change(&self.context, &name, &expect, &patch).await.map(drop) },
        )
    }

    fn volume(&self, name: String) -> ServiceFuture<'_, VolumeStatus> {
        Box::pin(async move {
            let volume = ClusterView::volume(&self.context, &name).await?;
            Ok(with_usage(&self.context.cluster, &name, volume).await)
        })
    }

    fn create_volume(&self, create: CreateVolume) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let name = create.name.clone();
            let notice = match create.source.clone() {
                Some(source) => snapshots::clones::create(&self.context, create, source).await?,
                None => volumes::create(&self.context, create).await?,
            };
            self.changed(&name, notice).await
        })
    }

    fn delete_volume(&self, name: String, expect: Expect) -> ServiceFuture<'_, ()> {
        Box::pin(
            async move { super::trash::delete(&self.context.cluster, &name, &expect, None).await },
        )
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
            let notice = volumes::resize(&self.context, &name, &expect, resize).await?;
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
            let attach = snapshots::views::prepare(&self.context, &name, &expect, attach).await?;
            let notice = attach::attach(&self.context.cluster, &name, &expect, attach).await?;
            self.changed(&name, notice).await
        })
    }

    fn detach_volume(&self, name: String, expect: Expect) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let detached = attach::detach(&self.context.cluster, &name, &expect).await;
            let notice =
                snapshots::views::clean_up(&self.context.cluster, &name, &expect, detached).await?;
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
            let with = snapshots::views::prepare(&self.context, &name, &expect, with).await?;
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
                snapshots::views::clean_up(&self.context.cluster, &name, &expect, released).await?;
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
        Box::pin(async move { recover::show(&self.context, &name).await })
    }

    fn recover_volume(
        &self,
        name: String,
        expect: Expect,
        recover: RecoverVolume,
    ) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let notice = recover::recover(&self.context, &name, &expect, recover).await?;
            self.changed(&name, Some(notice)).await
        })
    }

    fn orphans(&self) -> ServiceFuture<'_, Vec<StrayVolume>> {
        Box::pin(async move { Ok(orphans::list(&self.context).await) })
    }

    fn adopt_volume(&self, volume: String) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let name = orphans::adopt(&self.context, &volume).await?;
            let is_bare = |it: &holdfast_meta::Volume| it.automatic_targets().is_empty();
            let notice = self.context.cluster.catalogue().find_volume(&name).is_some_and(is_bare).then(|| {
                format!(
                    "replicas do not store schedules or protection, so volume {name} has come back \
                     without any; if it had some, {}",
                    super::schedules::missing::SET_AGAIN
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
                true => settings::rehearse(context, &name, &expect, wanted).await?,
                false => settings::change(context, &name, &expect, wanted).await?,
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
            settings::change(&self.context, &name, &expect, &patch).await?;
            self.changed(&name, None).await
        })
    }
}

/// Adds up the scrubs of a volume's stripes.
fn scrub_status(stripes: &[ScrubRecord]) -> Option<ScrubStatus> {
    let sum = |field: fn(&ScrubRecord) -> u64| stripes.iter().map(field).sum::<u64>();
    let (at_s, blocks) = (stripes.iter().map(|it| it.at_s).min()?, sum(|it| it.blocks));
    let percent = sum(|it| it.percent.unwrap_or(100).into()) / stripes.len() as u64;
    let pending = stripes.iter().filter(|it| it.percent.is_some());
    let awaits_first_result = pending.map(|it| it.blocks).max() == Some(0);
    Some(ScrubStatus {
        percent: stripes.iter().any(|it| it.percent.is_some()).then_some(percent as u8),
        age_s: (blocks > 0 && !awaits_first_result).then(|| now_s().saturating_sub(at_s)),
        blocks,
        mended: sum(|it| it.repaired),
        different: sum(|it| it.different),
    })
}

/// Adds live information about a volume's clients and replicas, from the nodes that serve it.
async fn with_usage(cluster: &Cluster, name: &str, mut volume: VolumeStatus) -> VolumeStatus {
    let catalogue = cluster.catalogue();
    let Some(known) = catalogue.find_volume(name) else { return volume };
    let mut scrubs: Vec<Option<ScrubRecord>> = Vec::new();
    for stripe in known.stripes() {
        rebuild_progress::add(cluster, stripe, &mut volume.replicas).await;
        // The sum needs every answer, so a silent node is not awaited again for each stripe.
        let has_failed = matches!(scrubs.last(), Some(None));
        if let Some(reader) = scrubbing_node(&catalogue, stripe).filter(|_| !has_failed) {
            scrubs.push(cluster.scrub_progress(reader, stripe.id, false).await.ok());
        }
    }
    volume.scrub = Option::<Vec<_>>::from_iter(scrubs).and_then(|all| scrub_status(&all));
    if let Some(attached) = known.attached {
        let id = known.id;
        let throttled = qos::throttled(cluster, attached.node, id);
        let (usage, throttled) = tokio::join!(cluster.usage(attached.node, id), throttled);
        volume.qos.throttled = throttled;
        let shown = |client: ClientReport| ClientStatus {
            machine: client.machine,
            present_s: client.connected_s,
            connections: client.connections,
            through: None,
        };
        volume.clients = usage.clients.into_iter().map(shown).collect();
        for node in catalogue.relays(id) {
            let usage = cluster.usage(node, id).await;
            let at = name_of(cluster, node);
            let through = |client| ClientStatus { through: Some(at.clone()), ..shown(client) };
            volume.clients.extend(usage.clients.into_iter().map(through));
        }
        volume.notes = usage.notes;
    }

    volume
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_scrub_ends_with_its_last_stripe() {
        let empty = ScrubRecord::default();
        let done = ScrubRecord { blocks: 9, ..empty };
        let has_age = |other| scrub_status(&[done, other]).unwrap().age_s.is_some();
        assert!(!has_age(ScrubRecord { percent: Some(0), ..empty }));
        assert!(has_age(empty));
        assert!(has_age(ScrubRecord { percent: Some(0), ..done }));
        let repeated = [done, empty].map(|it| ScrubRecord { percent: Some(0), ..it });
        assert!(scrub_status(&repeated).unwrap().age_s.is_some());
    }
}
