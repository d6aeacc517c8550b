//! Reports the room for new volumes of one kind.

use crate::{
    creation::{Refusal, check_stripes, default_replicas},
    trash::room,
};
use holdfast_api::types::{Capacity, CapacityQuery, ErrorBody, VolumePatch};
use holdfast_cluster::{Cluster, RoomFacts, volume_settings::resolve};
use holdfast_meta::{VolumeSettings, placement::PlacementRequest};

pub async fn show(cluster: &Cluster, asked: CapacityQuery) -> Result<Capacity, ErrorBody> {
    let replicas = default_replicas::wanted(cluster, &cluster.catalogue());
    let settings = settings(&asked, replicas).map_err(|it| it.answer(cluster))?;
    let mut facts = Box::pin(room::observe(cluster, &[], false)).await;
    if asked.reserve == Some(true) {
        facts.reservable = cluster.surely_reservable(&[], |_| true).await.unwrap_or_default();
    }
    Ok(capacity(&facts, &asked, settings))
}

/// The settings of the volumes that the query describes.
fn settings(asked: &CapacityQuery, default_replicas: u8) -> Result<VolumeSettings, Refusal> {
    let words = asked.tags.iter().flat_map(|it| it.split(',')).filter(|it| !it.is_empty());
    let patch = VolumePatch {
        replicas: asked.replicas,
        min_replicas: asked.min_replicas,
        tags: Some(words.map(str::to_owned).collect()),
        zones: asked.zones,
        ..VolumePatch::default()
    };
    let settings = resolve(&patch, &VolumeSettings::new(default_replicas, None))?;
    settings.check()?;
    check_stripes(asked.stripes.unwrap_or(1)).map(|()| settings)
}

fn capacity(facts: &RoomFacts, asked: &CapacityQuery, settings: VolumeSettings) -> Capacity {
    let VolumeSettings { replicas, rules, .. } = settings;
    let (stripes, reserve) = (asked.stripes.unwrap_or(1), asked.reserve == Some(true));
    let nodes = facts.catalogue.replica_node_count();
    let fewest = match (asked.min_replicas, asked.replicas) {
        (Some(least), Some(count)) if least > count => return Capacity::default(),
        (Some(least), _) => default_replicas::degraded(replicas, least, nodes, |_| false),
        (None, Some(count)) => count,
        (None, None) => default_replicas::available(&facts.catalogue).min(replicas),
    };
    let request = PlacementRequest { replicas, size_bytes: 0, rules: &rules };
    let found = facts.room().capacity((request, fewest), stripes, reserve);
    let is_bounded = reserve || facts.catalogue.overcommit_percent().is_some();
    Capacity {
        available_bytes: found.available_bytes,
        largest_bytes: is_bounded.then_some(found.largest_bytes),
    }
}
