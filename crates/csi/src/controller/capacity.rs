//! Computes the capacity that is available for new volumes.

use crate::parameters::Parameters;
use holdfast_api::types::{DiskFullness, DiskStatus, NodeDuty, NodeStatus, ZoneRule};
use std::collections::BTreeMap;

/// The default number of replicas, if the cluster has enough nodes.
const REPLICAS: usize = 3;
/// The catalogue's limit on the size of a volume. The scheduler compares each claim's size with the
/// reported maximum, whatever its source. A maximum that followed the free space would therefore
/// block clones, which copy nothing, and restores of volumes that are mostly empty.
const VOLUME_BYTES_MAX: u64 = 64 << 40;

/// Returns the space for the data of volumes with these parameters, each of whose replicas is in a
/// separate node or zone. Without a limit on overcommitment, larger thin volumes can be created.
pub(super) fn available_bytes(
    nodes: &[NodeStatus],
    disks: &[DiskStatus],
    asked: &Parameters,
) -> u64 {
    let room = |disk: &DiskStatus, free: u64| free.min(disk.provisionable_bytes.unwrap_or(free));
    let (domains, copies) = domains(nodes, disks, asked, room);
    divide(&domains, copies)
}

/// Returns the size of the largest volume that a reservation and the limit on overcommitment allow.
pub(super) fn largest_bytes(nodes: &[NodeStatus], disks: &[DiskStatus], asked: &Parameters) -> u64 {
    let reserves = asked.settings.reserve == Some(true);
    if !reserves && disks.iter().all(|it| it.provisionable_bytes.is_none()) {
        return VOLUME_BYTES_MAX;
    }
    let room = |disk: &DiskStatus, free: u64| {
        let allowed = disk.provisionable_bytes.unwrap_or(u64::MAX).min(VOLUME_BYTES_MAX);
        if reserves { allowed.min(free) } else { allowed }
    };
    let (domains, copies) = domains(nodes, disks, asked, room);
    // Each replica of a stripe must fit on one disk.
    let mut best: Vec<u64> = domains.iter().filter_map(|it| it.iter().max().copied()).collect();
    best.sort_unstable();
    let stripe = best.into_iter().nth_back(copies - 1).unwrap_or(0);
    let whole = stripe * u64::from(asked.stripes.unwrap_or(1).max(1));
    whole.min(divide(&domains, copies)).min(VOLUME_BYTES_MAX)
}

/// Returns the `room` of the usable disks in each failure domain, and the number of copies.
fn domains(
    nodes: &[NodeStatus],
    disks: &[DiskStatus],
    asked: &Parameters,
    room: impl Fn(&DiskStatus, u64) -> u64,
) -> (Vec<Vec<u64>>, usize) {
    let by_zone = asked.settings.zones == Some(ZoneRule::Hard);
    let mut domains: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for disk in disks {
        let Some(node) = nodes.iter().find(|node| node.name == disk.node) else { continue };
        let tagged = |tag: &String| disk.tags.contains(tag) || node.tags.contains(tag);
        let usable = node.online
            && node.duty == NodeDuty::Full
            && disk.failure.is_none()
            && !disk.draining
            && disk.fullness == DiskFullness::Room
            && asked.settings.tags.iter().flatten().all(tagged);
        let Some(free) = disk.available_bytes.filter(|_| usable) else { continue };
        domains
            .entry(if by_zone { &node.zone } else { &node.name })
            .or_default()
            .push(room(disk, free));
    }
    // Count fewer copies if there are too few failure domains, because the volume then starts
    // degraded (see `CreateVolume::allow_degraded`).
    let wanted = asked.settings.replicas.map_or(REPLICAS, usize::from);
    let least = asked
        .settings
        .min_replicas
        .map_or(1, usize::from)
        .min(nodes.iter().filter(|it| !it.compute).count());
    let copies = domains.len().max(least).min(wanted).max(1);
    (domains.into_values().collect(), copies)
}

