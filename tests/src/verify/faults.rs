//! What can happen to a cluster, done to a real one under the verifying client;
//! after each blow the volume is read whole, and the replicas are compared.

use super::client::{Client, Load};
use super::maintenance::{self, MaintenanceTask};
use super::report::Report;
use crate::cluster::{COME_UP_MAX, Cluster};
use crate::{Error, Result};
use rustix::process::Signal;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Load before a blow, and between a node's end and its return.
const LOAD: Duration = Duration::from_millis(1500);
/// The fewest operations answered after every blow: however slow the machine is, the
/// load goes on until then.
pub const OPERATIONS_MIN: u64 = 1000;

/// What happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL to a node with a replica and without the engine; it comes back.
    KillReplica,
    /// The same, and it stays away until it is taken out of the set.
    KillReplicaForLong,
    /// SIGSTOP to a node with a replica, for 3 seconds.
    PauseReplica,
    /// SIGKILL to the engine's node, which is started again at once.
    KillEngine,
    /// SIGKILL to the engine's node; the volume is attached elsewhere; the node comes back.
    LoseEngine,
    /// The volume is attached on the next node while it is served.
    Move,
    /// SIGKILL to all nodes at once.
    KillAll,
    /// SIGTERM to the engine's node, which is started again.
    RestartEngine,
    /// SIGKILL to a node with a replica and without the engine; another node gets one in its place, and
    /// then it comes back. Needs a node to spare.
    ReplaceReplica,
    /// The engine goes to the next node, and clients stay where they are.
    MoveEngine,
    /// SIGKILL to the node that the engine went to, which is started again; clients stay where they are.
    KillMovedEngine,
    /// SIGTERM to the node that the engine went to: it sends it on, and is started again.
    StopMovedEngine,
    /// SIGKILL to the node that the engine went to, which stays away until another has taken the engine
    /// over; clients stay where they are.
    LoseMovedEngine,
    /// SIGKILL to the next node in turn, which never comes back: an empty one takes its place. This and
    /// what follows needs nodes to spare.
    ReplaceNode,
    /// The next node in turn gets an empty disk for its own.
    ExchangeDisk,
    /// The next node in turn is drained, restarted and used again.
    Service,
}

impl Fault {
    /// Every one that three nodes can take.
    pub const ALL: &'static [Self] = &[
        Self::KillReplica,
        Self::KillReplicaForLong,
        Self::PauseReplica,
        Self::KillEngine,
        Self::LoseEngine,
        Self::Move,
        Self::KillAll,
        Self::RestartEngine,
    ];
}

/// What the client saw of a blow.
#[derive(Clone, Debug)]
pub struct FaultImpact {
    /// The fault that was injected.
    pub fault: Fault,
    /// The node that was hit, or where the volume went.
    pub node: String,
    /// Operations answered between the blow and the comparison.
    pub operations: u64,
    /// The longest time in which nothing was answered.
    pub silence: Duration,
    /// The longest that an answered operation took.
    pub stall: Duration,
    /// Errors, wrong sectors included.
    pub errors: u64,
    /// Operations that lost their connection.
    pub unanswered: u64,
    /// Blocks of every replica that were compared afterwards, and were the same.
    pub blocks_compared: u64,
}

impl fmt::Display for FaultImpact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:<20} {:<6} {:>8} operations, silence {:>5} ms, longest operation {:>5} ms, {} errors, \
             {} unanswered, {} blocks compared",
            format!("{:?}", self.fault),
            self.node,
            self.operations,
            self.silence.as_millis(),
            self.stall.as_millis(),
            self.errors,
            self.unanswered,
            self.blocks_compared
        )
    }
}

/// Carries out the blows on a cluster whose volume is attached on its first node.
///
/// # Errors
/// When the cluster does not recover, or its replicas differ. What the volume
/// answered wrong is in the report.
pub fn run_alone(
    cluster: &Arc<Cluster>,
    load: Load,
    blows: &[Fault],
) -> Result<(Report, Vec<FaultImpact>)> {
    fight(cluster, load, async |fight| {
        let mut seen = Vec::new();
        for blow in blows {
            seen.push(fight.take(*blow).await?);
        }
        Ok(seen)
    })
}

/// Repeats a blow, each `every` after the one before or as soon as that is over, until `whole` has passed.
///
/// # Errors
/// See [`run_alone`].
pub fn repeat_alone(
    cluster: &Arc<Cluster>,
    load: Load,
    blow: Fault,
    every: Duration,
    whole: Duration,
) -> Result<(Report, Vec<FaultImpact>)> {
    fight(cluster, load, async |fight| {
        let began = Instant::now();
        let mut seen = Vec::new();
        while began.elapsed() < whole {
            let next = Instant::now() + every;
            seen.push(fight.take(blow).await?);
            fight.client.serve(fight.cluster.target(fight.door));
            tokio::time::sleep_until(next.into()).await;
        }
        fight.client.pause().await;
        Ok(seen)
    })
}

