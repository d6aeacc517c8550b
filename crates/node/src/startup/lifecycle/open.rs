//! Opens a node, up to the point at which it answers peers and the API.

use super::{ListenAddresses, RunningNode};
use crate::{
    api::ApiService,
    context::{NodeContext, NodeHandles},
    peer_service::NodePeerHandler,
    startup::{listeners::Listeners, metadata, preflight, quick_start, shards, tasks::Tasks},
};
use holdfast_cluster::{
    Cluster, StartLog,
    events::{self, EventLog},
    peer::{self, NodeIdentity, PeerHandler, PeerListener, PeerPool, until_stopped},
    runner,
    security::{self, Security, exposure::Exposure},
};
use holdfast_engine::runtime::{SetProposal, ShardStatus};
use holdfast_health::{HealthContext, diagnostics::Diagnostics};
use holdfast_io::net::Listener;
use holdfast_local::{
    Config, DataDir, NodeError,
    added_disks::{self, AddedDisks},
    data_dir::has_joined_as_restricted,
    disks::{self, DiskInventory},
    known_disks::{self, KnownDisks},
    own_record::{self, OwnRecord},
};
use holdfast_meta::{BootstrapMode, MetaConfig, NodeSpec, ReplicaLabel};
use holdfast_protect::backups::Backups;
use holdfast_serving::{
    ServingContext,
    acceptor::{Acceptor, ClientProtocol},
    client_limits::ClientLimits,
    connection_limiter::ConnectionLimiter,
    portals::Portals,
};
use holdfast_volumes::{
    reserved_space,
    scrub::{self, ScrubSchedule},
    set_proposals::{self, PROPOSALS_MAX},
};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

