//! The commands of an admin queue: properties, Identify, logs, features and event notices.

use super::{
    ConnectedQueue, IO_QUEUES, NAMESPACE_ID, QUEUE_ENTRIES_MAX, Subsystem, TRANSFER_BYTES_MAX,
    command::{Command, Fuse, Response, Status},
    identify::{self, IDENTIFY_BYTES, Namespace, VERSION},
    pdu::{Capsule, require},
    shared::HostSettings,
};

const GET_LOG_PAGE: u8 = 0x02;
const IDENTIFY: u8 = 0x06;
const ABORT: u8 = 0x08;
const SET_FEATURES: u8 = 0x09;
const GET_FEATURES: u8 = 0x0a;
const EVENT_REQUEST: u8 = 0x0c;
pub(super) const KEEP_ALIVE: u8 = 0x18;
const PROPERTY_SET: u8 = 0;
const CONNECT: u8 = 1;
const PROPERTY_GET: u8 = 4;

mod property {
    pub(super) const CAPABILITIES: u32 = 0x00;
    pub(super) const VERSION: u32 = 0x08;
    pub(super) const CONFIGURATION: u32 = 0x14;
    pub(super) const STATUS: u32 = 0x1c;
}

mod structure {
    pub(super) const NAMESPACE: u8 = 0;
    pub(super) const CONTROLLER: u8 = 1;
    pub(super) const ACTIVE_NAMESPACES: u8 = 2;
    pub(super) const DESCRIPTORS: u8 = 3;
    pub(super) const COMMAND_SET_CONTROLLER: u8 = 6;
}

mod log {
    pub(super) const ERRORS: u8 = 0x01;
    pub(super) const HEALTH: u8 = 0x02;
    pub(super) const FIRMWARE: u8 = 0x03;
    pub(super) const CHANGED_NAMESPACES: u8 = 0x04;
    pub(super) const ANA: u8 = 0x0c;
    pub(super) const DISCOVERY: u8 = 0x70;
    pub(super) const RESERVATION_NOTICES: u8 = 0x80;
}

mod feature {
    pub(super) const QUEUES: u8 = 0x07;
    pub(super) const EVENTS: u8 = 0x0b;
    pub(super) const KEEP_ALIVE: u8 = 0x0f;
    pub(super) const HOST_ID: u8 = 0x81;
    pub(super) const RESERVATION_NOTICE_MASK: u8 = 0x82;
    pub(super) const RESERVATION_PERSISTENCE: u8 = 0x83;
    /// Arbitration, power state, temperature threshold, error recovery and write atomicity, which
    /// are mandatory but have no meaning for a volume.
    pub(super) const ALWAYS_ZERO: [u8; 5] = [0x01, 0x02, 0x04, 0x05, 0x0a];
}

pub(super) const NAMESPACE_NOTICES: u32 = 1 << 8;
pub(super) const ANA_NOTICES: u32 = 1 << 11;
/// The `CAP` property: the queue size, contiguous queues, a ready timeout of 7.5 s, and the NVM
/// command set.
const CAPABILITIES: u64 = (QUEUE_ENTRIES_MAX as u64 - 1) | 1 << 16 | 15 << 24 | 1 << 37;
/// The longest read of an I/O controller's log. It is twice the largest log, and bounds the
/// responses that a host can leave unread.
const LOG_BYTES_MAX: usize = 8192;

/// The content that a controller presents to its host.
pub(super) enum Subject {
    /// The encoded discovery log.
    Discovery(Vec<u8>),
    Volume(Namespace),
    /// A subsystem whose attachment has ended, and which therefore has no namespace.
    Ended(Subsystem),
}

/// The state that admin commands read and change.
pub(super) struct Admin {
    controller_id: u16,
    host_id: [u8; 16],
    subject: Subject,
    /// The property `CC`.
    configuration: u32,
    /// The keep-alive timeout, or zero for none.
    pub(super) keep_alive_ms: u32,
    enabled_notices: u32,
    pending_notices: u32,
    has_read_ana_log: bool,
    /// The command id of the outstanding Asynchronous Event Request.
    event_request: Option<u16>,
}

impl Admin {
    pub(super) fn new(queue: &ConnectedQueue, subject: Subject) -> Self {
        Self {
            controller_id: queue.controller_id,
            host_id: queue.host.id,
            subject,
            configuration: 0,
            keep_alive_ms: queue.keep_alive_ms,
            enabled_notices: 0,
            pending_notices: 0,
            has_read_ana_log: false,
            event_request: None,
        }
    }

    /// Returns whether the host has enabled the controller and has not shut it down.
    pub(super) fn is_ready(&self) -> bool {
        self.configuration & 1 != 0 && !self.is_shut_down()
    }

