//! Connects the kernel's NBD client straight to the node (ADR 0061).
//!
//! The helper makes each connection, identifies it, and passes it to the kernel. It never reads from
//! or writes to the connection after that. When the kernel reports the link dead, the helper passes
//! in the next one, whose generation fences the previous one.

use super::{
    super::{
        CONNECT_INTERVAL, FORCED_DETACH_REASON, Helper, HelperSignal,
        handover::HandoverState,
        run_blocking,
        uplink::{STALL_TIMEOUT, geometry_of},
    },
    Exit, REMOVAL_POLL_INTERVAL, SOCKET_BYTES, creator_pid_of, end, grow, offer_socket, pair,
    path_of,
};
use crate::{
    DeviceSpec, LinkState,
    helper::{kinds::kernel_version, uplink::UplinkOwner as _},
    netlink::{DeadLinks, Nbd},
    source::ConnectFailure,
    sysfs,
};
use holdfast_block::ClientIdentity;
use holdfast_frontend::nbd::{
    AgreedExport, Mode,
    proto::{self, Errno, command, transmission_flag},
};
use holdfast_io::net::Stream;
use rustix::net::{Shutdown, shutdown, sockopt::set_socket_send_buffer_size_force};
use std::{
    cell::RefCell,
    io,
    os::fd::{AsFd as _, OwnedFd},
    thread,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{sleep, timeout},
};

/// The kernel resends a request whose connection was replaced only when this timeout expires. It
/// also logs each request that takes longer, so the timeout cannot be much shorter.
const RESEND_AFTER_MS: &str = "2000";
/// The longest wait for the engine to fence the previous connection. It needs a quorum for that.
const IDENTIFY_MAX: Duration = Duration::from_secs(15);
/// The oldest Linux that is tested. Some older ones fail a read whose reply is cut off, or never
/// resend the requests of a lost connection.
const KERNEL_MIN: (u32, u32) = (6, 1);

/// The reason why a helper stops supervising a direct device.
pub(super) enum Outcome {
    Exit(Exit),
    /// The helper has to relay the requests from now on, or to fail them for this reason.
    Relay(Option<String>),
}

/// Returns whether the kernel may get the node's socket. The node can still rule that out.
pub(super) fn is_allowed(order: &DeviceSpec) -> bool {
    let source = &order.source;
    let is_local = source.address.starts_with("unix:") && source.certificates.is_none();
    is_local && order.wait_s.is_none() && order.direct && kernel_version() >= KERNEL_MIN
}

/// Returns an identified connection, or `None` if this export cannot be used directly. The socket is
/// not registered with the runtime, which would wake this process for every reply.
pub(super) async fn connect(
    helper: &Helper,
) -> Result<Option<(OwnedFd, AgreedExport)>, ConnectFailure> {
    let (mut stream, agreed) = helper.source().connect(Mode::Simple).await?;
    // Relay a read-only export. A node does not fence read-only connections, so a later helper
    // could not replace a direct one.
    if agreed.flags & transmission_flag::READ_ONLY != 0 {
        return Ok(None);
    }
    let mut identity = helper.identity.get();
    identity.generation += 1;
    helper.identity.set(identity);
    let identified = async {
        if !timeout(IDENTIFY_MAX, identify(&mut stream, identity)).await?? {
            return Ok(None);
        }
        // If this is not permitted, large requests only need more system calls.
        let _ = set_socket_send_buffer_size_force(&stream, SOCKET_BYTES);
        stream.as_fd().try_clone_to_owned().map(Some)
    };
    let socket = identified.await.map_err(|error: io::Error| {
        ConnectFailure::Unavailable(format!("the engine did not admit the connection: {error}"))
    })?;
    Ok(socket.map(|socket| (socket, agreed)))
}

