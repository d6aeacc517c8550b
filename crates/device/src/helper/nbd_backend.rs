//! The kernel's own NBD client.
//!
//! Where that is safe, it is connected to the node ([`direct`]). Otherwise it is connected to this
//! process, which relays its requests. That connection outlasts those to the node, so the kernel
//! has nothing to report or to resend when a node fails or restarts.

mod direct;

use super::{
    FORCED_DETACH_REASON, Helper, HelperSignal,
    error::{HelperError, cannot},
    handover::{HandoverState, Offer, next},
    run_blocking,
    uplink::{Uplink, geometry},
};
use crate::{
    netlink::{DeadLinks, Nbd, NbdDeviceConfig, index_of},
    registry, sysfs, udev,
};
use direct::Outcome;
use holdfast_block::{ArrivalOrder, BlockDevice as _, Geometry};
use holdfast_frontend::nbd::{
    AgreedExport, ConnectionEnd, Contexts, Mode, Negotiated, proto::transmission_flag, serve_until,
};
use holdfast_io::net::Stream;
use rustix::net::sockopt::set_socket_send_buffer_size_force;
use std::{
    fs::File,
    io,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::PathBuf,
    rc::Rc,
    thread,
    time::Duration,
};
use tokio::time::sleep;

/// Ten years, which stands for an unlimited timeout in the kernel's interface.
const FOR_EVER_S: u64 = 10 * 365 * 24 * 3600;
/// An export size that exceeds any volume. The kernel enforces the size of the device, and the node
/// enforces that of the volume.
const ANY_SIZE_BYTES: u64 = 1 << 62;
/// The size of the socket's send buffer, which holds a large request in full.
const SOCKET_BYTES: usize = 2 << 20;
/// The interval at which the helper checks that a disconnected device still exists. The kernel does
/// not report its removal.
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The path of a device's requests.
enum Route {
    /// The kernel talks to the node. The value is that connection, if the helper also holds it.
    Direct(Option<OwnedFd>),
    Relayed(Rc<Uplink>, KernelSocket),
}

pub(super) async fn serve_device(helper: &Helper, offer: Option<Offer>) -> Result<(), HelperError> {
    let nbd = Nbd::open().map_err(cannot_create)?;
    let links = nbd.dead_links().map_err(cannot_create)?;
    let is_inherited = offer.is_some();
    let (index, route) = match (offer, orphaned_device(helper)) {
        (Some(offer), _) => take_over(helper, offer).map_err(cannot("take over the NBD device"))?,
        // A device is recovered even if no node answers or its attachment has ended, because only a
        // helper can fail its requests.
        (None, Some(index)) if direct::is_allowed(&helper.order) => (index, Route::Direct(None)),
        (None, Some(index)) => (index, relayed(helper, index, None).await.map_err(cannot_create)?),
        (None, None) => create(helper, &nbd).await?,
    };
    if !is_inherited && let Err(why) = helper.publish_device(path_of(index)) {
        // A device without a record would leak, so it is removed. The original error is the one to
        // report.
        let _ = nbd.disconnect(index);
        return Err(why);
    }
    let served = serve(helper, &links, index, route).await;
    let exit = served.map_err(|error| HelperError::NbdDisconnected(index, error))?;
    if exit == Exit::DeviceRemoved {
        // The kernel may reuse the device number, so the record must not outlive the device.
        registry::forget(&helper.source().volume);
    }
    Ok(())
}

fn cannot_create(error: io::Error) -> HelperError {
    HelperError::System("create an NBD device", error)
}

