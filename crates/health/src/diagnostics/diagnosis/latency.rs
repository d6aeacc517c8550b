//! Rules for the CPU, the disk or the network link in which requests spend their time.

use super::{
    Component, Draft, Evidence, Report, StripeEvidence,
    availability::common_ends,
    measurements::{self, time},
};
use holdfast_api::types::{Cause, Measurement, Severity};
use holdfast_cluster::peer::{DiskWork, MemberTrace, ProbeReport};
use holdfast_types::{DriveId, NodeId};

/// A component stands out if it is this many times slower than its peers.
const OUTLIER_FACTOR: u64 = 4;
/// A thread that runs or waits for a core for this share of the time is the bottleneck.
pub(super) const SATURATED: f64 = 0.85;
/// A thread that waits for a core for less than this share of the time is not starved.
const STARVED_WAIT_MIN: f64 = 0.4;
/// From this share of waiting on, competition for the CPU is noted even if all nodes suffer alike.
const CONTENDED_WAIT_MIN: f64 = 0.6;
/// No disk with a shorter latency is called slow. Mixed SSD models differ by less.
const SLOW_DISK_MIN_US: u64 = 8000;
/// A disk that has no faster peer is called slow from this service time on. A hard disk needs less.
const SLOW_DISK_ALONE_US: u64 = 25_000;
/// A queue of this depth explains a disk's latency, if it also does more work than its peers.
const BUSY_DEPTH_MIN: f64 = 8.0;
/// No load explains a lower rate of operations. A hard disk reaches it.
const BUSY_OPERATIONS_PER_S_MIN: u64 = 100;
/// No link with a shorter round trip is called slow. Zones of one region are closer.
const SLOW_LINK_MIN_US: u64 = 5000;
/// A link that has no faster peer is called slow from this round trip on.
const SLOW_LINK_ALONE_US: u64 = 15_000;
/// A longer round trip gets a note, even if the waits for a CPU can explain it.
const SCHEDULING_NOISE_MAX_US: u64 = 30_000;
/// A connection that refuses data for this percentage of the time is saturated.
const BACKLOG_PERCENT_MIN: u8 = 75;

/// The shares of a probe's window for which the shard ran and waited for a core.
#[derive(Clone, Copy)]
pub(super) struct CpuFractions {
    pub(super) run: f64,
    pub(super) wait: f64,
}

impl CpuFractions {
    pub(super) fn of(probe: &ProbeReport) -> Option<Self> {
        let fraction = |us: u64| (us as f64 / probe.window_us.max(1) as f64).min(1.0);
        probe.cpu.map(|cpu| Self { run: fraction(cpu.run_us), wait: fraction(cpu.wait_us) })
    }

    pub(super) fn demand(self) -> f64 {
        self.run + self.wait
    }

    /// The factor by which waiting for a core prolongs the thread's work.
    fn slowdown(self) -> f64 {
        self.demand() / self.run.max(0.001)
    }
}

/// Finds nodes whose shard is starved of CPU time or saturated.
pub(super) fn cpu(report: &mut Report<'_>) {
    let evidence = report.evidence;
    let all = evidence.probes().filter_map(|(node, probe)| Some((node, CpuFractions::of(probe)?)));
    let (all, mut contended): (Vec<_>, _) = (all.collect(), Vec::new());
    let free_a_core = |nodes: &str| {
        format!(
            "Find the processes that compete for the CPU on {nodes}, or raise the CPU request, \
             limit or priority of Holdfast. Each shard needs one free core."
        )
    };
    for &(node, fractions) in all.iter().filter(|it| evidence.concerns(Component::Node(it.0))) {
        let peers = all.iter().filter(|(peer, _)| *peer != node).map(|(_, it)| it.slowdown());
        // Without peers, the comparison is with a thread that never waits.
        let peers = lower_median(peers.map(|slowdown| (slowdown * 100.0) as u64)).unwrap_or(100);
        let stands_out = fractions.slowdown() * 100.0 >= (peers * OUTLIER_FACTOR) as f64;
        let name = evidence.name(node);
        let (severity, summary, remedy) = if fractions.wait >= STARVED_WAIT_MIN && stands_out {
            let summary = format!(
                "Node {name} is starved of CPU: its data plane waits for a core {:.0} % of the time.",
                fractions.wait * 100.0
            );
            (Severity::Warning, summary, free_a_core(&name))
        } else if fractions.wait >= CONTENDED_WAIT_MIN {
            contended.push(node);
            continue;
        } else if fractions.demand() >= SATURATED {
            let shard = evidence.probe(node).and_then(|probe| probe.shard);
            let thread = shard.map_or("data plane".to_owned(), |shard| format!("shard {shard}"));
            (
                Severity::Info,
                format!("The CPU of {name} limits the throughput: its {thread} is always busy."),
                "A shard serves its disks and volumes on one core. For more throughput, spread the \
                 volumes over more disks and shards (`--shards`, `--disk-shards`), attach them to \
                 different nodes (`holdfast volume move`), or send larger requests. One volume uses \
                 several shards if it is created or restored with `--stripes`."
                    .to_owned(),
            )
        } else {
            continue;
        };
        let draft = Draft::new(Cause::Cpu, severity, Component::Node(node), summary);
        report.add(draft.facts(measurements::cpus(evidence)).remedy(remedy));
    }
    if !contended.is_empty() {
        let nodes = evidence.names(contended);
        let summary = format!("Competition for the CPU adds latency on {nodes}.");
        let draft = Draft::new(Cause::Cpu, Severity::Info, Component::Cluster, summary);
        report.add(draft.facts(measurements::cpus(evidence)).remedy(free_a_core(&nodes)));
    }
}