/// Returns the data that fits `copies` times into separate domains.
fn divide(domains: &[Vec<u64>], copies: usize) -> u64 {
    if domains.len() < copies {
        return 0;
    }
    let mut all: Vec<u64> = domains.iter().map(|it| it.iter().sum()).collect();
    all.sort_unstable();
    // A failure domain holds at most one copy of each volume, so it cannot use space beyond an
    // equal share.
    let mut left = copies as u64;
    while left > 1 && all.last().is_some_and(|most| *most > all.iter().sum::<u64>() / left) {
        all.pop();
        left -= 1;
    }
    all.iter().sum::<u64>() / left
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::types::NodeRole;

    fn node(name: &str, zone: &str) -> NodeStatus {
        NodeStatus {
            id: name.to_owned(),
            name: name.to_owned(),
            zone: zone.to_owned(),
            peer: String::new(),
            api: String::new(),
            nbd: String::new(),
            iscsi: String::new(),
            role: NodeRole::Voter,
            compute: false,
            restricted: false,
            duty: NodeDuty::Full,
            online: true,
            error: None,
            silent_ms: None,
            metadata_fault: None,
            version: None,
            tags: Vec::new(),
        }
    }

    fn disk(node: &str, free: u64) -> DiskStatus {
        DiskStatus {
            id: String::new(),
            node: node.to_owned(),
            path: String::new(),
            capacity_bytes: free,
            replicas: 0,
            draining: false,
            snapshot_bytes: None,
            used_bytes: None,
            other_bytes: None,
            space_warning: None,
            shards: None,
            trash_bytes: None,
            reserved_bytes: None,
            provisionable_bytes: None,
            backend: None,
            free_bytes: Some(1),
            available_bytes: Some(free),
            wal_free_bytes: None,
            failure: None,
            recovery: None,
            tags: Vec::new(),
            used_percent: None,
            fullness: DiskFullness::Room,
            limits: None,
        }
    }

    #[test]
    fn space_is_reported_down_to_the_minimum_or_the_size_of_the_cluster() {
        let class = Parameters {
            settings: holdfast_api::types::VolumePatch {
                replicas: Some(3),
                min_replicas: Some(2),
                ..Default::default()
            },
            ..Parameters::default()
        };
        let disks = [disk("a", 100), disk("b", 50), disk("c", 10)];
        let available = |online: &[bool]| {
            let state = |(name, &online)| NodeStatus { online, ..node(name, "") };
            let nodes: Vec<_> = ["a", "b", "c"].into_iter().zip(online).map(state).collect();
            available_bytes(&nodes, &disks, &class)
        };
        assert_eq!(available(&[true, true, false]), 50);
        assert_eq!(available(&[true, false, false]), 0);
        assert_eq!(available(&[true]), 100);
    }

    #[test]
    fn a_reservation_and_the_limit_on_overcommitment_bound_the_largest_volume() {
        let nodes = [node("a", ""), node("b", "")];
        let mut disks = [disk("a", 100), disk("b", 50), disk("b", 40)];
        let thin = Parameters::default();
        let reserved = Parameters {
            settings: holdfast_api::types::VolumePatch {
                reserve: Some(true),
                ..Default::default()
            },
            ..Parameters::default()
        };
        assert_eq!(largest_bytes(&nodes, &disks, &thin), VOLUME_BYTES_MAX);
        assert_eq!(largest_bytes(&nodes, &disks, &reserved), 50);
        disks.iter_mut().for_each(|it| it.provisionable_bytes = Some(70));
        assert_eq!(largest_bytes(&nodes, &disks, &thin), 70);
        assert_eq!(available_bytes(&nodes, &disks, &thin), 70);
    }

    #[test]
    fn each_replica_needs_its_own_failure_domain() {
        let nodes = [node("a", "x"), node("b", "x"), node("c", "y")];
        let disks = [disk("a", 100), disk("a", 60), disk("b", 50), disk("c", 10)];
        let with = |replicas, zones| Parameters {
            settings: holdfast_api::types::VolumePatch { replicas, zones, ..Default::default() },
            ..Parameters::default()
        };
        let capacity_for = |asked: Parameters| available_bytes(&nodes, &disks, &asked);
        assert_eq!(capacity_for(with(None, None)), 10);
        assert_eq!(capacity_for(with(Some(1), None)), 220);
        assert_eq!(
            capacity_for(with(Some(2), None)),
            60,
            "the second copies must fit outside the first node"
        );
        assert_eq!(capacity_for(with(Some(2), Some(ZoneRule::Hard))), 10);
        let tags = Some(["ssd".to_owned()].into());
        assert_eq!(
            capacity_for(Parameters {
                settings: holdfast_api::types::VolumePatch { tags, ..Default::default() },
                ..Parameters::default()
            }),
            0
        );
    }
}
