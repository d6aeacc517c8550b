//! The kernel's own NBD client, connected to this process. That connection outlasts those to the node, so the
//! kernel has nothing to complain of or to send again when a node goes.

use super::{
    Helper, HelperSignal, aside,
    uplink::{Uplink, geometry},
};
use crate::{
    netlink::{DeadLinks, Nbd, NbdDeviceConfig, index_of},
    registry,
};
use holdfast_block::{ArrivalOrder, BlockDevice as _, Geometry};
use holdfast_frontend::nbd::{
    ConnectionEnd, Connections, Contexts, Mode, Negotiated, PAYLOAD_BYTES_MAX, serve,
};
use holdfast_io::net::Stream;
use rustix::net::sockopt::set_socket_send_buffer_size_force;
use std::{
    fs::{self, File},
    io,
    os::{fd::AsFd as _, unix::net::UnixStream},
    path::PathBuf,
    rc::Rc,
    thread,
    time::Duration,
};
use tokio::time::sleep;

/// For ever, as far as the kernel can count: ten years.
const FOR_EVER_S: u64 = 10 * 365 * 24 * 3600;
/// Larger than any volume grows. The kernel keeps to the device's size, and the node to the volume's.
const ANY_SIZE_BYTES: u64 = 1 << 62;
/// A large request fits into the socket at once.
const SOCKET_BYTES: usize = 2 << 20;
/// Between two looks at whether a device without a connection is still there: the kernel does not tell.
const GONE_EVERY: Duration = Duration::from_millis(100);

pub(super) async fn own(helper: &Helper) -> Result<(), String> {
    let cannot = |error: io::Error| format!("cannot create an NBD device: {error}");
    let nbd = Nbd::open().map_err(cannot)?;
    let links = nbd.dead_links().map_err(cannot)?;
    let (uplink, index, stream) = match left_over(helper) {
        // Also while no node answers, or the volume is another's: only a helper can have its requests fail.
        Some(index) => {
            let uplink = Uplink::new(helper, geometry_of(index).map_err(cannot)?, None);
            (uplink, index, hand_in(index).await.map_err(cannot)?)
        }
        None => {
            let (first, agreed) = helper.first(Mode::Extended).await?;
            let shape = NbdDeviceConfig {
                size_bytes: agreed.size_bytes,
                block_bytes: agreed.block_bytes,
                flags: agreed.flags,
                wait_s: helper.order.wait_s.unwrap_or(FOR_EVER_S),
            };
            let (stream, kernels) = pair().map_err(cannot)?;
            let index = nbd.connect(kernels.as_fd(), shape).map_err(cannot)?;
            (Uplink::new(helper, geometry(&agreed), Some(first)), index, stream)
        }
    };
    if let Err(why) = helper.ready(path_of(index)) {
        // Nobody would know of it. The first reason is the one to tell.
        let _ = nbd.disconnect(index);
        return Err(why);
    }
    let keep = async {
        loop {
            tokio::select! {
                told = helper.told() => match told {
                    HelperSignal::GiveUp => uplink.give_up("the device was detached by force".to_owned()),
                    HelperSignal::Look => uplink.look(),
                    HelperSignal::End => end(index, uplink.is_over()),
                },
                () = uplink.grown() => grow(index, uplink.geometry().size_bytes),
            }
        }
    };
    let served = tokio::select! {
        biased;
        served = answer(&uplink, &links, index, stream) => served,
        never = uplink.run(helper) => match never {},
        never = keep => never,
    };
    served.map_err(|error| format!("cannot keep /dev/nbd{index} connected: {error}"))?;
    // The next device may get its number, and must not be taken for this one.
    registry::forget(&helper.source().volume);
    Ok(())
}

/// Answers the kernel until the device is gone.
async fn answer(
    uplink: &Rc<Uplink>,
    links: &DeadLinks,
    index: u32,
    mut stream: Stream,
) -> io::Result<()> {
    let (connections, maker) = (Connections::new(), maker_of(index));
    loop {
        let negotiated = Negotiated {
            export: String::new(),
            geometry: Geometry { size_bytes: ANY_SIZE_BYTES, ..uplink.geometry() },
            mode: Mode::Simple,
            contexts: Contexts::default(),
            by_node: false,
            arrival: ArrivalOrder::next(),
            leftover: Vec::new(),
        };
        let pool = uplink.pool.clone();
        let end = serve(stream, negotiated, uplink.clone(), &connections, pool).await;
        if end == ConnectionEnd::Disconnected {
            return Ok(());
        }
        let gone = async {
            while maker.is_some() && maker_of(index) == maker {
                sleep(GONE_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            () = gone => return Ok(()),
            dead = links.next(index) => dead?,
        }
        tracing::warn!(%end, "reconnecting the kernel's NBD device");
        stream = hand_in(index).await?;
    }
}

/// A connection: this process's end, and the kernel's.
fn pair() -> io::Result<(Stream, UnixStream)> {
    let (ours, kernels) = UnixStream::pair()?;
    for end in [&ours, &kernels] {
        // Where that is not allowed, large requests take more turns.
        let _ = set_socket_send_buffer_size_force(end, SOCKET_BYTES);
    }
    ours.set_nonblocking(true)?;
    Ok((Stream::unix(tokio::net::UnixStream::from_std(ours)?)?, kernels))
}

/// Gives the device a new connection. One that has no dead one closes it.
async fn hand_in(index: u32) -> io::Result<Stream> {
    let (stream, kernels) = pair()?;
    aside(move || Nbd::open()?.reconnect(index, kernels.as_fd())).await?;
    Ok(stream)
}

/// On a thread of its own: the kernel waits for requests that this one answers.
fn grow(index: u32, size_bytes: u64) {
    thread::spawn(move || {
        if let Err(error) = Nbd::open().and_then(|nbd| nbd.resize(index, size_bytes)) {
            tracing::warn!(%error, "cannot resize the device to the size of its volume");
        }
    });
}

/// The device goes when nobody has it open, or `at_once`. On a thread of its own, too.
fn end(index: u32, at_once: bool) {
    thread::spawn(move || {
        let ended = Nbd::open().and_then(|nbd| {
            if at_once {
                return nbd.disconnect(index);
            }
            // So that there is somebody who is the last to close it.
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

/// The id of the process that made the device, while there is that device.
fn maker_of(index: u32) -> Option<String> {
    fs::read_to_string(format!("/sys/block/nbd{index}/pid")).ok()
}

/// What the kernel was told when the device was made.
fn geometry_of(index: u32) -> io::Result<Geometry> {
    /// The unit of `size`, whatever the device's blocks are.
    const SECTOR_BYTES: u64 = 512;
    let number = |name: &str| {
        let text = fs::read_to_string(format!("/sys/block/nbd{index}/{name}"))?;
        text.trim().parse::<u64>().map_err(io::Error::other)
    };
    let block_bytes = number("queue/logical_block_size")? as u32;
    Ok(Geometry {
        size_bytes: number("size")? * SECTOR_BYTES,
        logical_block_bytes: block_bytes,
        preferred_block_bytes: block_bytes,
        max_request_bytes: PAYLOAD_BYTES_MAX,
        // The kernel sees to that, and so does the node.
        read_only: false,
    })
}

/// The device that an earlier helper of this attachment left behind: its requests wait for a connection.
fn left_over(helper: &Helper) -> Option<u32> {
    let record = registry::find(&helper.source().volume)?.record;
    let index = index_of(&record.device)?;
    (record.order.source.is_same(helper.source()) && maker_of(index).is_some()).then_some(index)
}