fn lower_median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values: Vec<u64> = values.collect();
    values.sort_unstable();
    values.get(values.len().checked_sub(1)? / 2).copied()
}

/// How a disk has behaved during a probe.
#[derive(Clone, Copy)]
pub(super) struct DiskTiming {
    /// The latency that the disk has exceeded in most slices, so that one burst does not count.
    pub(super) latency_us: u64,
    pub(super) operations_per_s: u64,
    /// The mean number of operations in flight.
    depth: f64,
    /// Operations were in flight throughout, and none completed.
    is_stalled: bool,
}

impl DiskTiming {
    /// Returns `None` for a disk that was idle for most of the window.
    pub(super) fn of(slices: &[DiskWork], window_us: u64) -> Option<Self> {
        let busy = slices.iter().filter(|slice| slice.took_us > 0);
        let mut latencies: Vec<u64> = busy.map(|it| it.took_us / it.operations.max(1)).collect();
        if latencies.len() * 2 <= slices.len() {
            return None;
        }
        latencies.sort_unstable();
        let total = |of: fn(&DiskWork) -> u64| slices.iter().map(of).fold(0, u64::saturating_add);
        let operations = total(|slice| slice.operations);
        Some(Self {
            latency_us: latencies[latencies.len() / 4],
            operations_per_s: operations.saturating_mul(1_000_000) / window_us.max(1),
            depth: total(|slice| slice.took_us) as f64 / window_us.max(1) as f64,
            is_stalled: operations == 0 && latencies.len() == slices.len(),
        })
    }

    /// Whether operations wait for each other long enough to be noticed.
    pub(super) fn is_queueing(self, probe: &ProbeReport) -> bool {
        self.depth >= 2.0 && self.own_us(probe) >= SLOW_DISK_MIN_US
    }

    /// The latency without the shard's delays in submitting and in collecting an operation.
    fn own_us(self, probe: &ProbeReport) -> u64 {
        self.latency_us.saturating_sub(probe.loop_delay_us.saturating_mul(2))
    }
}

/// The disks that were in use, each with the probe of its node.
pub(super) fn disk_timings(evidence: &Evidence) -> Vec<(DriveId, DiskTiming, &ProbeReport)> {
    let timings = evidence.probes().flat_map(|(_, probe)| {
        let disks = probe.disks.iter();
        disks.filter_map(move |(id, it)| Some((*id, DiskTiming::of(it, probe.window_us)?, probe)))
    });
    timings.collect()
}

