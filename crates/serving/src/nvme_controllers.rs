//! Admits NVMe hosts. Handshakes and discovery run on the control plane, and the queues of an I/O
//! controller then move to the volume's shard.

use crate::{
    ServingContext,
    acceptor::{Acceptor, spawn_on_shard},
    access_files,
    admission::{Admission, AdmissionPermit},
    handover::is_attached_here,
    nvme_paths::{self, PathState},
    portals, reservations,
    shard_exports::{self, ConnectionTarget},
};
use holdfast_cluster::{Cluster, peer::until_stopped};
use holdfast_engine::runtime::Shard;
use holdfast_frontend::{
    Exports as _,
    nvme::{
        self, CloseReason, ConnectRefusal, ConnectedQueue, ControllerEnd, DiscoveryRecord,
        HandshakeEnd, HostAccess, LocalHost, Role, Subsystem, Subsystems, VolumePath,
    },
};
use holdfast_io::net::{Address, Listener, Stream};
use holdfast_link::handshakes::HandshakeSlot;
use holdfast_local::Config;
use holdfast_meta::FeatureLevel;
use std::{net::IpAddr, path::PathBuf};
use tokio::runtime::Handle;

/// The sources of the hosts that a node admits.
#[derive(Clone)]
pub(crate) struct AdmittedHosts {
    file: Option<PathBuf>,
    local: Option<LocalHost>,
}

impl AdmittedHosts {
    /// Also publishes the credentials for this machine's devices, if the node serves NVMe.
    pub(crate) fn new(config: &Config, listener: Option<&Listener>) -> Self {
        let local = listener.and_then(|listener| {
            let Address::Tcp(address) = listener.local_addr() else { return None };
            LocalHost::publish(&config.data_dir, *address)
                .inspect_err(|error| tracing::warn!(%error, "cannot offer NVMe to local devices"))
                .ok()
        });
        if local.is_none()
            && let Err(error) = LocalHost::withdraw(&config.data_dir)
        {
            tracing::warn!(%error, "cannot withdraw the former NVMe address from local devices");
        }
        Self { file: config.nvme.hosts.clone(), local }
    }

    fn local(&self, nqn: &str) -> Option<&LocalHost> {
        self.local.as_ref().filter(|local| local.nqn() == nqn)
    }

    /// Whether a host is told that its attachment has ended, which makes Linux remove the disk. A local
    /// device is exempt, because its helper removes the disk.
    fn is_told_of_end(&self, nqn: &str, state: PathState) -> bool {
        state == PathState::Ended && self.local(nqn).is_none()
    }
}

/// The subsystems as one connection sees them.
struct Directory<'a> {
    cluster: &'a Cluster,
    hosts: &'a AdmittedHosts,
    is_secure: bool,
    is_loopback: bool,
}

impl Subsystems for Directory<'_> {
    fn access(&self, host_nqn: &str) -> Result<HostAccess, ConnectRefusal> {
        if self.cluster.catalogue().feature_level() < FeatureLevel::V6 {
            let reason = "NVMe needs feature level 6; finish the upgrade of all nodes";
            return Err(ConnectRefusal::Unavailable(reason.to_owned()));
        }
        if let Some(local) = self.hosts.local(host_nqn) {
            return Ok(local.access());
        }
        let hosts = self.hosts.file.as_deref().map(access_files::hosts);
        let hosts = hosts.transpose().map_err(|it| ConnectRefusal::Unavailable(it.to_string()))?;
        let needs_secret = self.is_secure && !self.is_loopback;
        let remedy = match hosts.as_ref().map(|hosts| hosts.get(host_nqn)) {
            None if !self.is_secure => return Ok(HostAccess::UNRESTRICTED),
            None => "the cluster is secure, so start the node with --nvme-hosts",
            Some(None) => "list it in the file of --nvme-hosts",
            Some(Some(access)) if access.has_secret() || !needs_secret => return Ok(access.clone()),
            Some(Some(_)) => "the cluster is secure, so give it a secret in --nvme-hosts",
        };
        Err(ConnectRefusal::Forbidden(format!("host {host_nqn} is not admitted; {remedy}")))
    }

    fn find(&self, nqn: &str) -> Option<Subsystem> {
        Some(nvme_paths::find(&self.cluster.catalogue(), nqn, self.cluster.me.id)?.0)
    }

    fn id_range(&self) -> u16 {
        portals::node_number(&self.cluster.catalogue(), self.cluster.me.id, nvme::ID_RANGES)
    }
}

