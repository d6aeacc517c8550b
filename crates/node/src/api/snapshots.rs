//! The API's operations on snapshots, groups, schedules and clones (ADR 0053).

pub(super) mod clones;
mod diff;
pub(super) mod groups;
mod lifecycle;
mod listing;
mod plan;
mod preview;
pub(super) mod status;
pub(super) mod views;

use super::{ApiService, errors, schedules};
use crate::{
    cluster::Cluster,
    context::NodeContext,
    controllers::snapshots::{self, create::CreateError},
};
use holdfast_api::{
    ServiceFuture, SnapshotApi, VolumeApi as _,
    types::{
        AttachVolume, Changed, CreateSnapshot, CreateSnapshotGroup, DeletionPreview, DeletionQuery,
        DiffQuery, ErrorBody, ErrorCode, Expect, Reason, ScheduleStatus, SetSchedule,
        SnapshotDetail, SnapshotDiff, SnapshotFilter, SnapshotGroupStatus, SnapshotPage,
        SnapshotStatus,
    },
};
use holdfast_meta::{
    Catalogue, FeatureLevel, Rejected, ReplicaMember, Snapshot, SnapshotChange, SnapshotRejection,
    Volume, VolumeName,
};
use holdfast_types::{StripeId, VolumeId};
use std::{sync::Arc, time::Duration};

/// How long `volume recover` waits for the check of the snapshots, which continues afterwards.
const CHECK_MAX: Duration = Duration::from_secs(10);

#[deny(clippy::missing_trait_methods)]
impl SnapshotApi for ApiService {
    fn create_snapshot(
        &self,
        name: String,
        expect: Expect,
        create: CreateSnapshot,
    ) -> ServiceFuture<'_, SnapshotStatus> {
        Box::pin(
            async move { lifecycle::create(&self.context.cluster, &name, &expect, create).await },
        )
    }

    fn volume_snapshots(&self, name: String) -> ServiceFuture<'_, Vec<SnapshotStatus>> {
        Box::pin(async move { listing::of_volume(&self.context, &name).await })
    }

    fn snapshots(&self, filter: SnapshotFilter) -> ServiceFuture<'_, SnapshotPage> {
        Box::pin(async move { listing::page(&self.context, &filter).await })
    }

    fn snapshot(
        &self,
        snapshot: String,
        detail: SnapshotDetail,
    ) -> ServiceFuture<'_, SnapshotStatus> {
        Box::pin(async move { listing::show(&self.context, &snapshot, detail).await })
    }

    fn delete_snapshot(&self, snapshot: String, expect: Expect) -> ServiceFuture<'_, ()> {
        Box::pin(async move { lifecycle::delete(&self.context, &snapshot, &expect).await })
    }

    fn preview_snapshot_deletion(
        &self,
        query: DeletionQuery,
    ) -> ServiceFuture<'_, DeletionPreview> {
        Box::pin(async move { preview::preview(&self.context, &query.snapshots).await })
    }

    fn revert_snapshot(&self, snapshot: String, expect: Expect) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let (name, notice) = lifecycle::revert(&self.context, &snapshot, &expect).await?;
            self.changed(name.as_str(), notice).await
        })
    }

    fn diff_snapshot(&self, snapshot: String, query: DiffQuery) -> ServiceFuture<'_, SnapshotDiff> {
        Box::pin(async move { diff::page(&self.context, &snapshot, query).await })
    }

    fn attach_snapshot(
        &self,
        snapshot: String,
        expect: Expect,
        attach: AttachVolume,
    ) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let (name, expect) = views::resolve(&self.context.cluster, &snapshot, expect).await?;
            self.attach_volume(name, expect, attach).await
        })
    }

    fn detach_snapshot(&self, snapshot: String, expect: Expect) -> ServiceFuture<'_, ()> {
        Box::pin(async move {
            let (name, expect) = views::resolve(&self.context.cluster, &snapshot, expect).await?;
            self.detach_volume(name, expect).await.map(drop)
        })
    }

    fn create_snapshot_group(
        &self,
        expect: Expect,
        create: CreateSnapshotGroup,
    ) -> ServiceFuture<'_, SnapshotGroupStatus> {
        Box::pin(groups::create(&self.context.cluster, expect, create))
    }

    fn snapshot_groups(&self) -> ServiceFuture<'_, Vec<SnapshotGroupStatus>> {
        Box::pin(async { Ok(groups::list(&*latest(&self.context).await)) })
    }

    fn snapshot_group(&self, group: String) -> ServiceFuture<'_, SnapshotGroupStatus> {
        Box::pin(async move { groups::show(&self.context, &group).await })
    }

    fn delete_snapshot_group(&self, group: String) -> ServiceFuture<'_, ()> {
        Box::pin(async move { groups::delete(&self.context, &group).await })
    }

    fn schedules(&self) -> ServiceFuture<'_, Vec<ScheduleStatus>> {
        Box::pin(async { Ok(schedules::released::list_snapshots(&*latest(&self.context).await)) })
    }

    fn set_schedule(
        &self,
        name: String,
        expect: Expect,
        set: SetSchedule,
    ) -> ServiceFuture<'_, ScheduleStatus> {
        Box::pin(schedules::released::set_snapshots(&self.context.cluster, name, expect, set))
    }

    fn delete_schedule(
        &self,
        name: String,
        schedule: String,
        expect: Expect,
    ) -> ServiceFuture<'_, ()> {
        Box::pin(async move {
            schedules::remove(
                &self.context.cluster,
                holdfast_meta::ScheduleAction::Snapshot,
                Some(name),
                &expect,
                &schedule,
            )
            .await
        })
    }
}

