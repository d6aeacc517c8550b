//! Observes the shards closely for a moment, to find out where the time goes. A probe only looks at
//! queues and counters, and sends no I/O to volumes or disks.

use super::sampler::{Reading, micros};
use futures_util::future::join_all;
use holdfast_cluster::{
    Cluster, SummedStatus,
    peer::{
        CpuTime, DiskWork, MapCacheSample, MemberTrace, PeerQuery, ProbeReport, ThrottledSample,
        VolumeTrace,
    },
};
use holdfast_engine::runtime::{IoTotals, MemberStatus, Shard, ShardGone, VolumeStatus};
use holdfast_types::{DriveId, NodeId, StripeId, VolumeId};
use holdfast_wire::DriveReport;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// The length of a probe.
pub(crate) const WINDOW: Duration = Duration::from_millis(1500);
/// The pause between two observations of the shard.
const OBSERVATION_PAUSE: Duration = Duration::from_millis(20);
/// The length of the slices in which disk work is reported, so that one burst can be told from
/// lasting slowness.
const SLICE: Duration = Duration::from_millis(250);
/// The pause between two pings of a peer.
const PING_PAUSE: Duration = Duration::from_millis(50);
/// The most volumes and the most peers that a probe covers, which bounds its cost.
const SUBJECTS_MAX: usize = 16;

/// The shards' state at one moment.
struct Observation {
    reading: Reading,
    /// The pairs of a volume and a disk whose write-ahead log blocks that volume's writes.
    blocked: Vec<(VolumeId, DriveId)>,
}

/// Runs a probe. The caller adds the connection limit.
pub(super) async fn run(
    cluster: &Cluster,
    mut volumes: Vec<VolumeId>,
    mut peers: Vec<NodeId>,
) -> Result<ProbeReport, ShardGone> {
    volumes.truncate(SUBJECTS_MAX);
    peers.truncate(SUBJECTS_MAX);
    let pings = join_all(peers.into_iter().map(|peer| shortest_round_trip(cluster, peer)));
    let (observed, round_trips) = tokio::join!(observe(cluster, &volumes), pings);
    let observed = observed?;
    let (first, last) = (&observed[0].reading, &observed[observed.len() - 1].reading);
    let shard = busiest_shard(first, last);
    let delay: Duration = observed.iter().map(|it| it.reading.shards[shard].1).sum();
    let was_alive = |node: NodeId| {
        let mut peers = observed.iter().flat_map(|it| &it.reading.status.peers);
        peers.any(|peer| peer.node == node && peer.alive)
    };
    let (alive, silent): (Vec<_>, Vec<_>) =
        last.status.peers.iter().partition(|peer| was_alive(peer.node));
    let silent = silent
        .into_iter()
        .map(|peer| (peer.node, peer.error.clone().unwrap_or_else(|| "no response".to_owned())));
    Ok(ProbeReport {
        window_us: micros(last.at - first.at),
        shard: (last.shards.len() > 1).then_some(shard as u16),
        cpu: last.cpu_since(first, shard),
        loop_delay_us: micros(delay) / observed.len() as u64,
        disks: last.status.disks.iter().map(|it| (it.disk, slices(&observed, it.disk))).collect(),
        volumes: last.status.volumes.iter().map(|volume| trace(&observed, volume)).collect(),
        round_trips: round_trips.into_iter().flatten().collect(),
        reachable: alive.into_iter().map(|peer| peer.node).collect(),
        unreachable: silent.collect(),
        connection_limit: None,
    })
}

/// Counts the hits and misses of each disk's map cache during one window.
pub(super) async fn map_caches(cluster: &Cluster) -> Result<Vec<MapCacheSample>, ShardGone> {
    let first = SummedStatus::of(cluster.shard.status_of(Vec::new()).await?).disks;
    sleep(WINDOW).await;
    let last = SummedStatus::of(cluster.shard.status_of(Vec::new()).await?).disks;
    let samples = last.iter().filter_map(|status| {
        let (drive, now) = (status.disk, status.map_cache);
        let before = first.iter().find(|it| it.disk == drive)?.map_cache;
        Some(MapCacheSample {
            drive,
            limit_bytes: now.limit_bytes,
            used_bytes: now.used_bytes,
            map_bytes: now.map_bytes,
            hits: now.hits.saturating_sub(before.hits),
            misses: now.misses.saturating_sub(before.misses),
        })
    });
    Ok(samples.collect())
}

/// Lists the drives with a part that lacks memory for unwritten payload during a third of one window.
pub(super) async fn short_of_memory(cluster: &Cluster) -> Result<Vec<DriveId>, ShardGone> {
    let (start, mut observations, mut counts) = (Instant::now(), 0_u32, BTreeMap::<_, u32>::new());
    while start.elapsed() < WINDOW {
        for disk in cluster.shard.gather(Shard::disks_short_of_memory).await? {
            *counts.entry(disk).or_default() += 1;
        }
        observations += 1;
        sleep(OBSERVATION_PAUSE).await;
    }
    counts.retain(|_, count| 3 * *count >= observations);
    Ok(counts.into_keys().map(|disk| disk.drive()).collect())
}

/// Collects the report of each part of a drive, once in each slice of one window.
pub(super) async fn drives(cluster: &Cluster) -> Result<Vec<(DriveId, DriveReport)>, ShardGone> {
    let (start, mut all) = (Instant::now(), Vec::new());
    while start.elapsed() < WINDOW {
        let reports = cluster.shard.gather(Shard::drive_reports).await?;
        all.extend(reports.into_iter().map(|(disk, report)| (disk.drive(), report)));
        sleep(SLICE).await;
    }
    Ok(all)
}

