//! Finds volumes by name or label.

use super::ClusterView;
use crate::context::HealthContext;
use holdfast_api::types::{VolumePage, VolumeSearch};
use holdfast_meta::Volume;

const PAGE_DEFAULT: usize = 50;
/// Bounds the work that one search causes on the nodes.
const PAGE_MAX: usize = 500;

pub async fn search(context: &HealthContext, search: &VolumeSearch) -> VolumePage {
    let (catalogue, text) = (context.cluster.catalogue(), search.text.to_ascii_lowercase());
    let contains = |volume: &Volume, word: &str| {
        let mut labels = volume.settings.labels.values();
        volume.name.as_str().contains(word)
            || labels.any(|it| it.to_ascii_lowercase().contains(word))
    };
    let words: std::collections::BTreeSet<_> = text.split_whitespace().collect();
    let matches = |it: &&Volume| it.is_listed() && words.iter().all(|word| contains(it, word));
    let mut found: Vec<_> = catalogue.volumes().filter(matches).collect();
    found.sort_unstable_by_key(|volume| (volume.name.as_str(), volume.id));
    let (total, limit) = (found.len(), search.limit.unwrap_or(PAGE_DEFAULT).min(PAGE_MAX));
    let page: Vec<_> = found.into_iter().skip(search.offset).take(limit).collect();
    let view = ClusterView::describe(context, &catalogue, &page, None).await;
    VolumePage { volumes: page.iter().map(|volume| view.status(volume)).collect(), total }
}
