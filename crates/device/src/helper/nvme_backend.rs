//! The kernel's NVMe/TCP host, connected to the node on this machine (ADR 0079).
//!
//! The helper reports why I/O waits, replaces a lost controller once the node answers, and fails the
//! device when its attachment ends. It learns the volume's state over the node's NBD socket.

use super::{
    CONNECT_INTERVAL, FIRST_CONNECT_MAX, FORCED_DETACH_REASON, Helper, HelperSignal,
    error::{HelperError, cannot},
    handover::{HandoverState, Offer},
    load_module, run_blocking,
    uplink::UplinkOwner as _,
};
use crate::{
    LinkState,
    nvme::{self, Controller},
    registry,
    source::ConnectFailure,
    udev,
};
use holdfast_frontend::nbd::Mode;
use std::{
    fs::File,
    io,
    os::fd::{AsFd, OwnedFd},
    path::PathBuf,
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// The longest wait to open a disk that is about to fail. An open can wait for blocked I/O.
const OPEN_MAX: Duration = Duration::from_secs(1);

pub(super) async fn serve_device(helper: &Helper, offer: Option<Offer>) -> Result<(), HelperError> {
    let started = NvmeDevice::adopt_or_create(helper, offer).await;
    let device = started.map_err(cannot("create an NVMe device"))?;
    device.supervise().await.map_err(cannot("remove the NVMe device"))
}

/// Returns `None` while the kernel is still reconnecting.
async fn connect_controller(helper: &Helper) -> io::Result<Option<Controller>> {
    let spec = helper.order.clone();
    run_blocking(move || nvme::connect(&spec)).await
}

async fn delete_controllers(helper: &Helper) -> io::Result<()> {
    let spec = helper.order.clone();
    run_blocking(move || nvme::disconnect(&spec)).await
}

async fn create_device(helper: &Helper) -> io::Result<()> {
    nvme::local_host(&helper.order).map_err(|error| {
        io::Error::other(format!("it needs a node on this machine that runs with --nvme ({error})"))
    })?;
    load_module("nvme-tcp");
    if !nvme::is_supported() {
        return Err(io::Error::other(
            "this kernel lacks nvme-tcp or native NVMe multipath; choose another kind of device",
        ));
    }
    helper.connect_first(Mode::Simple).await.map_err(io::Error::other)?;
    udev::mark(&helper.source().volume, nvme::nqn(&helper.order));
    let deadline = Instant::now() + FIRST_CONNECT_MAX;
    while Instant::now() < deadline {
        let connected = connect_controller(helper).await.map_err(|error| {
            io::Error::other(format!("{error}; `dmesg` and the node's log have the reason"))
        })?;
        if let Some(disk) = connected.and_then(|controller| controller.disk()) {
            let device_path = nvme::copy_node(&helper.source().volume, &disk)?;
            return helper.publish_device(device_path).map_err(io::Error::other);
        }
        sleep(CONNECT_INTERVAL).await;
        helper.connect_first(Mode::Simple).await.map_err(io::Error::other)?;
    }
    Err(io::Error::other("the kernel has created no disk; `dmesg` has the reason"))
}

struct NvmeDevice<'a> {
    helper: &'a Helper,
    device_path: PathBuf,
    live_controller: Option<Controller>,
    /// Why the device has failed permanently.
    failure: Option<String>,
    /// Holds a failed disk open, so that the kernel cannot reuse its device number for another
    /// volume.
    held_disk: Option<OwnedFd>,
}

impl<'a> NvmeDevice<'a> {
    /// Adopts the device of a running or a dead predecessor, or else creates one.
    async fn adopt_or_create(helper: &'a Helper, offer: Option<Offer>) -> io::Result<Self> {
        let (mut failure, mut held_disk) = (None, None);
        let record = registry::record(&helper.source().volume);
        if let Some(mut offer) = offer {
            (failure, held_disk) = (offer.state.failure.take(), offer.backend.next());
            helper.take_over(offer)?;
        } else if let Some(record) = record.filter(|it| it.order.source.is_same(helper.source())) {
            helper.publish_device(record.device).map_err(io::Error::other)?;
        } else if !Controller::all(&helper.order).is_empty() {
            return Err(io::Error::other("the volume is already connected; run `nvme disconnect`"));
        } else if let Err(error) = create_device(helper).await {
            // Delete any controller that was created, because it has no record and would leak.
            let _ = delete_controllers(helper).await;
            return Err(error);
        }
        Ok(Self {
            helper,
            device_path: helper.inherited_device()?,
            live_controller: None,
            failure,
            held_disk,
        })
    }

    /// Runs until the device is removed, or a successor has taken it. No call into the kernel is
    /// ever cancelled, so a new controller cannot appear after the removal.
    async fn supervise(mut self) -> io::Result<()> {
        let helper = self.helper;
        loop {
            tokio::select! {
                signal = helper.next_signal() => match signal {
                    HelperSignal::FailIo => self.fail_permanently(FORCED_DETACH_REASON.to_owned()).await?,
                    HelperSignal::Detach => break,
                    // The node tells the kernel when the volume grows.
                    HelperSignal::RefreshSize => {}
                },
                successor = helper.ownership.successor() => {
                    let failure = self.failure.clone();
                    let state = HandoverState { failure, ..HandoverState::default() };
                    let held_disk = self.held_disk.as_ref().map(AsFd::as_fd);
                    if helper.hand_over(successor, &state, held_disk.as_slice()) {
                        return Ok(());
                    }
                }
                node_answer = self.probe_node_after_outage(), if self.failure.is_none() => match node_answer {
                    Ok(()) => self.reconnect().await,
                    Err(ConnectFailure::Unavailable(reason)) => self.report_waiting(reason),
                    Err(ConnectFailure::AttachmentEnded(reason)) => self.fail_permanently(reason).await?,
                },
            }
        }
        delete_controllers(helper).await?;
        registry::forget(&helper.source().volume);
        Ok(())
    }

    /// Waits until no controller is known to be live, and asks the node about the volume.
    async fn probe_node_after_outage(&self) -> Result<(), ConnectFailure> {
        sleep(CONNECT_INTERVAL).await;
        while self.live_controller.as_ref().is_some_and(Controller::is_live) {
            sleep(CONNECT_INTERVAL).await;
        }
        if Controller::all(&self.helper.order).is_empty() {
            let reason = "its NVMe controller was deleted".to_owned();
            return Err(ConnectFailure::AttachmentEnded(reason));
        }
        self.helper.source().connect(Mode::Simple).await.map(drop)
    }

    async fn reconnect(&mut self) {
        match connect_controller(self.helper).await {
            Ok(Some(controller)) => {
                self.live_controller = Some(controller);
                self.helper.report_link(LinkState::Connected);
            }
            Ok(None) => self.report_waiting("the kernel is reconnecting over NVMe".to_owned()),
            Err(error) => self.report_waiting(format!("cannot connect over NVMe: {error}")),
        }
    }

    fn report_waiting(&mut self, reason: String) {
        self.live_controller = None;
        self.helper.report_waiting(reason);
    }

    async fn fail_permanently(&mut self, reason: String) -> io::Result<()> {
        if self.failure.is_none() {
            let device_path = self.device_path.clone();
            let opened = timeout(OPEN_MAX, run_blocking(move || File::open(device_path))).await;
            self.held_disk = opened.ok().and_then(Result::ok).map(OwnedFd::from);
            self.failure = Some(reason.clone());
            self.helper.report_link(LinkState::Over { why: reason });
        }
        delete_controllers(self.helper).await
    }
}
