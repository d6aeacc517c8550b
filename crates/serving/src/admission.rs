//! Admission control, which runs before the handshake completes. An admitted client has a
//! connection slot and a volume that is serving. Any other client is told why it was refused.

use crate::{
    ServingContext,
    clients::{ClientHost, ConnectionGuard},
    connection_limiter::LimitReached,
    export_name::{ExportLookup, ExportSelector},
    exports, unavailability,
};
use holdfast_api::AuditEvent;
use holdfast_cluster::{
    name_of,
    security::{GrantsUnconfirmed, clients::ClientCertificate},
};
use holdfast_frontend::{ClientRefusal, Export, Exports};
use holdfast_io::net::{Address, Stream};
use holdfast_link::handshakes::{HandshakeSlot, HandshakeTicket};
use holdfast_meta::{Catalogue, Volume, VolumeName};
use holdfast_trust::TrustError;
use holdfast_types::{AttachmentNo, VolumeId, advice};
use parking_lot::Mutex;
use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout},
};

/// How long a client waits for a volume that is attached here to start serving. This covers an
/// engine restart, the expiry of an old lease and a recovery.
const SERVED_WAIT: Duration = Duration::from_secs(10);
/// The interval at which a volume that is not serving yet is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why a client is refused. The client receives the text.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(transparent)]
    ConnectionLimit(#[from] LimitReached),
    #[error("{0}")]
    NotFound(String),
    #[error(transparent)]
    Forbidden(#[from] TrustError),
    #[error(
        "volume {name} {obstacle}; this node keeps retrying, see `{show_volume}`",
        show_volume = advice::show_volume(.name)
    )]
    Unavailable { name: VolumeName, obstacle: String },
}

/// The resources that an admitted client holds until it disconnects.
#[derive(Debug)]
pub(crate) struct AdmissionPermit {
    pub(crate) volume: VolumeId,
    /// The attachment that the client named or takes part in, or zero if it named none.
    pub(crate) attachment: AttachmentNo,
    _slot: OwnedSemaphorePermit,
    pub(crate) presence: ConnectionGuard,
}

/// A restricted node, and the only volume that its connection may open.
pub struct RestrictedClient {
    pub node: String,
    pub volume: VolumeId,
}

/// A requested volume that this node should serve.
struct ResolvedExport {
    asked: ExportSelector,
    volume: Volume,
    read_only: bool,
    /// The volume's current attachment number.
    attachment: AttachmentNo,
}

/// One client's view of the exports during its handshake.
pub(crate) struct Admission {
    context: Arc<ServingContext>,
    ticket: HandshakeTicket,
    /// The peer address, formatted for the log.
    peer: String,
    machine: ClientHost,
    decided: Mutex<AdmissionState>,
    /// The client's certificate, which is set after the TLS handshake.
    pub(crate) certificate: OnceLock<ClientCertificate>,
    /// Whether the client has named its attachment outside the export name, as an NVMe host does.
    names_attachment: bool,
    restricted: Option<RestrictedClient>,
}

#[derive(Debug, Default)]
struct AdmissionState {
    /// The last export name that required a catalogue refresh, and whether the refresh succeeded.
    refreshed: Option<(String, bool)>,
    /// The outcome of the one refresh that a certificate without a grant gets.
    grants: Option<Result<(), GrantsUnconfirmed>>,
    /// The export that was asked for last, and the answer.
    answer: Option<(String, Result<Export, ClientRefusal>)>,
    pass: Option<AdmissionPermit>,
}

impl Admission {
    pub(crate) fn new(
        context: &Arc<ServingContext>,
        slot: &HandshakeSlot,
        stream: &Stream,
        peer: &Address,
    ) -> Self {
        Self {
            context: context.clone(),
            ticket: slot.ticket(),
            peer: peer.to_string(),
            machine: ClientHost::of(stream, peer),
            decided: Mutex::default(),
            certificate: OnceLock::new(),
            names_attachment: false,
            restricted: None,
        }
    }

    pub(crate) fn limited_to(self, restricted: Option<RestrictedClient>) -> Self {
        // The connection is closed when its attachment ends, as if it had named that.
        Self { names_attachment: restricted.is_some(), restricted, ..self }
    }

    pub(crate) fn for_nvme(self) -> Self {
        Self { names_attachment: true, ..self }
    }

    /// Whether this client must put the attachment number in the export name. A node that became an
    /// NVMe path requires the number, and only NVMe hosts can supply it in another way.
    fn needs_number(&self, volume: &Volume) -> bool {
        !self.names_attachment && volume.nvme_paths.contains(&self.context.cluster.me.id)
    }

