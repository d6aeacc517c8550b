//! Shows and sets the cluster's defaults for creating and deleting volumes.

use holdfast_api::types::{ErrorBody, ErrorCode, SetDefaults, VolumeDefaults};
use holdfast_cluster::{Cluster, api::errors};
use holdfast_meta::{Command, FeatureLevel, MEMBERS_MAX, ProvisioningChange, TrashChange};

pub fn show(cluster: &Cluster) -> VolumeDefaults {
    let catalogue = cluster.catalogue();
    VolumeDefaults {
        replicas: catalogue.default_replicas(),
        min_replicas: 1 + u8::from(catalogue.defaults_to_two_copies()),
        trash_s: catalogue.default_trash_s(),
        overcommit_percent: catalogue.overcommit_percent(),
        has_trash: cluster.meta.feature_level() >= FeatureLevel::V8,
    }
}

pub async fn set(cluster: &Cluster, set: SetDefaults) -> Result<VolumeDefaults, ErrorBody> {
    if set == SetDefaults::default() {
        return Err(ErrorBody::new(
            ErrorCode::Invalid,
            "the request changes no default",
            "give replicas, min_replicas, trash_s or overcommit_percent",
        ));
    }
    if set.min_replicas.is_some_and(|it| !(1..=2).contains(&it)) {
        let message = "the default minimum must be 1 or 2";
        let remedy = "set a higher minimum on each volume that needs it";
        return Err(ErrorBody::new(ErrorCode::Invalid, message, remedy));
    }
    let percent = set.overcommit_percent.map(|it| (it > 0).then_some(it));
    if percent.flatten().is_some_and(|it| it < 100) {
        let message = "the limit on overcommitment must be at least 100 %";
        return Err(ErrorBody::new(
            ErrorCode::Invalid,
            message,
            "give 200 to allow twice a disk's capacity",
        ));
    }
    let replicas = set.replicas.map(|it| (it > 0).then_some(it));
    if replicas.flatten().is_some_and(|it| usize::from(it) > MEMBERS_MAX) {
        let message = format!("a volume must have 1 to {MEMBERS_MAX} replicas");
        return Err(ErrorBody::new(ErrorCode::Invalid, message, ""));
    } else if replicas.is_some() {
        errors::require_level(cluster, FeatureLevel::V9).await?;
    }
    let count = replicas.map(|it| Command::Provisioning(ProvisioningChange::DefaultReplicas(it)));
    let limit = percent.map(|it| Command::Provisioning(ProvisioningChange::Overcommit(it)));
    // The commands that can still be refused come first.
    let trash = set.trash_s.map(|keep_s| Command::Trash(TrashChange::SetDefault(keep_s)));
    let minimum = set.min_replicas.map(|it| Command::SetDefaults { two_copies: it == 2 });
    for command in trash.into_iter().chain(limit).chain(minimum).chain(count) {
        cluster.propose(command).await.map_err(|error| errors::refused(cluster, error))?;
    }
    let shown = show(cluster);
    Ok(VolumeDefaults {
        replicas: replicas.unwrap_or(shown.replicas),
        min_replicas: set.min_replicas.unwrap_or(shown.min_replicas),
        trash_s: set.trash_s.or(shown.trash_s),
        overcommit_percent: percent.unwrap_or(shown.overcommit_percent),
        ..shown
    })
}
