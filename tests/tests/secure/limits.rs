//! Stalled clients and oversized requests must not lock out other clients.

use super::api::{curl, status};
use super::rig::{SecureCluster, expect_failure, expect_success, run, secure};
use crate::support::soon;
use holdfast_tests::cluster::{API_PORT, COME_UP_MAX, NBD_PORT, PEER_PORT};
use holdfast_tests::command;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;

/// The number of stalled connections on each port, which exceeds the node's limit.
const STALLED_CLIENTS: usize = 300;

/// Captures the `ClientHello` of a real TLS client.
fn client_hello() -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || run(&mut command!("curl", "--noproxy", "*", url)));
    let (mut stream, mut hello) = (listener.accept().unwrap().0, vec![0; 5]);
    stream.read_exact(&mut hello).unwrap();
    stream.take(u16::from_be_bytes([hello[3], hello[4]]).into()).read_to_end(&mut hello).unwrap();
    hello
}

fn stall(rig: &SecureCluster, port: u16, output: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(rig.at(0, port)).unwrap();
    stream.set_read_timeout(Some(COME_UP_MAX)).unwrap();
    if port == NBD_PORT {
        // This sends NBD_OPT_STARTTLS, and reads the greeting and NBD_REP_ACK.
        stream.write_all(b"\0\0\0\x03IHAVEOPT\0\0\0\x05\0\0\0\0").unwrap();
        let mut reply = [0; 38];
        stream.read_exact(&mut reply).unwrap();
        assert_eq!(reply[30..34], [0, 0, 0, 1]);
    }
    stream.write_all(output).unwrap();
    stream
}

#[track_caller]
fn assert_closed(mut stream: impl Read) {
    let end = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert!(matches!(end, Ok(_) | Err(ErrorKind::ConnectionReset)), "{end:?}");
}

#[test]
fn hundreds_of_stalled_handshakes_are_closed_and_block_no_client() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let rig = SecureCluster::serving(secure(3));
    let (viewer, client) = (rig.run_ok("token create --role viewer"), rig.client("app", ""));
    let hello = client_hello();
    let mut half_a_body = UnixStream::connect(rig.dir(0).join("api.sock")).unwrap();
    half_a_body.set_read_timeout(Some(COME_UP_MAX)).unwrap();
    half_a_body
        .write_all(b"POST /v1/volumes HTTP/1.1\r\nhost: h\r\ncontent-length: 9\r\n\r\n{")
        .unwrap();
    let mut stalled = Vec::new();
    rig.under_load(|| {
        for len in [0, 3, 100, hello.len()].into_iter().cycle().take(STALLED_CLIENTS) {
            stalled.extend(
                [PEER_PORT, API_PORT, NBD_PORT].map(|port| stall(&rig, port, &hello[..len])),
            );
        }
        stalled.push(stall(&rig, API_PORT, b"GET /healthz HTTP/1.1\r\nhost:"));
        expect_success(rig.with_token(&viewer, "status"));
        expect_success(run(&mut command!("nbdinfo", rig.uri(&client, "demo"))));
        rig.kill(2).unwrap();
        rig.start(2).unwrap();
        rig.wait_formed().unwrap();
    });
    // NBD keeps a stalled handshake for 30 s, unless a new connection needs its slot.
    let (nbd, others): (Vec<_>, Vec<_>) =
        stalled.into_iter().partition(|it| it.peer_addr().is_ok_and(|at| at.port() == NBD_PORT));
    others.into_iter().chain(nbd.into_iter().take(1)).for_each(assert_closed);
    assert_closed(half_a_body);
    assert!(rig.log(0).lines().count() < STALLED_CLIENTS, "refusals flood the log");
}

#[test]
fn headers_bodies_and_connections_have_limits() {
    let rig = SecureCluster::founded(secure(1));
    let (authority, admin) = (rig.authority(), rig.run_ok("token create --role admin"));
    let with = |args: &[&str]| status(curl(&rig, &authority, &admin, "/v1/volumes").args(args));
    assert_eq!(with(&["-H", "content-length: 100000000", "-d", ""]), 413);
    assert_eq!(with(&["-H", "transfer-encoding: chunked", "-d", &" ".repeat(65 << 10)]), 413);
    assert_eq!(with(&["-H", &format!("x: {}", "x".repeat(33 << 10))]), 431);

    let slot = |_| {
        let (mut stream, mut reply) =
            (UnixStream::connect(rig.dir(0).join("api.sock")).unwrap(), [0; 12]);
        stream.write_all(b"GET /v1/version HTTP/1.1\r\nhost: h\r\n\r\n").unwrap();
        stream.read_exact(&mut reply).unwrap();
        reply.ends_with(b"200").then_some(stream)
    };
    let slots: Vec<_> = (0..600).map_while(slot).collect();
    assert_eq!(slots.len(), 512);
    expect_failure(rig.ask(0, "token list"), "has reached its limit");
    assert_eq!(with(&[]), 200, "each listener has its own limit");
    drop(slots);
    soon("a free connection slot", || slot(0).is_some());
}
