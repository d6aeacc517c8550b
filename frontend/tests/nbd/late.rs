//! Tests of late writes, without sockets. Writes on an abandoned connection must not take effect
//! after those of a newer connection.

use super::{device::MemoryDevice, device::Peer, server::One, server::geometry};
use holdfast_block::BlockError;
use holdfast_frontend::{
    Export,
    nbd::{ConnectionEnd, Connections, HandshakeProgress, Negotiated, Negotiation, Transmission},
};
use holdfast_io::{BufPool, net::Hangup};
use holdfast_testkit::nbd::{Mode, WRITE, header};
use std::{io::Read, rc::Rc, time::Instant};

/// Performs the minimal handshake, with `NBD_OPT_EXPORT_NAME`.
fn handshake() -> Negotiated {
    let mut negotiation = Negotiation::new(1);
    negotiation.received(b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\x03one");
    let export = Export { name: "one".into(), description: String::new(), geometry: geometry() };
    loop {
        match negotiation.step(&One(export.clone().into())) {
            None => {}
            Some(HandshakeProgress::Done(negotiated)) => return negotiated,
            other => panic!("{other:?}"),
        }
    }
}

/// A device's connections.
struct Clients {
    device: Rc<MemoryDevice>,
    connections: Connections,
    pool: BufPool,
}

impl Clients {
    fn new() -> Self {
        let pool = BufPool::new(0);
        let device = Rc::new(MemoryDevice::new(geometry(), pool.clone()));
        Self { device, connections: Connections::new(), pool }
    }

    fn join(&self, negotiated: &Negotiated, hangup: Hangup) -> Transmission {
        let far = Peer::new(hangup);
        let device = self.device.clone();
        Transmission::new(negotiated, device, &self.connections, far, self.pool.clone())
    }

    fn writes(&self) -> usize {
        self.device.log.borrow().len()
    }
}

/// Delivers a write of one sector.
fn write(transmission: &mut Transmission) {
    receive(transmission, &[header(Mode::Simple, WRITE, 0, 1, 0, 512), vec![7; 512]].concat());
}

fn receive(transmission: &mut Transmission, bytes: &[u8]) {
    let received = (&mut &*bytes).read_vectored(&mut transmission.read_buffers()).unwrap();
    assert_eq!(received, bytes.len());
    transmission.received(received);
    transmission.take_requests(Instant::now()).unwrap();
}

#[test]
fn an_abandoned_connection_is_fenced_if_it_joins_after_a_newer_write() {
    for hangup in [Hangup::Half, Hangup::Full] {
        let clients = Clients::new();
        // Both connections waited for the volume to be served, and the newer one is admitted first.
        let (older, newer) = (handshake(), handshake());
        let mut newer = clients.join(&newer, Hangup::No);
        write(&mut newer);
        let older = clients.join(&older, hangup);
        assert_eq!(older.ended(), Some(ConnectionEnd::SessionClosed));
        assert_eq!((clients.writes(), newer.ended()), (1, None));
    }
}

#[test]
fn a_delayed_connection_is_served_if_it_is_alive_or_no_newer_one_wrote() {
    let clients = Clients::new();
    let (first, older, newer) = (handshake(), handshake(), handshake());
    let mut newer = clients.join(&newer, Hangup::No);
    // A write on `first` does not fence `older`, which connected after it.
    let mut first = clients.join(&first, Hangup::No);
    write(&mut first);
    let mut left = clients.join(&older, Hangup::Half);
    assert_eq!(left.ended(), None);
    write(&mut left);
    drop(left);
    write(&mut newer);
    let mut there = clients.join(&older, Hangup::No);
    write(&mut there);
    assert_eq!((clients.writes(), there.ended()), (4, None));
}

#[test]
fn an_abandoned_connection_is_fenced_even_after_the_newer_writer_closed() {
    let clients = Clients::new();
    let (older, newer) = (handshake(), handshake());
    let mut newer = clients.join(&newer, Hangup::No);
    write(&mut newer);
    drop(newer);
    assert_eq!(clients.join(&older, Hangup::Half).ended(), Some(ConnectionEnd::SessionClosed));
}

#[test]
fn the_kernel_loses_its_connection_instead_of_a_request_when_the_engine_stops() {
    for (identify, ends) in [(b"HS", None), (b"HK", Some(ConnectionEnd::SessionClosed))] {
        let clients = Clients::new();
        let mut client = clients.join(&handshake(), Hangup::No);
        let request = [&b"\x25\x60\x95\x13\0\0"[..], identify, b"COOKIE..CLIENT..\0\0\0\0"];
        receive(&mut client, &request.concat());
        client.complete();
        let reply = client.gather().1;
        client.sent(reply);
        clients.device.fail.set(Some(BlockError::Stopped));
        write(&mut client);
        client.complete();
        assert_eq!((client.ended(), client.has_output()), (ends, ends.is_none()));
    }
}