/// The catalogue for a read: the current one, or the local one if the metadata group does not answer.
pub(super) async fn latest(context: &NodeContext) -> Arc<Catalogue> {
    let _ = context.cluster.meta.read_barrier(crate::cluster::REPORT_MAX).await;
    context.cluster.catalogue()
}

/// The snapshot that `text` names, as `VOLUME@NAME` or by id, and its volume.
pub(super) fn find(catalogue: &Catalogue, text: &str) -> Result<(Snapshot, Volume), ErrorBody> {
    let snapshot = match text.parse() {
        Ok(id) => catalogue.snapshot(id).filter(|it| it.is_listed()),
        Err(_) => {
            VolumeName::parse_with_snapshot(text).and_then(|name| catalogue.snapshot_by_name(&name))
        }
    };
    let found = snapshot.and_then(|it| Some((it.clone(), catalogue.volume(it.volume)?.clone())));
    found.ok_or_else(|| {
        not_found("snapshot", text, "name it as VOLUME@SNAPSHOT; see `holdfast snapshot list`")
    })
}

/// Like [`find`], in the current catalogue.
async fn current(cluster: &Cluster, text: &str) -> Result<(Snapshot, Volume), ErrorBody> {
    errors::catch_up(cluster).await?;
    find(&cluster.catalogue(), text)
}

fn not_found(kind: &str, name: &str, remedy: &str) -> ErrorBody {
    let message = format!("there is no {kind} {name}");
    ErrorBody::new(ErrorCode::NotFound, message, remedy).because(Reason::NoSnapshot)
}

async fn propose(context: &NodeContext, change: SnapshotChange) -> Result<(), ErrorBody> {
    snapshots::propose(&context.cluster, change)
        .await
        .map_err(|error| errors::refused(&context.cluster, error))
}

fn rejected(cluster: &Cluster, rejection: SnapshotRejection) -> ErrorBody {
    errors::refused(cluster, Rejected::Snapshot(rejection).into())
}

pub(super) fn failed(cluster: &Cluster, error: CreateError) -> ErrorBody {
    let message = error.to_string();
    match error {
        CreateError::Propose(error) => errors::refused(cluster, error),
        CreateError::NoSpace(_) => {
            let remedy = "delete snapshots or add disks; see `holdfast disk list`";
            ErrorBody::new(ErrorCode::Conflict, message, remedy).because(Reason::NoSpace)
        }
        CreateError::Reserved(_) => {
            ErrorBody::new(ErrorCode::Conflict, message, "").because(Reason::NoSpace)
        }
        CreateError::TooManyReplicas(_) => {
            ErrorBody::new(ErrorCode::Conflict, message, "delete other volumes")
                .because(Reason::NoPlace)
        }
        CreateError::NoHolder(_)
        | CreateError::NoQuorum(..)
        | CreateError::BelowMinimum(..)
        | CreateError::NotServing(..)
        | CreateError::Engine(..)
        | CreateError::Interrupted(_) => {
            let remedy = "nothing was changed; see `holdfast volume show`, and try again";
            ErrorBody::new(ErrorCode::Unavailable, message, remedy)
        }
    }
}

/// Requests a check of the catalogue's snapshots against the replica that the volume was recovered
/// from.
pub(super) async fn check_after_recovery(
    context: &NodeContext,
    stripe: StripeId,
    kept: &ReplicaMember,
) {
    // The recovery itself requests the check if the catalogue lists snapshots.
    let catalogue = context.cluster.catalogue();
    if catalogue.snapshots_of(stripe.volume()).next().is_none()
        && catalogue.feature_level() >= FeatureLevel::V4
    {
        // The replica may still hold snapshots whose deletion it missed. If so, request a check,
        // which adds them back to the catalogue.
        let held = context.cluster.replica_snapshots(stripe, kept).await;
        if held.is_ok_and(|held| !held.is_empty()) {
            let _ = propose(context, SnapshotChange::RequestCheck(stripe.volume())).await;
        }
    }
}

/// Waits briefly for the check that a recovery has requested.
pub(super) async fn wait_for_check(context: &NodeContext, volume: VolumeId) {
    let mut catalogues = context.cluster.meta.catalogue();
    let checked =
        catalogues.wait_for(|now| now.volume(volume).is_none_or(|it| !it.snapshots_unchecked));
    let _ = tokio::time::timeout(CHECK_MAX, checked).await;
}