    pub(super) fn settings(&self) -> HostSettings {
        HostSettings {
            is_ready: self.is_ready(),
            is_kernel_multipath: self.is_kernel_multipath(),
            keep_alive_ms: self.keep_alive_ms,
        }
    }

    fn is_shut_down(&self) -> bool {
        self.configuration >> 14 & 3 != 0
    }

    pub(super) fn sends_ana_notices(&self) -> bool {
        self.enabled_notices & ANA_NOTICES != 0
    }

    /// Returns whether a host that connects an I/O queue now behaves like Linux's native multipath,
    /// which reads the ANA log before that and enables notices afterwards.
    fn is_kernel_multipath(&self) -> bool {
        self.has_read_ana_log && !self.sends_ana_notices()
    }

    /// Records the volume's size and the path's state, and raises a notice for each change.
    pub(super) fn observe(&mut self, size_bytes: u64, is_optimized: bool) {
        let Subject::Volume(namespace) = &mut self.subject else { return };
        if namespace.geometry.size_bytes != size_bytes {
            (namespace.geometry.size_bytes, namespace.has_changed) = (size_bytes, true);
            self.pending_notices |= NAMESPACE_NOTICES;
        }
        if namespace.is_optimized != is_optimized {
            namespace.is_optimized = is_optimized;
            namespace.ana_changes += 1;
            self.raise_ana_notice();
        }
    }

    pub(super) fn raise_ana_notice(&mut self) {
        self.pending_notices |= ANA_NOTICES;
    }

    /// Completes the event request if a notice is due, and returns its command id and response.
    pub(super) fn take_notice(&mut self) -> Option<(u16, Response)> {
        const NOTICE: u8 = 2;
        let due = self.pending_notices & self.enabled_notices;
        let kinds = [(ANA_NOTICES, 3, log::ANA), (NAMESPACE_NOTICES, 0, log::CHANGED_NAMESPACES)];
        let (bit, information, log) = kinds.into_iter().find(|(bit, ..)| due & bit != 0)?;
        let command_id = self.event_request.take()?;
        self.pending_notices &= !bit;
        Some((command_id, Response::value(u32::from_le_bytes([NOTICE, information, log, 0]))))
    }

    /// Executes a command. Returns `None` for an event request, which stays outstanding.
    pub(super) fn execute(&mut self, capsule: &Capsule<'_>) -> Option<Response> {
        let command = &capsule.command;
        if let Err(status) = capsule.data {
            return Some(status.into());
        }
        let outcome = match (command.fabrics_type(), command.opcode()) {
            _ if command.fuse() != Fuse::No => Err(Status::INVALID_FIELD),
            (Some(PROPERTY_GET), _) => self.property(command),
            (Some(PROPERTY_SET), _) => self.set_property(command),
            (Some(CONNECT), _) => Err(Status::SEQUENCE),
            (None, _) if !self.is_ready() => Err(Status::SEQUENCE),
            (_, IDENTIFY) => self.identify(command),
            (_, GET_LOG_PAGE) => self.log_page(command),
            (_, GET_FEATURES) => self.feature(command),
            (_, SET_FEATURES) => self.set_feature(command),
            (_, KEEP_ALIVE) => Ok(Response::default()),
            // Aborting is best effort, and this result says that the command continues.
            (_, ABORT) => Ok(Response::value(1u32)),
            (_, EVENT_REQUEST) if self.event_request.is_some() => Err(Status::EVENT_LIMIT),
            (_, EVENT_REQUEST) => {
                self.event_request = Some(command.id());
                return None;
            }
            _ => Err(Status::INVALID_OPCODE),
        };
        Some(outcome.unwrap_or_else(Response::from))
    }

    fn property(&self, command: &Command) -> Result<Response, Status> {
        const SHUTDOWN_COMPLETE: u32 = 2 << 2;
        // The second value is 1 for a property of eight bytes, and 0 for one of four.
        match (command.dword(11), command.dword(10) & 7) {
            (property::CAPABILITIES, 1) => Ok(Response::value(CAPABILITIES)),
            (property::VERSION, 0) => Ok(Response::value(VERSION)),
            (property::CONFIGURATION, 0) => Ok(Response::value(self.configuration)),
            (property::STATUS, 0) => {
                let shutdown = if self.is_shut_down() { SHUTDOWN_COMPLETE } else { 0 };
                Ok(Response::value(self.configuration & 1 | shutdown))
            }
            _ => Err(Status::INVALID_FIELD),
        }
    }

    fn set_property(&mut self, command: &Command) -> Result<Response, Status> {
        let target = (command.dword(11), command.dword(10) & 7);
        require(target == (property::CONFIGURATION, 0), Status::INVALID_FIELD)?;
        self.configuration = command.dword(12);
        if !self.is_ready() {
            (self.event_request, self.enabled_notices) = (None, 0);
        }
        Ok(Response::default())
    }

