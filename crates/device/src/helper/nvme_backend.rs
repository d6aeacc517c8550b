//! The kernel's NVMe/TCP host, connected to the node on this machine (ADR 0079).
//!
//! The helper reports why I/O waits, replaces a lost controller once the node answers, and fails the
//! device when its attachment ends. It learns the volume's state over the node's NBD socket.

use super::{
    FORCED, Helper, HelperSignal, RETRY, START_MAX,
    error::{HelperError, cannot},
    handover::{HandoverState, Offer},
    load_module, run_blocking,
    uplink::UplinkOwner as _,
};
use crate::{
    DeviceSpec, LinkState,
    nvme::{self, Controller},
    registry,
    source::ConnectFailure,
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

pub(super) async fn own(helper: &Helper, offer: Option<Offer>) -> Result<(), HelperError> {
    let started = NvmeDevice::start(helper, offer).await;
    let device = started.map_err(cannot("create an NVMe device"))?;
    device.supervise().await.map_err(cannot("remove the NVMe device"))
}

async fn in_kernel<T: Send + 'static>(
    helper: &Helper,
    call: fn(&DeviceSpec) -> io::Result<T>,
) -> io::Result<T> {
    let spec = helper.order.clone();
    run_blocking(move || call(&spec)).await
}

async fn create(helper: &Helper) -> io::Result<()> {
    load_module("nvme-tcp");
    if !nvme::is_supported() {
        return Err(io::Error::other(
            "this kernel lacks nvme-tcp or native NVMe multipath; choose another kind of device",
        ));
    }
    nvme::local_host(&helper.order).map_err(|error| {
        io::Error::other(format!("it needs a node on this machine that runs with --nvme ({error})"))
    })?;
    helper.first(Mode::Simple).await.map_err(io::Error::other)?;
    let until = Instant::now() + START_MAX;
    while Instant::now() < until {
        let connected = in_kernel(helper, nvme::connect).await.map_err(|error| {
            io::Error::other(format!("{error}; `dmesg` and the node's log have the reason"))
        })?;
        if let Some(disk) = connected.and_then(|controller| controller.disk()) {
            let node = nvme::copy_node(&helper.source().volume, &disk)?;
            return helper.ready(node).map_err(io::Error::other);
        }
        sleep(RETRY).await;
        helper.first(Mode::Simple).await.map_err(io::Error::other)?;
    }
    Err(io::Error::other("the kernel has created no disk; `dmesg` has the reason"))
}

struct NvmeDevice<'a> {
    helper: &'a Helper,
    node: PathBuf,
    controller: Option<Controller>,
    failure: Option<String>,
    /// Holds a failed disk open, so that the kernel cannot reuse its device number for another
    /// volume.
    pin: Option<OwnedFd>,
}

impl<'a> NvmeDevice<'a> {
    async fn start(helper: &'a Helper, offer: Option<Offer>) -> io::Result<Self> {
        let (mut failure, mut pin) = (None, None);
        let known = registry::record(&helper.source().volume);
        if let Some(mut offer) = offer {
            (failure, pin) = (offer.state.failure.take(), offer.backend.next());
            helper.take_over(offer)?;
        } else if let Some(known) = known.filter(|it| it.order.source.is_same(helper.source())) {
            helper.ready(known.device).map_err(io::Error::other)?;
        } else if !Controller::all(&helper.order).is_empty() {
            return Err(io::Error::other("the volume is already connected; run `nvme disconnect`"));
        } else if let Err(error) = create(helper).await {
            // Delete any controller that was created, because it has no record and would leak.
            let _ = in_kernel(helper, nvme::disconnect).await;
            return Err(error);
        }
        Ok(Self { helper, node: helper.inherited_device()?, controller: None, failure, pin })
    }

    /// Runs until the device is removed, or a successor has taken it. No call into the kernel is
    /// ever cancelled, so a new controller cannot appear after the removal.
    async fn supervise(mut self) -> io::Result<()> {
        let helper = self.helper;
        loop {
            tokio::select! {
                told = helper.told() => match told {
                    HelperSignal::GiveUp => self.fail(FORCED.to_owned()).await?,
                    HelperSignal::End => break,
                    // The node tells the kernel when the volume grows.
                    HelperSignal::RefreshSize => {}
                },
                successor = helper.ownership.successor() => {
                    let failure = self.failure.clone();
                    let state = HandoverState { failure, ..HandoverState::default() };
                    let pin = self.pin.as_ref().map(AsFd::as_fd);
                    if helper.hand_over(successor, &state, pin.as_slice()) {
                        return Ok(());
                    }
                }
                probed = self.next_outage(), if self.failure.is_none() => match probed {
                    Ok(()) => self.reconnect().await,
                    Err(ConnectFailure::Unavailable(why)) => self.report_waiting(why),
                    Err(ConnectFailure::AttachmentEnded(why)) => self.fail(why).await?,
                },
            }
        }
        in_kernel(helper, nvme::disconnect).await?;
        registry::forget(&helper.source().volume);
        Ok(())
    }

    /// Waits until no controller is known to be live, and asks the node about the volume.
    async fn next_outage(&self) -> Result<(), ConnectFailure> {
        sleep(RETRY).await;
        while self.controller.as_ref().is_some_and(Controller::is_live) {
            sleep(RETRY).await;
        }
        if Controller::all(&self.helper.order).is_empty() {
            let why = "its NVMe controller was deleted".to_owned();
            return Err(ConnectFailure::AttachmentEnded(why));
        }
        self.helper.source().connect(Mode::Simple).await.map(drop)
    }

    async fn reconnect(&mut self) {
        match in_kernel(self.helper, nvme::connect).await {
            Ok(Some(controller)) => {
                self.controller = Some(controller);
                self.helper.link(LinkState::Connected);
            }
            Ok(None) => self.report_waiting("the kernel is reconnecting over NVMe".to_owned()),
            Err(error) => self.report_waiting(format!("cannot connect over NVMe: {error}")),
        }
    }

    fn report_waiting(&mut self, why: String) {
        self.controller = None;
        self.helper.report_waiting(why);
    }

    async fn fail(&mut self, why: String) -> io::Result<()> {
        if self.failure.is_none() {
            let node = self.node.clone();
            let opened = timeout(OPEN_MAX, run_blocking(move || File::open(node))).await;
            self.pin = opened.ok().and_then(Result::ok).map(OwnedFd::from);
            self.failure = Some(why.clone());
            self.helper.link(LinkState::Over { why });
        }
        in_kernel(self.helper, nvme::disconnect).await
    }
}
