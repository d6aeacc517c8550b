//! Overlapping faults of nodes, disks and the network, under the verifying client.
//!
//! [`operate`](crate::operate) runs the campaigns, which are drawn from the run's seed ([`plan`]).
//! A campaign alternates between phases of overlapping faults and quiescence. In quiescence all
//! faults have ended, and these properties must hold within a time limit:
//!
//! - the node that the catalogue names serves the volume;
//! - every replica votes, is in sync, and holds the same blocks (`replica verify`);
//! - every sector of the volume holds a value that its history allows;
//! - every snapshot and clone holds what the volume held at one instant of its creation;
//! - every key rotation that has started is complete;
//! - each node has exactly the process that was started last, and none has exited by itself.
//!
//! Real processes are not deterministic: a seed fixes the faults and their times, but not the
//! interleaving. Deterministic testing is the simulator's job.

pub(crate) mod injector;
pub mod plan;
pub(crate) mod quiescence;
mod snapshots;

pub use plan::{Campaign, FaultKind};
pub use snapshots::SnapshotCounts;

use crate::cluster::{Cluster, Setup, VOLUME};
use crate::small_disk::SmallDisk;
use crate::verify::Load;
use crate::verify::client::Client;
use crate::verify::report::Report;
use crate::{Error, Result};
use injector::{FaultCounts, FaultInjector};
use plan::Phase;
use snapshots::{SNAPSHOTS_MAX, Snapshots};
use std::cell::Cell;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const VOLUME_BYTES: u64 = 128 << 20;
/// The volume of a paced campaign, the part of it that the client uses, and the client's pause.
const PACED_VOLUME_BYTES: u64 = 4 << 20;
const PACED_AREA_BYTES: u64 = 256 << 10;
const PACED_REST: Duration = Duration::from_millis(250);
/// The size of each disk's file system. It holds the log, the volume with its maps and unapplied
/// data, and the overhead of ext4 and the store.
const DISK_BYTES: u64 = 288 << 20;
/// The additional space for the snapshots, a deleted one that the clone keeps, one that is being
/// reclaimed, and a replica that fetches a second copy while it catches up.
const SNAPSHOT_BYTES: u64 = (SNAPSHOTS_MAX as u64 + 3) * VOLUME_BYTES;
/// The initial free space of a tight disk, which holds the log and less than half of the volume.
const TIGHT_FREE_BYTES: u64 = (32 + 56) << 20;
/// The space that a tight disk gains in each quiescence. It fills up again early in the next phase.
const TIGHT_STEP_BYTES: u64 = 12 << 20;
/// What a cloud's disks and links do in a second, and the delay between its zones.
const CAPPED_REQUESTS: u64 = 3000;
const CAPPED_BYTES: u64 = 125_000_000;
const CAPPED_DELAY_US: u64 = 500;
/// An operation that waits this long is an error. The limit is well above the length of a phase.
const HANG: Duration = Duration::from_secs(120);

/// The minimum average number of operations per phase for a meaningful test.
pub const OPERATIONS_MIN: u64 = 200;

/// The results of a campaign.
#[derive(Clone, Debug, Default)]
pub struct CampaignOutcome {
    /// The verifying client's report.
    pub report: Report,
    /// The injected faults, counted by kind.
    pub fault_counts: FaultCounts,
    /// The events in the nodes' logs, counted by kind.
    pub events: FaultCounts,
    /// The number of blocks that were compared and were identical on all replicas.
    pub blocks_compared: u64,
    /// The volume's last epoch: how often an engine started.
    pub epochs: u64,
    /// The last generation of the volume's replica set.
    pub generations: u64,
    /// The last generation of the nodes' keys.
    pub key_generations: u64,
    /// The counts of snapshot operations.
    pub snapshots: SnapshotCounts,
}

/// The events to count in the nodes' logs, each with its name and the text that identifies it.
const EVENTS: [(&str, &str); 6] = [
    ("services begun", ": volume is served "),
    ("services ended", ": volume is no longer served "),
    ("sets decided", ": replica set decided "),
    ("streams ended", ": the stream to a replica ended "),
    ("disks failed", ": the disk has failed"),
    ("panics", "panicked at"),
];

