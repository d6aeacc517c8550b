//! Overlapping faults of nodes, disks and the network, under the verifying client.
//!
//! [`operate`](crate::operate) runs the campaigns, which are drawn from the run's seed
//! ([`plan`]). A campaign alternates between phases of blows that overlap and
//! calms, in which everything is undone and then must hold, within a bound:
//!
//! - the volume is served where the catalogue says, and answers;
//! - every replica is a member, level, and holds the same blocks (`replica verify`);
//! - every sector of the volume holds what it may hold;
//! - every snapshot and clone holds what the volume held at one instant of its creation;
//! - keys that had begun to change have changed;
//! - each node is the one process that was started last, and none ended by itself.
//!
//! Real processes are not deterministic: the same seed makes the same blows at the same times,
//! not the same interleaving. What is deterministic is the simulator's.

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

/// Size of the volume.
const VOLUME_BYTES: u64 = 128 << 20;
/// The volume of a paced campaign, the part of it that the client uses, and the client's pause.
const PACED_VOLUME_BYTES: u64 = 4 << 20;
const PACED_AREA_BYTES: u64 = 256 << 10;
const PACED_REST: Duration = Duration::from_millis(250);
/// Size of the file system of each disk: the log, the volume with room for maps and what is
/// not applied yet, and what ext4 and the store keep for themselves.
const DISK_BYTES: u64 = 288 << 20;
/// The additional space for the snapshots, a deleted one that the clone keeps, one that is being
/// reclaimed, and a replica that fetches a second copy while it catches up.
const SNAPSHOT_BYTES: u64 = (SNAPSHOTS_MAX as u64 + 3) * VOLUME_BYTES;
/// Of that, left free at first for a disk that is tight: the log, and less than half of the
/// volume.
const TIGHT_FREE_BYTES: u64 = (32 + 56) << 20;
/// A tight disk gets so much room with each calm: full again soon in the next phase.
const TIGHT_STEP_BYTES: u64 = 12 << 20;
/// An operation that waits longer is an error: longer than a phase, and then some.
const HANG: Duration = Duration::from_secs(120);

/// Fewer operations than this in an average phase are no test.
pub const OPERATIONS_MIN: u64 = 200;

/// What a campaign did and saw.
#[derive(Clone, Debug, Default)]
pub struct CampaignOutcome {
    /// What the client saw.
    pub report: Report,
    /// Blows by their kind.
    pub blows: FaultCounts,
    /// What the nodes' logs tell of, by what it is.
    pub events: FaultCounts,
    /// Blocks of every replica that were compared, and were the same.
    pub blocks_compared: u64,
    /// The volume's last epoch: how often an engine started.
    pub epochs: u64,
    /// Changes of its replica set.
    pub generations: u64,
    /// How often the nodes got keys.
    pub key_generations: u64,
    /// What was done with snapshots.
    pub snapshots: SnapshotCounts,
}

/// What is counted in the nodes' logs: its name, and what its lines contain.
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
        writeln!(f, "blows: {}", list(&self.blows))?;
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
    (0..cluster.len()).try_for_each(|index| cluster.keep_log(index))?;
    let mut counts: FaultCounts = EVENTS.iter().map(|(name, _)| (*name, 0)).collect();
    for index in 0..cluster.len() {
        let log = std::fs::read_to_string(cluster.log_path(index)).map_err(Error::io("a log"))?;
        for (name, part) in EVENTS {
            let lines = log.lines().filter(|line| line.contains(part)).count() as u64;
            *counts.entry(name).or_default() += lines;
        }
    }
    Ok(counts)
}

/// The cluster, not started, and its disks.
pub(crate) fn prepare(dir: &Path, campaign: &Campaign, setup: Setup) -> Result<FaultInjector> {
    std::fs::create_dir(dir).map_err(Error::io("create a cluster's directory"))?;
    let mut setup = setup
        .with(["--shrink-after-ms", &campaign.shrink_after_ms.to_string()])
        .with(["--backend", campaign.backend])
        // Replicas that move would be there twice when they are counted.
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
    field: Arc<FaultInjector>,
    pub(crate) client: Client,
    snapshots: Snapshots,
    /// Whether the current phase changes snapshots.
    with_snapshots: bool,
    seen: CampaignOutcome,
}

