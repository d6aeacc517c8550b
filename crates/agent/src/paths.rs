//! Probes a restricted node's paths to its engines with full-sized packets (ADR 0115).
//!
//! The probes choose the route of NBD connections. An engine's node that gets none reports the
//! volume as unreachable.

use crate::{
    detour::Route,
    uplink::{QUICK_MAX, Uplink},
};
use holdfast_cluster::peer::restricted::PROBE_BYTES;
use holdfast_io::net::{ShutdownHandle, Stream};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    task::JoinSet,
    time::{sleep, timeout},
};

/// The pause between two rounds of probes.
const INTERVAL: Duration = Duration::from_secs(1);
/// A direct path is avoided after this many rounds in which only a detour has worked.
const LOSSES_MAX: usize = 2;

/// The state of the direct paths, by the address of the storage node.
#[derive(Default)]
pub(crate) struct Paths {
    avoided: Mutex<BTreeSet<String>>,
    /// A connection has failed here, so the next probe needs a new one too.
    doubted: Mutex<BTreeSet<String>>,
    /// The NBD connections that take a direct path.
    direct: Mutex<Vec<(String, ShutdownHandle)>>,
}

impl Paths {
    pub(crate) fn is_avoided(&self, address: &str) -> bool {
        self.avoided.lock().contains(address)
    }

    pub(crate) fn doubt(&self, address: &str) {
        self.doubted.lock().insert(address.to_owned());
    }

    pub(crate) fn add_direct(&self, address: &str, stream: &Stream) {
        let mut all = self.direct.lock();
        all.retain(|it| !it.1.is_gone());
        all.push((address.to_owned(), stream.cutter()));
    }

    /// Closes the direct connections, so that their clients reconnect on a detour.
    fn avoid(&self, address: &str) {
        if self.avoided.lock().insert(address.to_owned()) {
            tracing::warn!(address, "the direct path to a storage node fails; check its MTU too");
        }
        self.direct.lock().extract_if(.., |it| it.0 == address).for_each(|it| it.1.reset());
    }
}

/// Probes each node that runs an engine for this one.
pub(crate) async fn keep_probing(uplink: Arc<Uplink>) -> ! {
    // Dropping a set ends its task.
    let mut tasks = BTreeMap::<String, JoinSet<!>>::new();
    loop {
        let addresses = uplink.engine_addresses();
        tasks.retain(|address, _| addresses.contains(address));
        uplink.paths.avoided.lock().retain(|address| addresses.contains(address));
        for address in addresses {
            let task = tasks.entry(address.clone()).or_default();
            if task.is_empty() {
                task.spawn(watch(uplink.clone(), address));
            }
        }
        sleep(INTERVAL).await;
    }
}

/// What the rounds of probes say about a direct path.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Use,
    Avoid,
    Undecided,
}

/// Judges one round. `losses` counts the rounds in which only a detour has worked, since the direct
/// path last did. If neither route works, the storage node is at fault, so that round does not count.
fn judge(losses: &mut usize, has_direct: bool, has_detour: bool) -> Verdict {
    *losses = if has_direct { 0 } else { *losses + usize::from(has_detour) };
    match *losses {
        _ if has_direct => Verdict::Use,
        LOSSES_MAX.. => Verdict::Avoid,
        _ => Verdict::Undecided,
    }
}

async fn watch(uplink: Arc<Uplink>, address: String) -> ! {
    let (mut direct, mut detour) = (None::<Stream>, None::<Stream>);
    let (mut losses, mut verdict) = (0, Verdict::Undecided);
    loop {
        let is_doubted = uplink.paths.doubted.lock().remove(&address);
        direct = probe(&uplink, &address, Route::Direct, direct.filter(|_| !is_doubted)).await;
        // Until the verdict, both routes need a handshake, so a busy CPU fails them alike.
        detour = detour.filter(|_| direct.is_none() && !is_doubted && verdict == Verdict::Avoid);
        if direct.is_none() {
            detour = probe(&uplink, &address, Route::Detour, detour).await;
        }
        verdict = judge(&mut losses, direct.is_some(), detour.is_some());
        match verdict {
            Verdict::Use => _ = uplink.paths.avoided.lock().remove(&address),
            Verdict::Avoid => uplink.paths.avoid(&address),
            Verdict::Undecided => {}
        }
        sleep(INTERVAL).await;
    }
}

/// Sends one probe, on `kept` or on a new connection. Returns the connection if the probe passes.
async fn probe(
    uplink: &Uplink,
    address: &str,
    route: Route,
    kept: Option<Stream>,
) -> Option<Stream> {
    let echoed = async move {
        let mut stream = match kept {
            Some(stream) => stream,
            None => uplink.open_probe(address, route).await.ok()?,
        };
        for bytes in PROBE_BYTES {
            let mut padding = uplink.process().id.0.to_vec();
            padding.resize(bytes, 0);
            stream.write_all(&padding).await.ok()?;
            stream.read_exact(&mut padding).await.ok()?;
        }
        Some(stream)
    };
    timeout(QUICK_MAX, Box::pin(echoed)).await.ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direct_path_is_avoided_from_its_second_loss_until_it_works() {
        let mut losses = 0;
        for (has_direct, has_detour, expected) in [
            (false, true, Verdict::Undecided),
            (true, false, Verdict::Use),
            (false, true, Verdict::Undecided),
            (false, false, Verdict::Undecided),
            (false, true, Verdict::Avoid),
            (false, false, Verdict::Avoid),
            (true, false, Verdict::Use),
        ] {
            assert_eq!(judge(&mut losses, has_direct, has_detour), expected);
        }
    }
}
