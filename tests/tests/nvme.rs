//! Tests the daemon's NVMe/TCP sockets with a scripted host. `tests/vm` has the kernel's host.

#![allow(clippy::unwrap_used, clippy::expect_used)]

#[path = "../../frontend/tests/nvme/wire.rs"]
#[allow(dead_code)]
mod wire;

use holdfast_tests::fixture::Fixture;
use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};
use wire::{Answer, Answer::*, HOST, capsule, command, io};

/// Sends `bytes`, and returns the next answer.
fn exchange(mut queue: &TcpStream, bytes: &[u8]) -> Answer {
    queue.write_all(bytes).unwrap();
    loop {
        let mut pdu = vec![0; 8];
        queue.read_exact(&mut pdu).unwrap();
        pdu.resize(wire::dword(&pdu, 4) as usize, 0);
        queue.read_exact(&mut pdu[8..]).unwrap();
        if let Some(answer) = wire::answers(&pdu).pop() {
            return answer;
        }
    }
}

#[test]
fn the_printed_address_serves_the_volume_until_it_is_detached_or_the_cluster_is_secured() {
    let fixture = Fixture::start(["--size", "64MiB", "--nvme", "127.0.0.1:0"]).unwrap();
    let shown = fixture.holdfast(&["volume", "show", "demo"]).unwrap().out;
    let (_, line) = shown.split_once("nvme connect -t tcp -a 127.0.0.1 -s ").expect(&shown);
    let (port, nqn) = line.lines().next().unwrap().split_once(" -n ").unwrap();
    let connect = |nqn, queue, controller| {
        let stream = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        (exchange(&stream, &wire::connect(HOST, nqn, queue, controller)), stream)
    };
    assert_eq!(connect(&nqn[..nqn.len() - 1], 0, 0xffff).0, Failed(0x182), "another volume id");

    let (Done(controller), mut admin) = connect(nqn, 0, 0xffff) else { panic!("refused") };
    assert_eq!(exchange(&admin, &wire::enable()), Done(0));
    // Disable the keep-alive timeout, and enable ANA notices.
    exchange(&admin, &capsule(command(9, &[0x0f, 0], 0), &[]));
    exchange(&admin, &capsule(command(9, &[0x0b, 0x800], 0), &[]));
    let (_, mut queue) = connect(nqn, 1, controller as u16);
    let data: Vec<u8> = (0..1 << 20).map(|at| (at % 251) as u8).collect();
    assert_eq!(exchange(&queue, &capsule(io(1, 1, data.len()), &[])), Ready(0, 1 << 20));
    queue.write_all(&wire::data(0, 0, &data, true)).unwrap();
    let event_request = capsule(command(0x0c, &[], 0), &[]);
    assert_eq!(exchange(&admin, &event_request), Done(0x0c_0302));
    let unconfirmed = exchange(&queue, &capsule(io(2, 1, 512), &[]));
    assert_eq!((unconfirmed, exchange(&queue, &[])), (Data(vec![0; 512]), Done(0)));
    admin.write_all(&event_request).unwrap();
    assert_eq!(exchange(&queue, &[]), Done(0));
    assert!(exchange(&queue, &capsule(io(2, 1, data.len()), &[])) == Data(data));

    fixture.holdfast(&["volume", "detach", "demo"]).unwrap();
    admin.read_to_end(&mut Vec::new()).unwrap();
    assert_eq!(connect(nqn, 0, 0xffff).0, Failed(0x181));
    let secured = fixture.holdfast(&["cluster", "secure"]).unwrap();
    assert_eq!(connect(nqn, 0, 0xffff).0, Failed(0x4184), "{secured:?}");
}
