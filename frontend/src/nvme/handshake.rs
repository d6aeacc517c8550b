//! The start of every connection, without I/O: initialization, Connect and authentication.
//!
//! The response to the last command is withheld, so that the node's admission control and the
//! controller can still refuse the queue.

use super::{
    ControllerHandle, ControllerSlot, Controllers, DISCOVERY_NQN, HostAccess, IO_QUEUES, Nonce,
    QUEUE_ENTRIES_MAX,
    auth::Authentication,
    command::{Fields as _, Response, Status},
    hosts::is_nqn,
    pdu::{self, Capsule, Codec, IC_BYTES, Pdu, TransportError, require},
    shared::SharedController,
};
use holdfast_io::net::Outbox;
use holdfast_types::VolumeId;
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

const CONNECT: u8 = 1;
const AUTHENTICATION_SEND: u8 = 5;
const AUTHENTICATION_RECEIVE: u8 = 6;
/// The fields `SPSP0`, `SPSP1` and `SECP` of both authentication commands.
const SECURITY_PROTOCOL: [u8; 3] = [1, 1, 0xe9];
/// The largest buffer for an authentication message. Linux passes half as much.
const AUTHENTICATION_BYTES_MAX: usize = 8192;
/// The bit of a Connect response that demands authentication (`ATR`).
const MUST_AUTHENTICATE: u32 = 1 << 17;
const CONNECT_DATA_BYTES: usize = 1024;
/// Marks the offset of an invalid Connect parameter as one within the data (`IATTR`).
const IN_DATA: u32 = 1 << 16;
/// The controller id with which a host asks for a new controller.
pub(super) const ANY_CONTROLLER: u16 = 0xffff;

/// A volume as an NVM subsystem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subsystem {
    /// The subsystem's name, which is the same on all nodes and has at most 223 bytes.
    pub nqn: String,
    /// The name of the export, as the hosts file lists it.
    pub export: String,
    /// The source of the serial number.
    pub volume: VolumeId,
    /// Whether the namespace's identifiers derive from the NQN, and are not the volume's id. Linux
    /// ignores a namespace whose identifiers another subsystem on that host still has.
    pub has_own_ids: bool,
}

impl Subsystem {
    pub(super) fn io_queues(&self) -> u16 {
        IO_QUEUES.max(self.volume.stripe_count().into())
    }

    /// Returns the NQN of one attachment of a volume, or of that attachment's readers (ADR 0079).
    #[must_use]
    pub fn name(export: &str, volume_id: &str, attachment: u64, for_readers: bool) -> String {
        let suffix = if for_readers { ":ro" } else { "" };
        format!("nqn.2025-12.internal.holdfast:{export}:{volume_id}:{attachment}{suffix}")
    }

    /// Returns the namespace's UUID, which is also its NGUID. The derivation must never change,
    /// because a host drops a disk whose identifiers do.
    pub(super) fn namespace_id(&self) -> [u8; 16] {
        if !self.has_own_ids {
            return self.volume.to_bytes();
        }
        let mut id: [u8; 16] = Sha256::digest(&self.nqn)[..].array_at(0);
        // The version 8 and the variant of RFC 9562.
        (id[6], id[8]) = (id[6] & 0x0f | 0x80, id[8] & 0x3f | 0x80);
        id
    }
}

/// The reason why a host may not connect.
#[derive(Clone, Debug)]
pub enum ConnectRefusal {
    /// The host is not admitted, and should not retry.
    Forbidden(String),
    /// The node cannot decide now, and the host should retry.
    Unavailable(String),
}

/// The directory that handshakes query.
pub trait Subsystems: Sync {
    /// Returns what the host with this NQN may use.
    ///
    /// # Errors
    /// The host may use nothing, not even discovery.
    fn access(&self, host_nqn: &str) -> Result<HostAccess, ConnectRefusal>;

    /// Returns the subsystem with this NQN, whichever node serves it.
    fn find(&self, nqn: &str) -> Option<Subsystem>;