    fn identify(&self, command: &Command) -> Result<Response, Status> {
        use Subject::{Discovery, Ended, Volume};
        let id = self.controller_id;
        let data = match (command.dword(10) as u8, &self.subject, command.namespace()) {
            (structure::CONTROLLER, Discovery(_), _) => identify::controller(id, None),
            (structure::CONTROLLER, Ended(subsystem), _) => {
                identify::controller(id, Some(subsystem))
            }
            (structure::CONTROLLER, Volume(namespace), _) => namespace.controller(id),
            (_, Discovery(_), _) => return Err(Status::INVALID_FIELD),
            (structure::NAMESPACE, Volume(namespace), NAMESPACE_ID) => namespace.identify(),
            (structure::DESCRIPTORS, Volume(namespace), NAMESPACE_ID) => namespace.descriptors(),
            (structure::ACTIVE_NAMESPACES, Volume(_), 0) => NAMESPACE_ID.to_le_bytes().to_vec(),
            (structure::ACTIVE_NAMESPACES, _, ..0xffff_fffe) => Vec::new(),
            (structure::NAMESPACE | structure::DESCRIPTORS | structure::ACTIVE_NAMESPACES, ..) => {
                return Err(Status::INVALID_NAMESPACE);
            }
            // Linux asks every controller for these limits of revision 2.0. Zero means none.
            (structure::COMMAND_SET_CONTROLLER, ..) if command.dword(11) == 0 => Vec::new(),
            _ => return Err(Status::INVALID_FIELD),
        };
        Response::data(command, &data, IDENTIFY_BYTES)
    }

    fn log_page(&mut self, command: &Command) -> Result<Response, Status> {
        let [id, flags, ..] = command.dword(10).to_le_bytes();
        let len = 4 * (((command.qword(10) >> 16) as u32) as usize + 1);
        let offset = command.qword(12) as usize;
        let read = |log: &[u8], len_max| {
            require(len <= len_max && offset.is_multiple_of(4), Status::INVALID_FIELD)?;
            Response::data(command, log.get(offset..).ok_or(Status::INVALID_FIELD)?, len)
        };
        self.has_read_ana_log |= id == log::ANA;
        let log = match (id, &mut self.subject) {
            (log::DISCOVERY, Subject::Discovery(log)) => return read(log, TRANSFER_BYTES_MAX),
            (log::ERRORS | log::RESERVATION_NOTICES, Subject::Volume(_)) => vec![0; 64],
            (log::HEALTH, Subject::Volume(_)) => identify::health_log(),
            (log::FIRMWARE, Subject::Volume(_)) => identify::firmware_log(),
            (log::ANA, Subject::Volume(namespace)) => namespace.ana_log(flags & 1 != 0),
            // This log has no groups.
            (log::ANA, Subject::Ended(_)) => Vec::new(),
            (log::CHANGED_NAMESPACES, Subject::Volume(namespace)) => {
                let changed = std::mem::take(&mut namespace.has_changed).then_some(NAMESPACE_ID);
                changed.unwrap_or(0).to_le_bytes().to_vec()
            }
            _ => return Err(Status::INVALID_LOG_PAGE),
        };
        read(&log, LOG_BYTES_MAX)
    }

    fn feature(&self, command: &Command) -> Result<Response, Status> {
        let queues = match &self.subject {
            Subject::Volume(it) => it.subsystem.io_queues(),
            _ => IO_QUEUES,
        };
        let last_queue = u32::from(queues - 1);
        match command.dword(10) as u8 {
            feature::QUEUES => Ok(Response::value(last_queue << 16 | last_queue)),
            feature::EVENTS => Ok(Response::value(self.enabled_notices)),
            feature::KEEP_ALIVE => Ok(Response::value(self.keep_alive_ms)),
            feature::HOST_ID => Response::data(command, &self.host_id, self.host_id.len()),
            feature::RESERVATION_NOTICE_MASK => Ok(Response::value(0b1110u32)),
            feature::RESERVATION_PERSISTENCE => Ok(Response::value(1u32)),
            id if feature::ALWAYS_ZERO.contains(&id) => Ok(Response::default()),
            _ => Err(Status::INVALID_FIELD),
        }
    }

    fn set_feature(&mut self, command: &Command) -> Result<Response, Status> {
        require(command.dword(10) >> 31 == 0, Status::NOT_SAVEABLE)?;
        let value = command.dword(11);
        match command.dword(10) as u8 {
            feature::EVENTS => self.enabled_notices = value,
            feature::KEEP_ALIVE => self.keep_alive_ms = value,
            feature::QUEUES => {}
            feature::HOST_ID => return Err(Status::SEQUENCE),
            _ => {
                require(self.feature(command)?.result == u64::from(value), Status::NOT_CHANGEABLE)?
            }
        }
        self.feature(command)
    }
}