async fn create(helper: &Helper, nbd: &Nbd) -> Result<(u32, Route), HelperError> {
    let config = |agreed: &AgreedExport| NbdDeviceConfig {
        size_bytes: agreed.size_bytes,
        block_bytes: agreed.block_bytes,
        // Every acknowledged write is durable, so the kernel need not send flushes.
        flags: agreed.flags & !(transmission_flag::SEND_FLUSH | transmission_flag::SEND_FUA),
        wait_s: helper.order.wait_s.unwrap_or(FOR_EVER_S),
    };
    let connect = |socket: BorrowedFd<'_>, agreed: &AgreedExport| {
        udev::create_nbd(&helper.source().volume, || nbd.connect(socket, config(agreed)))
            .map_err(cannot_create)
    };
    let (first, agreed) = helper.connect_first(Mode::Extended).await?;
    if direct::is_allowed(&helper.order)
        && let Ok(Some((socket, agreed))) = direct::connect(helper).await
    {
        let index = connect(socket.as_fd(), &agreed)?;
        return Ok((index, Route::Direct(Some(socket))));
    }
    let (ours, kernels) = pair().map_err(cannot_create)?;
    let index = connect(kernels.as_fd(), &agreed)?;
    Ok((index, Route::Relayed(Uplink::new(helper, geometry(&agreed), Some(first)), ours)))
}

/// Connects an existing device to this process. It has failed if `failure` is given.
async fn relayed(helper: &Helper, index: u32, failure: Option<String>) -> io::Result<Route> {
    Ok(Route::Relayed(
        Uplink::resume(helper, &path_of(index), failure)?,
        offer_socket(index).await?,
    ))
}

async fn serve(
    helper: &Helper,
    links: &DeadLinks,
    index: u32,
    mut route: Route,
) -> io::Result<Exit> {
    let (uplink, kernel) = loop {
        route = match route {
            Route::Relayed(uplink, kernel) => break (uplink, kernel),
            Route::Direct(socket) => match direct::supervise(helper, links, index, socket).await? {
                Outcome::Exit(exit) => return Ok(exit),
                Outcome::Relay(failure) => relayed(helper, index, failure).await?,
            },
        };
    };
    let keep = async {
        loop {
            tokio::select! {
                signal = helper.next_signal() => match signal {
                    HelperSignal::FailIo => uplink.give_up(FORCED_DETACH_REASON.to_owned()),
                    HelperSignal::RefreshSize => uplink.refresh_size(),
                    HelperSignal::Detach => end(index, uplink.is_over()),
                },
                () = uplink.grown() => grow(index, uplink.geometry().size_bytes),
            }
        }
    };
    tokio::select! {
        biased;
        served = answer(helper, &uplink, links, index, kernel) => served,
        never = uplink.run(helper) => never,
        never = keep => never,
    }
}

/// This process's end of the connection to the kernel.
struct KernelSocket {
    socket: UnixStream,
    /// Bytes that were read from the socket but not parsed.
    unparsed: Vec<u8>,
}

/// The reason why a helper stops serving.
#[derive(Debug, PartialEq, Eq)]
enum Exit {
    DeviceRemoved,
    HandedOver,
}

fn take_over(helper: &Helper, mut offer: Offer) -> io::Result<(u32, Route)> {
    let device = helper.inherited_device()?;
    let index = index_of(&device).ok_or(io::ErrorKind::InvalidData)?;
    let HandoverState { failure, unparsed, is_direct } = std::mem::take(&mut offer.state);
    let kernel = KernelSocket { socket: next(&mut offer.backend)?.into(), unparsed };
    let route = match is_direct {
        true => Route::Direct(offer.backend.next()),
        false => Route::Relayed(Uplink::resume(helper, &device, failure)?, kernel),
    };
    helper.take_over(offer)?;
    Ok((index, route))
}

