//! Serves iSCSI initiators. Login and discovery run on the control plane, and a session then moves
//! permanently to its volume's shard.

use crate::{
    ServingContext,
    acceptor::{Acceptor, spawn_on_shard},
    access_files,
    admission::Admission,
    portals, reservations, shard_exports,
};
use holdfast_cluster::peer::until_stopped;
use holdfast_engine::runtime::Shard;
use holdfast_frontend::{
    ClientRefusal, Export, Exports,
    iscsi::{
        self, CloseReason, Credentials, LoginEnd, NegotiatedSession, SessionEnd, Target, Targets,
    },
    scsi::{SharedUnit, Unit, UnitIdentity},
};
use holdfast_io::net::{Address, DetachedStream, Stream};
use holdfast_link::handshakes::HandshakeSlot;
use holdfast_types::VolumeId;
use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    pin::Pin,
    rc::Rc,
    sync::Arc,
};
use tokio::runtime::Handle;

/// One initiator's view of the targets.
struct InitiatorTargets {
    admission: Admission,
    /// The targets that any node of the cluster currently serves.
    targets: Vec<Target>,
    /// The targets that this node serves, each with its export name.
    here: Vec<(String, String)>,
    group: u16,
    secrets: Option<PathBuf>,
    /// Whether this is a non-loopback initiator in a secure cluster without CHAP secrets.
    lacks_secret: bool,
}

impl Exports for InitiatorTargets {
    fn list(&self) -> Vec<Export> {
        self.admission.list()
    }

    fn not_found_reason(&self, name: &str) -> String {
        self.admission.not_found_reason(name)
    }

    fn admit(&self, export: &Export) -> Option<Result<Export, ClientRefusal>> {
        self.admission.admit(export)
    }

    fn decide<'a>(&'a self, export: &'a Export) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        self.admission.decide(export)
    }
}

impl Targets for InitiatorTargets {
    fn portal_group(&self) -> u16 {
        self.group
    }

    fn targets(&self) -> Vec<Target> {
        self.targets.clone()
    }

    fn served(&self, target: &str) -> Option<Export> {
        let (_, volume) = self.here.iter().find(|(name, _)| name == target)?;
        self.admission.find(volume)
    }

    fn credentials(&self) -> Result<Option<Credentials>, ClientRefusal> {
        if self.lacks_secret {
            return Err(ClientRefusal(
                "the cluster is secure: initiators beyond loopback need --iscsi-secrets".to_owned(),
            ));
        }
        let secrets = self.secrets.as_deref().map(access_files::credentials);
        secrets.transpose().map_err(|it| ClientRefusal(it.to_string()))
    }
}

impl Acceptor {
    /// Runs an initiator's login, and hands its session to the volume's shard.
    pub(crate) async fn serve_iscsi(
        self,
        mut stream: Stream,
        peer: Address,
        mut slot: HandshakeSlot,
    ) {
        let admission = Admission::new(&self.context, &slot, &stream, &peer);
        let portal_ip = stream.local_ip();
        let is_unauthenticated = !peer.is_local() && self.iscsi.secrets.is_none();
        let lacks_secret = is_unauthenticated && self.context.security.gate.is_secure();
        let peer = peer.to_string();
        let login = async {
            let visible = self.initiator_targets(admission, portal_ip, lacks_secret).await;
            let negotiated = iscsi::negotiate(&mut stream, &visible).await;
            (negotiated, visible.admission)
        };
        let (negotiated, admission) = tokio::select! {
            () = until_stopped(self.stopped.clone()) => return,
            () = slot.lost() => return tracing::debug!(peer, "dropping a slow iSCSI login because other connections are waiting"),
            done = login => done,
        };
        drop(slot);
        let negotiated = match negotiated {
            Ok(negotiated) => negotiated,
            Err(end @ LoginEnd::Refused { .. }) => {
                return tracing::info!(peer, reason = %end, "iSCSI login refused");
            }
            Err(end) => return tracing::debug!(peer, %end, "iSCSI login ended without a session"),
        };
        let Some(permit) = admission.into_permit() else { return };
        let (volume, stripe) = (permit.volume, permit.presence.stripe);
        if is_unauthenticated {
            self.context.security.exposure.track_unauthenticated(&peer, &stream);
        }
        let (socket, removable) = (stream.detach(), self.iscsi.removable);
        let (cluster, control) = (self.context.cluster.clone(), Handle::current());
        let serve = move |shard: Shard| async move {
            let make = |target, port, shared| {
                let identity = UnitIdentity { volume, target, port, removable };
                let unit = Unit::sharing(identity, shard.pool(), shared);
                reservations::open(&cluster, control, volume, &unit);
                unit
            };
            serve_here(&shard, volume, socket, *negotiated, &peer, make).await;
            drop(permit);
        };
        spawn_on_shard(&self.context.cluster, stripe, "session", serve).await;
    }

    async fn initiator_targets(
        &self,
        admission: Admission,
        portal_ip: Option<IpAddr>,
        lacks_secret: bool,
    ) -> InitiatorTargets {
        let ServingContext { cluster, portals, .. } = &*self.context;
        portals.refresh(cluster).await;
        let catalogue = cluster.catalogue();
        let attached = catalogue.volumes().filter(|volume| volume.attached.is_some());
        let mut targets: Vec<Target> = attached
            .map(|volume| portals::target(portals, cluster.me.id, &catalogue, volume))
            .collect();
        targets.sort_by(|a, b| a.name.cmp(&b.name));
        let group = portals::portal_group_tag(&catalogue, cluster.me.id);
        if let (Some(port), Some(ip)) = (portals.own.wildcard_port, portal_ip) {
            let own = targets.iter_mut().flat_map(|target| &mut target.portals);
            let address = SocketAddr::new(ip.to_canonical(), port).to_string();
            own.filter(|portal| portal.group == group)
                .for_each(|portal| portal.address.clone_from(&address));
        }
        let name = |export: Export| {
            let volume = catalogue.find_volume(&export.name)?;
            Some((portals::target_name(&catalogue, volume), export.name))
        };
        InitiatorTargets {
            lacks_secret,
            here: admission.list().into_iter().filter_map(name).collect(),
            targets,
            group,
            secrets: self.iscsi.secrets.clone(),
            admission,
        }
    }
}

async fn serve_here(
    shard: &Shard,
    volume: VolumeId,
    socket: DetachedStream,
    negotiated: NegotiatedSession,
    peer: &str,
    make: impl FnOnce(String, u16, Arc<SharedUnit>) -> Rc<Unit>,
) {
    let unit = |shared| make(negotiated.target.name.clone(), negotiated.group, shared);
    let Some(target) = shard_exports::iscsi_target(volume, unit) else {
        return tracing::debug!(peer, %volume, "volume was detached during a login");
    };
    let stream = match socket.attach() {
        Ok(stream) => stream,
        Err(error) => return tracing::warn!(peer, %error, "cannot serve a session"),
    };
    let initiator = negotiated.identity.initiator.clone();
    tracing::debug!(peer, initiator, %volume, "initiator logged in");
    let end = iscsi::serve(stream, negotiated, &target, shard.pool()).await;
    match end {
        SessionEnd::Closed(CloseReason::Vanished | CloseReason::Stalled)
        | SessionEnd::Silent
        | SessionEnd::Violation(_) => {
            tracing::warn!(peer, initiator, %volume, reason = %end, "iSCSI session terminated");
        }
        _ => tracing::debug!(peer, initiator, %volume, reason = %end, "iSCSI session ended"),
    }
}