impl Acceptor {
    /// Serves one connection of an NVMe host, until it ends or has moved to a shard.
    pub(crate) async fn serve_nvme(self, stream: Stream, peer: Address, mut slot: HandshakeSlot) {
        let admission = Admission::new(&self.context, &slot, &stream, &peer).for_nvme();
        tokio::select! {
            () = until_stopped(self.stopped.clone()) => {}
            () = slot.lost() => tracing::debug!(%peer, "dropping a slow NVMe handshake because other connections are waiting"),
            () = self.connect_queue(stream, &peer, admission) => {}
        }
    }

    async fn connect_queue(&self, mut stream: Stream, peer: &Address, admission: Admission) {
        let Some((role, queue)) = self.nvme_handshake(&mut stream, peer, &admission).await else {
            return;
        };
        let host = queue.host_nqn().to_owned();
        let (Role::Admin(subsystem, _) | Role::Io(subsystem, _)) = &role else {
            let records = self.discovery_records(stream.local_ip()).await;
            let end = nvme::serve_discovery(&mut stream, &queue, &records).await;
            return tracing::debug!(%peer, host, ?end, "NVMe discovery ended");
        };
        let state = nvme_paths::open(&self.context.cluster, subsystem).await;
        if self.nvme_hosts.is_told_of_end(&host, state) {
            let reason = "the attachment has ended; `holdfast volume show` prints the current NQN";
            tracing::info!(%peer, nqn = subsystem.nqn, reason, "NVMe host refused");
            if self.tries_refusal(&role, &queue, subsystem) {
                return nvme::refuse_as_ended(stream, &queue).await;
            }
            let end = nvme::serve_ended(&mut stream, &queue, subsystem).await;
            return tracing::debug!(%peer, host, ?end, "an NVMe controller without a namespace ended");
        }
        let Some((permit, read_only)) = admit(admission, subsystem, state, peer).await else {
            return nvme::refuse_as_busy(stream, &queue).await;
        };
        if !peer.is_local() && !queue.is_authenticated() {
            self.context.security.exposure.track_unauthenticated(&peer.to_string(), &stream);
        }
        let (subsystem, slot) = match role {
            Role::Admin(subsystem, slot) => (subsystem, Some(slot)),
            Role::Io(subsystem, _) if subsystem.volume.is_striped() => (subsystem, None),
            Role::Io(_, handle) => return handle.add_queue(stream, queue, Box::new(permit)).await,
            Role::Discovery => unreachable!("discovery needs no admission"),
        };
        let (socket, volume, peer) = (stream.detach(), permit.volume, peer.to_string());
        let (cluster, control) = (self.context.cluster.clone(), Handle::current());
        let stripe = permit.presence.stripe;
        let serve = move |shard: Shard| async move {
            let stream = match socket.attach() {
                Ok(stream) => stream,
                Err(error) => return tracing::warn!(peer, %error, "cannot serve a connection"),
            };
            let Some(path) = volume_path(cluster, control, subsystem, read_only) else {
                return nvme::refuse_as_busy(stream, &queue).await;
            };
            let reason = nvme::serve(stream, queue, slot, path, shard.pool()).await;
            drop(permit);
            match reason {
                ControllerEnd::Disconnected
                | ControllerEnd::Stopped
                | ControllerEnd::Closed(CloseReason::ByVolume) => {
                    tracing::debug!(peer, host, %volume, %reason, "NVMe controller ended");
                }
                _ => tracing::warn!(peer, host, %volume, %reason, "NVMe controller terminated"),
            }
        };
        spawn_on_shard(&self.context.cluster, stripe, "connection", serve).await;
    }