fn fight(
    cluster: &Arc<Cluster>,
    load: Load,
    act: impl AsyncFnOnce(&mut FaultRun) -> Result<Vec<FaultImpact>>,
) -> Result<(Report, Vec<FaultImpact>)> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(Error::io("start a runtime"))?;
    let load = Load { moves: true, ..load };
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let client = Client::new(load);
        let mut fight = FaultRun { cluster: cluster.clone(), client, engine: 0, door: 0, turn: 0 };
        let seen = act(&mut fight).await?;
        Ok((fight.client.report(), seen))
    })
}

struct FaultRun {
    cluster: Arc<Cluster>,
    client: Client,
    /// The node that the volume is attached on.
    engine: usize,
    /// The node that clients connect to.
    door: usize,
    /// The node that is worked on next.
    turn: usize,
}

impl FaultRun {
    async fn take(&mut self, blow: Fault) -> Result<FaultImpact> {
        let before = self.client.report();
        self.client.note(|report| {
            (report.longest_operation, report.longest_silence) = Default::default();
        });
        self.client.serve(self.cluster.target(self.door));
        tokio::time::sleep(LOAD).await;
        let node = self.strike(blow).await?;
        if !self.client.answers(OPERATIONS_MIN, COME_UP_MAX).await {
            let logs = self.cluster.logs();
            return Err(Error::Server(format!(
                "{blow:?}: fewer than {OPERATIONS_MIN} answers in {COME_UP_MAX:?}\n{logs}"
            )));
        }
        tokio::time::sleep(LOAD).await;
        self.client.pause().await;
        let engine = self.engine;
        let blocks_compared = self.blocking(move |cluster| cluster.identical(engine)).await?;
        if !self.client.sweep(&self.cluster.target(self.door)).await {
            return Err(Error::Server(format!("{blow:?}: the volume went away while it was read")));
        }
        let after = self.client.report();
        let wrong = |report: &Report| report.errors + report.violations;
        let seen = FaultImpact {
            fault: blow,
            node: self.cluster.name(node).to_owned(),
            operations: after.operations() - before.operations(),
            silence: after.longest_silence,
            stall: after.longest_operation,
            errors: wrong(&after) - wrong(&before),
            unanswered: after.unanswered - before.unanswered,
            blocks_compared,
        };
        println!("{seen}");
        Ok(seen)
    }

