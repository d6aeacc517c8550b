//! Shows and sets the cluster's defaults for creating and deleting volumes.

use holdfast_api::types::{ApiResult, ErrorBody, ErrorCode, SetDefaults, VolumeDefaults};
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

pub async fn set(cluster: &Cluster, set: SetDefaults) -> ApiResult<VolumeDefaults> {
    let commands = plan(&set)?;
    if set.replicas.is_some() {
        errors::require_level(cluster, FeatureLevel::V9).await?;
    }
    cluster.propose_all(commands).await.map_err(|error| errors::refused(cluster, error))?;
    let shown = show(cluster);
    Ok(VolumeDefaults {
        replicas: set.replicas.map_or(shown.replicas, unless_zero),
        min_replicas: set.min_replicas.unwrap_or(shown.min_replicas),
        trash_s: set.trash_s.or(shown.trash_s),
        overcommit_percent: (set.overcommit_percent).map_or(shown.overcommit_percent, unless_zero),
        ..shown
    })
}

/// In a request, zero removes a default.
fn unless_zero<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

fn plan(set: &SetDefaults) -> ApiResult<Vec<Command>> {
    let invalid = |message: &str, remedy| Err(ErrorBody::new(ErrorCode::Invalid, message, remedy));
    if *set == SetDefaults::default() {
        let remedy = "give replicas, min_replicas, trash_s or overcommit_percent";
        return invalid("the request changes no default", remedy);
    }
    if set.min_replicas.is_some_and(|it| !(1..=2).contains(&it)) {
        let remedy = "set a higher minimum on each volume that needs it";
        return invalid("the default minimum must be 1 or 2", remedy);
    }
    if matches!(set.overcommit_percent, Some(1..100)) {
        let remedy = "give 200 to allow twice a disk's capacity";
        return invalid("the limit on overcommitment must be at least 100 %", remedy);
    }
    if set.replicas.is_some_and(|it| usize::from(it) > MEMBERS_MAX) {
        return invalid(&format!("a volume must have 1 to {MEMBERS_MAX} replicas"), "");
    }
    let count = set.replicas.map(unless_zero).map(ProvisioningChange::DefaultReplicas);
    let limit = set.overcommit_percent.map(unless_zero).map(ProvisioningChange::Overcommit);
    let [count, limit] = [count, limit].map(|it| it.map(Command::Provisioning));
    let trash = set.trash_s.map(|keep_s| Command::Trash(TrashChange::SetDefault(keep_s)));
    let minimum = set.min_replicas.map(|it| Command::SetDefaults { two_copies: it == 2 });
    // The commands that can still be refused come first.
    Ok([trash, limit, minimum, count].into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn each_valid_default_is_one_command() {
        for (fields, commands) in [
            (json!({}), None),
            (json!({ "min_replicas": 3 }), None),
            (json!({ "overcommit_percent": 99 }), None),
            (json!({ "replicas": 200 }), None),
            (json!({ "overcommit_percent": 0, "replicas": 0 }), Some(2)),
            (json!({ "overcommit_percent": 100, "min_replicas": 2, "trash_s": 0 }), Some(3)),
        ] {
            let planned = plan(&from_value(fields.clone()).unwrap());
            assert_eq!(planned.ok().map(|it| it.len()), commands, "{fields}");
        }
    }
}
