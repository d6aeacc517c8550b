//! Starts, runs and shuts down a node.

mod open;

use super::{controllers, new_drives, quick_start::foreign_disk, ready, tasks::Tasks};
use crate::context::NodeContext;
use holdfast_cluster::{
    Ready, Stage,
    peer::{NodeIdentity, PeerHandler},
    security::{self, enrol},
};
use holdfast_io::net::{Address, Listener};
use holdfast_local::{Config, DataDir, NodeError, disks::CandidateDisk};
use holdfast_meta::{BoxFuture, MetaError};
use holdfast_serving::{
    acceptor::{Acceptor, ClientProtocol},
    handover,
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// How long a shutdown waits for the metadata group to close its store.
const META_CLOSE_MAX: Duration = Duration::from_secs(5);
/// How long a shutdown waits for in-flight API requests.
const TASKS_END_MAX: Duration = Duration::from_secs(3);

/// Runs a node until `stop` resolves. This starts the node, calls `on_ready` once it is serving as
/// part of a cluster, and shuts it down in reverse order. A shutdown releases leases. Attached
/// volumes stay attached, and are served again after the next start.
pub async fn run(
    config: Config,
    on_ready: impl FnOnce(&Ready) + Send,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), NodeError> {
    run_until(config, Box::new(on_ready), Box::pin(stop)).await
}

/// The callback that runs once, when the node is ready.
type OnReady<'a> = Box<dyn FnOnce(&Ready) + Send + 'a>;

/// This function is not generic, so the node is compiled once here instead of in every caller.
fn run_until<'a>(
    config: Config,
    on_ready: OnReady<'a>,
    mut stop: BoxFuture<'a, ()>,
) -> BoxFuture<'a, Result<(), NodeError>> {
    Box::pin(async move {
        let mut on_ready = Some(on_ready);
        loop {
            let ended = run_once(&config, &mut on_ready, &mut stop).await;
            let Err(NodeError::Meta(MetaError::Superseded)) = ended else { return ended };
            // As with a process restart, no state of the old group remains in memory.
            tracing::info!("restarting as a new member of the recovered metadata group");
        }
    })
}

async fn run_once(
    config: &Config,
    on_ready: &mut Option<OnReady<'_>>,
    stop: &mut BoxFuture<'_, ()>,
) -> Result<(), NodeError> {
    let mut node = RunningNode::open(config).await?;
    let came_up = tokio::select! {
        came_up = node.start(config) => Some(came_up),
        () = &mut *stop => None,
    };
    let ended = match came_up {
        Some(Ok(ready)) => {
            if let Some(on_ready) = on_ready.take() {
                on_ready(&ready);
            }
            tokio::select! {
                failed = node.failed() => Err(failed),
                () = stop => Ok(()),
            }
        }
        Some(Err(error)) => Err(error),
        None => Ok(()),
    };
    node.shut_down().await;
    ended
}

/// A node whose data directory, disks and metadata group are open.
struct RunningNode {
    /// Holds the directory's lock.
    data: DataDir,
    context: NodeContext,
    /// Keeps the handler of the node's queries to itself alive.
    peer_handler: Arc<dyn PeerHandler>,
    identity: NodeIdentity,
    /// The listeners for clients, which are bound early and served once the node is up.
    frontends: Vec<(Listener, ClientProtocol)>,
    new_drives: Vec<CandidateDisk>,
    addresses: ListenAddresses,
    seeds: watch::Sender<Vec<String>>,
    acceptor: Acceptor,
    registered: watch::Sender<bool>,
    stopping: watch::Sender<bool>,
    /// The tasks that serve requests.
    tasks: Tasks,
    /// The controllers, which must stop before the components that they act on.
    reconciling: Tasks,
}

/// The addresses that the listeners are bound to.
struct ListenAddresses {
    nbd: Vec<Address>,
    api: Vec<Address>,
    peer: Option<Address>,
}