/// Finds disks that are slow, stalled or saturated.
pub(super) fn disks(report: &mut Report<'_>) {
    let evidence = report.evidence;
    let all = disk_timings(evidence);
    for &(id, timing, probe) in &all {
        let (component, name) = (Component::Disk(id), evidence.disk_name(id));
        let Some(disk) = evidence.disks.get(&id) else { continue };
        // A starved shard collects completions late, which looks like a slow disk.
        let is_explained = report.is_starved(disk.node)
            || report.blames(component, &[Cause::DiskFailed, Cause::SlowDisk]);
        if !evidence.concerns(component) || is_explained {
            continue;
        }
        let own_us = timing.own_us(probe);
        let peers = || all.iter().filter(|(peer, ..)| *peer != id);
        let peers_us = lower_median(peers().map(|(_, peer, _)| peer.latency_us));
        // The peers' latencies get a smaller deduction, so that an error in the estimated delay
        // cannot make this disk look slow.
        let peers_own =
            peers().map(|(_, it, probe)| it.latency_us.saturating_sub(probe.loop_delay_us));
        // Reads that stay in their zone queue at one disk, while the others only take the writes.
        let peers_rate = lower_median(peers().map(|(_, peer, _)| peer.operations_per_s));
        let is_busier = timing.depth >= BUSY_DEPTH_MIN
            && timing.operations_per_s >= BUSY_OPERATIONS_PER_S_MIN
            && peers_rate.is_some_and(|rate| timing.operations_per_s / 2 >= rate);
        let stands_out = own_us >= SLOW_DISK_MIN_US
            && !is_busier
            && !is_saturated(evidence, id)
            && lower_median(peers_own).is_some_and(|peers_us| own_us / OUTLIER_FACTOR >= peers_us);
        // The kernel's threads that complete disk operations also wait on a contended machine.
        let has_free_cpu = CpuFractions::of(probe).is_none_or(|it| it.wait < STARVED_WAIT_MIN);
        let service_us = (own_us as f64 / timing.depth.max(1.0)) as u64;
        let latency = time(timing.latency_us);
        let (severity, summary) = if timing.is_stalled {
            let summary = format!("Disk {name} has stalled: its operations do not complete.");
            (Severity::Critical, summary)
        } else if let Some(peers_us) = peers_us.filter(|_| stands_out) {
            let peers = time(peers_us);
            let times = format!("an operation takes {latency}, and {peers} on other disks");
            (Severity::Warning, format!("Disk {name} is slow: {times}."))
        } else if has_free_cpu
            && service_us >= SLOW_DISK_ALONE_US
            && dominates(evidence, component, own_us)
        {
            (Severity::Warning, format!("Disk {name} is slow: an operation takes {latency}."))
        } else if has_free_cpu
            && own_us >= SLOW_DISK_MIN_US
            && timing.depth >= 1.0
            && dominates(evidence, component, own_us)
        {
            let busy = format!("it is always busy, and an operation takes {latency}");
            (Severity::Info, format!("Disk {name} limits the throughput: {busy}."))
        } else {
            continue;
        };
        let faster = "For lower latency, use faster disks, or put the write-ahead logs on a faster \
                      disk (`--wal-disk`).";
        let remedy = match severity {
            Severity::Info => faster.to_owned(),
            _ => super::slow_disks::remedy(&evidence.name(disk.node), id),
        };
        let draft = Draft::new(Cause::SlowDisk, severity, component, summary)
            .facts(measurements::disks(evidence))
            .facts(effect(evidence));
        report.add(draft.remedy(remedy));
    }
}

/// Whether a drive's load explains its latency, by the rule that keeps engines from demoting it. Reads
/// that stay in their zone can also fill one drive alone.
fn is_saturated(evidence: &Evidence, drive: DriveId) -> bool {
    let reports = || evidence.drive_reports.iter();
    let others = || reports().filter(|(id, _)| *id != drive).map(|(_, it)| *it);
    reports().filter(|(id, _)| *id == drive).any(|(_, it)| {
        it.is_saturated(others()) || it.read_delay_us > 0 && it.keeps_up_with(others())
    })
}

/// Whether a delay at `component` makes up a third or more of the latency of a volume that uses it.
fn dominates(evidence: &Evidence, component: Component, delay_us: u64) -> bool {
    let traces =
        evidence.volumes.iter().filter(|it| it.uses(component)).filter_map(|it| evidence.trace(it));
    let latencies = traces.flat_map(|it| {
        [it.io.read_us.checked_div(it.io.reads), it.io.write_us.checked_div(it.io.writes)]
    });
    latencies.flatten().any(|latency_us| delay_us >= latency_us / 3)
}

/// The subject's latencies, which show whether its clients wait for the slow component.
fn effect(evidence: &Evidence) -> Vec<Measurement> {
    let Some(volume) = evidence.subject_volume() else { return Vec::new() };
    [measurements::requests(evidence, volume), measurements::acknowledgements(evidence, volume)]
        .concat()
}

