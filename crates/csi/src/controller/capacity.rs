//! Asks the cluster for the room that a class of volumes has.

mod cache;

pub(super) use cache::Cache;

use crate::parameters::Parameters;
use holdfast_api::{
    client::{Client, ClientError},
    types::{Capacity, CapacityQuery, ErrorCode, Reason},
};
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Instant,
};

/// The catalogue's limit on the size of a volume. The scheduler compares each claim's size with the
/// reported maximum, whatever its source. A maximum that followed the free space would therefore
/// block clones, which copy nothing, and restores of volumes that are mostly empty.
const VOLUME_BYTES_MAX: u64 = 64 << 40;
/// The number of replicas that release 0.8 gives a volume by default.
const REPLICAS: u8 = 3;
/// The precision of the reported free space, which is then less than 2% too low and seldom changes.
/// The size of the largest volume stays exact, because the scheduler admits claims by it.
const SIGNIFICANT_BITS: u32 = 7;

impl Cache {
    /// Whether the cluster has a node of this name.
    pub(super) async fn is_member(&self, client: &Client, name: &str) -> Result<bool, ClientError> {
        if let Some(members) = self.answers().members(Instant::now()) {
            return Ok(members.contains(name));
        }
        let members: BTreeSet<_> = client.nodes().await?.into_iter().map(|it| it.name).collect();
        let is_member = members.contains(name);
        self.answers().set_members(Arc::new(members), Instant::now());
        Ok(is_member)
    }

    /// Returns the space for the data of a class's volumes, and the size of the largest one.
    pub(super) async fn room(
        &self,
        client: &Client,
        class: HashMap<String, String>,
        parsed: Parameters,
    ) -> Result<(u64, u64), ClientError> {
        let class = class.into_iter().collect();
        if let Some(room) = self.answers().room(&class, Instant::now()) {
            return Ok(room);
        }
        let room = ask(client, parsed).await?;
        self.answers().set_room(class, room, Instant::now());
        Ok(room)
    }
}

async fn ask(client: &Client, asked: Parameters) -> Result<(u64, u64), ClientError> {
    let replicas = asked.settings.replicas;
    let query = CapacityQuery {
        replicas,
        // `CreateVolume` lets every volume start degraded.
        min_replicas: asked.settings.min_replicas.or(Some(1)),
        stripes: asked.stripes,
        tags: asked.settings.tags.map(|tags| tags.join(",")),
        zones: asked.settings.zones,
        reserve: asked.settings.reserve,
    };
    let found = match client.capacity(query).await {
        // A node before release 0.9 has no such operation.
        Err(ClientError::Refused(error)) if error.reason == Reason::NoPath => {
            let disks = client.disks().await?;
            let usable = disks.iter().filter(|it| it.failure.is_none() && !it.draining);
            let free = usable.filter_map(|it| Some((it.node.as_str(), it.available_bytes?)));
            Capacity { available_bytes: estimate(free.collect(), replicas), largest_bytes: None }
        }
        // The parameters are invalid. `CreateVolume` refuses them, with the cause.
        Err(ClientError::Refused(error))
            if matches!(error.code, ErrorCode::Invalid | ErrorCode::NotFound) =>
        {
            Capacity::default()
        }
        found => found?,
    };
    Ok((round_down(found.available_bytes), found.largest_bytes.unwrap_or(VOLUME_BYTES_MAX)))
}

fn round_down(bytes: u64) -> u64 {
    let dropped = (u64::BITS - bytes.leading_zeros()).saturating_sub(SIGNIFICANT_BITS);
    bytes >> dropped << dropped
}

/// Divides the free bytes of disks, given with their nodes, among the replicas. This ignores tags, zones
/// and uneven nodes, so it is an upper bound. A volume with too few nodes starts degraded.
fn estimate(free: Vec<(&str, u64)>, replicas: Option<u8>) -> u64 {
    let nodes: BTreeSet<_> = free.iter().map(|(node, _)| node).collect();
    let copies = nodes.len().min(replicas.unwrap_or(REPLICAS).into()).max(1);
    free.iter().map(|(_, bytes)| bytes).sum::<u64>() / copies as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_hides_small_writes_but_not_small_disks() {
        for bytes in [0, 1, 4097, 33 << 20, (1 << 30) - 1, u64::MAX] {
            assert!((bytes - bytes / 64..=bytes).contains(&round_down(bytes)), "{bytes}");
        }
        assert_eq!(round_down((1 << 40) - 4096), round_down((1 << 40) - (1 << 30)));
    }

    #[test]
    fn an_older_cluster_offers_its_free_space_divided_among_the_replicas() {
        let free = [("a", 60), ("a", 60), ("b", 90), ("c", 90)];
        for (disks, replicas, bytes) in
            [(4, None, 100), (4, Some(1), 300), (2, Some(3), 120), (0, None, 0)]
        {
            assert_eq!(estimate(free[..disks].to_vec(), replicas), bytes);
        }
    }
}
