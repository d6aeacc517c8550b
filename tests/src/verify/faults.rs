//! Injects single faults into a real cluster under the verifying client. After each fault, the
//! whole volume is read and its replicas are compared.

use super::client::{Client, Load};
use super::maintenance::{self, MaintenanceTask};
use super::report::Report;
use crate::cluster::{COME_UP_MAX, Cluster, VOLUME};
use crate::tools::{block_on, blocking};
use crate::{Error, Result};
use rustix::process::Signal;
use serde_json::Value;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The duration of the load before a fault, and while a node is down.
const LOAD: Duration = Duration::from_millis(1500);
/// The minimum number of operations after each fault. On a slow machine, the load runs longer.
pub const OPERATIONS_MIN: u64 = 1000;

/// A fault, together with the steps that undo it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL to a node that has a replica but not the engine, followed by a restart.
    KillReplica,
    /// Like `KillReplica`, but the node stays down until its replica has left the replica set.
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
    /// SIGKILL to a node that has a replica but not the engine. It restarts after the replica has
    /// been rebuilt elsewhere, which needs a spare node.
    ReplaceReplica,
    /// The engine moves to the next node, while clients keep their connections.
    MoveEngine,
    /// SIGKILL to the node to which the engine has moved, and a restart. Clients keep their
    /// connections.
    KillMovedEngine,
    /// SIGTERM to the node to which the engine has moved, which hands the engine over and restarts.
    StopMovedEngine,
    /// SIGKILL to the node to which the engine has moved. It stays down until the engine has failed
    /// over, while clients keep their connections.
    LoseMovedEngine,
    /// SIGKILL to the next node in turn, which is replaced with an empty one. This and the
    /// following faults need spare nodes.
    ReplaceNode,
    /// The disk of the next node in turn is replaced with an empty one.
    ExchangeDisk,
    /// The next node in turn is drained, restarted and used again.
    Service,
}