/// Sends `IDENTIFY_KERNEL`, which fences the previous connection. Returns `false` if the node lacks
/// the command. Such a node fails requests when its engine stops, so the helper must relay them.
async fn identify(stream: &mut Stream, identity: ClientIdentity) -> io::Result<bool> {
    let request = [
        &proto::REQUEST_MAGIC.to_be_bytes()[..],
        &0_u16.to_be_bytes(),
        &command::IDENTIFY_KERNEL.to_be_bytes(),
        &identity.generation.to_be_bytes(),
        &identity.client.to_be_bytes(),
        &0_u32.to_be_bytes(),
    ];
    stream.write_all(&request.concat()).await?;
    let (magic, error) = (stream.read_u32().await?, stream.read_u32().await?);
    if magic != proto::SIMPLE_REPLY_MAGIC || stream.read_u64().await? != identity.generation {
        return Err(io::ErrorKind::InvalidData.into());
    }
    match error {
        0 => Ok(true),
        _ if error == Errno::Inval as u32 => Ok(false),
        _ => Err(io::Error::other(format!("NBD error {error}"))),
    }
}

/// Keeps the device connected. `connection` is the one that the kernel has, if the helper has it too.
pub(super) async fn supervise(
    helper: &Helper,
    links: &DeadLinks,
    index: u32,
    connection: Option<OwnedFd>,
) -> io::Result<Outcome> {
    let connection = RefCell::new(connection);
    let device =
        DirectDevice { helper, links, index, creator_pid: creator_pid_of(index), connection };
    let outcome = tokio::select! {
        biased;
        outcome = device.handle_signals() => outcome,
        outcome = device.stay_connected() => outcome?,
        outcome = device.hand_over() => outcome?,
    };
    if matches!(outcome, Outcome::Relay(_)) {
        device.disconnect();
    }
    Ok(outcome)
}

struct DirectDevice<'a> {
    helper: &'a Helper,
    links: &'a DeadLinks,
    index: u32,
    /// The device's `pid` attribute, which distinguishes it from a later one with the same index.
    creator_pid: Option<String>,
    connection: RefCell<Option<OwnedFd>>,
}