/// See [`ProbeReport::shard`].
fn busiest_shard(first: &Reading, last: &Reading) -> usize {
    let demand = |shard: &usize| last.cpu_since(first, *shard).map(CpuTime::demand_us);
    let involved = last.involved.iter().copied().max_by_key(demand);
    involved.or_else(|| (0..last.shards.len()).max_by_key(demand)).unwrap_or(0)
}

/// Returns at least two observations.
async fn observe(cluster: &Cluster, volumes: &[VolumeId]) -> Result<Vec<Observation>, ShardGone> {
    let (start, mut observed) = (Instant::now(), Vec::new());
    loop {
        let blocked = |shard: &Shard, stripes: &[StripeId]| {
            let blocked = stripes.iter().flat_map(|stripe| {
                let disks = shard.disks_blocking_writes(*stripe).into_iter();
                disks.map(|disk| (stripe.volume(), disk.drive()))
            });
            blocked.collect()
        };
        let (reading, blocked) = Reading::take(cluster, volumes.to_vec(), blocked).await?;
        observed.push(Observation { reading, blocked });
        if observed.len() > 1 && start.elapsed() >= WINDOW {
            return Ok(observed);
        }
        sleep(OBSERVATION_PAUSE).await;
    }
}

/// The minimum is the network's share of the round trip: a busy CPU delays some pings, whereas a
/// slow network delays all of them.
async fn shortest_round_trip(cluster: &Cluster, peer: NodeId) -> Option<(NodeId, u64)> {
    let (start, mut round_trips) = (Instant::now(), Vec::new());
    while let Some(left) = WINDOW.checked_sub(start.elapsed()) {
        let sent = Instant::now();
        // A forwarded ping would say nothing about the direct path.
        if !cluster.has_detour(peer) && cluster.query(peer, PeerQuery::Clock, left).await.is_ok() {
            round_trips.push(micros(sent.elapsed()));
        }
        sleep(PING_PAUSE).await;
    }
    Some((peer, round_trips.into_iter().min()?))
}

fn slices(observed: &[Observation], drive: DriveId) -> Vec<DiskWork> {
    let (mut start, mut slices) = (&observed[0].reading, Vec::new());
    for Observation { reading, .. } in observed {
        if reading.at - start.at >= SLICE {
            let now = reading.status.disks.iter().find(|it| it.disk == drive);
            slices.extend(now.map(|now| start.work_until(now)));
            start = reading;
        }
    }
    slices
}

/// Summarises the observations of the engine whose final state is `last`.
fn trace(observed: &[Observation], last: &VolumeStatus<VolumeId>) -> VolumeTrace {
    let of_engine = observed.iter().filter_map(|observation| {
        let mut volumes = observation.reading.status.volumes.iter();
        Some((observation, volumes.find(|it| (it.volume, it.epoch) == (last.volume, last.epoch))?))
    });
    // The list is never empty, because it includes the last observation.
    let seen: Vec<(&Observation, &VolumeStatus<VolumeId>)> = of_engine.collect();
    let ((start, first), (end, _)) = (seen[0], seen[seen.len() - 1]);
    let window_us = micros(end.reading.at - start.reading.at);
    let records = last.last_lsn.get().saturating_sub(first.last_lsn.get())
        / u64::from(last.volume.stripe_count());
    let percent = |count: usize| (count * 100 / seen.len()) as u8;
    let member = |member: &MemberStatus| {
        let states = seen.iter().flat_map(|(_, volume)| &volume.members);
        let states = states.filter(|state| state.replica == member.replica);
        let lags: Vec<u64> = states.clone().filter_map(|state| state.lag).collect();
        let blocked =
            seen.iter().filter(|(it, _)| it.blocked.contains(&(last.volume, member.disk.drive())));
        MemberTrace {
            node: member.node,
            drive: member.disk.drive(),
            ack_us: ack_time_us(&lags, records, window_us),
            backlog_percent: percent(states.filter(|state| state.queued_bytes > 0).count()),
            log_wait_percent: percent(blocked.count()),
        }
    };
    let totals =
        |status: &VolumeStatus<VolumeId>| IoTotals::new(status.counters, &status.latencies);
    VolumeTrace {
        volume: last.volume,
        io: totals(last).since(totals(first)).into(),
        in_flight_min: seen.iter().map(|(_, volume)| volume.in_flight as u64).min().unwrap_or(0),
        sessions: last.sessions as u64,
        members: last.members.iter().map(member).collect(),
        throttled: ThrottledSample::between(first.counters, last.counters),
    }
}

/// Estimates the acknowledgement time by Little's law: the mean number of unacknowledged records,
/// divided by the rate of new records. Without any observed lag, the time is too short to tell.
fn ack_time_us(lags: &[u64], records: u64, window_us: u64) -> Option<u64> {
    let lag: u64 = lags.iter().sum();
    let estimate = lag as f64 / lags.len() as f64 * window_us as f64 / records as f64;
    (lag > 0 && records > 0).then_some(estimate as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_acknowledgement_time_follows_from_the_lag_and_the_rate() {
        assert_eq!(ack_time_us(&[2, 6], 1000, 1_000_000), Some(4000));
        assert_eq!(ack_time_us(&[0, 0], 1000, 1_000_000), None);
        assert_eq!(ack_time_us(&[3], 0, 1_000_000), None);
        assert_eq!(ack_time_us(&[], 10, 1_000_000), None);
    }
}