    /// Returns the permit if the client was admitted.
    pub(crate) fn into_permit(self) -> Option<AdmissionPermit> {
        self.decided.into_inner().pass
    }

    /// Builds an audit event for an action of this client.
    pub(crate) fn audit_event(&self, what: String) -> AuditEvent {
        let cluster = &self.context.cluster;
        let owner = |it: &ClientCertificate| {
            it.owner(cluster.catalogue().grants(), cluster.clock.read().reached_s())
        };
        let node = || self.restricted.as_ref().map(|it| format!("node {}", it.node));
        let who = self.certificate.get().map(owner).or_else(node);
        AuditEvent {
            who: who.unwrap_or_else(|| "anybody".to_owned()),
            from: self.peer.clone(),
            what,
        }
    }

    /// See [`ClientCertificate::only_reads`]. A certificate for a volume also covers its snapshots.
    fn only_reads(
        &self,
        catalogue: &Catalogue,
        volume: Option<VolumeId>,
    ) -> Result<bool, TrustError> {
        if self.restricted.as_ref().is_some_and(|it| Some(it.volume) != volume) {
            return Err(TrustError("this connection is for another volume".to_owned()));
        }
        let Some(certificate) = self.certificate.get() else { return Ok(false) };
        let source = volume.and_then(|id| catalogue.volume(id)?.view_origin()).map(|it| it.volume);
        let now_s = self.context.cluster.clock.read().reached_s();
        let only_reads = |volume| certificate.only_reads(catalogue.grants(), volume, now_s);
        only_reads(volume).or_else(|_| only_reads(source))
    }

    fn lacks_grant(&self) -> bool {
        let cluster = &self.context.cluster;
        self.certificate.get().is_some_and(|it| {
            it.lacks_grant(cluster.catalogue().grants(), cluster.clock.read().reached_s())
        })
    }

    /// Checks that this client's certificate covers the export `name`.
    fn check_access(&self, name: &str) -> Result<(), TrustError> {
        if name.is_empty() && !self.list().is_empty() {
            return Ok(());
        }
        let catalogue = self.context.cluster.catalogue();
        let volume = ExportSelector::parse(name).and_then(|asked| catalogue.by_name(&asked.name));
        self.only_reads(&catalogue, volume.map(|it| it.id)).map(drop)
    }

    async fn evaluate(&self, export: &Export) -> Result<(Export, AdmissionPermit), Refusal> {
        let slot = self.context.connections.enter().await?;
        // This wait is the node's delay, not the client's, so others may use the handshake slot
        // meanwhile.
        let _aside = self.ticket.suspend_handshake();
        let (volume, by, export) = self.served(&export.name).await?;
        let (presence, machines) = self.context.clients.enter(volume, self.machine);
        if let Some(machines) = machines.filter(|_| !export.geometry.read_only) {
            let machines: Vec<String> = machines.iter().map(ToString::to_string).collect();
            tracing::warn!(
                volume = export.name,
                machines = machines.join(", "),
                "clients on several machines can write to this volume; mounting it on two of \
                 them corrupts any file system that is not a cluster file system"
            );
        }
        if self.context.security.gate.is_secure() {
            let how = if export.geometry.read_only { ", read-only" } else { "" };
            let event = self.audit_event(format!("open volume {}{how}", export.name));
            self.context.security.audit.opened(event);
        }
        Ok((export, AdmissionPermit { volume, attachment: by, _slot: slot, presence }))
    }

    /// Waits until the volume is serving, and returns its export.
    async fn served(&self, name: &str) -> Result<(VolumeId, AttachmentNo, Export), Refusal> {
        let ServingContext { cluster, exports, .. } = &*self.context;
        let mut changes = exports.changes();
        let until = Instant::now() + SERVED_WAIT;
        loop {
            changes.mark_unchanged();
            let Some(here) = self.here(name) else {
                return Err(Refusal::NotFound(self.not_found_reason(name)));
            };
            let volume = here.volume.id;
            let obstacle = unavailability::reason(&self.context, volume).await;
            let obstacle = match (obstacle, exports.get(volume, here.attachment)) {
                (None, Some(mut export)) => {
                    export.geometry.read_only |=
                        here.read_only || self.only_reads(&cluster.catalogue(), Some(volume))?;
                    let by = here.asked.attachment.map_or(AttachmentNo::ZERO, |_| here.attachment);
                    return Ok((volume, by, Export { name: name.to_owned(), ..export }));
                }
                (None, None) => "is about to be served".to_owned(),
                (Some(obstacle), _) => obstacle.to_string(),
            };
            if Instant::now() >= until {
                return Err(Refusal::Unavailable { name: here.asked.name, obstacle });
            }
            // The loop checks again after either a change or a timeout.
            let _ = timeout(POLL_INTERVAL, changes.changed()).await;
        }
    }

