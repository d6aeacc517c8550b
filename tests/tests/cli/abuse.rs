//! Hostile or broken clients must not affect other clients.

use holdfast_tests::daemon::Options;
use holdfast_tests::fixture::Fixture;
use holdfast_tests::{command, tools};
use rustix::process::Signal;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// The number of stalled connections, which exceeds the node's limit.
const STALLED_CLIENTS: usize = 600;
const STOP_MAX: Duration = Duration::from_secs(20);

#[test]
fn stalled_clients_do_not_block_others() {
    let mut fixture =
        Fixture::start_as(|dir| Options::new(dir).with_small_log().with(["--size", "1MiB"]))
            .unwrap();
    let connect = |name: &str| UnixStream::connect(fixture.data_dir().join(name)).unwrap();
    // These clients connect, but never start the handshake.
    let stalled: Vec<_> = (0..STALLED_CLIENTS).map(|_| connect("nbd.sock")).collect();
    tools::succeed(&mut command!("nbdinfo", "--size", fixture.unix())).unwrap();
    // This client sends half a request to the management API.
    let mut half = connect("api.sock");
    half.write_all(b"GET /v1/sta").unwrap();
    fixture.status().unwrap();
    fixture.daemon.signal(Signal::TERM).unwrap();
    let status = fixture.daemon.wait(STOP_MAX).unwrap();
    assert_eq!(status.code(), Some(0), "{}", fixture.daemon.log());
    drop((stalled, half));
}