impl fmt::Display for CampaignOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |counts: &FaultCounts| {
            let each: Vec<String> = counts.iter().map(|(of, n)| format!("{n} {of}")).collect();
            each.join(", ")
        };
        writeln!(f, "faults: {}", list(&self.fault_counts))?;
        writeln!(f, "nodes' logs: {}", list(&self.events))?;
        writeln!(
            f,
            "{} epochs, {} changes of the set, {} generations of keys, {} blocks compared on all replicas",
            self.epochs, self.generations, self.key_generations, self.blocks_compared
        )?;
        writeln!(f, "snapshots: {}", self.snapshots)?;
        write!(f, "{}", self.report)
    }
}

/// Saves the nodes' logs, and counts the events in them.
pub(crate) fn events(cluster: &Cluster) -> Result<FaultCounts> {
    let mut counts: FaultCounts = EVENTS.iter().map(|(name, _)| (*name, 0)).collect();
    for index in 0..cluster.guests().end {
        cluster.keep_log(index)?;
        // A guest may never have started.
        if index >= cluster.len() && !cluster.log_path(index).exists() {
            continue;
        }
        let log = std::fs::read_to_string(cluster.log_path(index)).map_err(Error::io("a log"))?;
        for (name, part) in EVENTS {
            let lines = log.lines().filter(|line| line.contains(part)).count() as u64;
            *counts.entry(name).or_default() += lines;
        }
    }
    Ok(counts)
}