impl RunningNode {
    /// Opens the data directory, the listeners, the disks and the metadata group, in that order,
    /// and starts serving peers and the API. Binding early detects a port conflict before anything
    /// is written.
    pub(super) async fn open(config: &Config) -> Result<Self, NodeError> {
        let mut data = open_data_dir(config)?;
        let record = OwnRecord::load(&data.path);
        let listeners = Listeners::bind_when_addressed(config, &data, record.as_ref()).await?;
        let advertised = listeners.advertised(config)?;
        preflight::check_client_files(config)?;
        let cannot = |source| NodeError::DirectoryAccess { path: config.data_dir.clone(), source };
        let known_disks = KnownDisks::load(data.join(known_disks::FILE)).map_err(cannot)?;
        let added_disks = AddedDisks::load(data.join(added_disks::FILE)).map_err(cannot)?;
        let capacity = ClientLimits::of_this_process(config.client_bytes);
        tracing::info!("{capacity}");
        let prepared =
            disks::prepare_all(config, (&added_disks, &known_disks), !data.has_metadata()?)?;
        data.renew_id_if_metadata_lost()?;

        let inventory = DiskInventory::expecting(&prepared);
        let (propose, proposed) = mpsc::channel::<SetProposal>(PROPOSALS_MAX);
        let forms_alone = !data.has_metadata()?
            && config.seeds.is_empty()
            && config.bootstrap != BootstrapMode::Never;
        let (shard, new_drives) =
            shards::start(config, prepared, data.node(), propose, &inventory, forms_alone).await?;

        let mut me = NodeSpec {
            id: data.node(),
            name: own_record::name_of_member(config, record.as_ref(), None)?,
            zone: config.zone.clone(),
            peer: advertised.peer,
            api: advertised.api,
            nbd: advertised.nbd,
        };
        let gate = security::open_gate(&config.security, &data, &me)?;
        let identity = NodeIdentity::new(data.node(), gate.clone());
        let shard_gate = gate.clone();
        shard.each(move |shard| async move { shard.set_gate(shard_gate) }).await?;
        let links = PeerPool::new(identity.clone());
        let status = shard.status().await?;
        let meta = meta_config(config, &data, &me, &status)?;
        let events = EventLog::load(data.join(events::FILE)).map_err(cannot)?;
        let (transport, socket) = (Arc::new(links.clone()), &listeners.api[0]);
        let meta = metadata::open(meta, transport, &data, &events, &me.name, socket);
        let meta = Box::pin(meta).await?;
        let registered = own_record::registered_name(&meta.catalogue().borrow(), me.id);
        me.name = own_record::name_of_member(config, record.as_ref(), registered.as_deref())?;

        let found = status.disks.iter().map(|disk| (disk.label.clone().into(), disk.disk.drive()));
        known_disks.record(found).map_err(cannot)?;
        // Leases are suspended before any peer can connect, because the promises of replicas on a
        // missing disk are unknown.
        let held = status.disks.iter().flat_map(|it| &it.replicas).map(|it| it.replica).collect();
        let away = disks::volumes_with_missing_replicas(&meta.catalogue().borrow(), me.id, &held);
        shard.suspend_leases(away).await?;
        if let Some(cluster) = meta.cluster() {
            identity.set_cluster(cluster);
        }
        quick_start::check(&meta.catalogue().borrow(), config.volume.as_ref())?;

        let cluster = Cluster::new(me, meta, shard, links.clone(), events, config);
        cluster.check_disks_at_start(&status).await?;
        let Listeners { nbd, api, peer, iscsi, nvme } = listeners;
        let exposure =
            Exposure::of([&nbd, &api, peer.as_slice(), iscsi.as_slice(), nvme.as_slice()], config);
        let security =
            Arc::new(Security::new(cluster.clone(), gate, &config.security, &data, exposure));
        let serving = Arc::new(ServingContext {
            cluster: cluster.clone(),
            security: security.clone(),
            connections: ConnectionLimiter::new(capacity),
            backups: Backups::new(cluster.clone(), security.clone()),
            portals: Arc::new(Portals::new(advertised.iscsi, advertised.nvme)),
            exports: Default::default(),
            clients: Default::default(),
            failures: Default::default(),
            sector_mismatches: Default::default(),
        });
        let diagnostics = Diagnostics::new(inventory.clone(), serving.connections.clone(), config);
        let context = NodeContext::new(NodeHandles {
            config: config.clone(),
            cluster,
            security,
            serving: serving.clone(),
            health: Arc::new(HealthContext::new(serving.clone(), diagnostics)),
            disks: inventory,
            data_dir_fault: Arc::default(),
            added_disks,
            known_disks,
            scrubs: ScrubSchedule::load(data.join(scrub::FILE)).map_err(cannot)?,
        });
        let (stopping, stopped) = watch::channel(false);
        let acceptor = Acceptor::new(serving, config, nvme.as_ref(), stopped.clone());
        let peer_handler: Arc<dyn PeerHandler> =
            Arc::new(NodePeerHandler { context: context.clone(), acceptor: acceptor.clone() });
        context.cluster.set_local_handler(&peer_handler);
        security::start(&context.security, config).await?;
        let tasks = spawn_upkeep(&context.cluster, &identity, proposed, &stopped).await?;

        let local = |listener: &Listener| listener.local_addr().clone();
        let addresses = ListenAddresses {
            nbd: nbd.iter().map(local).collect(),
            api: api.iter().map(local).collect(),
            peer: peer.as_ref().map(local),
        };

        let nbd = nbd.into_iter().map(|listener| (listener, ClientProtocol::Nbd));
        let iscsi = iscsi.map(|listener| (listener, ClientProtocol::Iscsi));
        let nvme = nvme.map(|listener| (listener, ClientProtocol::Nvme));
        let mut node = Self {
            data,
            context,
            peer_handler,
            identity,
            frontends: nbd.chain(iscsi).chain(nvme).collect(),
            new_drives,
            addresses,
            seeds: watch::Sender::new(config.seeds.clone()),
            acceptor,
            registered: watch::Sender::new(false),
            stopping,
            tasks,
            reconciling: Tasks::default(),
        };
        if let Some(listener) = peer {
            node.serve_peers(listener, links);
        }
        node.serve_api(api);
        Ok(node)
    }