impl Fault {
    /// All faults that need no more than three nodes.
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

/// The effect of a fault, as the client observed it.
#[derive(Clone, Debug)]
pub struct FaultImpact {
    /// The fault that was injected.
    pub fault: Fault,
    /// The node that was affected, or to which the volume moved.
    pub node: String,
    /// The operations that were answered between the fault and the comparison.
    pub operations: u64,
    /// The longest time in which nothing was answered.
    pub silence: Duration,
    /// The longest that an answered operation took.
    pub stall: Duration,
    /// Errors, wrong sectors included.
    pub errors: u64,
    /// Operations that lost their connection.
    pub unanswered: u64,
    /// The number of blocks that were compared afterwards and were identical on all replicas.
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

/// Injects the faults in order into a cluster whose volume is attached to its first node.
///
/// # Errors
/// The cluster does not recover, or its replicas differ. Wrong replies appear in the report
/// instead.
pub fn run_blocking(
    cluster: &Arc<Cluster>,
    load: Load,
    sequence: &[Fault],
) -> Result<(Report, Vec<FaultImpact>)> {
    run(cluster, load, async |run| {
        let mut seen = Vec::new();
        for kind in sequence {
            seen.push(run.run_fault(*kind).await?);
        }
        Ok(seen)
    })
}

/// Repeats a fault at the interval `every`, or back to back if it takes longer, until `duration`
/// has passed.
///
/// # Errors
/// See [`run_blocking`].
pub fn repeat_blocking(
    cluster: &Arc<Cluster>,
    load: Load,
    kind: Fault,
    every: Duration,
    duration: Duration,
) -> Result<(Report, Vec<FaultImpact>)> {
    run(cluster, load, async |run| {
        let began = Instant::now();
        let mut seen = Vec::new();
        while began.elapsed() < duration {
            let next = Instant::now() + every;
            seen.push(run.run_fault(kind).await?);
            run.client.serve(run.cluster.target(run.client_node));
            tokio::time::sleep_until(next.into()).await;
        }
        run.client.pause().await;
        Ok(seen)
    })
}

fn run(
    cluster: &Arc<Cluster>,
    load: Load,
    act: impl AsyncFnOnce(&mut FaultRun) -> Result<Vec<FaultImpact>>,
) -> Result<(Report, Vec<FaultImpact>)> {
    let load = Load { moves: true, ..load };
    block_on(async {
        let client = Client::new(load);
        let mut run =
            FaultRun { cluster: cluster.clone(), client, engine: 0, client_node: 0, turn: 0 };
        let seen = act(&mut run).await?;
        Ok((run.client.report(), seen))
    })
}

struct FaultRun {
    cluster: Arc<Cluster>,
    client: Client,
    /// The node that the volume is attached on.
    engine: usize,
    /// The node that clients connect to.
    client_node: usize,
    /// The node that gets the next maintenance task.
    turn: usize,
}

impl FaultRun {
    async fn run_fault(&mut self, kind: Fault) -> Result<FaultImpact> {
        let before = self.client.report();
        self.client.note(|report| {
            (report.longest_operation, report.longest_silence) = Default::default();
        });
        self.client.serve(self.cluster.target(self.client_node));
        tokio::time::sleep(LOAD).await;
        let node = self.inject(kind).await?;
        if !self.client.answers(OPERATIONS_MIN, COME_UP_MAX).await {
            let logs = self.cluster.logs();
            return Err(Error::Server(format!(
                "{kind:?}: fewer than {OPERATIONS_MIN} answers in {COME_UP_MAX:?}\n{logs}"
            )));
        }
        tokio::time::sleep(LOAD).await;
        self.client.pause().await;
        let engine = self.engine;
        let blocks_compared =
            blocking(&self.cluster, move |cluster| cluster.identical(engine)).await?;
        if !self.client.sweep(&self.cluster.target(self.client_node)).await {
            return Err(Error::Server(format!(
                "{kind:?}: the server disconnected during the sweep"
            )));
        }
        let after = self.client.report();
        let wrong = |report: &Report| report.errors + report.violations;
        let seen = FaultImpact {
            fault: kind,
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

    /// Injects a fault, waits until it is undone, and returns the affected node.
    async fn inject(&mut self, kind: Fault) -> Result<usize> {
        let engine = self.engine;
        let other = (engine + 1) % self.cluster.len();
        match kind {
            Fault::ReplaceNode => self.work(MaintenanceTask::ReplaceNode).await,
            Fault::ExchangeDisk => self.work(MaintenanceTask::ExchangeDisk).await,
            Fault::Service => self.work(MaintenanceTask::Service).await,
            Fault::LoseEngine | Fault::Move => {
                if kind == Fault::LoseEngine {
                    blocking(&self.cluster, move |cluster| cluster.kill(engine)).await?;
                }
                blocking(&self.cluster, move |cluster| cluster.attach(other)).await?;
                (self.engine, self.client_node) = (other, other);
                self.client.serve(self.cluster.target(other));
                if kind == Fault::LoseEngine {
                    blocking(&self.cluster, move |cluster| cluster.start(engine)).await?;
                }
                Ok(other)
            }
            _ => {
                let client_node = self.client_node;
                let act =
                    move |cluster: &Cluster| inject_in_place(cluster, kind, engine, client_node);
                let node = blocking(&self.cluster, act).await?;
                if let Fault::MoveEngine | Fault::LoseMovedEngine | Fault::StopMovedEngine = kind {
                    self.engine = node;
                }
                Ok(node)
            }
        }
    }

    /// Runs a maintenance task on the next node in turn. Its clients move to the following node.
    async fn work(&mut self, work: MaintenanceTask) -> Result<usize> {
        let (node, asked) = (self.turn, (self.turn + 1) % self.cluster.len());
        self.turn = asked;
        blocking(&self.cluster, move |cluster| maintenance::relay_everywhere(cluster, asked))
            .await?;
        let leave = |run: &mut Self| {
            if run.client_node == node {
                run.client_node = asked;
                run.client.serve(run.cluster.target(asked));
            }
        };
        if work != MaintenanceTask::ReplaceNode && self.client_node == node {
            self.client.prepare_to_move().await;
            leave(self);
        }
        blocking(&self.cluster, move |cluster| work.begin(cluster, node)).await?;
        leave(self);
        blocking(&self.cluster, move |cluster| work.finish(cluster, node)).await?;
        self.engine =
            blocking(&self.cluster, move |cluster| maintenance::relay_everywhere(cluster, asked))
                .await?;
        Ok(node)
    }
}

/// Injects and undoes a fault that leaves the clients where they are. Returns the engine's new node
/// if it has moved, and otherwise the affected node.
fn inject_in_place(
    cluster: &Cluster,
    kind: Fault,
    engine: usize,
    client_node: usize,
) -> Result<usize> {
    use Fault::*;
    let other = (engine + 1) % cluster.len();
    let wait = |node, what, done: &dyn Fn(&Value, &[Value]) -> bool| {
        let done = |it: &Value| it["replicas"].as_array().is_some_and(|all| done(it, all));
        cluster.wait(node, &["volume", "show", VOLUME], COME_UP_MAX, what, done)
    };
    let end = |node| match kind {
        RestartEngine | StopMovedEngine => cluster.stop(node),
        _ => cluster.kill(node),
    };
    if let KillMovedEngine | LoseMovedEngine | StopMovedEngine = kind {
        assert_ne!(engine, client_node, "an earlier fault must have moved the engine");
    }
    let ended = match kind {
        KillEngine | RestartEngine | KillMovedEngine => end(engine).map(|()| engine)?,
        KillReplica | KillReplicaForLong => {
            end(other)?;
            if kind == KillReplicaForLong {
                let votes = |it: &&Value| it["voter"] == true;
                wait(engine, "the replica set to shrink", &|_, all| {
                    all.iter().filter(votes).count() == 2
                })?;
            }
            std::thread::sleep(LOAD);
            other
        }
        ReplaceReplica => {
            let lost = cluster.holders(engine)?.into_iter().find(|holder| *holder != engine);
            let lost = lost.ok_or_else(|| Error::Server("no other replica".to_owned()))?;
            end(lost)?;
            wait(engine, "a replacement replica", &|volume, all| {
                let has_left = all.iter().all(|it| it["node"] != cluster.name(lost));
                volume["health"]["state"] == "healthy" && all.len() == 3 && has_left
            })?;
            lost
        }
        PauseReplica => {
            cluster.signal(other, Signal::STOP)?;
            std::thread::sleep(2 * LOAD);
            return cluster.signal(other, Signal::CONT).map(|()| other);
        }
        MoveEngine => {
            cluster.cli(engine, &["volume", "move", VOLUME, cluster.name(other)])?;
            return Ok(other);
        }
        LoseMovedEngine | StopMovedEngine => {
            end(engine)?;
            let volume = wait(client_node, "an engine failover", &|volume, _| {
                volume["state"] == "serving" && volume["attached"]["node"] != cluster.name(engine)
            })?;
            cluster.start(engine)?;
            let node =
                (0..cluster.len()).find(|it| volume["attached"]["node"] == cluster.name(*it));
            return node
                .ok_or_else(|| Error::Server(format!("no node serves the volume: {volume}")));
        }
        KillAll => {
            (0..cluster.len()).try_for_each(end)?;
            return (0..cluster.len()).try_for_each(|it| cluster.start(it)).map(|()| engine);
        }
        Move | LoseEngine | ReplaceNode | ExchangeDisk | Service => {
            unreachable!("this fault moves the clients")
        }
    };
    cluster.start(ended).map(|()| ended)
}