impl RunningNode {
    /// Forms or joins a cluster, and starts the controllers and frontends.
    async fn start(&mut self, config: &Config) -> Result<Ready, NodeError> {
        let (context, cluster, security) =
            (&self.context, &self.context.cluster, &self.context.security);
        self.reconciling.spawn(security::run(security.clone(), config.seeds.clone()));
        let mut until_joined = Tasks::default();
        if let Some(token) = &config.security.join_token {
            enrol::join(security, token, &config.seeds).await?;
            let rejoin =
                enrol::Rejoin::new(security.clone(), config.security.clone(), config.seeds.clone());
            if config.is_compute {
                self.reconciling.run(rejoin);
            } else if cluster.catalogue().is_compute(cluster.me.id) {
                // A compute node that restarts as a storage node may have been forgotten too.
                until_joined.run(rejoin);
            }
        }
        cluster.start.enter(Stage::Joining);
        self.join().await?;
        drop(until_joined);
        cluster.start.enter(Stage::Formatting);
        new_drives::open_all(context, std::mem::take(&mut self.new_drives)).await?;
        cluster.start.enter(Stage::Registering);
        self.acceptor.monitor_clients().await?;
        let registered = self.registered.clone();
        controllers::spawn(&mut self.reconciling, context, &self.data, registered);
        let meta = cluster.meta.clone();
        self.reconciling.spawn_fallible(Box::pin(async move {
            tokio::select! {
                second = meta.is_second() => Err(second.into()),
                superseded = meta.is_superseded() => Err(superseded.into()),
            }
        }));
        for (listener, protocol) in self.frontends.drain(..) {
            let acceptor = self.acceptor.clone();
            self.tasks.spawn(async move { acceptor.accept(listener, protocol).await });
        }
        let finish = ready::finish(context, self.registered.subscribe());
        let volume = tokio::select! {
            volume = finish => volume?,
            failed = self.reconciling.first_failure() => return Err(failed),
        };
        let shard = cluster.shard.status().await?;
        let me = &cluster.me;
        tracing::info!(node = %me.id, name = %me.name, "node is up");
        Ok(Ready {
            data_dir: config.data_dir.clone(),
            node: self.data.node(),
            name: me.name.clone(),
            nbd: self.addresses.nbd.clone(),
            api: self.addresses.api.clone(),
            tls: cluster.tls_policy(),
            peer: self.addresses.peer.clone(),
            backend: shard.disks.first().map(|disk| disk.backend.clone()).unwrap_or_default(),
            volume,
        })
    }

    /// Forms or joins a cluster through the configured seeds, or those later set through the API.
    async fn join(&self) -> Result<(), NodeError> {
        let (cluster, mut seeds) = (&self.context.cluster, self.seeds.subscribe());
        loop {
            let now = seeds.borrow_and_update().clone();
            if self.identity.cluster().is_none() {
                tracing::info!(seeds = now.join(","), "looking for a cluster");
            }
            tokio::select! {
                joined = cluster.meta.form_or_join(now) => match joined {
                    Ok(()) => break,
                    Err(MetaError::Forgotten) => return Err(foreign_disk(cluster).await),
                    Err(error) => return Err(error.into()),
                },
                // This cannot fail, because the node owns the sender.
                _ = seeds.changed() => {}
            }
        }
        let Some(id) = cluster.meta.cluster() else {
            unreachable!("the node is now part of a cluster")
        };
        self.identity.set_cluster(id);
        Ok(cluster.shard.set_cluster(id).await?)
    }

    /// Resolves when a task fails fatally.
    async fn failed(&mut self) -> NodeError {
        tokio::select! {
            failed = self.tasks.first_failure() => failed,
            failed = self.reconciling.first_failure() => failed,
        }
    }

    async fn shut_down(mut self) {
        let cluster = &self.context.cluster;
        tracing::info!("stopping");
        handover::evacuate_engines(cluster).await;
        cluster.record_last_progress().await;
        cluster.meta.resign().await;
        // The set changes that follow go to the new leader, and so wait for no election.
        cluster.announce_stop().await;
        // No receiver left means that every task has ended already.
        let _ = self.stopping.send(true);
        // The controllers stop first, or they would reattach the volumes that are detached below.
        self.reconciling.0.shutdown().await;
        // Clients receive their pending replies while the engines are still serving.
        self.acceptor.close_connections().await;
        if cluster.shard.shutdown().await.is_err() {
            tracing::error!("a shard stopped unexpectedly; the next start recovers from its log");
        }
        self.context.serving.backups.drain().await;
        let ended = async { while self.tasks.0.join_next().await.is_some() {} };
        if timeout(TASKS_END_MAX, ended).await.is_err() {
            tracing::debug!("aborting unfinished API requests");
        }
        if timeout(META_CLOSE_MAX, cluster.meta.shutdown()).await.is_err() {
            tracing::warn!("timed out closing the metadata store; no data is lost");
        }
        if let Err(error) = cluster.events.save() {
            tracing::warn!(%error, "cannot save the event log");
        }
        tracing::info!("stopped");
    }
}