    fn serve_peers(&mut self, listener: Listener, links: PeerPool) {
        let (cluster, stopped) = (&self.context.cluster, self.stopping.subscribe());
        let (shard, handler) = (cluster.shard.clone(), self.peer_handler.clone());
        let peers = PeerListener::new(links.clone(), shard, handler, stopped.clone());
        self.tasks.spawn(async move { peers.accept(listener).await });
        let probes = peer::probe_paths(links, cluster.meta.clone(), cluster.me.peer.clone());
        self.tasks.spawn_until(&stopped, probes);
    }

    fn serve_api(&mut self, listeners: Vec<Listener>) {
        let (context, nbd) = (self.context.clone(), self.addresses.nbd.clone());
        let (registered, seeds) = (self.registered.subscribe(), self.seeds.clone());
        let service = Arc::new(ApiService::new(context, nbd, registered, seeds));
        let (health, stopped) = (self.context.health.clone(), self.stopping.subscribe());
        self.tasks.spawn_until(&stopped, async move { health.run_surveys().await });
        for listener in listeners {
            let (service, until) = (service.clone(), until_stopped(stopped.clone()));
            self.tasks.spawn(async move {
                if let Err(error) = holdfast_api::server::serve(listener, service, until).await {
                    tracing::error!(%error, "the management API stopped");
                }
            });
        }
    }
}

fn open_data_dir(config: &Config) -> Result<DataDir, NodeError> {
    let data = DataDir::open_or_create(&config.data_dir)?;
    if config.security.join_token.is_none() && has_joined_as_restricted(&config.data_dir) {
        let cause = "the data directory belongs to a restricted node; pass --role restricted, \
            or a join token to change its role, or use a new data directory";
        return Err(NodeError::Security(cause.to_owned()));
    }
    holdfast_io::output::rescue_into(&config.data_dir);
    Ok(data)
}

fn meta_config(
    config: &Config,
    data: &DataDir,
    me: &NodeSpec,
    status: &ShardStatus,
) -> Result<MetaConfig, NodeError> {
    let mut replicas = status.disks.iter().flat_map(|disk| &disk.replicas);
    let never_forms = config.security.join_token.is_some() || config.is_compute;
    Ok(MetaConfig {
        only_joins: replicas.any(|held| ReplicaLabel::from_bytes(&held.replica_label).is_some()),
        bootstrap_mode: if never_forms { BootstrapMode::Never } else { config.bootstrap },
        dir: data.meta(),
        node: data.node(),
        has_new_id: !data.has_metadata()?,
        advertise: me.peer.clone(),
        by_host_name: own_record::address_by_host_name(config),
        seeds: config.seeds.clone(),
        heartbeat_ms: config.timing.heartbeat_ms,
        election_ms: config.timing.election_ms,
        voters: config.voters,
        level_policy: config.level_policy,
        is_compute: config.is_compute,
        forget_after_ms: config.timing.forget_after_ms,
        replace_after_ms: config.timing.replace_after_ms,
    })
}

/// Starts the tasks that must run before the node accepts its first peer.
async fn spawn_upkeep(
    cluster: &Cluster,
    identity: &NodeIdentity,
    proposed: mpsc::Receiver<SetProposal>,
    stopped: &watch::Receiver<bool>,
) -> Result<Tasks, NodeError> {
    let mut tasks = Tasks::default();
    tasks.spawn_until(stopped, peer::enforce_level(identity.clone(), cluster.meta.clone()));
    tasks.spawn_until(stopped, shards::allow_layouts(cluster.meta.clone(), cluster.shard.clone()));
    tasks.spawn_until(stopped, runner::run(StartLog(cluster.clone())));
    // The disks learn their reservations before any peer can write to them.
    tasks.spawn_until(stopped, runner::run(reserved_space::restore(cluster).await?));
    tasks.spawn_until(stopped, runner::run(cluster.events.clone()));
    tasks.spawn(set_proposals::forward(cluster.clone(), proposed));
    Ok(tasks)
}
