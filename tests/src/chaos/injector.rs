//! Injects the faults of a phase into a cluster.

use super::plan::{Campaign, FaultKind, Phase};
use super::{TIGHT_FREE_BYTES, TIGHT_STEP_BYTES};
use crate::cluster::{Cluster, VOLUME};
use crate::simulation::is_simulated;
use crate::small_disk::SmallDisk;
pub(crate) use crate::tools::blocking;
use crate::verify::client::Client;
use crate::{Error, Result};
use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// The most bytes that stay free when a file system is filled.
const FULL_LEAVES_MAX: u64 = 2 << 20;
/// The interval between lookups of the serving node while the client gets no replies.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// After this long without a reply, the client looks up which node serves the volume.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A key rotation starts this long before a phase's first fault, so that the fault interrupts it.
const ROTATE_AHEAD_MS: u64 = 400;

/// The start or the end of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FaultEdge {
    Ends,
    Begins,
}

/// The state of a node's process.
#[derive(Clone, Copy, Debug, Default)]
struct NodeCondition {
    running: bool,
    frozen: bool,
    /// The node was started with a failing disk, so it may exit by itself.
    failing: bool,
}

/// A cluster and its injected faults. The synchronous methods block, so they need their own thread.
#[derive(Debug)]
pub(crate) struct FaultInjector {
    pub(crate) cluster: Cluster,
    pub(crate) campaign: Campaign,
    /// Each node's file system, or `None` if the machine does not allow loop mounts.
    pub(crate) disks: Vec<Option<Mutex<SmallDisk>>>,
    conditions: Mutex<Vec<NodeCondition>>,
    /// The number of node starts, which varies the seed of each start's disk faults.
    starts: Mutex<u64>,
    /// The number of times that tight disks have been given free space.
    steps: Mutex<u64>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl FaultInjector {
    pub(crate) fn new(
        cluster: Cluster,
        campaign: Campaign,
        disks: Vec<Option<Mutex<SmallDisk>>>,
    ) -> FaultInjector {
        let conditions = Mutex::new(vec![NodeCondition::default(); cluster.guests().end]);
        FaultInjector {
            cluster,
            campaign,
            disks,
            conditions,
            starts: Mutex::new(0),
            steps: Mutex::new(0),
        }
    }

    /// Starts a node unless it is running. `faults` adds to the campaign's disk faults.
    pub(crate) fn start(&self, index: usize, faults: Option<&str>) -> Result<()> {
        if lock(&self.conditions)[index].running {
            return Ok(());
        }
        let mut all = Vec::new();
        // A simulated drive loses unflushed writes by itself.
        if self.campaign.withhold && !is_simulated() && index < self.cluster.len() {
            let mut starts = lock(&self.starts);
            *starts += 1;
            all.push(format!("seed={},withhold,delay=4", *starts));
        }
        all.extend(faults.map(str::to_owned));
        let mut args = Vec::new();
        if !all.is_empty() {
            args.extend(["--fault".into(), all.join(",").into()]);
        }
        self.cluster.start_with(index, &args)?;
        let failing = faults.is_some_and(|faults| faults.contains("eio"));
        lock(&self.conditions)[index] = NodeCondition { running: true, frozen: false, failing };
        Ok(())
    }

    pub(crate) fn kill(&self, index: usize) -> Result<()> {
        let condition = std::mem::take(&mut lock(&self.conditions)[index]);
        if !condition.running {
            return Ok(());
        }
        let killed = match self.campaign.withhold && is_simulated() {
            true => self.cluster.cut_power(index),
            false => self.cluster.kill(index),
        };
        if condition.failing && self.cluster.has_ended(index)? {
            // A node with a failing disk is allowed to have exited.
            return Ok(());
        }
        killed
    }

    pub(crate) fn stop(&self, index: usize) -> Result<()> {
        self.thaw(index)?;
        let condition = lock(&self.conditions)[index];
        if !condition.running {
            return Ok(());
        }
        if condition.failing {
            return self.kill(index);
        }
        lock(&self.conditions)[index] = NodeCondition::default();
        self.cluster.stop(index)
    }

    fn freeze(&self, index: usize) -> Result<()> {
        let condition = lock(&self.conditions)[index];
        if condition.running && !condition.failing {
            self.cluster.freeze(index)?;
            lock(&self.conditions)[index].frozen = true;
        }
        Ok(())
    }

    pub(crate) fn thaw(&self, index: usize) -> Result<()> {
        if std::mem::take(&mut lock(&self.conditions)[index].frozen) {
            self.cluster.signal(index, Signal::CONT)?;
        }
        Ok(())
    }

    /// Acts on the file system of a node's disk, if it has its own.
    pub(crate) fn with_disk(&self, index: usize, act: fn(&SmallDisk) -> Result<()>) -> Result<()> {
        self.disks[index].as_ref().map_or(Ok(()), |disk| act(&lock(disk)))
    }

    /// Ends all faults.
    pub(crate) fn heal(&self) -> Result<()> {
        self.cluster.network().heal()?;
        for disk in self.disks.iter().flatten() {
            lock(disk).undo_fill()?;
        }
        for index in 0..self.cluster.len() {
            self.thaw(index)?;
            if lock(&self.conditions)[index].failing {
                self.kill(index)?;
            }
            self.start(index, None)?;
        }
        Ok(())
    }

    fn others(&self, index: usize) -> impl Iterator<Item = usize> {
        (0..self.cluster.len()).filter(move |other| *other != index)
    }

    pub(crate) fn apply_edge(&self, what: &FaultKind, edge: FaultEdge) -> Result<()> {
        let network = self.cluster.network();
        match (what, edge) {
            (FaultKind::Kill(node), FaultEdge::Begins) => self.kill(*node),
            (FaultKind::Stop(node), FaultEdge::Begins) => self.stop(*node),
            (FaultKind::Kill(node) | FaultKind::Stop(node), FaultEdge::Ends) => {
                self.start(*node, None)
            }
            (FaultKind::KillAll, FaultEdge::Begins) => {
                (0..self.cluster.len()).try_for_each(|index| self.kill(index))
            }
            (FaultKind::KillAll, FaultEdge::Ends) => {
                (0..self.cluster.len()).try_for_each(|index| self.start(index, None))
            }
            (FaultKind::Pause(node), FaultEdge::Begins) => self.freeze(*node),
            (FaultKind::Pause(node), FaultEdge::Ends) => self.thaw(*node),
            (FaultKind::Cut(a, b), FaultEdge::Begins) => network.cut(*a, *b),
            (FaultKind::Cut(a, b), FaultEdge::Ends) => network.join(*a, *b),
            (FaultKind::CutOneWay(from, to), FaultEdge::Begins) => network.cut_one_way(*from, *to),
            (FaultKind::CutOneWay(from, to), FaultEdge::Ends) => network.join_one_way(*from, *to),
            (FaultKind::Isolate(node), FaultEdge::Begins) => {
                self.others(*node).try_for_each(|other| network.cut(*node, other))
            }
            (FaultKind::Isolate(node), FaultEdge::Ends) => {
                self.others(*node).try_for_each(|other| network.join(*node, other))
            }
            (FaultKind::Full(node), edge) => match &self.disks[*node] {
                Some(disk) if edge == FaultEdge::Begins => {
                    lock(disk).fill(*node as u64 * (FULL_LEAVES_MAX / self.disks.len() as u64))
                }
                Some(disk) => lock(disk).undo_fill(),
                None => Ok(()),
            },
            (FaultKind::Fail(node, faults) | FaultKind::Slow(node, faults), FaultEdge::Begins) => {
                self.kill(*node)?;
                self.start(*node, Some(faults))
            }
            (FaultKind::Fail(node, _) | FaultKind::Slow(node, _), FaultEdge::Ends) => {
                if lock(&self.conditions)[*node].running {
                    self.kill(*node)?;
                }
                self.start(*node, None)
            }
            (FaultKind::Move(_) | FaultKind::MoveEngine(_), _) => {
                unreachable!("moves are injected separately")
            }
        }
    }

    /// If the campaign has undersized (`tight`) disks, gives each the same increment of free space,
    /// or its whole capacity with `all`.
    pub(crate) fn add_free_space(&self, all: bool) -> Result<()> {
        if !self.campaign.tight {
            return Ok(());
        }
        let mut steps = lock(&self.steps);
        let free = TIGHT_FREE_BYTES + *steps * TIGHT_STEP_BYTES;
        *steps += 1;
        for disk in self.disks.iter().flatten() {
            let mut disk = lock(disk);
            let ballast = if all { 0 } else { disk.usable_bytes().saturating_sub(free) };
            disk.set_ballast(ballast)?;
        }
        Ok(())
    }

    /// Checks a stopped node's disk: every map, slot and checksum. Returns the report.
    pub(crate) fn inspect(&self, index: usize) -> Result<String> {
        let mut args = vec!["replica".into(), "inspect".into(), "--deep".into()];
        if let Some(disk) = self.cluster.disk(index) {
            args.extend(["--disk".into(), disk.into_os_string()]);
        }
        let output = self.cluster.offline(index, &args)?;
        if output.code != 0 {
            let name = self.cluster.name(index);
            return Err(Error::Server(format!("{name}: {}\n{}", output.out, output.err)));
        }
        Ok(output.out)
    }

    /// Returns the nodes that are running and not paused.
    pub(crate) fn responsive_nodes(&self) -> Vec<usize> {
        let conditions = lock(&self.conditions);
        let awake = |index: &usize| conditions[*index].running && !conditions[*index].frozen;
        (0..self.cluster.len()).filter(awake).collect()
    }

    /// Requests that the volume, or only its engine, move to a node. Returns whether the request
    /// was confirmed.
    fn request_move(&self, what: &FaultKind, index: usize) -> Result<bool> {
        let awake = self.responsive_nodes();
        let Some(via) = awake.iter().find(|awake| **awake == index).or(awake.first()) else {
            return Ok(false);
        };
        let name = self.cluster.name(index);
        let args: &[&str] = match what {
            FaultKind::MoveEngine(_) => &["volume", "move", VOLUME, name],
            _ => &["volume", "attach", VOLUME, "--node", name],
        };
        Ok(self.cluster.try_cli(*via, args)?.code == 0)
    }

    /// Returns the volume's node and whether it is serving, according to the most up-to-date node.
    pub(crate) async fn attached(&self) -> Option<(usize, bool)> {
        let newest = |answer: &Value| {
            (answer["epoch"].as_u64(), answer["state"] == "serving", answer["generation"].as_u64())
        };
        let path = format!("/v1/volumes/{VOLUME}");
        let answers = self
            .responsive_nodes()
            .into_iter()
            .map(|at| self.cluster.request(at, "GET", &path, &Value::Null));
        let best = join_all(answers).await.into_iter().flatten().max_by_key(newest)?;
        let name = best["attached"]["node"].as_str()?;
        let index = (0..self.cluster.len()).find(|index| self.cluster.name(*index) == name)?;
        Some((index, best["state"] == "serving"))
    }
}

/// The number of occurrences of each kind of fault or event.
pub(crate) type FaultCounts = BTreeMap<&'static str, u64>;

/// Injects a phase's faults under the client's load, and then ends all of them.
pub(crate) async fn inject_phase(
    injector: &Arc<FaultInjector>,
    client: &Client,
    phase: &Phase,
) -> Result<FaultCounts> {
    let mut counts = FaultCounts::new();
    let started = Instant::now();
    let mut moves = JoinSet::new();
    let mut edges = Vec::new();
    for (index, fault) in phase.faults.iter().enumerate() {
        edges.push((fault.at_ms, FaultEdge::Begins, index));
        if !matches!(fault.what, FaultKind::Move(_) | FaultKind::MoveEngine(_)) {
            edges.push((fault.at_ms + fault.lasts_ms, FaultEdge::Ends, index));
        }
    }
    edges.sort_unstable();
    if injector.campaign.secure {
        let first_ms = phase.faults.first().map_or(0, |fault| fault.at_ms);
        let at = started + Duration::from_millis(first_ms.saturating_sub(ROTATE_AHEAD_MS));
        moves.spawn_local(rotate_keys(
            injector.clone(),
            at,
            phase.number as usize % injector.cluster.len(),
        ));
    }
    let follower = tokio::task::spawn_local(follow(injector.clone(), client.clone()));
    let outcome = async {
        for (at_ms, edge, index) in edges {
            sleep_until(started + Duration::from_millis(at_ms)).await;
            let what = phase.faults[index].what.clone();
            if edge == FaultEdge::Begins {
                *counts.entry(FaultKind::KINDS[what.kind()]).or_default() += 1;
            }
            if let FaultKind::Move(node) | FaultKind::MoveEngine(node) = what {
                let (injector, client) = (injector.clone(), client.clone());
                moves.spawn_local(async move {
                    let attaches = matches!(what, FaultKind::Move(_));
                    let confirmed =
                        blocking(&injector, move |injector| injector.request_move(&what, node))
                            .await?;
                    if confirmed && attaches {
                        client.serve(injector.cluster.target(node));
                    }
                    Ok::<_, Error>(())
                });
            } else {
                blocking(injector, move |injector| injector.apply_edge(&what, edge)).await?;
            }
        }
        sleep_until(started + Duration::from_millis(phase.lasts_ms)).await;
        blocking(injector, FaultInjector::heal).await
    }
    .await;
    follower.abort();
    outcome?;
    while let Some(moved) = moves.join_next().await {
        moved.map_err(|error| Error::Server(format!("a move: {error}")))??;
    }
    Ok(counts)
}

/// Requests a key rotation. A fault may prevent the rotation or its reply.
async fn rotate_keys(injector: Arc<FaultInjector>, at: Instant, node: usize) -> Result<()> {
    sleep_until(at).await;
    blocking(&injector, move |injector| {
        injector.cluster.try_cli(node, &["cluster", "rotate-keys"]).map(drop)
    })
    .await
}

/// Redirects the client to the volume's current node whenever it stops getting replies.
async fn follow(injector: Arc<FaultInjector>, client: Client) {
    loop {
        sleep(FOLLOW_INTERVAL).await;
        if client.silence() < SILENCE_MAX {
            continue;
        }
        if let Some((index, _)) = injector.attached().await {
            client.serve(injector.cluster.target(index));
        }
    }
}