/// Finds network links with a long round trip.
pub(super) fn round_trips(report: &mut Report<'_>) {
    let evidence = report.evidence;
    let links = evidence.probes().flat_map(|(from, probe)| {
        probe.round_trips.iter().map(move |(to, round_trip_us)| (from, *to, *round_trip_us))
    });
    let links: Vec<(NodeId, NodeId, u64)> = links.collect();
    let Some(best_us) = links.iter().map(|(.., us)| *us).min() else { return };
    let delay_us = |node| evidence.probe(node).map_or(0, |probe| probe.loop_delay_us);
    // Pings run on the control plane, which can wait much longer for a core than the shard does. A
    // node that has not finished its probe may be the busiest of all.
    let noise_us = |from: NodeId, to: NodeId| {
        let delay_us = |node| evidence.probe(node).map_or(u64::MAX, |it| it.loop_delay_us);
        delay_us(from).saturating_add(delay_us(to)).saturating_mul(OUTLIER_FACTOR)
    };
    let is_slow = |&&(from, to, round_trip_us): &&(NodeId, NodeId, u64)| {
        let own_us = round_trip_us.saturating_sub(delay_us(from)).saturating_sub(delay_us(to));
        let stands_out = own_us >= SLOW_LINK_MIN_US && own_us / OUTLIER_FACTOR >= best_us;
        let floor_us = noise_us(from, to).min(SCHEDULING_NOISE_MAX_US);
        let ends = [Component::Node(from), Component::Node(to)];
        (stands_out || own_us >= SLOW_LINK_ALONE_US)
            && round_trip_us >= floor_us
            && !ends.iter().any(|end| report.blames(*end, &[Cause::Cpu]))
            && ends.iter().all(|end| evidence.concerns(*end))
    };
    let slow: Vec<_> = links.iter().filter(is_slow).copied().collect();
    let mut blamed = common_ends(evidence, slow.iter().map(|(from, to, _)| (*from, *to)));
    let is_everywhere = blamed.len() > 1 && best_us >= SLOW_LINK_ALONE_US;
    blamed.truncate(if is_everywhere { 1 } else { blamed.len() });
    for (node, others) in blamed {
        let own = slow.iter().filter(|(from, to, _)| node == *from || node == *to);
        let is_certain = own.clone().any(|(from, to, us)| *us >= noise_us(*from, *to));
        let round_trip = time(own.map(|(.., us)| *us).min().unwrap_or(0));
        let (name, others) = (evidence.name(node), evidence.names(others));
        let (component, ends, from) = match is_everywhere {
            true => (Component::Cluster, "between all nodes".to_owned(), String::new()),
            false => (Component::Node(node), format!("to {name}"), format!(" from {others}")),
        };
        let takes = format!("a round trip{from} takes {round_trip}");
        let (severity, summary) = if is_certain {
            (Severity::Warning, format!("The network {ends} is slow: {takes}."))
        } else {
            let doubt = "but a busy CPU can also cause that delay";
            (Severity::Info, format!("The network {ends} may be slow: {takes}, {doubt}."))
        };
        let draft = Draft::new(Cause::SlowNetwork, severity, component, summary)
            .facts(measurements::round_trips(evidence))
            .facts(effect(evidence))
            .remedy(format!(
                "Check the path {ends} with `ping` or `mtr`, and look for congestion. A \
                 write waits for a majority of its replicas, so keep those close to the engine."
            ));
        report.add(draft);
    }
}

/// Finds connections that cannot carry a volume's writes although the receiver is not overloaded.
pub(super) fn bandwidth(report: &mut Report<'_>, volume: &StripeEvidence) {
    let evidence = report.evidence;
    let (Some(engine), Some(trace)) = (volume.engine, evidence.trace(volume)) else { return };
    let remotes = || trace.members.iter().filter(|member| member.node != engine);
    let is_saturated = |member: &MemberTrace| member.backlog_percent >= BACKLOG_PERCENT_MIN;
    // If one connection drains freely, the engine's own link is not the limit.
    let is_in_sync = |drive| volume.replicas.iter().any(|it| it.drive == drive && it.is_in_sync());
    let has_free_peer = remotes().any(|it| it.backlog_percent < 25 && is_in_sync(it.drive));
    for member in remotes().filter(|member| is_saturated(member)) {
        let receiver = evidence.probe(member.node).and_then(CpuFractions::of);
        let component = Component::Node(member.node);
        if receiver.is_none_or(|fractions| fractions.demand() >= 0.5)
            || report.is_partitioned(engine)
            || report.blames(component, &[Cause::SlowNetwork, Cause::NetworkPartition])
            || report.blames(Component::Disk(member.drive), &[Cause::SlowDisk, Cause::DiskFull])
        {
            continue;
        }
        let (from, to) = (evidence.name(engine), evidence.name(member.node));
        let summary = format!(
            "The network from {from} to {to} lacks the bandwidth for the writes of volume {}.",
            volume.name
        );
        let severity = if has_free_peer { Severity::Warning } else { Severity::Info };
        let draft = Draft::new(Cause::SlowNetwork, severity, component, summary)
            .fact("connection saturated", format!("{} % of the time", member.backlog_percent))
            .facts(measurements::requests(evidence, volume))
            .facts(measurements::acknowledgements(evidence, volume))
            .remedy(format!(
                "Measure the bandwidth from {from} to {to} with `iperf3`, and check the link speed \
                 and packet loss. The engine sends every write to each remote replica."
            ));
        report.add_for(volume, draft);
    }
}
