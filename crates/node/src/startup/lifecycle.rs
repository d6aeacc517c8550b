//! Starts, runs and shuts down a node.

use crate::{
    api::ApiService,
    context::{NodeContext, NodeHandles},
    peer_service::NodePeerHandler,
    startup::{
        listeners::Listeners,
        new_drives, preflight,
        quick_start::{self, foreign_disk},
        shards::{self, ShardSettings},
        tasks::Tasks,
    },
};
use holdfast_cluster::{
    Cluster, Ready, Stage, StartLog,
    events::{self, EventLog},
    peer::{NodeIdentity, PeerHandler, PeerListener, PeerPool, until_stopped},
    runner,
    security::{self, Security, enrol, exposure::Exposure},
};
use holdfast_engine::runtime::SetProposal;
use holdfast_health::{HealthContext, diagnostics::Diagnostics};
use holdfast_io::net::Address;
use holdfast_local::{
    Config, DataDir, NodeError,
    added_disks::{self, AddedDisks},
    disks::{self, DiskInventory},
    known_disks::{self, KnownDisks},
    listen::host_name,
};
use holdfast_meta::{BootstrapMode, BoxFuture, MetaConfig, MetaError, NodeSpec, ReplicaLabel};
use holdfast_protect::backups::Backups;
use holdfast_serving::{
    acceptor::{Acceptor, ClientProtocol},
    admission::AdmissionControl,
    attach_failures::AttachFailures,
    client_limits::ClientLimits,
    clients::ClientRegistry,
    connection_limiter::ConnectionLimiter,
    exports::ExportList,
    handover, nvme_controllers,
    partition_check::SectorSizeMismatches,
    portals::Portals,
};
use holdfast_volumes::{
    reserved_space,
    scrub::{self, ScrubSchedule},
    set_proposals::{self, PROPOSALS_MAX},
};
use std::{sync::Arc, time::Duration};
use tokio::sync::{mpsc, watch};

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
    _peer_handler: Arc<dyn PeerHandler>,
    identity: NodeIdentity,
    /// The NBD listeners, which are bound early and served once the node is up.
    nbd: Vec<holdfast_io::net::Listener>,
    /// The iSCSI listener, which is bound early and served once the node is up.
    iscsi: Option<holdfast_io::net::Listener>,
    nvme: Option<holdfast_io::net::Listener>,
    new_drives: Vec<disks::CandidateDisk>,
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
    /// Opens the data directory, the listeners, the disks and the metadata group, in that order,
    /// and starts serving peers and the API. Binding early detects a port conflict before anything
    /// is written.
    async fn open(config: &Config) -> Result<Self, NodeError> {
        let mut data = DataDir::open_or_create(&config.data_dir)?;
        if config.security.join_token.is_none()
            && holdfast_local::data_dir::has_joined_as_restricted(&config.data_dir)
        {
            let cause = "the data directory belongs to a restricted node; pass --role restricted, \
                or a join token to change its role, or use a new data directory";
            return Err(NodeError::Security(cause.to_owned()));
        }
        holdfast_io::output::rescue_into(&config.data_dir);
        let listeners = Listeners::bind(config, &data).await?;
        let advertised = listeners.advertised(config)?;
        preflight::check_client_files(config)?;
        let cannot = |source| NodeError::DirectoryAccess { path: config.data_dir.clone(), source };
        let opened = KnownDisks::load(data.join(known_disks::FILE)).map_err(cannot)?;
        let added = AddedDisks::load(data.join(added_disks::FILE)).map_err(cannot)?;
        let capacity = ClientLimits::of_this_process(config.client_bytes);
        tracing::info!("{capacity}");
        let prepared = disks::prepare_all(config, (&added, &opened), !data.has_metadata()?)?;
        data.renew_id_if_metadata_lost()?;

        let inventory = DiskInventory::expecting(prepared.len());
        let (propose, proposed) = mpsc::channel::<SetProposal>(PROPOSALS_MAX);
        let settings = ShardSettings {
            node: data.node(),
            lease_ms: config.timing.lease_ms,
            shrink_after_ms: config.timing.shrink_after_ms,
            poll_us: config.timing.poll_us,
            proposals: propose,
        };
        let forms_alone = !data.has_metadata()?
            && config.seeds.is_empty()
            && config.bootstrap != BootstrapMode::Never;
        let (shard, new_drives) =
            shards::start(config, prepared, settings, &inventory, forms_alone).await?;

        let me = NodeSpec {
            id: data.node(),
            name: config.name.clone().map_or_else(host_name, Ok)?,
            zone: config.zone.clone(),
            peer: advertised.peer,
            api: advertised.api,
            nbd: advertised.nbd,
        };
        let gate = security::open_gate(&config.security, &data, &me)?;
        let identity = NodeIdentity::new(data.node(), gate.clone());
        let shard_gate = gate.clone();
        shard
            .each(move |shard| async move { shard.set_gate(shard_gate) })
            .await
            .map_err(|_| NodeError::shard_gone())?;
        let links = PeerPool::new(identity.clone());
        let status = shard.status().await.map_err(|_| NodeError::shard_gone())?;
        let mut replicas = status.disks.iter().flat_map(|disk| &disk.replicas);
        let meta = MetaConfig {
            only_joins: replicas
                .any(|held| ReplicaLabel::from_bytes(&held.replica_label).is_some()),
            bootstrap_mode: if config.security.join_token.is_some() || config.is_compute {
                BootstrapMode::Never
            } else {
                config.bootstrap
            },
            dir: data.meta(),
            node: data.node(),
            has_new_id: !data.has_metadata()?,
            advertise: me.peer.clone(),
            seeds: config.seeds.clone(),
            heartbeat_ms: config.timing.heartbeat_ms,
            election_ms: config.timing.election_ms,
            voters: config.voters,
            level_policy: config.level_policy,
            is_compute: config.is_compute,
            forget_after_ms: config.timing.forget_after_ms,
            replace_after_ms: config.timing.replace_after_ms,
        };
        let events = EventLog::load(data.join(events::FILE)).map_err(cannot)?;
        let transport = Arc::new(links.clone());
        let socket = &listeners.api[0];
        let meta = super::metadata::open(meta, transport, &data, &events, &me.name, socket);
        let meta = Box::pin(meta).await?;
        // Leases are suspended before any peer can connect, because the promises of replicas on a
        // missing disk are unknown.
        let found = status.disks.iter().map(|disk| (disk.label.clone().into(), disk.disk.drive()));
        opened.record(found).map_err(cannot)?;
        let replicas = status.disks.iter().flat_map(|disk| &disk.replicas);
        let held = replicas.map(|held| held.replica).collect();
        let away =
            disks::volumes_with_missing_replicas(&meta.catalogue().borrow(), data.node(), &held);
        shard.suspend_leases(away).await.map_err(|_| NodeError::shard_gone())?;
        if let Some(cluster) = meta.cluster() {
            identity.set_cluster(cluster);
        }
        quick_start::check(&meta.catalogue().borrow(), config.volume.as_ref())?;

        let cluster = Cluster::new(me, meta, shard, links.clone(), events, config);
        cluster.check_disks_at_start(&status).await.map_err(|_| NodeError::shard_gone())?;
        let Listeners { nbd, api, peer, iscsi, nvme } = listeners;
        let exposure =
            Exposure::of([&nbd, &api, peer.as_slice(), iscsi.as_slice(), nvme.as_slice()], config);
        let security =
            Arc::new(Security::new(cluster.clone(), gate, &config.security, &data, exposure));
        let connections = ConnectionLimiter::new(capacity);
        let backups = Backups::new(cluster.clone(), security.clone());
        let portals = Arc::new(Portals::new(advertised.iscsi, advertised.nvme));
        let context = NodeContext::new(NodeHandles {
            health: Arc::new(HealthContext {
                cluster: cluster.clone(),
                security: security.clone(),
                backups: backups.clone(),
                disks: inventory.clone(),
                portals: portals.clone(),
                diagnostics: Diagnostics::new(inventory.clone(), connections.clone(), config),
                metrics: Default::default(),
                shared: Default::default(),
            }),
            backups,
            cluster,
            security,
            exports: ExportList::default(),
            portals,
            clients: ClientRegistry::default(),
            sector_mismatches: SectorSizeMismatches::default(),
            attachments: AttachFailures::default(),
            disks: inventory,
            data_dir: config.data_dir.clone(),
            data_dir_fault: Arc::default(),
            store: config.store.clone(),
            added_disks: added,
            known_disks: opened,
            scrubs: ScrubSchedule::load(data.join(scrub::FILE)).map_err(cannot)?,
            placement: config.placement.clone(),
        });
        let (stopping, stopped) = watch::channel(false);
        let io_timeout = match config.timing.io_timeout_ms {
            0 => None,
            ms => Some(Duration::from_millis(ms)),
        };
        let iscsi_config = config.iscsi.clone();
        let control = AdmissionControl {
            cluster: context.cluster.clone(),
            security: context.security.clone(),
            exports: context.exports.clone(),
            clients: context.clients.clone(),
            failures: context.attachments.clone(),
            connections,
        };
        let (portals, mismatches) = (context.portals.clone(), context.sector_mismatches.clone());
        let acceptor = Acceptor::new(
            control,
            portals,
            mismatches,
            io_timeout,
            iscsi_config,
            nvme_controllers::AdmittedHosts::new(config, nvme.as_ref()),
            stopped.clone(),
        );
        let peer_handler: Arc<dyn PeerHandler> =
            Arc::new(NodePeerHandler { context: context.clone(), acceptor: acceptor.clone() });
        context.cluster.set_local_handler(&peer_handler);
        security::start(&context.security, config).await?;
        let mut tasks = Tasks::default();
        let enforce =
            holdfast_cluster::peer::enforce_level(identity.clone(), context.cluster.meta.clone());
        let layouts =
            shards::allow_layouts(context.cluster.meta.clone(), context.cluster.shard.clone());
        tasks.spawn_until(&stopped, enforce);
        tasks.spawn_until(&stopped, layouts);
        tasks.spawn_until(&stopped, runner::run(StartLog(context.cluster.clone())));
        // The disks learn their reservations before any peer can write to them.
        let reserved = reserved_space::restore(&context.cluster).await;
        tasks.spawn_until(&stopped, runner::run(reserved.map_err(|_| NodeError::shard_gone())?));
        tasks.spawn_until(&stopped, runner::run(context.cluster.events.clone()));
        tasks.spawn(set_proposals::forward(context.cluster.clone(), proposed));
        let local = |all: &[holdfast_io::net::Listener]| {
            all.iter().map(|listener| listener.local_addr().clone()).collect::<Vec<_>>()
        };

        let addresses = ListenAddresses {
            nbd: local(&nbd),
            api: local(&api),
            peer: peer.as_ref().map(|listener| listener.local_addr().clone()),
        };
        if let Some(listener) = peer {
            let shard = context.cluster.shard.clone();
            let peers =
                PeerListener::new(links.clone(), shard, peer_handler.clone(), stopped.clone());
            tasks.spawn(async move { peers.accept(listener).await });
            let probe = holdfast_cluster::peer::probe_paths(links, context.cluster.meta.clone());
            tasks.spawn_until(&stopped, probe);
        }
        let seeds = watch::Sender::new(config.seeds.clone());
        let registered = watch::Sender::new(false);
        let service = Arc::new(ApiService::new(
            context.clone(),
            addresses.nbd.clone(),
            registered.subscribe(),
            seeds.clone(),
        ));
        let health = context.health.clone();
        tasks.spawn_until(&stopped, async move { health.run_surveys().await });
        for listener in api {
            let (service, until) = (service.clone(), until_stopped(stopped.clone()));
            tasks.spawn(async move {
                if let Err(error) = holdfast_api::server::serve(listener, service, until).await {
                    tracing::error!(%error, "the management API stopped");
                }
            });
        }
        Ok(Self {
            data,
            context,
            _peer_handler: peer_handler,
            identity,
            nbd,
            iscsi,
            nvme,
            new_drives,
            addresses,
            seeds,
            acceptor,
            registered,
            stopping,
            tasks,
            reconciling: Tasks::default(),
        })
    }

    /// Forms or joins a cluster, and starts the controllers and frontends.
    async fn start(&mut self, config: &Config) -> Result<Ready, NodeError> {
        let keys = security::run(self.context.security.clone(), config.seeds.clone());
        self.reconciling.spawn(keys);
        let mut until_joined = Tasks::default();
        if let Some(token) = &config.security.join_token {
            let (security, cluster) = (&self.context.security, &self.context.cluster);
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
        self.context.cluster.start.enter(Stage::Joining);
        self.join().await?;
        drop(until_joined);
        self.context.cluster.start.enter(Stage::Formatting);
        new_drives::open_all(&self.context, std::mem::take(&mut self.new_drives)).await?;
        self.context.cluster.start.enter(Stage::Registering);
        let monitoring = self.acceptor.monitor_clients().await;
        monitoring.map_err(|_| NodeError::shard_gone())?;
        super::controllers::spawn(
            &mut self.reconciling,
            &self.context,
            config,
            &self.data,
            self.registered.clone(),
        );
        let meta = self.context.cluster.meta.clone();
        self.reconciling.spawn_fallible(Box::pin(async move {
            tokio::select! {
                second = meta.is_second() => Err(second.into()),
                superseded = meta.is_superseded() => Err(superseded.into()),
            }
        }));
        let nbd = self.nbd.drain(..).map(|listener| (listener, ClientProtocol::Nbd));
        let iscsi = self.iscsi.take().map(|listener| (listener, ClientProtocol::Iscsi));
        let nvme = self.nvme.take().map(|listener| (listener, ClientProtocol::Nvme));
        for (listener, protocol) in nbd.chain(iscsi).chain(nvme) {
            let acceptor = self.acceptor.clone();
            self.tasks.spawn(async move { acceptor.accept(listener, protocol).await });
        }
        let finish = super::ready::finish(&self.context, config, self.registered.subscribe());
        let volume = tokio::select! {
            volume = finish => volume?,
            failed = self.reconciling.first_failure() => return Err(failed),
        };
        let Ok(shard) = self.context.cluster.shard.status().await else {
            return Err(NodeError::shard_gone());
        };
        let me = &self.context.cluster.me;
        tracing::info!(node = %me.id, name = %me.name, "node is up");
        Ok(Ready {
            data_dir: config.data_dir.clone(),
            node: self.data.node(),
            name: me.name.clone(),
            nbd: self.addresses.nbd.clone(),
            api: self.addresses.api.clone(),
            tls: self.context.cluster.tls_policy(),
            peer: self.addresses.peer.clone(),
            backend: shard.disks.first().map(|disk| disk.backend.clone()).unwrap_or_default(),
            volume,
        })
    }

    /// Forms or joins a cluster through the configured seeds, or those later set through the API.
    async fn join(&mut self) -> Result<(), NodeError> {
        let mut seeds = self.seeds.subscribe();
        loop {
            let now = seeds.borrow_and_update().clone();
            if self.identity.cluster().is_none() {
                tracing::info!(seeds = now.join(","), "looking for a cluster");
            }
            tokio::select! {
                joined = self.context.cluster.meta.form_or_join(now) => match joined {
                    Ok(()) => break,
                    Err(MetaError::Forgotten) => return Err(foreign_disk(&self.context.cluster).await),
                    Err(error) => return Err(error.into()),
                },
                // This cannot fail, because the node owns the sender.
                _ = seeds.changed() => {}
            }
        }
        let Some(cluster) = self.context.cluster.meta.cluster() else {
            unreachable!("the node is now part of a cluster")
        };
        self.identity.set_cluster(cluster);
        let told = self.context.cluster.shard.set_cluster(cluster).await;
        told.map_err(|_| NodeError::shard_gone())
    }

    /// Resolves when a task fails fatally.
    async fn failed(&mut self) -> NodeError {
        tokio::select! {
            failed = self.tasks.first_failure() => failed,
            failed = self.reconciling.first_failure() => failed,
        }
    }

    async fn shut_down(mut self) {
        tracing::info!("stopping");
        handover::evacuate_engines(&self.context.cluster).await;
        self.context.cluster.record_last_progress().await;
        self.context.cluster.meta.resign().await;
        // The set changes that follow go to the new leader, and so wait for no election.
        self.context.cluster.announce_stop().await;
        // No receiver left means that every task has ended already.
        let _ = self.stopping.send(true);
        // The controllers stop first, or they would reattach the volumes that are detached below.
        self.reconciling.0.shutdown().await;
        // Clients receive their pending replies while the engines are still serving.
        self.acceptor.close_connections().await;
        if self.context.cluster.shard.shutdown().await.is_err() {
            tracing::error!("a shard stopped unexpectedly; the next start recovers from its log");
        }
        self.context.backups.drain().await;
        let ended = async { while self.tasks.0.join_next().await.is_some() {} };
        if tokio::time::timeout(TASKS_END_MAX, ended).await.is_err() {
            tracing::debug!("aborting unfinished API requests");
        }
        if tokio::time::timeout(META_CLOSE_MAX, self.context.cluster.meta.shutdown()).await.is_err()
        {
            tracing::warn!("timed out closing the metadata store; no data is lost");
        }
        if let Err(error) = self.context.cluster.events.save() {
            tracing::warn!(%error, "cannot save the event log");
        }
        tracing::info!("stopped");
    }
}
