//! Tests of [`super::Stream`] on real sockets.

use super::*;
use crate::net::Listener;
use std::{
    io::{Read as _, Write as _},
    sync::atomic::{AtomicUsize, Ordering},
};
use tempfile::tempdir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Accepts a connection on one runtime, and echoes its data from another thread's runtime with a
/// vectored write. Both sides must see the end of the stream.
async fn echo_across_runtimes(address: Address) {
    let listener = Listener::bind(&address).await.unwrap();
    let (client, accepted) =
        tokio::join!(Stream::connect(listener.local_addr()), listener.accept());
    let served = accepted.unwrap().0.detach();
    let mut client = client.unwrap();
    if matches!(address, Address::Tcp(_)) {
        assert!(sockopt::tcp_nodelay(&client).unwrap());
    }
    client.write_all(b"holdfast").await.unwrap();
    client.shutdown().await.unwrap();
    let server = std::thread::spawn(move || {
        runtime().block_on(async {
            let mut stream = served.attach().unwrap();
            assert_eq!(stream.hangup(), Hangup::Half, "the client will send no more");
            let mut all = Vec::new();
            stream.read_to_end(&mut all).await.unwrap();
            let (left, right) = all.split_at(3);
            let slices = [IoSlice::new(left), IoSlice::new(right)];
            assert_eq!(stream.write_vectored(&slices).unwrap(), all.len());
        });
    });
    let mut back = Vec::new();
    client.read_to_end(&mut back).await.unwrap();
    assert_eq!(back, b"holdfast");
    assert!(!client.cutter().is_backing_off());
    let is_responsive = client.silence().map(|silence| silence < Duration::from_secs(5));
    assert_eq!(is_responsive, matches!(address, Address::Tcp(_)).then_some(true));
    server.join().unwrap();
}

#[test]
fn tcp_streams_move_between_runtimes() {
    runtime().block_on(echo_across_runtimes("127.0.0.1:0".parse().unwrap()));
}

#[test]
fn dialling_resolves_names_and_reports_the_failed_address() {
    runtime().block_on(async {
        let listener = Listener::bind(&"127.0.0.1:0".parse().unwrap()).await.unwrap();
        let Address::Tcp(address) = listener.local_addr() else { unreachable!() };
        let port = address.port();
        for host in ["127.0.0.1", "localhost"] {
            Stream::dial(&format!("{host}:{port}")).await.unwrap();
            listener.accept().await.unwrap();
        }
        drop(listener);
        let closed = format!("127.0.0.1:{port}");
        let error = Stream::dial(&closed).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        assert!(error.to_string().contains(&closed), "{error}");
        assert!(Stream::dial("no port").await.is_err());
    });
}

#[test]
fn unix_streams_move_between_runtimes() {
    let dir = tempdir().unwrap();
    runtime().block_on(echo_across_runtimes(Address::Unix(dir.path().join("socket"))));
}

/// Sends more than any socket buffer holds to a reader that starts late.
async fn send_what_does_not_fit(address: Address) {
    const BYTES: usize = 32 << 20;
    let listener = Listener::bind(&address).await.unwrap();
    let (client, accepted) =
        tokio::join!(Stream::connect(listener.local_addr()), listener.accept());
    let (mut client, mut server) = (client.unwrap(), accepted.unwrap().0);
    let send = async {
        server.write_all(&vec![7; BYTES]).await.unwrap();
        server.shutdown().await.unwrap();
    };
    let receive = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let mut all = Vec::new();
        client.read_to_end(&mut all).await.unwrap();
        assert!(all.len() == BYTES && all.iter().all(|byte| *byte == 7));
    };
    tokio::join!(send, receive);
}

#[test]
fn a_writer_waits_while_the_socket_is_full() {
    let dir = tempdir().unwrap();
    runtime().block_on(async {
        send_what_does_not_fit("127.0.0.1:0".parse().unwrap()).await;
        send_what_does_not_fit(Address::Unix(dir.path().join("socket"))).await;
    });
}

#[test]
fn a_client_that_reads_its_answer_causes_no_wake_up_even_if_the_socket_was_once_full() {
    const QUESTIONS: usize = 200;
    const GREETING_BYTES: usize = 1 << 20;
    static WAKES: AtomicUsize = AtomicUsize::new(0);
    let (client, server) = std::os::unix::net::UnixStream::pair().unwrap();
    server.set_nonblocking(true).unwrap();
    let asking = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(20));
        (&client).read_exact(&mut vec![0; GREETING_BYTES]).unwrap();
        for _ in 0..QUESTIONS {
            (&client).write_all(b"?").unwrap();
            // The server is asleep again after each pause.
            std::thread::sleep(Duration::from_millis(1));
            (&client).read_exact(&mut [0]).unwrap();
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().on_thread_unpark(|| {
        WAKES.fetch_add(1, Ordering::Relaxed);
    });
    runtime.build().unwrap().block_on(async {
        let mut server = Stream::unix(UnixStream::from_std(server).unwrap()).unwrap();
        server.write_all(&vec![0; GREETING_BYTES]).await.unwrap();
        WAKES.store(0, Ordering::Relaxed);
        while server.read(&mut [0]).await.unwrap() > 0 {
            server.write_all(b"!").await.unwrap();
        }
    });
    asking.join().unwrap();
    let wakes = WAKES.load(Ordering::Relaxed);
    assert!(wakes < QUESTIONS * 3 / 2, "{wakes} wake-ups for {QUESTIONS} questions");
}