    /// Does it; returns when what was hit is back. The node that it was about.
    async fn strike(&mut self, blow: Fault) -> Result<usize> {
        let engine = self.engine;
        let other = (engine + 1) % self.cluster.len();
        match blow {
            Fault::KillReplica | Fault::KillReplicaForLong => {
                self.blocking(move |cluster| cluster.kill(other)).await?;
                if blow == Fault::KillReplicaForLong {
                    self.blocking(move |cluster| {
                        let shrunk = |volume: &serde_json::Value| {
                            let voter = |r: &&serde_json::Value| r["voter"] == true;
                            let all = volume["replicas"].as_array();
                            all.is_some_and(|all| all.iter().filter(voter).count() == 2)
                        };
                        let show = ["volume", "show", crate::cluster::VOLUME];
                        cluster.wait(engine, &show, COME_UP_MAX, "a smaller set", shrunk)
                    })
                    .await?;
                }
                tokio::time::sleep(LOAD).await;
                self.blocking(move |cluster| cluster.start(other)).await?;
                Ok(other)
            }
            Fault::ReplaceReplica => {
                self.blocking(move |cluster| {
                    let holders = cluster.holders(engine)?;
                    let lost = holders.into_iter().find(|holder| *holder != engine);
                    let lost = lost.ok_or_else(|| Error::Server("no other replica".to_owned()))?;
                    cluster.kill(lost)?;
                    let name = cluster.name(lost).to_owned();
                    let replaced = |volume: &serde_json::Value| {
                        let all = volume["replicas"].as_array();
                        let here = |replica: &serde_json::Value| replica["node"] == name.as_str();
                        volume["health"]["state"] == "healthy"
                            && all.is_some_and(|all| all.len() == 3 && !all.iter().any(here))
                    };
                    let show = ["volume", "show", crate::cluster::VOLUME];
                    cluster.wait(engine, &show, COME_UP_MAX, "another replica", replaced)?;
                    cluster.start(lost)?;
                    Ok(lost)
                })
                .await
            }
            Fault::PauseReplica => {
                self.cluster.signal(other, Signal::STOP)?;
                tokio::time::sleep(2 * LOAD).await;
                self.cluster.signal(other, Signal::CONT)?;
                Ok(other)
            }
            Fault::KillEngine | Fault::RestartEngine => {
                let kill = blow == Fault::KillEngine;
                self.blocking(
                    move |cluster| {
                        if kill { cluster.kill(engine) } else { cluster.stop(engine) }
                    },
                )
                .await?;
                self.blocking(move |cluster| cluster.start(engine)).await?;
                Ok(engine)
            }
            Fault::LoseEngine | Fault::Move => {
                if blow == Fault::LoseEngine {
                    self.blocking(move |cluster| cluster.kill(engine)).await?;
                }
                self.blocking(move |cluster| cluster.attach(other)).await?;
                (self.engine, self.door) = (other, other);
                self.client.serve(self.cluster.target(other));
                if blow == Fault::LoseEngine {
                    self.blocking(move |cluster| cluster.start(engine)).await?;
                }
                Ok(other)
            }
            Fault::MoveEngine => {
                self.blocking(move |cluster| {
                    let name = cluster.name(other).to_owned();
                    cluster.cli(engine, &["volume", "move", crate::cluster::VOLUME, &name])
                })
                .await?;
                self.engine = other;
                Ok(other)
            }
            Fault::KillMovedEngine => {
                assert_ne!(engine, self.door, "the engine was moved before");
                self.blocking(move |cluster| {
                    cluster.kill(engine)?;
                    cluster.start(engine)
                })
                .await?;
                Ok(engine)
            }
            Fault::LoseMovedEngine | Fault::StopMovedEngine => {
                let door = self.door;
                assert_ne!(engine, door, "the engine was moved before");
                let now = self
                    .blocking(move |cluster| {
                        if blow == Fault::LoseMovedEngine {
                            cluster.kill(engine)?;
                        } else {
                            cluster.stop(engine)?;
                        }
                        let elsewhere = |volume: &serde_json::Value| {
                            let at = volume["attached"]["node"].as_str();
                            volume["state"] == "serving" && at != Some(cluster.name(engine))
                        };
                        let show = ["volume", "show", crate::cluster::VOLUME];
                        cluster.wait(door, &show, COME_UP_MAX, "another engine", elsewhere)?;
                        let volume = cluster.json(door, &show)?;
                        cluster.start(engine)?;
                        let at = |index: &usize| volume["attached"]["node"] == cluster.name(*index);
                        (0..cluster.len())
                            .find(at)
                            .ok_or_else(|| Error::Server("where?".to_owned()))
                    })
                    .await?;
                self.engine = now;
                Ok(now)
            }
            Fault::ReplaceNode => self.work(MaintenanceTask::ReplaceNode).await,
            Fault::ExchangeDisk => self.work(MaintenanceTask::ExchangeDisk).await,
            Fault::Service => self.work(MaintenanceTask::Service).await,
            Fault::KillAll => {
                self.blocking(move |cluster| {
                    (0..cluster.len()).try_for_each(|index| cluster.kill(index))?;
                    (0..cluster.len()).try_for_each(|index| cluster.start(index))
                })
                .await?;
                Ok(engine)
            }
        }
    }

    /// Works on the next node in turn. Clients that are connected to it find the volume on the one behind.
    async fn work(&mut self, work: MaintenanceTask) -> Result<usize> {
        let (node, asked) = (self.turn, (self.turn + 1) % self.cluster.len());
        self.turn = asked;
        self.blocking(move |cluster| maintenance::open_doors(cluster, asked)).await?;
        let leave = |fight: &mut Self| {
            if fight.door == node {
                fight.door = asked;
                fight.client.serve(fight.cluster.target(asked));
            }
        };
        if work != MaintenanceTask::ReplaceNode && self.door == node {
            self.client.prepare_to_move().await;
            leave(self);
        }
        self.blocking(move |cluster| work.begin(cluster, node)).await?;
        leave(self);
        self.blocking(move |cluster| work.finish(cluster, node)).await?;
        self.engine = self.blocking(move |cluster| maintenance::open_doors(cluster, asked)).await?;
        Ok(node)
    }

    /// Runs what blocks while the load goes on.
    async fn blocking<T: Send + 'static>(
        &self,
        act: impl FnOnce(&Cluster) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let cluster = self.cluster.clone();
        let done = tokio::task::spawn_blocking(move || act(&cluster)).await;
        done.map_err(|error| Error::Server(error.to_string()))?
    }
}