    /// Returns this node's range of controller ids, from 1 to [`ID_RANGES`](super::ID_RANGES).
    fn id_range(&self) -> u16;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Host {
    pub(super) nqn: String,
    pub(super) id: [u8; 16],
}

/// What a connection is for.
pub enum Role {
    /// The admin queue of a discovery controller.
    Discovery,
    /// The admin queue of a new I/O controller.
    Admin(Subsystem, ControllerSlot),
    /// An I/O queue of an existing controller.
    Io(Subsystem, ControllerHandle),
}

/// A queue whose host has been authorized, and awaits the handshake's last response.
pub struct ConnectedQueue {
    pub(super) id: u16,
    pub(super) controller_id: u16,
    pub(super) host: Host,
    pub(super) access: HostAccess,
    pub(super) keep_alive_ms: u32,
    pub(super) shared: Arc<SharedController>,
    pub(super) codec: Codec,
    last_command: u16,
    last_response: Response,
}

impl ConnectedQueue {
    /// Returns the NQN that the host has presented.
    #[must_use]
    pub fn host_nqn(&self) -> &str {
        &self.host.nqn
    }

    /// Returns whether the host of an I/O controller has proven that it knows its secret.
    #[must_use]
    pub fn is_authenticated(&self) -> bool {
        self.access.has_secret()
    }

    /// Queues the withheld response.
    pub(super) fn accept<M>(&self, out: &mut Outbox<M>) {
        self.codec.respond(self.id, self.last_command, &self.last_response, out);
    }

    /// Encodes a failure in place of the withheld response.
    pub(super) fn refusal(&self, status: Status) -> Vec<u8> {
        let mut out = Outbox::default();
        self.codec.respond(self.id, self.last_command, &status.into(), &mut out);
        pdu::drain(&mut out)
    }
}

/// The reason why a connection ended on the control plane.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeEnd {
    /// The host is not allowed, or failed to authenticate.
    #[error("{0}")]
    Denied(String),
    /// The request is invalid, or cannot be served now.
    #[error("{0}")]
    Refused(String),
    /// The host violated the transport protocol.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The connection failed, timed out or was closed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// The response to a failed command, which ends the handshake.
struct Rejection(Response, HandshakeEnd);

impl Rejection {
    fn parameter(offset: u32, reason: impl Into<String>) -> Self {
        let response = Response { status: Status::CONNECT_PARAMETER, ..Response::value(offset) };
        Self(response, HandshakeEnd::Refused(reason.into()))
    }
}

impl From<Status> for Rejection {
    fn from(status: Status) -> Self {
        let reason = format!("a command failed with NVMe status {:#x}", status.0);
        Self(status.into(), HandshakeEnd::Refused(reason))
    }
}

impl From<ConnectRefusal> for Rejection {
    fn from(refusal: ConnectRefusal) -> Self {
        match refusal {
            ConnectRefusal::Forbidden(reason) => {
                Self(Status::CONNECT_HOST.into(), HandshakeEnd::Denied(reason))
            }
            ConnectRefusal::Unavailable(reason) => {
                Self(Status::CONNECT_BUSY.into(), HandshakeEnd::Refused(reason))
            }
        }
    }
}

/// The state after a successful Connect command.
struct Candidate {
    role: Role,
    queue: ConnectedQueue,
    authentication: Option<Authentication>,
}

/// The handshake of one connection.
pub struct Handshake<'a> {
    subsystems: &'a dyn Subsystems,
    controllers: &'a Controllers,
    nonce: Nonce,
    /// At most one incomplete PDU between calls.
    input: Vec<u8>,
    codec: Option<Codec>,
    candidate: Option<Candidate>,
}

impl<'a> Handshake<'a> {
    /// Starts a handshake. `nonce` must be unpredictable.
    #[must_use]
    pub fn new(subsystems: &'a dyn Subsystems, controllers: &'a Controllers, nonce: Nonce) -> Self {
        Self { subsystems, controllers, nonce, input: Vec::new(), codec: None, candidate: None }
    }

