//! Probes the contents of a volume, which may be formatted only if it is completely empty.

use crate::{
    Error, ListedDevice,
    helper::uplink::geometry,
    luks,
    source::{ConnectFailure, Source},
};
use holdfast_block::{
    BlockDevice as _, BlockError, ClientIdentity, Context, Geometry, Op, Reply, Request,
};
use holdfast_frontend::{Relay, nbd::Mode};
use holdfast_io::{
    BufPool,
    signature::{DetectedSignature, HeadAndTail, find},
};
use std::{
    cell::RefCell, fs::File, future::poll_fn, io, os::unix::fs::FileExt as _, time::Instant,
};

/// The result of probing a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    /// The volume was never written, or all of its data was discarded.
    Nothing,
    /// The volume has these recognised signatures.
    Known(Vec<DetectedSignature>),
    /// The volume holds data without a recognised signature.
    Unknown,
}

#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error(transparent)]
    Connect(#[from] ConnectFailure),
    /// The text describes the last failed connection attempt, if there was one.
    #[error("{0} {1}")]
    Request(BlockError, String),
    #[error("the block status request returned no usable result")]
    NoStatus,
    #[error("no connection")]
    Disconnected,
}

/// Probes the volume behind `device`.
pub(crate) async fn of(device: &ListedDevice) -> Result<Contents, Error> {
    let source = &device.record.order.source;
    let from = if device.plain.is_some() { luks::HEADER_BYTES } else { 0 };
    let failed = || Error::system(format!("probe the contents of volume {}", source.volume));
    // A relay needs a single-threaded runtime, which the caller may not have.
    let own = source.clone();
    let probe = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(is_empty(&own, from)).map_err(io::Error::other)
    };
    if crate::helper::run_blocking(probe).await.map_err(failed())? {
        return Ok(Contents::Nothing);
    }
    let ends = File::open(device.top()).and_then(|device| {
        let size = io::Seek::seek(&mut &device, io::SeekFrom::End(0))?;
        HeadAndTail::read(size, |at, bytes| {
            let mut data = vec![0; bytes];
            let within = size.saturating_sub(at).min(bytes as u64) as usize;
            device.read_exact_at(&mut data[..within], at)?;
            io::Result::Ok(data)
        })
    });
    let found = find(&ends.map_err(failed())?);
    Ok(if found.is_empty() { Contents::Unknown } else { Contents::Known(found) })
}

/// Returns whether the volume has no allocated block from byte offset `from` on. Written zeroes
/// count as allocated.
async fn is_empty(source: &Source, from: u64) -> Result<bool, ProbeError> {
    let (_, agreed) = source.connect(Mode::Extended).await?;
    let geometry = Geometry { read_only: true, ..geometry(&agreed) };
    let relay = Relay::new(BufPool::new(0), geometry, ClientIdentity::random());
    let last = RefCell::new(String::new());
    let connect = async || match source.connect(Mode::Extended).await {
        Ok((stream, _)) => Ok(stream),
        Err(failure) => {
            last.replace(failure.to_string());
            Err(failure)
        }
    };
    let looking = async {
        let session = relay.open();
        let mut at = from;
        while at < agreed.size_bytes {
            let context = Context::new(Instant::now(), Some(IO_TIMEOUT));
            let op = Op::Status { offset: at, len: agreed.size_bytes - at, one: false };
            relay.submit(&session, Request { tag: 0, context, op });
            poll_fn(|cx| session.poll_ready(cx)).await;
            match session.try_next().map(|completion| completion.result) {
                Some(Ok(Reply::Status(extents))) => {
                    if extents.iter().any(|extent| extent.allocated) {
                        return Ok(false);
                    }
                    at += extents.iter().map(|extent| extent.len).sum::<u64>();
                }
                Some(Err(error)) => return Err(ProbeError::Request(error, last.take())),
                _ => return Err(ProbeError::NoStatus),
            }
        }
        Ok(true)
    };
    tokio::select! {
        seen = looking => seen,
        () = relay.run(connect) => Err(ProbeError::Disconnected),
    }
}

/// How long a probe waits for an unavailable volume.
const IO_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
