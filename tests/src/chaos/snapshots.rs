//! Snapshots, clones and deletions among the faults, and the check of their contents afterwards.

use super::injector::{FaultEdge, FaultInjector, blocking};
use super::plan::FaultKind;
use crate::cluster::{COME_UP_MAX, VOLUME};
use crate::nbd::{Connection, Request, wire};
use crate::verify::SECTOR_BYTES;
use crate::verify::client::Client;
use crate::verify::instant::PointInTime;
use crate::{Error, Result};
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The snapshots that may exist at a time. Each can grow to the size of the volume.
pub(super) const SNAPSHOTS_MAX: usize = 3;
/// The pause between two operations, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 200..1500;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const READ_BYTES: u32 = 1 << 20;

/// What was done with snapshots in a campaign.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotCounts {
    /// Snapshots whose creation was acknowledged.
    pub created: u64,
    /// Those of them that were requested and acknowledged while a replica was certainly away.
    pub degraded: u64,
    /// Clones whose creation was acknowledged.
    pub cloned: u64,
    /// Snapshots whose deletion was acknowledged among the faults.
    pub deleted: u64,
    /// Operations that failed among the faults.
    pub failed: u64,
    /// Snapshots and clones that were read and checked completely.
    pub verified: u64,
}

impl fmt::Display for SnapshotCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { created, degraded, cloned, deleted, failed, verified } = self;
        write!(
            f,
            "{created} created ({degraded} without a replica), {cloned} cloned, {deleted} deleted, {failed} operations failed, {verified} verified"
        )
    }
}

/// What a snapshot or clone must contain; `None` if a failed command may or may not have created or
/// deleted it.
type Expected = Option<Rc<PointInTime>>;

/// The snapshots and the clone of a campaign.
pub(super) struct Snapshots {
    injector: Arc<FaultInjector>,
    client: Client,
    rng: ChaCha8Rng,
    serial: u64,
    /// The expected contents of each snapshot, by `VOLUME@NAME`.
    snapshots: BTreeMap<String, Expected>,
    clone: Option<(String, Expected)>,
    pub(super) counts: SnapshotCounts,
}

impl Snapshots {
    pub(super) fn new(injector: &Arc<FaultInjector>, client: &Client, seed: u64) -> Self {
        Self {
            injector: injector.clone(),
            client: client.clone(),
            rng: ChaCha8Rng::seed_from_u64(seed),
            serial: 0,
            snapshots: BTreeMap::new(),
            clone: None,
            counts: SnapshotCounts::default(),
        }
    }

    /// Creates, clones and deletes snapshots until `stop` is set. Any of the commands may fail.
    pub(super) async fn churn(&mut self, stop: &Cell<bool>) -> Result<()> {
        while !stop.get() {
            sleep(Duration::from_millis(self.rng.random_range(PAUSE_MS))).await;
            let Some(&node) = self.injector.responsive_nodes().choose(&mut self.rng) else {
                continue;
            };
            let all: Vec<_> =
                self.snapshots.iter().map(|(name, it)| (name.clone(), it.clone())).collect();
            self.serial += 1;
            let succeeded = match all.choose(&mut self.rng).cloned() {
                Some((name, Some(expected)))
                    if self.clone.is_none() && self.rng.random_ratio(1, 3) =>
                {
                    let clone = format!("clone{}", self.serial);
                    let cloned = self.try_run(node, format!("volume clone {name} {clone}")).await?;
                    self.counts.cloned += u64::from(cloned);
                    self.clone = Some((clone, cloned.then_some(expected)));
                    cloned
                }
                Some((name, expected)) if all.len() == SNAPSHOTS_MAX || expected.is_none() => {
                    let deleted = self.try_run(node, format!("snapshot delete {name}")).await?;
                    self.counts.deleted += u64::from(deleted && expected.is_some());
                    self.snapshots.insert(name.clone(), None);
                    self.snapshots.retain(|known, _| !deleted || *known != name);
                    deleted
                }
                _ => {
                    let name = format!("s{}", self.serial);
                    let create = self.try_run(node, format!("snapshot create {VOLUME} {name}"));
                    let (created, expected) = self.client.point_in_time(create).await;
                    let created = created?;
                    self.counts.created += u64::from(created);
                    let expected = expected.filter(|_| created).map(Rc::new);
                    self.snapshots.insert(format!("{VOLUME}@{name}"), expected);
                    created
                }
            };
            self.counts.failed += u64::from(!succeeded);
        }
        Ok(())
    }