    /// Handles received bytes, and returns the queue once the handshake is complete. The caller
    /// must send what this appends to `output`, also after an error.
    ///
    /// # Errors
    /// The connection must be closed.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        output: &mut Vec<u8>,
    ) -> Result<Option<(Role, ConnectedQueue)>, HandshakeEnd> {
        let (mut input, mut out) = (std::mem::take(&mut self.input), Outbox::default());
        input.extend(bytes);
        let outcome = self.advance(&mut input, &mut out);
        if let Err(HandshakeEnd::Transport(error)) = &outcome {
            error.report(&input, &mut out);
        }
        self.input = input;
        output.extend(pdu::drain(&mut out));
        outcome
    }

    fn advance(
        &mut self,
        input: &mut Vec<u8>,
        out: &mut Outbox,
    ) -> Result<Option<(Role, ConnectedQueue)>, HandshakeEnd> {
        if self.codec.is_none() {
            self.codec = Codec::initialize(input, out)?;
            input.drain(..self.codec.map_or(0, |_| IC_BYTES));
        }
        while let Some(mut codec) = self.codec
            && let Some((pdu, bytes)) = codec.parse(input)?
        {
            let Pdu::Capsule(capsule) = pdu else { return Err(TransportError::Sequence.into()) };
            let command_id = capsule.command.id();
            let queue_id = self.candidate.as_ref().map_or(0, |it| it.queue.id);
            let executed = match self.candidate.take() {
                None => self.connect(&capsule, &mut codec),
                Some(candidate) => authenticate(candidate, &capsule),
            };
            let mut candidate = executed.map_err(|Rejection(response, end)| {
                codec.respond(queue_id, command_id, &response, out);
                end
            })?;
            input.drain(..bytes);
            (candidate.queue.codec, candidate.queue.last_command) = (codec, command_id);
            if candidate.authentication.is_none() {
                // The host must await the response before it uses the queue.
                require(input.is_empty(), TransportError::Sequence)?;
                return Ok(Some((candidate.role, candidate.queue)));
            }
            candidate.queue.accept(out);
            (self.codec, self.candidate) = (Some(codec), Some(candidate));
        }
        Ok(None)
    }

    fn connect(&self, capsule: &Capsule<'_>, codec: &mut Codec) -> Result<Candidate, Rejection> {
        let command = &capsule.command;
        require(command.fabrics_type() == Some(CONNECT), Status::SEQUENCE)?;
        let data = command.capsule_data(capsule.data?, CONNECT_DATA_BYTES)?;
        let [format, id, last_entry] = [40, 42, 44].map(|at| command.0.u16_at(at));
        require(format == 0, Status::CONNECT_FORMAT)?;
        if !(1..QUEUE_ENTRIES_MAX).contains(&last_entry.into()) {
            return Err(Rejection::parameter(44, "the queue size is out of range"));
        }
        codec.queue_entries = last_entry + 1;
        let nqn = nqn_at(data, 256)?;
        let host = Host { nqn: nqn_at(data, 512)?, id: data.array_at(0) };
        let access = self.subsystems.access(&host.nqn)?;
        let (role, controller_id) = self.role(&nqn, &host, &access, id, data.u16_at(16))?;
        // Discovery skips authentication, because `nvme discover` never passes a secret for the
        // well-known discovery NQN.
        let secret = access.secret.clone().filter(|_| nqn != DISCOVERY_NQN);
        let authentication = secret.map(|secret| {
            let controller = (nqn, access.controller_secret.clone());
            Authentication::new((host.nqn.clone(), secret), controller, self.nonce)
        });
        let demand = if authentication.is_some() { MUST_AUTHENTICATE } else { 0 };
        let shared = match &role {
            Role::Admin(_, slot) => slot.shared.clone(),
            Role::Io(_, handle) => handle.shared.clone(),
            Role::Discovery => Arc::default(),
        };
        let queue = ConnectedQueue {
            shared,
            id,
            controller_id,
            host,
            access,
            keep_alive_ms: command.dword(12),
            codec: *codec,
            last_command: command.id(),
            last_response: Response::value(u32::from(controller_id) | demand),
        };
        Ok(Candidate { role, queue, authentication })
    }

    /// Finds or creates the queue's controller, and also returns its id.
    fn role(
        &self,
        nqn: &str,
        host: &Host,
        access: &HostAccess,
        queue_id: u16,
        controller_id: u16,
    ) -> Result<(Role, u16), Rejection> {
        let no_controller = || Rejection::parameter(IN_DATA | 16, "the controller does not exist");
        let subsystem = self.subsystems.find(nqn);
        if queue_id > subsystem.as_ref().map_or(IO_QUEUES, Subsystem::io_queues)
            || (queue_id > 0 && nqn == DISCOVERY_NQN)
        {
            return Err(Rejection::parameter(42, "the queue id is out of range"));
        }
        if queue_id == 0 && controller_id != ANY_CONTROLLER {
            return Err(no_controller());
        }
        if nqn == DISCOVERY_NQN {
            return Ok((Role::Discovery, self.subsystems.id_range()));
        }
        let Some(subsystem) = subsystem else {
            let reason = format!("there is no subsystem {nqn}; `nvme discover` lists all");
            return Err(Rejection::parameter(IN_DATA | 256, reason));
        };
        if !access.allows(&subsystem.export) {
            let reason = format!("host {} is not listed for volume {}", host.nqn, subsystem.export);
            return Err(ConnectRefusal::Forbidden(reason).into());
        }
        if queue_id > 0 {
            let handle = self.controllers.find(subsystem.volume, host, controller_id);
            return Ok((Role::Io(subsystem, handle.ok_or_else(no_controller)?), controller_id));
        }
        let slot = self.controllers.create(subsystem.volume, host, self.subsystems.id_range());
        let Some(slot) = slot else {
            let reason = format!("volume {} has too many controllers here", subsystem.export);
            return Err(ConnectRefusal::Unavailable(reason).into());
        };
        let id = slot.id;
        Ok((Role::Admin(subsystem, slot), id))
    }
}