/// Prepares the cluster and its disks without starting any node.
pub(crate) fn prepare(dir: &Path, campaign: &Campaign, setup: Setup) -> Result<FaultInjector> {
    std::fs::create_dir(dir).map_err(Error::io("create a cluster's directory"))?;
    let mut setup = setup
        .with(["--shrink-after-ms", &campaign.shrink_after_ms.to_string()])
        .with(["--backend", campaign.backend])
        // Automatic rebalancing is off, because a moving replica would be counted twice.
        .with(["--rebalance", "asked"])
        .with(["--voters", &campaign.nodes.to_string()])
        .in_namespaces();
    setup.nodes = campaign.nodes;
    setup.secure = campaign.secure;
    let mut cluster = Cluster::prepare(dir, setup)?;
    if campaign.paced {
        cluster.poll = PACED_REST;
    }
    let mut disks = Vec::new();
    let disk_bytes = DISK_BYTES + if campaign.snapshots { SNAPSHOT_BYTES } else { 0 };
    for index in 0..campaign.nodes {
        let disk = SmallDisk::new(dir, &format!("disk{}", index + 1), disk_bytes);
        match disk {
            Ok(disk) => {
                cluster.exchange_disk(index, disk.disk());
                if let Some(host) = cluster.hosts.get(index) {
                    host.cap(disk.path())?;
                }
                if crate::simulation::is_simulated() && campaign.capped {
                    disk.cap(CAPPED_REQUESTS, CAPPED_BYTES)?;
                    cluster.network().limit(index, CAPPED_BYTES, CAPPED_DELAY_US)?;
                }
                disks.push(Some(Mutex::new(disk)));
            }
            Err(error) if index == 0 => {
                println!("disks are not filled up, this machine allows no loop mounts: {error}");
                disks.resize_with(campaign.nodes, || None);
                break;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(FaultInjector::new(cluster, campaign.clone(), disks))
}

/// The verifying client on [`VOLUME`], through the phases of a campaign.
pub(crate) struct Stress {
    injector: Arc<FaultInjector>,
    pub(crate) client: Client,
    snapshots: Snapshots,
    /// Whether the current phase changes snapshots.
    with_snapshots: bool,
    outcome: CampaignOutcome,
}

impl Stress {
    /// Starts the cluster, the volume and the client.
    pub(crate) async fn start(injector: &Arc<FaultInjector>) -> Result<Stress> {
        let campaign = &injector.campaign;
        let seed = campaign.seed << 16 | campaign.number;
        let mut load = Load { seed, moves: true, identifies: true, hang: HANG, ..Load::default() };
        if campaign.paced {
            load =
                Load { connections: 2, depth: 2, area: PACED_AREA_BYTES, rest: PACED_REST, ..load };
        }
        injector::blocking(injector, start_cluster).await?;
        let client = Client::new(load);
        client.allow_full(campaign.tight);
        let blocks_compared = quiescence::recover_and_verify(injector, &client, false).await?;
        let outcome = CampaignOutcome { blocks_compared, ..CampaignOutcome::default() };
        let snapshots = Snapshots::new(injector, &client, seed);
        Ok(Stress { injector: injector.clone(), client, snapshots, with_snapshots: false, outcome })
    }

    /// Injects the faults of a phase, and ends them.
    pub(crate) async fn inject(&mut self, phase: &Phase, may_snapshot: bool) -> Result<()> {
        let Stress { injector, client, snapshots, with_snapshots, outcome } = self;
        let campaign = &injector.campaign;
        println!("phase {}, {} ms:", phase.number, phase.lasts_ms);
        for fault in &phase.faults {
            println!("  {fault}");
        }
        client.note(|report| report.longest_silence = Duration::ZERO);
        // Verifying snapshots needs free space, which tight disks get only after the last phase.
        // Their earlier phases therefore take no snapshots.
        let has_space = phase.number == campaign.phases || !campaign.tight;
        *with_snapshots = campaign.snapshots && may_snapshot && has_space;
        // After a snapshot, even an overwrite needs free space, so ENOSPC is also allowed in a
        // phase that fills a disk.
        let fills_a_disk = phase.faults.iter().any(|it| matches!(it.what, FaultKind::Full(_)));
        client.allow_full(campaign.tight || (campaign.snapshots && fills_a_disk));
        let stop = Cell::new(!*with_snapshots);
        let faults = async {
            let counts = injector::inject_phase(injector, client, phase).await;
            stop.set(true);
            counts
        };
        let (counts, churned) = tokio::join!(faults, snapshots.churn(&stop));
        for (kind, count) in counts? {
            *outcome.fault_counts.entry(kind).or_default() += count;
        }
        churned
    }

    /// Checks the volume, its replicas and its snapshots after a phase.
    pub(crate) async fn check(&mut self, phase: &Phase) -> Result<()> {
        let Stress { injector, client, snapshots, with_snapshots, outcome } = self;
        let last = phase.number == injector.campaign.phases;
        outcome.blocks_compared += quiescence::recover_and_verify(injector, client, last).await?;
        if *with_snapshots {
            snapshots.verify().await?;
        }
        if last {
            // No request was in flight when all space was freed, so ENOSPC is an error from here
            // on.
            client.allow_full(false);
            outcome.blocks_compared +=
                quiescence::recover_and_verify(injector, client, last).await?;
        }
        let before = std::mem::replace(&mut outcome.report, client.report());
        println!(
            "  {} operations, {} unanswered, {} refused for space, silence {} ms; recovered",
            outcome.report.operations() - before.operations(),
            outcome.report.unanswered - before.unanswered,
            outcome.report.full - before.full,
            outcome.report.longest_silence.as_millis()
        );
        Ok(())
    }

    /// Requires a snapshot to succeed while a replica is away. [`Self::finish`] checks its contents.
    pub(crate) async fn snapshot_under_a_fault(&mut self) -> Result<()> {
        if self.injector.campaign.snapshots {
            self.snapshots.create_degraded().await?;
        }
        Ok(())
    }

    /// Checks the snapshots once more, stops the nodes and the client, and inspects the disks.
    pub(crate) async fn finish(self) -> Result<CampaignOutcome> {
        let Stress { injector, client, mut snapshots, mut outcome, .. } = self;
        if injector.campaign.snapshots {
            outcome.blocks_compared +=
                quiescence::recover_and_verify(&injector, &client, true).await?;
            snapshots.verify().await?;
        }
        let show = |injector: &FaultInjector| injector.cluster.json(0, &["volume", "show", VOLUME]);
        let volume = injector::blocking(&injector, show).await?;
        outcome.epochs = volume["epoch"].as_u64().unwrap_or(0);
        outcome.generations = volume["generation"].as_u64().unwrap_or(0);
        outcome.key_generations =
            injector::blocking(&injector, quiescence::wait_for_key_rotation).await?;
        injector::blocking(&injector, quiescence::inspect).await?;
        client.pause().await;
        outcome.snapshots = snapshots.counts;
        outcome.report = client.report();
        outcome.report.verdict(1).map_err(Error::Server)?;
        Ok(outcome)
    }
}

/// Forms the cluster, and creates the volume on the first node.
fn start_cluster(injector: &FaultInjector) -> Result<()> {
    injector.add_free_space(false)?;
    injector.cluster.bootstrap(|index| injector.start(index, None))?;
    let size = if injector.campaign.paced { PACED_VOLUME_BYTES } else { VOLUME_BYTES }.to_string();
    let block = injector.campaign.block_bytes.to_string();
    let mut args = vec!["--size", &size, "--block-size", &block];
    // The client must get replies before tight disks get space back, even if only one has any.
    if injector.campaign.tight {
        args.extend(["--min-replicas", "1"]);
    }
    injector.cluster.create_volume(&args)
}