    /// Resolves an export name, if this node should serve it.
    fn here(&self, name: &str) -> Option<ResolvedExport> {
        let asked = ExportSelector::parse(name)?;
        let catalogue = self.context.cluster.catalogue();
        let ExportLookup::Valid(volume) = asked.look_up(&catalogue) else { return None };
        if asked.attachment.is_none() && self.needs_number(volume) {
            return None;
        }
        let read_only = self.is_read_only(&catalogue, volume)?;
        let attachment = catalogue.attachment_no(volume.id);
        Some(ResolvedExport { asked, volume: volume.clone(), read_only, attachment })
    }

    /// Waits until the local catalogue knows the requested attachment or has passed a read barrier.
    /// Returns `false` on timeout.
    async fn sync_catalogue(&self, asked: &ExportSelector) -> bool {
        let meta = &self.context.cluster.meta;
        let mut catalogues = meta.catalogue();
        let is_known = |now: &Arc<Catalogue>| asked.look_up(now) != ExportLookup::AttachmentUnknown;
        let either = async {
            tokio::select! {
                _ = catalogues.wait_for(is_known) => {}
                Ok(()) = meta.read_barrier(SERVED_WAIT) => {}
            }
        };
        timeout(SERVED_WAIT, either).await.is_ok()
    }

    /// Whether the catalogue refresh for the export `name` has succeeded, or `None` if there was none.
    fn refreshed(&self, name: &str) -> Option<bool> {
        self.decided.lock().refreshed.as_ref().filter(|it| it.0 == name).map(|it| it.1)
    }

    /// Explains why the attachment number that a client requested is not valid.
    fn stale_attachment_reason(&self, catalogue: &Catalogue, asked: &ExportSelector) -> String {
        let (name, by) = (&asked.name, asked.attachment.unwrap_or_default());
        let now = match catalogue.by_name(name) {
            None => "there is no such volume now".to_owned(),
            Some(Volume { attached: None, .. }) => "the volume is attached to no node".to_owned(),
            Some(volume) if catalogue.is_shared(volume.id) => {
                "the volume is shared under other numbers".to_owned()
            }
            Some(volume @ Volume { attached: Some(attached), .. }) => {
                let now = catalogue.attachment_no(volume.id);
                let node = name_of(&self.context.cluster, attached.node);
                let at = self.context.cluster.nbd_uri(attached.node, name.as_str());
                let at = at.map(|uri| format!(", at {uri}")).unwrap_or_default();
                format!("the volume is attached to node {node} by attachment {now}{at}")
            }
        };
        format!("attachment {by} of volume {name} is over: {now}")
    }

    /// Whether this client has read-only access, or `None` if it may not open the volume here.
    fn is_read_only(&self, catalogue: &Catalogue, volume: &Volume) -> Option<bool> {
        let (attached, me) = (volume.attached?, self.context.cluster.me.id);
        let relays = self.restricted.is_none() && volume.relays.contains(&me);
        let here = attached.node == me || relays;
        // A restricted node keeps writing when its engine fails over to a reader.
        let is_reader = self.restricted.is_none() && volume.readers.contains(&me);
        let read_only = attached.read_only || is_reader;
        here.then_some(self.only_reads(catalogue, Some(volume.id)).ok()? || read_only)
    }
}