/// Executes an authentication command, and removes the transaction once it has succeeded.
fn authenticate(mut candidate: Candidate, capsule: &Capsule<'_>) -> Result<Candidate, Rejection> {
    let Some(authentication) = &mut candidate.authentication else {
        unreachable!("the handshake ends when no authentication is outstanding")
    };
    let (command, len) = (&capsule.command, capsule.command.dword(11) as usize);
    let is_valid = command.0[41..44] == SECURITY_PROTOCOL && len <= AUTHENTICATION_BYTES_MAX;
    let response = match command.fabrics_type() {
        Some(AUTHENTICATION_SEND) if is_valid => {
            authentication.accept(command.capsule_data(capsule.data?, len)?);
            Response::default()
        }
        Some(AUTHENTICATION_RECEIVE) if is_valid => {
            Response::data(command, &authentication.fetch().ok_or(Status::SEQUENCE)?, len)?
        }
        Some(AUTHENTICATION_SEND | AUTHENTICATION_RECEIVE) => {
            return Err(Status::INVALID_FIELD.into());
        }
        _ => return Err(Status::AUTHENTICATION_REQUIRED.into()),
    };
    match authentication.outcome() {
        None => {}
        Some(Ok(())) => candidate.authentication = None,
        Some(Err(reason)) => {
            let reason = format!("cannot authenticate {}: {reason}", candidate.queue.host.nqn);
            return Err(Rejection(response, HandshakeEnd::Denied(reason)));
        }
    }
    candidate.queue.last_response = response;
    Ok(candidate)
}

fn nqn_at(data: &[u8], at: usize) -> Result<String, Rejection> {
    let text = std::ffi::CStr::from_bytes_until_nul(&data[at..at + 256]).ok();
    let nqn = text.and_then(|text| text.to_str().ok()).filter(|text| is_nqn(text));
    nqn.map(str::to_owned)
        .ok_or_else(|| Rejection::parameter(IN_DATA | at as u32, "an NQN is malformed"))
}