    /// Takes a replica away from the healthy volume, and requires a snapshot to succeed before that
    /// fault ends. Overlapping faults may refuse every snapshot, but a single one leaves a quorum.
    pub(super) async fn create_degraded(&mut self) -> Result<()> {
        if self.snapshots.len() == SNAPSHOTS_MAX
            && let Some((name, _)) = self.snapshots.pop_first()
        {
            self.run(format!("snapshot delete {name}")).await?;
        }
        let Some((engine, _)) = self.injector.attached().await else {
            return Err(Error::Server(format!("{VOLUME} is not attached")));
        };
        blocking(&self.injector, move |injector| {
            let node = injector.cluster.holders(engine)?.into_iter().find(|it| *it != engine);
            let node =
                node.ok_or_else(|| Error::Server(format!("{VOLUME} has no remote replica")))?;
            let faults = [FaultKind::Pause(node), FaultKind::Kill(node), FaultKind::Isolate(node)];
            let choice = injector.campaign.seed.wrapping_add(injector.campaign.number);
            let fault = &faults[choice as usize % faults.len()];
            println!("a snapshot must succeed during: {fault}");
            injector.apply_edge(fault, FaultEdge::Begins)
        })
        .await?;
        let create = self.run_at(engine, format!("snapshot create {VOLUME} degraded"));
        let (created, expected) = self.client.point_in_time(create).await;
        blocking(&self.injector, FaultInjector::heal).await?;
        created?;
        self.counts.created += 1;
        self.counts.degraded += u64::from(expected.is_some());
        self.snapshots.insert(format!("{VOLUME}@degraded"), expected.map(Rc::new));
        Ok(())
    }

    /// Checks every snapshot and the clone on a cluster without faults, each through a random node.
    /// Deletes the clone, and whatever a failed command may have left.
    pub(super) async fn verify(&mut self) -> Result<()> {
        if let Some((name, expected)) = self.clone.take() {
            if let Some(expected) = expected {
                let connection = self.check("volume", &name, &expected).await?;
                // This must not reach the snapshots, which are checked next, or the volume.
                let data = vec![0xc1; READ_BYTES as usize];
                let write = Request {
                    command: wire::CMD_WRITE,
                    flags: 0,
                    offset: 4096,
                    len: READ_BYTES,
                    data: &data,
                };
                connection.call(write).await?;
                self.run(format!("replica verify {name}")).await?;
                self.run(format!("volume detach {name}")).await?;
            }
            self.run(format!("volume delete {name}")).await?;
        }
        self.snapshots.retain(|_, expected| expected.is_some());
        for (name, expected) in self.snapshots.clone() {
            let Some(expected) = expected else { continue };
            self.check("snapshot", &name, &expected).await?;
            self.run(format!("snapshot detach {name}")).await?;
        }
        let listed = blocking(&self.injector, |injector| {
            injector.cluster.json(0, &["snapshot", "list", VOLUME])
        })
        .await?;
        for name in listed.as_array().into_iter().flatten().filter_map(|it| it["name"].as_str()) {
            let name = format!("{VOLUME}@{name}");
            if !self.snapshots.contains_key(&name) {
                self.run(format!("snapshot delete {name}")).await?;
            }
        }
        Ok(())
    }

    /// Attaches a `volume` or a `snapshot`, and compares all of it with `expected`.
    async fn check(
        &mut self,
        kind: &str,
        name: &str,
        expected: &PointInTime,
    ) -> Result<Connection> {
        let node = self.rng.random_range(0..self.injector.cluster.len());
        let (target, node) = (self.injector.cluster.target(node), self.injector.cluster.name(node));
        self.run(format!("{kind} attach {name} --node {node}")).await?;
        let failed = |cause: String| Error::Server(format!("{name} on {node}: {cause}"));
        let connection = Connection::open(&target.endpoints[0], name).await;
        let connection = connection.map_err(|error| failed(error.to_string()))?;
        let mut check = expected.check();
        for offset in (0..connection.export().bytes).step_by(READ_BYTES as usize) {
            let data = timeout(COME_UP_MAX, connection.read(offset, READ_BYTES)).await;
            let data = data.map_err(|_| failed("a read timed out".to_owned()))?;
            let data = data.map_err(|error| failed(error.to_string()))?;
            check.sectors(offset / SECTOR_BYTES as u64, &data).map_err(failed)?;
        }
        self.counts.verified += 1;
        Ok(connection)
    }

    async fn try_run(&self, node: usize, line: String) -> Result<bool> {
        let run = move |injector: &FaultInjector| {
            injector.cluster.try_cli(node, &line.split(' ').collect::<Vec<_>>())
        };
        Ok(blocking(&self.injector, run).await?.code == 0)
    }

    async fn run(&self, line: String) -> Result<()> {
        self.run_at(0, line).await
    }

    /// Repeats an idempotent command, because the cluster may still be recovering. Replicas that
    /// differ (exit code 3) end the attempts.
    async fn run_at(&self, node: usize, line: String) -> Result<()> {
        let deadline = Instant::now() + COME_UP_MAX;
        blocking(&self.injector, move |injector| {
            loop {
                let output =
                    injector.cluster.try_cli(node, &line.split(' ').collect::<Vec<_>>())?;
                match output.code {
                    0 => return Ok(()),
                    1 | 4 if Instant::now() < deadline => std::thread::sleep(RETRY_PAUSE),
                    _ => {
                        return Err(Error::Server(format!("{line}: {}{}", output.out, output.err)));
                    }
                }
            }
        })
        .await
    }
}