    /// Whether an ended attachment is reported by a refusal, and not by a controller without a namespace.
    /// This counts the refusal.
    fn tries_refusal(&self, role: &Role, queue: &ConnectedQueue, subsystem: &Subsystem) -> bool {
        matches!(role, Role::Admin(..)) && !self.nvme_controllers.ignores_refusals(queue, subsystem)
    }

    /// Runs the handshake, and logs the reason if it fails.
    async fn nvme_handshake(
        &self,
        stream: &mut Stream,
        peer: &Address,
        admission: &Admission,
    ) -> Option<(Role, ConnectedQueue)> {
        let security = &self.context.security;
        let directory = Directory {
            cluster: &self.context.cluster,
            hosts: &self.nvme_hosts,
            is_secure: security.gate.is_secure(),
            is_loopback: peer.is_local(),
        };
        match nvme::negotiate(stream, &directory, &self.nvme_controllers).await {
            Ok(connected) => return Some(connected),
            Err(HandshakeEnd::Denied(reason)) if directory.is_secure => {
                security.audit.refused(admission.audit_event("connect by NVMe".into()), &reason);
            }
            Err(HandshakeEnd::Io(error)) => tracing::debug!(%peer, %error, "NVMe handshake ended"),
            Err(reason) => tracing::info!(%peer, %reason, "NVMe host refused"),
        }
        None
    }

    /// Lists all paths. A node that listens on every address names the one that the host has used.
    async fn discovery_records(&self, local_ip: Option<IpAddr>) -> Vec<DiscoveryRecord> {
        let ServingContext { cluster, portals, .. } = &*self.context;
        portals.refresh(cluster).await;
        let (catalogue, me) = (cluster.catalogue(), cluster.me.id);
        let paths = |volume| nvme_paths::announced(portals, me, &catalogue, volume);
        let attached = catalogue.volumes().filter(|volume| volume.attached.is_some());
        let mut records: Vec<_> = attached.flat_map(paths).collect();
        if let Some(ip) = local_ip.filter(|_| portals.own_nvme.wildcard_port.is_some()) {
            let own = portals::portal_group_tag(&catalogue, me);
            for record in records.iter_mut().filter(|record| record.port_id == own) {
                record.host = ip.to_canonical().to_string();
            }
        }
        records
    }
}

/// Applies the admission control that all frontends share. Also returns whether the host may only
/// read.
async fn admit(
    admission: Admission,
    subsystem: &Subsystem,
    state: PathState,
    peer: &Address,
) -> Option<(AdmissionPermit, bool)> {
    let Some(export) = admission.find(&subsystem.export).filter(|_| state == PathState::Served)
    else {
        let reason = "this node cannot be a path now; `holdfast volume show` lists the paths";
        tracing::info!(%peer, volume = subsystem.export, reason, "NVMe host refused");
        return None;
    };
    admission.decide(&export).await;
    let read_only = admission.admit(&export)?.ok()?.geometry.read_only;
    // Another volume may have taken the name meanwhile.
    let permit = admission.into_permit().filter(|permit| permit.volume == subsystem.volume)?;
    Some((permit, read_only))
}

/// Returns the volume as the calling shard serves it, unless it was detached during the handshake.
fn volume_path(
    cluster: Cluster,
    control: Handle,
    subsystem: Subsystem,
    read_only: bool,
) -> Option<VolumePath> {
    let (volume, catalogue) = (subsystem.volume, cluster.catalogue());
    // The handshake may have used a catalogue that did not have the attachment's identifiers yet.
    let (subsystem, state) = nvme_paths::find(&catalogue, &subsystem.nqn, cluster.me.id)?;
    if state != PathState::Served
        || !shard_exports::matches_attachment(volume, catalogue.attachment_no(volume))
    {
        return None;
    }
    let reservations = reservations::for_nvme(&cluster, control, volume);
    let ConnectionTarget { device, connections } = shard_exports::nbd_target(volume)?;
    let is_optimized = Box::new(move || is_attached_here(&cluster, volume));
    Some(VolumePath { subsystem, device, connections, reservations, read_only, is_optimized })
}
