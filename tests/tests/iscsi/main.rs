//! Real iSCSI initiators against the daemon: libiscsi's conformance tests and tools, QEMU, and fio behind it.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod clients;
mod conformance;
mod nodes;
mod reservations;
mod restart;
mod secrets;

use holdfast_testkit::Wait;
use holdfast_tests::{command, fixture::Fixture};
use std::{
    path::Path,
    process::{Child, Stdio},
    time::Duration,
};

/// Starts a daemon that serves a 256 MiB volume over iSCSI, on a free port of all addresses.
fn serve(further: &[&str]) -> Fixture {
    serve_at("0.0.0.0:0", further)
}

fn serve_at(portal: &str, further: &[&str]) -> Fixture {
    let args = ["--size", "256MiB", "--iscsi", portal];
    Fixture::start(args.iter().chain(further).copied()).unwrap()
}

/// Returns a volume's URL for libiscsi.
fn url(fixture: &Fixture, volume: &str) -> String {
    let said = fixture.holdfast(&["volume", "show", volume, "-o", "json"]).unwrap();
    let shown: serde_json::Value = serde_json::from_str(&said.out).unwrap();
    shown["attached"]["iscsi"]
        .as_str()
        .unwrap_or_else(|| panic!("no URL in {}", said.out))
        .to_owned()
}

/// A qemu-nbd that serves an iSCSI URL over NBD. It is killed when dropped.
struct Bridge {
    child: Child,
    uri: String,
}

impl Bridge {
    fn start(url: &str, socket: &Path) -> Bridge {
        let child =
            command!("qemu-nbd", "-t", "-e", "8", "-f", "raw", "-x", "demo", "-k", socket, url)
                .args(["--cache", "none", "--aio", "threads", "--discard", "unmap"])
                .stdin(Stdio::null())
                .spawn()
                .unwrap();
        let uri = format!("nbd+unix:///demo?socket={}", socket.display());
        let mut bridge = Bridge { child, uri };
        Wait::new(Duration::from_secs(20), 5).until("qemu-nbd to listen", || {
            assert!(bridge.child.try_wait().unwrap().is_none(), "qemu-nbd ended");
            std::os::unix::net::UnixStream::connect(socket).is_ok()
        });
        bridge
    }
}

impl Drop for Bridge {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