impl DirectDevice<'_> {
    async fn stay_connected(&self) -> io::Result<Outcome> {
        loop {
            if self.connection.borrow().is_none()
                && let Some(outcome) = self.reconnect().await?
            {
                return Ok(outcome);
            }
            self.helper.report_link(LinkState::Connected);
            // Set the timeout only while connected, because the kernel first waits for the requests
            // in flight.
            let path = path_of(self.index);
            if sysfs::read(&path, "queue/io_timeout").is_ok_and(|it| it != RESEND_AFTER_MS) {
                thread::spawn(move || sysfs::tune(&path, "io_timeout", RESEND_AFTER_MS));
            }
            tokio::select! {
                dead = self.links.next(self.index) => dead?,
                outcome = self.watch() => return Ok(outcome),
            }
            self.disconnect();
            self.helper.report_waiting("the connection ended".to_owned());
        }
    }

    /// Passes the kernel a new connection, or returns why there will be none.
    async fn reconnect(&self) -> io::Result<Option<Outcome>> {
        let (socket, agreed) = loop {
            let connected = connect(self.helper).await;
            if self.is_gone() {
                return Ok(Some(Outcome::Exit(Exit::DeviceRemoved)));
            }
            match connected {
                Ok(Some(connected)) => break connected,
                Ok(None) => return Ok(Some(Outcome::Relay(None))),
                Err(ConnectFailure::AttachmentEnded(why)) => {
                    return Ok(Some(Outcome::Relay(Some(why))));
                }
                Err(ConnectFailure::Unavailable(why)) => self.helper.report_waiting(why),
            }
            sleep(CONNECT_INTERVAL).await;
        };
        // The kernel ignores the socket if it has not noticed the end of the fenced connection yet.
        // It then reports a dead link after this point, and the helper connects once more.
        self.links.clear();
        let (index, kernels) = (self.index, socket.try_clone()?);
        self.connection.replace(Some(socket));
        run_blocking(move || Nbd::open()?.reconnect(index, kernels.as_fd())).await?;
        if agreed.size_bytes > geometry_of(&path_of(index))?.size_bytes {
            grow(index, agreed.size_bytes);
        }
        Ok(None)
    }

    /// Reports why requests make no progress. A node without a quorum keeps its connections open
    /// and gives the reason only in a handshake, so this probes it with a new connection.
    async fn watch(&self) -> Outcome {
        loop {
            let before = self.completed_if_busy();
            sleep(STALL_TIMEOUT).await;
            if self.is_gone() {
                return Outcome::Exit(Exit::DeviceRemoved);
            }
            let is_stalled = || before.is_some() && self.completed_if_busy() == before;
            if !is_stalled() {
                self.helper.report_link(LinkState::Connected);
                continue;
            }
            self.repeat_dead_link().await;
            match self.helper.source().connect(Mode::Simple).await {
                Err(ConnectFailure::AttachmentEnded(why)) => return Outcome::Relay(Some(why)),
                Err(ConnectFailure::Unavailable(why)) if is_stalled() => {
                    self.helper.report_waiting(why)
                }
                _ => self.helper.report_link(LinkState::Connected),
            }
        }
    }

    /// Returns the number of completed requests, if any is in flight.
    fn completed_if_busy(&self) -> Option<u64> {
        // Reads, writes, requests in flight and discards: see Documentation/block/stat.rst.
        let stat = sysfs::read(&path_of(self.index), "stat").ok()?;
        let field = |at| stat.split_whitespace().nth(at)?.parse::<u64>().ok();
        (field(8)? > 0).then_some(field(0)? + field(4)? + field(11)?)
    }

    /// Makes the kernel report the link dead again if it is, by offering a closed connection.
    async fn repeat_dead_link(&self) {
        if !self.is_gone()
            && let Err(error) = offer_socket(self.index).await
        {
            tracing::warn!(%error, "cannot check the connection of /dev/nbd{}", self.index);
        }
    }

    /// Resolves when a successor has taken the device. The kernel's connection is not disturbed.
    async fn hand_over(&self) -> io::Result<Outcome> {
        // A successor of an older release treats the first descriptor as its connection to the
        // kernel. It finds that socket closed, fences the direct connection, and relays from then
        // on.
        let closed = pair()?.0.socket;
        let state = HandoverState { is_direct: true, ..HandoverState::default() };
        loop {
            let successor = self.helper.ownership.successor().await;
            let connection = self.connection.borrow();
            let mut descriptors = vec![closed.as_fd()];
            descriptors.extend(connection.as_ref().map(OwnedFd::as_fd));
            if self.helper.hand_over(successor, &state, &descriptors) {
                // Make the kernel repeat any dead link report, which the successor has missed. This
                // helper must not run its other tasks any more, so the call blocks.
                Nbd::open()?.reconnect(self.index, closed.as_fd())?;
                return Ok(Outcome::Exit(Exit::HandedOver));
            }
        }
    }

    async fn handle_signals(&self) -> Outcome {
        let mut is_ending = false;
        loop {
            tokio::select! {
                signal = self.helper.next_signal() => match signal {
                    HelperSignal::FailIo => return Outcome::Relay(Some(FORCED_DETACH_REASON.to_owned())),
                    // Force a reconnect, because the node checks requests against the size that the
                    // volume had during the handshake.
                    HelperSignal::RefreshSize => self.disconnect(),
                    HelperSignal::Detach => {
                        end(self.index, false);
                        is_ending = true;
                    }
                },
                () = sleep(REMOVAL_POLL_INTERVAL), if is_ending => if self.is_gone() {
                    return Outcome::Exit(Exit::DeviceRemoved);
                },
            }
        }
    }

    /// Ends the kernel's connection, which closing this process's descriptor would not do.
    fn disconnect(&self) {
        if let Some(connection) = self.connection.take() {
            // This fails only if the connection has ended already.
            let _ = shutdown(connection, Shutdown::Both);
        }
    }

    fn is_gone(&self) -> bool {
        self.creator_pid.is_none() || creator_pid_of(self.index) != self.creator_pid
    }
}