impl Stress {
    /// Starts the cluster, the volume and the client.
    pub(crate) async fn start(field: &Arc<FaultInjector>) -> Result<Stress> {
        let campaign = &field.campaign;
        let seed = campaign.seed << 16 | campaign.number;
        let mut load = Load { seed, moves: true, identifies: true, hang: HANG, ..Load::default() };
        if campaign.paced {
            load =
                Load { connections: 2, depth: 2, area: PACED_AREA_BYTES, rest: PACED_REST, ..load };
        }
        injector::blocking(field, come_up).await?;
        let client = Client::new(load);
        client.allow_full(campaign.tight);
        let blocks_compared = quiescence::restore(field, &client, false).await?;
        let seen = CampaignOutcome { blocks_compared, ..CampaignOutcome::default() };
        let snapshots = Snapshots::new(field, &client, seed);
        Ok(Stress { field: field.clone(), client, snapshots, with_snapshots: false, seen })
    }

    /// Injects the faults of a phase, and ends them.
    pub(crate) async fn inject(&mut self, phase: &Phase, may_snapshot: bool) -> Result<()> {
        let Stress { field, client, snapshots, with_snapshots, seen } = self;
        let campaign = &field.campaign;
        println!("phase {}, {} ms:", phase.number, phase.lasts_ms);
        for fault in &phase.faults {
            println!("  {fault}");
        }
        client.note(|report| report.longest_silence = Duration::ZERO);
        // Checking needs free space, which tight disks get only after the last phase.
        let has_space = phase.number == campaign.phases || !campaign.tight;
        *with_snapshots = campaign.snapshots && may_snapshot && has_space;
        // After a snapshot, even an overwrite needs free space.
        let fills_a_disk = phase.faults.iter().any(|it| matches!(it.what, FaultKind::Full(_)));
        client.allow_full(campaign.tight || (campaign.snapshots && fills_a_disk));
        let stop = Cell::new(!*with_snapshots);
        let faults = async {
            let counts = injector::fight(field, client, phase).await;
            stop.set(true);
            counts
        };
        let (counts, churned) = tokio::join!(faults, snapshots.churn(&stop));
        for (kind, count) in counts? {
            *seen.blows.entry(kind).or_default() += count;
        }
        churned
    }

    /// Checks the volume, its replicas and its snapshots after a phase.
    pub(crate) async fn check(&mut self, phase: &Phase) -> Result<()> {
        let Stress { field, client, snapshots, with_snapshots, seen } = self;
        let last = phase.number == field.campaign.phases;
        seen.blocks_compared += quiescence::restore(field, client, last).await?;
        if *with_snapshots {
            snapshots.verify().await?;
        }
        if last {
            // Nothing was in flight when there was room for everything.
            client.allow_full(false);
            seen.blocks_compared += quiescence::restore(field, client, last).await?;
        }
        let before = std::mem::replace(&mut seen.report, client.report());
        println!(
            "  {} operations, {} unanswered, {} refused for space, silence {} ms; calm again",
            seen.report.operations() - before.operations(),
            seen.report.unanswered - before.unanswered,
            seen.report.full - before.full,
            seen.report.longest_silence.as_millis()
        );
        Ok(())
    }

    /// Stops the nodes and the client, and inspects the disks.
    pub(crate) async fn finish(self) -> Result<CampaignOutcome> {
        let Stress { field, client, snapshots, mut seen, .. } = self;
        let show = |field: &FaultInjector| field.cluster.json(0, &["volume", "show", VOLUME]);
        let volume = injector::blocking(&field, show).await?;
        seen.epochs = volume["epoch"].as_u64().unwrap_or(0);
        seen.generations = volume["generation"].as_u64().unwrap_or(0);
        seen.key_generations = injector::blocking(&field, quiescence::keys).await?;
        injector::blocking(&field, quiescence::inspect).await?;
        client.pause().await;
        seen.snapshots = snapshots.counts;
        seen.report = client.report();
        seen.report.verdict(1).map_err(Error::Server)?;
        Ok(seen)
    }
}

/// Has the cluster form and the volume be served by the first node.
fn come_up(field: &FaultInjector) -> Result<()> {
    field.add_free_space(false)?;
    field.cluster.bootstrap(|index| field.start(index, None))?;
    let size = if field.campaign.paced { PACED_VOLUME_BYTES } else { VOLUME_BYTES }.to_string();
    let block = field.campaign.block_bytes.to_string();
    field.cluster.create_volume(&["--size", &size, "--block-size", &block])
}