impl Exports for Admission {
    /// Lists exports from the catalogue, which a restarted node has before it serves any volume.
    fn list(&self) -> Vec<Export> {
        let catalogue = self.context.cluster.catalogue();
        let export = |volume| Some(exports::export(volume, self.is_read_only(&catalogue, volume)?));
        let here = catalogue.volumes_on(self.context.cluster.me.id);
        let mut all = Vec::from_iter(here.filter(|it| !self.needs_number(it)).filter_map(export));
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    fn find(&self, name: &str) -> Option<Export> {
        if name.is_empty() {
            let mut all = self.list();
            return if all.len() == 1 { all.pop() } else { None };
        }
        let here = self.here(name)?;
        // The name keeps its attachment number, so a client that reconnects with it stays bound to
        // that attachment.
        Some(Export { name: name.to_owned(), ..exports::export(&here.volume, here.read_only) })
    }

    fn permit(&self, name: &str) -> Result<(), ClientRefusal> {
        let Err(error) = self.check_access(name) else { return Ok(()) };
        let refresh = self.decided.lock().grants;
        let reason = match refresh {
            Some(Err(unconfirmed)) if self.lacks_grant() => unconfirmed.to_string(),
            _ => String::from(error),
        };
        let event = self.audit_event(format!("open volume {name}"));
        self.context.security.audit.refused(event, &reason);
        Err(ClientRefusal(reason))
    }

    fn may_be_stale(&self, name: &str) -> bool {
        if self.lacks_grant() {
            return self.decided.lock().grants.is_none();
        }
        let Some(asked) = ExportSelector::parse(name) else { return false };
        asked.look_up(&self.context.cluster.catalogue()) == ExportLookup::AttachmentUnknown
            && self.refreshed(name).is_none()
            // A wait would reveal to a client without access whether the volume exists.
            && self.check_access(name).is_ok()
    }

    fn refresh<'a>(&'a self, name: &'a str) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        Box::pin(async move {
            // Such a client keeps its handshake slot, which limits how many of them can wait.
            if self.lacks_grant() {
                let outcome = self.context.security.refresh_grants().await;
                self.decided.lock().grants = Some(outcome);
                return;
            }
            let Some(asked) = ExportSelector::parse(name) else { return };
            let _aside = self.ticket.suspend_handshake();
            let is_certain = self.sync_catalogue(&asked).await;
            self.decided.lock().refreshed = Some((name.to_owned(), is_certain));
        })
    }

    fn not_found_reason(&self, name: &str) -> String {
        if name.is_empty() {
            return "the client must specify an export name, because this node does not serve \
                 exactly one volume"
                .to_owned();
        }
        let cluster = &self.context.cluster;
        let (catalogue, me) = (cluster.catalogue(), &cluster.me.name);
        let asked = ExportSelector::parse(name);
        let lookup = asked.as_ref().map(|asked| (asked, asked.look_up(&catalogue)));
        let volume = match lookup {
            Some((_, ExportLookup::Valid(volume))) => volume,
            Some((_, ExportLookup::AttachmentUnknown)) if self.refreshed(name) != Some(true) => {
                return format!(
                    "volume {name} is not in this node's catalogue, and the metadata group does \
                     not answer; try again"
                );
            }
            Some((asked, ExportLookup::AttachmentEnded | ExportLookup::AttachmentUnknown)) => {
                return self.stale_attachment_reason(&catalogue, asked);
            }
            Some((_, ExportLookup::NoVolume)) | None => {
                return format!("there is no volume {name:?}; `holdfast volume list` shows all");
            }
        };
        let Some(attached) = volume.attached else {
            return format!(
                "volume {name} is attached to no node; run `{attach}` to serve it here",
                attach = advice::attach(&name, &me, &volume.shown_id(), &None)
            );
        };
        if self.needs_number(volume) {
            let number = catalogue.attachment_no(volume.id);
            return format!(
                "this node is only an NVMe path of volume {name}; request the export \
                 {name}@{number}, or run `{relay}`",
                relay = advice::relay(&name, &me, &volume.shown_id(), &volume.current_attachment())
            );
        }
        let node = name_of(cluster, attached.node);
        match cluster.nbd_uri(attached.node, volume.name.as_str()) {
            Some(uri) => format!("volume {name} is served by node {node}: connect to {uri}"),
            None => format!("volume {name} is served by node {node}, on its unix socket"),
        }
    }

    fn admit(&self, export: &Export) -> Option<Result<Export, ClientRefusal>> {
        let (name, answer) = self.decided.lock().answer.take()?;
        (name == export.name).then_some(answer)
    }

    fn decide<'a>(&'a self, export: &'a Export) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        Box::pin(async move {
            let evaluated = self.evaluate(export).await;
            let mut decided = self.decided.lock();
            let answer = match evaluated {
                Ok((export, pass)) => {
                    decided.pass = Some(pass);
                    Ok(export)
                }
                Err(refusal) => {
                    let reason = refusal.to_string();
                    tracing::info!(peer = self.peer, reason, "client refused");
                    Err(ClientRefusal(reason))
                }
            };
            decided.answer = Some((export.name.clone(), answer));
        })
    }
}