/// Answers the kernel until the device is gone or a successor has taken it.
async fn answer(
    helper: &Helper,
    uplink: &Rc<Uplink>,
    links: &DeadLinks,
    index: u32,
    mut kernel: KernelSocket,
) -> io::Result<Exit> {
    let creator_pid = creator_pid_of(index);
    loop {
        let KernelSocket { socket, unparsed } = kernel;
        let negotiated = Negotiated {
            export: String::new(),
            geometry: Geometry { size_bytes: ANY_SIZE_BYTES, ..uplink.geometry() },
            mode: Mode::Simple,
            contexts: Contexts::default(),
            by_node: false,
            arrival: ArrivalOrder::next(),
            leftover: unparsed,
        };
        let stream = Stream::unix(tokio::net::UnixStream::from_std(socket.try_clone()?)?)?;
        let (pool, successor) = (uplink.pool.clone(), helper.ownership.successor());
        let end = match serve_until(stream, negotiated, uplink.clone(), pool, successor).await {
            Ok((successor, unparsed)) => {
                let state = HandoverState { failure: uplink.failure(), unparsed, is_direct: false };
                if helper.hand_over(successor, &state, &[socket.as_fd()]) {
                    return Ok(Exit::HandedOver);
                }
                kernel = KernelSocket { socket, unparsed: state.unparsed };
                continue;
            }
            Err(ConnectionEnd::Disconnected) => return Ok(Exit::DeviceRemoved),
            Err(end) => end,
        };
        // The kernel reports a dead link only after this end is closed.
        drop(socket);
        let gone = async {
            while creator_pid.is_some() && creator_pid_of(index) == creator_pid {
                sleep(REMOVAL_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = gone => return Ok(Exit::DeviceRemoved),
            dead = links.next(index) => dead?,
        }
        tracing::warn!(%end, "reconnecting the kernel's NBD device");
        kernel = offer_socket(index).await?;
    }
}

/// Creates a socket pair, and returns this process's end and the kernel's end.
fn pair() -> io::Result<(KernelSocket, UnixStream)> {
    let (ours, kernels) = UnixStream::pair()?;
    for end in [&ours, &kernels] {
        // If this is not permitted, large requests only need more system calls.
        let _ = set_socket_send_buffer_size_force(end, SOCKET_BYTES);
    }
    ours.set_nonblocking(true)?;
    Ok((KernelSocket { socket: ours, unparsed: Vec::new() }, kernels))
}

/// Offers the device a new connection. The kernel closes it unless the current one is dead.
async fn offer_socket(index: u32) -> io::Result<KernelSocket> {
    let (ours, kernels) = pair()?;
    run_blocking(move || Nbd::open()?.reconnect(index, kernels.as_fd())).await?;
    Ok(ours)
}

/// Resizes the device on another thread, because the kernel waits for requests that this thread
/// answers.
fn grow(index: u32, size_bytes: u64) {
    thread::spawn(move || {
        if let Err(error) = Nbd::open().and_then(|nbd| nbd.resize(index, size_bytes)) {
            tracing::warn!(%error, "cannot resize the device to the size of its volume");
        }
    });
}

/// Disconnects the device at its last close, or immediately with `at_once`. Like a resize, this
/// runs on another thread.
fn end(index: u32, at_once: bool) {
    thread::spawn(move || {
        let ended = Nbd::open().and_then(|nbd| {
            if at_once {
                return nbd.disconnect(index);
            }
            // Opening the device ensures that a last close follows, even if it is unused.
            let _open = File::open(path_of(index))?;
            nbd.disconnect_on_close(index)
        });
        if let Err(error) = ended {
            tracing::warn!(%error, "cannot disconnect /dev/nbd{index}");
        }
    });
}

fn path_of(index: u32) -> PathBuf {
    PathBuf::from(format!("/dev/nbd{index}"))
}

/// Returns the id of the process that created the device, or `None` if the device is gone.
fn creator_pid_of(index: u32) -> Option<String> {
    sysfs::read(&path_of(index), "pid").ok()
}

/// Returns the index of the device that an earlier helper of this attachment left behind. Its
/// requests are waiting for a connection.
fn orphaned_device(helper: &Helper) -> Option<u32> {
    let record = registry::record(&helper.source().volume)?;
    let index = index_of(&record.device)?;
    (record.order.source.is_same(helper.source()) && creator_pid_of(index).is_some())
        .then_some(index)
}
