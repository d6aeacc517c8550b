//! Detects that this machine is cut off from the cluster, before another one replaces it.
//!
//! Fencing stops the writes of a replaced server, but not its answers from memory. It could still
//! grant locks, and it would report I/O errors to its clients once it learns of the fence.

use holdfast_api::client::Client;
use rustix::fs::{Mode, OFlags, open};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::{Instant, sleep, sleep_until},
};

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const BLOCK_BYTES: usize = 4096;

/// Returns when there has been no proof of contact with the cluster for `limit`.
///
/// A read from the device is such a proof, because the engine answers it only under leases from a
/// quorum. A throttled or overloaded volume can be slow, so answers from most nodes count too.
pub(crate) async fn lost(client: &Client, device: &Path, limit: Duration) {
    let mut proven = Instant::now();
    loop {
        sleep(PROBE_INTERVAL).await;
        let began = Instant::now();
        let mut read = probe(device.to_owned());
        loop {
            let ask = async {
                loop {
                    sleep(PROBE_INTERVAL).await;
                    let asked = Instant::now();
                    let nodes = client.nodes().await.unwrap_or_default();
                    if nodes.iter().filter(|node| node.online).count() * 2 > nodes.len() {
                        return asked;
                    }
                }
            };
            tokio::select! {
                biased;
                read = &mut read => {
                    proven = if read.unwrap_or(false) { proven.max(began) } else { proven };
                    break;
                }
                asked = ask => proven = asked,
                () = sleep_until(proven + limit) => return,
            }
        }
        if proven.elapsed() > limit {
            return;
        }
    }
}

fn probe(device: PathBuf) -> JoinHandle<bool> {
    spawn_blocking(move || {
        let mut buffer = [0; 2 * BLOCK_BYTES];
        let start = buffer.as_ptr().align_offset(BLOCK_BYTES);
        let file = open(device, OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty());
        file.and_then(|file| rustix::io::read(file, &mut buffer[start..][..BLOCK_BYTES])).is_ok()
    })
}
