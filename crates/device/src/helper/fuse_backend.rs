//! A loop device over a file that this process serves.

use super::{
    FORCED_DETACH_REASON, Helper, HelperSignal,
    error::{HelperError, cannot},
    handover::{HandoverState, Offer, next},
    repoll::repolling,
    run_blocking,
    uplink::{Uplink, geometry},
};
use crate::{
    fuse::{self, DetachedMount, Server},
    loop_limit,
};
use holdfast_block::BlockDevice as _;
use holdfast_frontend::nbd::Mode;
use holdfast_io::loop_device;
use std::{
    cell::{OnceCell, RefCell},
    io,
    path::{Path, PathBuf},
    rc::Rc,
    sync::Arc,
    thread,
};

struct FuseDevice {
    uplink: Rc<Uplink>,
    server: Server,
    /// Keeps the file system alive. It is dropped when the device is told to end.
    tree: RefCell<Option<Arc<DetachedMount>>>,
}

pub(super) async fn serve_device(helper: &Helper, offer: Option<Offer>) -> Result<(), HelperError> {
    let name = format!("holdfast:{}", helper.source().volume);
    let (fuse, inherited) = match offer {
        Some(offer) => {
            let taken = FuseDevice::take_over(helper, &name, offer);
            let (fuse, device) = taken.map_err(cannot("take over the FUSE file system"))?;
            (fuse, Some(device))
        }
        None => {
            let (first, agreed) = helper.connect_first(Mode::Extended).await?;
            let uplink = Uplink::new(helper, geometry(&agreed), Some(first));
            let failed = cannot("create a FUSE file system");
            let (channel, tree) = fuse::tree(&name).map_err(failed)?;
            let server =
                Server::new(channel, uplink.clone(), uplink.pool.clone()).map_err(failed)?;
            (FuseDevice { uplink, server, tree: RefCell::new(Some(Arc::new(tree))) }, None)
        }
    };
    let served_device = OnceCell::new();
    let relay = async {
        tokio::select! {
            biased;
            served = fuse.serve(helper) => served,
            never = fuse.uplink.run(helper) => never,
        }
    };
    let keep = async {
        let device = match inherited {
            Some(device) => {
                // An earlier release has not set the limit.
                let inherited = device.clone();
                thread::spawn(move || loop_limit::set(&inherited));
                device
            }
            None => fuse.create_loop_device(helper, name).await?,
        };
        fuse.handle_signals(helper, served_device.get_or_init(|| device).clone()).await
    };
    let ended = tokio::select! {
        biased;
        served = repolling(relay) => served.map_err(|error| HelperError::Kernel("FUSE", error)),
        failed = keep => failed,
    };
    if let Some(device) = served_device.get() {
        loop_limit::reset_if_unused(device);
    }
    ended
}

impl FuseDevice {
    fn take_over(helper: &Helper, name: &str, mut offer: Offer) -> io::Result<(Self, PathBuf)> {
        let device = helper.inherited_device()?;
        let uplink = Uplink::resume(helper, &device, offer.state.failure.take())?;
        let server = Server::new(next(&mut offer.backend)?, uplink.clone(), uplink.pool.clone())?;
        let tree = offer.backend.next().map(|root| Arc::new(DetachedMount::inherited(root, name)));
        helper.take_over(offer)?;
        Ok((Self { uplink, server, tree: RefCell::new(tree) }, device))
    }

    /// Serves the kernel until the file system is gone or a successor has taken it.
    async fn serve(&self, helper: &Helper) -> io::Result<()> {
        loop {
            let successor = tokio::select! {
                biased;
                served = self.server.serve() => return served,
                successor = helper.ownership.successor() => successor,
            };
            self.server.drain().await;
            let state =
                HandoverState { failure: self.uplink.failure(), ..HandoverState::default() };
            let tree = self.tree.borrow();
            let mut descriptors = vec![self.server.channel()];
            descriptors.extend(tree.as_ref().map(|tree| tree.root()));
            if helper.hand_over(successor, &state, &descriptors) {
                return Ok(());
            }
        }
    }

    async fn create_loop_device(
        &self,
        helper: &Helper,
        name: String,
    ) -> Result<PathBuf, HelperError> {
        let (tree, geometry) = (self.tree.borrow().clone(), self.uplink.geometry());
        let (block_bytes, read_only) = (geometry.logical_block_bytes, geometry.read_only);
        let created = run_blocking(move || {
            let file = tree.ok_or(io::ErrorKind::NotFound)?.open()?;
            loop_device::lay(&file, &name, block_bytes, read_only)
                .inspect(|device| loop_limit::set(device))
        });
        let device = created.await.map_err(cannot("create a loop device"))?;
        if let Err(error) = helper.publish_device(device.clone()) {
            // A device without a record would leak, so it is removed. The original error is the one
            // to report.
            let remove = move || {
                loop_limit::reset(&device);
                loop_device::lift(&device)
            };
            let _ = run_blocking(remove).await;
            return Err(error);
        }
        Ok(device)
    }

    async fn handle_signals(&self, helper: &Helper, device: PathBuf) -> ! {
        let uplink = &self.uplink;
        loop {
            let device = device.clone();
            tokio::select! {
                signal = helper.next_signal() => match signal {
                    HelperSignal::FailIo => uplink.give_up(FORCED_DETACH_REASON.to_owned()),
                    HelperSignal::RefreshSize => uplink.refresh_size(),
                    HelperSignal::Detach => if self.tree.take().is_some() {
                        // The call waits for writes that this thread forwards, so it needs another
                        // thread.
                        thread::spawn(move || loop_device::lift(&device));
                    },
                },
                () = uplink.grown() => if let Some(tree) = self.tree.borrow().clone() {
                    thread::spawn(move || grow(&tree, &device));
                },
            }
        }
    }
}

/// Resizes the loop device to the current size of its backing file.
fn grow(tree: &DetachedMount, device: &Path) {
    if let Err(error) = tree.refresh_size().and_then(|()| loop_device::grow(device)) {
        tracing::warn!(%error, "the volume was expanded, but its device could not be resized");
    }
}
