//! Shows and sets the cluster's defaults for creating and deleting volumes.

use super::errors;
use crate::cluster::Cluster;
use holdfast_api::types::{ErrorBody, ErrorCode, SetDefaults, VolumeDefaults};
use holdfast_meta::{Command, FeatureLevel, TrashChange};

pub(super) fn show(cluster: &Cluster) -> VolumeDefaults {
    let catalogue = cluster.catalogue();
    VolumeDefaults {
        min_replicas: 1 + u8::from(catalogue.defaults_to_two_copies()),
        trash_s: catalogue.default_trash_s(),
        has_trash: cluster.meta.feature_level() >= FeatureLevel::V8,
    }
}

pub(super) async fn set(cluster: &Cluster, set: SetDefaults) -> Result<VolumeDefaults, ErrorBody> {
    if set == SetDefaults::default() {
        return Err(ErrorBody::new(
            ErrorCode::Invalid,
            "the request changes no default",
            "give min_replicas or trash_s",
        ));
    }
    if set.min_replicas.is_some_and(|it| !(1..=2).contains(&it)) {
        let message = "the default minimum must be 1 or 2";
        let remedy = "set a higher minimum on each volume that needs it";
        return Err(ErrorBody::new(ErrorCode::Invalid, message, remedy));
    }
    // The trash comes first, because only its command can still be refused.
    let trash = set.trash_s.map(|keep_s| Command::Trash(TrashChange::SetDefault(keep_s)));
    let minimum = set.min_replicas.map(|it| Command::SetDefaults { two_copies: it == 2 });
    for command in trash.into_iter().chain(minimum) {
        cluster.propose(command).await.map_err(|error| errors::refused(cluster, error))?;
    }
    let shown = show(cluster);
    Ok(VolumeDefaults {
        min_replicas: set.min_replicas.unwrap_or(shown.min_replicas),
        trash_s: set.trash_s.or(shown.trash_s),
        ..shown
    })
}
