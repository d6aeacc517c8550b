//! Accepts clients: haggling runs here, on the control plane, and the
//! socket then moves to its volume's shard for good. What concerns iSCSI alone is in
//! [`initiators`](crate::initiators).

use crate::{
    IscsiConfig,
    admission::{self, Admission, Pass, Peer},
    clients::Machine,
    member::Member,
    partitions::Misfits,
    security::clients::{self, Certificate},
    served::{self, Place as Seat},
};
use holdfast_block::BlockDevice;
use holdfast_engine::runtime::{Shard, ShardGone};
use holdfast_frontend::{
    Exports as _,
    nbd::{self, Connections, End, HandshakeEnd, Limits, Memory, Negotiated, StartTls},
};
use holdfast_io::net::{Address, Detached, Listener, Stream};
use holdfast_link::handshakes::{Handshakes, Place};
use std::{rc::Rc, time::Duration};
use tokio::{sync::watch, time::MissedTickBehavior};

/// Pause after a failed accept (out of descriptors, usually), so that it does not spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// How often clients are looked at that may have vanished or stand still.
const CLIENTS_LOOK: Duration = Duration::from_secs(1);
/// Longest wait, at a stop, for clients to take the replies that they have coming.
const CLOSE_MAX: Duration = Duration::from_secs(5);

/// What clients speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Nbd,
    Iscsi,
}

/// Accepts connections until the node stops.
#[derive(Clone)]
pub(crate) struct Acceptor {
    pub(crate) member: Member,
    handshakes: Handshakes,
    pub(crate) connections: admission::Connections,
    /// Requests that wait longer are answered with an error.
    io_timeout: Option<Duration>,
    pub(crate) iscsi: IscsiConfig,
    pub(crate) stopped: watch::Receiver<bool>,
}

impl Acceptor {
    pub(crate) fn new(
        member: Member,
        connections: admission::Connections,
        io_timeout: Option<Duration>,
        iscsi: IscsiConfig,
        stopped: watch::Receiver<bool>,
    ) -> Self {
        let handshakes = Handshakes::default();
        Self { member, handshakes, connections, io_timeout, iscsi, stopped }
    }

    /// Begins to look after clients, for as long as the shard runs. To be called before
    /// anything is served.
    pub(crate) async fn look_after_clients(&self) -> Result<(), ShardGone> {
        let (bytes, io_timeout) = (self.connections.client_bytes(), self.io_timeout);
        let begin = move |_| {
            served::begin(Memory::new(bytes), io_timeout);
            look_after_clients()
        };
        self.member.shard.spawn(begin).await
    }

    pub(crate) async fn accept(self, listener: Listener, protocol: Protocol) {
        loop {
            tokio::select! {
                () = until_stopped(self.stopped.clone()) => return,
                accepted = listener.accept() => match accepted {
                    Ok((stream, peer)) => {
                        // Here and not in the task: tasks do not begin in the order of arrival.
                        let place = self.handshakes.enter();
                        match protocol {
                            Protocol::Nbd => {
                                tokio::spawn(self.clone().connection(stream, peer, place));
                            }
                            Protocol::Iscsi => {
                                tokio::spawn(self.clone().initiator(stream, peer, place));
                            }
                        }
                    }
                    Err(error) => {
                        tracing::warn!(%error, ?protocol, "cannot accept a connection");
                        tokio::time::sleep(ACCEPT_RETRY).await;
                    }
                },
            }
        }
    }

