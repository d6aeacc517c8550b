//! A ublk device. It outlives its helper, and the kernel reissues unanswered requests to the next.
//!
//! A handover is therefore a recovery: the predecessor exits, and the successor's session generation
//! fences what it had in flight.

use super::{
    FORCED_DETACH_REASON, Helper, HelperSignal,
    error::{HelperError, cannot},
    handover::{HandoverState, Offer},
    kinds, load_module, run_blocking,
    ublk_queues::{QueueEvent, Queues},
    uplink::{UplinkOwner as _, geometry, geometry_of},
};
use crate::{LinkState, registry, sysfs, udev};
use holdfast_frontend::nbd::Mode;
use holdfast_io::ublk::{self, Device, Params};
use std::{fs::File, io, thread, time::Duration};
use tokio::time::{Instant, sleep};

/// The kernel is silent about a request that exceeds this timeout. Before Linux 6.15, it is how the
/// kernel notices the exit of a helper that had every tag in flight.
const REQUEST_TIMEOUT_MS: &str = "1000";
/// The longest wait for the kernel to finish with the previous helper. It exceeds the default
/// request timeout of 30 s.
const RECOVERY_MAX: Duration = Duration::from_secs(45);
/// The interval between attempts to begin the recovery.
const RECOVERY_RETRY: Duration = Duration::from_millis(5);

pub(super) async fn serve_device(helper: &Helper, offer: Option<Offer>) -> Result<(), HelperError> {
    let known = registry::record(&helper.source().volume)
        .filter(|record| record.order.source.is_same(helper.source()))
        .and_then(|record| Device::find(&record.device, helper.identity.get().client));
    let Some(device) = known else {
        return match offer {
            Some(_) => Err(HelperError::NoUblkDevice),
            None => create(helper).await,
        };
    };
    let recovered = recover(helper, device, offer).await;
    let queues = recovered.map_err(cannot("recover the ublk device"))?;
    serve(helper, device, queues, async { Ok(()) }).await
}

async fn create(helper: &Helper) -> Result<(), HelperError> {
    let failed = cannot("create a ublk device");
    load_module("ublk_drv");
    if !ublk::is_supported() {
        return Err(HelperError::NoUblkDriver);
    }
    let (_, agreed) = helper.connect_first(Mode::Extended).await?;
    let geometry = geometry(&agreed);
    let device = Device::add(Params {
        size_bytes: geometry.size_bytes,
        block_bytes: geometry.logical_block_bytes,
        read_only: geometry.read_only,
        queues: kinds::stripes(&helper.order).into(),
        owner: helper.identity.get().client,
    });
    let device = device.map_err(failed)?;
    udev::mark_ublk(&helper.source().volume, &device.path());

    let started = async {
        let started = run_blocking(move || {
            device.start()?;
            // Disable the kernel's I/O scheduler, because the node schedules the requests.
            sysfs::tune(&device.path(), "scheduler", "none");
            sysfs::tune(&device.path(), "io_timeout", REQUEST_TIMEOUT_MS);
            Ok(())
        });
        let named =
            started.await.map_err(failed).and_then(|()| helper.publish_device(device.path()));
        if named.is_err() {
            // A device without a record would leak, so it is removed. The original error is the one
            // to report.
            let _ = run_blocking(move || device.remove()).await;
        }
        named
    };
    let queues = Queues::open(helper, device, geometry, None)
        .await
        .inspect_err(|_| drop(device.remove()))
        .map_err(failed)?;
    serve(helper, device, queues, started).await
}

/// Takes over the device of a helper that has died, or that exits when its `offer` is accepted.
/// After an error, the device waits for another helper.
async fn recover(helper: &Helper, device: Device, mut offer: Option<Offer>) -> io::Result<Queues> {
    let failure = offer.as_mut().and_then(|offer| offer.state.failure.take());
    let geometry = geometry_of(&device.path())?;
    let is_handover = offer.map(|offer| helper.take_over(offer)).transpose()?.is_some();
    let until = Instant::now() + RECOVERY_MAX;
    while let Err(error) = device.begin_recovery() {
        if error.kind() != io::ErrorKind::ResourceBusy || Instant::now() > until {
            return Err(error);
        }
        sleep(RECOVERY_RETRY).await;
    }
    let queues = Queues::open(helper, device, geometry, failure).await?;
    device.end_recovery()?;
    if !is_handover {
        helper.publish_device(device.path()).map_err(io::Error::other)?;
    }
    Ok(queues)
}

/// Runs `start`, and supervises the queues until the device is gone or a successor has taken it.
async fn serve(
    helper: &Helper,
    device: Device,
    mut queues: Queues,
    start: impl Future<Output = Result<(), HelperError>>,
) -> Result<(), HelperError> {
    start.await?;
    let mut links = vec![LinkState::Connected; device.queues().into()];
    let mut sizes = vec![0; links.len()];
    let give_up = |why| queues.failure.send_modify(|held| _ = held.get_or_insert(why));
    loop {
        // Removal and resize run on other threads, because both wait for requests in flight.
        tokio::select! {
            signal = helper.next_signal() => match signal {
                HelperSignal::FailIo => give_up(FORCED_DETACH_REASON.to_owned()),
                HelperSignal::RefreshSize => queues.failure.send_modify(|_| {}),
                HelperSignal::Detach => drop(thread::spawn(move || remove(device))),
            },
            successor = helper.ownership.successor() => {
                let failure = queues.failure.borrow().clone();
                let state = HandoverState { failure, ..HandoverState::default() };
                if helper.hand_over(successor, &state, &[]) {
                    return Ok(());
                }
            }
            Some(event) = queues.events.recv() => match event {
                QueueEvent::Link(_, LinkState::Over { why }) => {
                    give_up(why.clone());
                    helper.report_link(LinkState::Over { why });
                }
                QueueEvent::Link(queue, link) => {
                    links[usize::from(queue)] = link;
                    let waiting = links.iter().find(|it| **it != LinkState::Connected);
                    helper.report_link(waiting.cloned().unwrap_or(LinkState::Connected));
                }
                // A connection keeps the size of its handshake, so the device grows with the last queue.
                QueueEvent::Grown(queue, bytes) => {
                    sizes[usize::from(queue)] = bytes;
                    if sizes.iter().all(|size| *size >= bytes) {
                        thread::spawn(move || resize(device, bytes));
                    }
                }
                QueueEvent::Ended(served) => {
                    served.map_err(|error| HelperError::Kernel("ublk", error))?;
                    // The kernel may reuse the device number, so the record must not outlive the device.
                    registry::forget(&helper.source().volume);
                    return Ok(());
                }
            },
        }
    }
}

fn resize(device: Device, size_bytes: u64) {
    if let Err(error) = device.resize(size_bytes) {
        tracing::warn!(%error, "cannot resize the device to the size of its volume");
    }
}

fn remove(device: Device) {
    // Flush first, because the removal discards dirty pages. Errors are ignored, so that a failed
    // device can still be removed.
    let _ = File::open(device.path()).and_then(|file| file.sync_all());
    if let Err(error) = device.remove() {
        tracing::warn!(%error, "cannot remove {}", device.path().display());
    }
}
