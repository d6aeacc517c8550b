//! A loop device over a file that this process serves.

use super::{
    Helper, HelperSignal, aside,
    uplink::{Uplink, geometry},
};
use crate::fuse::{self, DetachedMount, Server};
use holdfast_block::BlockDevice as _;
use holdfast_frontend::nbd::Mode;
use holdfast_io::loop_device;
use std::{convert::Infallible, io, path::Path, sync::Arc, thread};

pub(super) async fn own(helper: &Helper) -> Result<(), String> {
    let (first, agreed) = helper.first(Mode::Extended).await?;
    let uplink = Uplink::new(helper, geometry(&agreed), Some(first));
    let name = format!("holdfast:{}", helper.source().volume);
    let cannot = |error: io::Error| format!("cannot create a FUSE file system: {error}");
    let (channel, tree) = fuse::tree(&name).map_err(cannot)?;
    let server = Server::new(channel, uplink.clone(), uplink.pool.clone()).map_err(cannot)?;
    tokio::select! {
        biased;
        served = server.serve() => served.map_err(|error| format!("the FUSE connection to the kernel failed: {error}")),
        never = uplink.run(helper) => match never {},
        Err(why) = keep(helper, &uplink, Arc::new(tree), name) => Err(why),
    }
}

/// Makes the device, and does with it what the helper is told.
async fn keep(
    helper: &Helper,
    uplink: &Uplink,
    tree: Arc<DetachedMount>,
    name: String,
) -> Result<Infallible, String> {
    let (opened, geometry) = (tree.clone(), uplink.geometry());
    let (block_bytes, read_only) = (geometry.logical_block_bytes, geometry.read_only);
    let laid =
        aside(move || loop_device::lay(&opened.open()?, &name, block_bytes, read_only)).await;
    let device = laid.map_err(|error| format!("cannot create a loop device: {error}"))?;
    helper.ready(device.clone())?;
    // As long as it is held, there is a file system.
    let mut tree = Some(tree);
    loop {
        let device = device.clone();
        tokio::select! {
            told = helper.told() => match told {
                HelperSignal::GiveUp => uplink.give_up("the device was detached by force".to_owned()),
                HelperSignal::Look => uplink.look(),
                HelperSignal::End => if tree.take().is_some() {
                    // Waits for writes that this thread passes on.
                    thread::spawn(move || loop_device::lift(&device));
                },
            },
            () = uplink.grown() => if let Some(tree) = tree.clone() {
                thread::spawn(move || grow(&tree, &device));
            },
        }
    }
}

/// The device is as large as the file from now on.
fn grow(tree: &DetachedMount, device: &Path) {
    if let Err(error) = tree.look().and_then(|()| loop_device::grow(device)) {
        tracing::warn!(%error, "the volume was expanded, but its device could not be resized");
    }
}