    async fn connection(self, mut stream: Stream, peer: Address, mut place: Place) {
        let limits = Limits::default();
        let (member, connections) = (self.member.clone(), self.connections.clone());
        let machine = Machine::of(&stream, &peer);
        let (gate, required) = (&self.member.security.gate, clients::needs_tls(&member, &peer));
        let is_near = peer.is_local();
        let peer = peer.to_string();
        let asks = Peer { address: peer.clone(), machine };
        let admission = Admission::new(member, connections, place.ticket(), asks);
        let upgraded = |stream: &Stream| drop(admission.certificate.set(Certificate::of(stream)));
        let tls = match gate.is_secure().then(|| gate.nbd_config()).transpose() {
            Ok(config) => config.map(|config| StartTls { config, required, upgraded: &upgraded }),
            Err(error) => return tracing::warn!(peer, %error, "cannot serve a connection"),
        };
        let negotiated = tokio::select! {
            () = until_stopped(self.stopped.clone()) => return,
            () = place.lost() => return tracing::debug!(peer, "dropping a slow NBD handshake because other connections are waiting"),
            negotiated = nbd::negotiate_tls(&mut stream, &admission, &limits, tls) => negotiated,
        };
        drop(place);
        let negotiated = match negotiated {
            Ok(negotiated) => negotiated,
            // Nobody told the client.
            Err(HandshakeEnd::UnknownExport(name)) => {
                let reason = admission.absent(&name);
                return tracing::info!(peer, reason, "client refused");
            }
            Err(end @ (HandshakeEnd::Tls(_) | HandshakeEnd::TlsRequired)) => {
                let deed = admission.deed("connect by NBD".to_owned());
                return self.member.security.audit.refused(deed, &end.to_string());
            }
            Err(end) => {
                return tracing::debug!(peer, %end, "NBD handshake ended without opening an export");
            }
        };
        let Some(pass) = admission.into_pass() else { return };
        if !is_near && !stream.is_tls() {
            self.member.security.exposure.let_in(&peer, &stream);
        }
        clients::watch(&self.member, &stream);
        let socket = stream.detach();
        let misfits = self.member.misfits.clone();
        let serving = self.member.shard.spawn(move |shard| async move {
            serve_here(&shard, &pass, socket, negotiated, &peer, &misfits).await;
            drop(pass);
        });
        if serving.await.is_err() {
            tracing::debug!("the shard stopped before a connection reached it");
        }
    }

    /// Makes every connection answer what it has and close. A client that does not
    /// take its replies is waited for no longer than [`CLOSE_MAX`].
    pub(crate) async fn close_connections(&self) {
        let closing = self.member.shard.run(|_| async {
            let all = served::everybody();
            all.iter().for_each(Connections::stop);
            for connections in &all {
                connections.idle().await;
            }
        });
        if tokio::time::timeout(CLOSE_MAX, closing).await.is_err() {
            tracing::warn!("dropping the connections of clients that did not read their replies");
        }
    }
}

/// All requests of the shard's clients share `memory`.
async fn look_after_clients() {
    let mut looks = tokio::time::interval(CLIENTS_LOOK);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        served::look(looks.tick().await.into_std());
    }
}

async fn serve_here(
    shard: &Shard,
    pass: &Pass,
    socket: Detached,
    negotiated: Negotiated,
    peer: &str,
    misfits: &Misfits,
) {
    let volume = pass.volume;
    let seat = served::place(volume).filter(|_| served::is_of(volume, pass.by));
    let Some(Seat { device, connections }) = seat else {
        return tracing::debug!(peer, %volume, "volume was detached during a handshake");
    };
    let (told, now) = (&negotiated.geometry, device.geometry());
    if told.size_bytes > now.size_bytes || now.read_only && !told.read_only {
        // It comes again and is told what is true.
        return tracing::debug!(peer, %volume, "volume changed during a handshake");
    }
    let name = negotiated.export.clone();
    let stream = match socket.attach() {
        Ok(stream) => stream,
        Err(error) => return tracing::warn!(peer, %error, "cannot serve a connection"),
    };
    tracing::debug!(peer, %volume, "client connected");
    let end = nbd::serve(stream, negotiated, device, &connections, shard.pool()).await;
    match end {
        End::Vanished | End::Stalled => {
            tracing::warn!(peer, %volume, reason = %end, "client connection terminated");
        }
        _ => tracing::debug!(peer, %volume, ?end, "client left"),
    }
    if matches!(end, End::Disconnected | End::Closed)
        && connections.is_empty()
        && let Some(engine) = shard.volume(volume)
    {
        let engine: Rc<dyn BlockDevice> = engine;
        misfits.look(volume, &name, &engine).await;
    }
}

/// Resolves when the node stops.
pub(crate) async fn until_stopped(mut stopped: watch::Receiver<bool>) {
    // An error means that the sender is gone, and so is the node.
    let _ = stopped.wait_for(|stopped| *stopped).await;
}
