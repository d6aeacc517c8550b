//! Fuzzes an iSCSI login and session, backed by an in-memory device that delays and reorders
//! completions. The target checks that:
//!
//! - responses are well-formed, are numbered in order, and belong to outstanding tasks;
//! - each command completes at most once;
//! - the command window never moves backwards;
//! - a session that ends unregisters its connection.

mod pdu_generator;
mod response_checker;
mod samples;

use super::nbd::{SIZE_BYTES, TransportBehavior, device::FuzzDevice, geometry};
use crate::{Input, Labels, Target};
use holdfast_block::BlockDevice;
use holdfast_frontend::{
    ClientRefusal, Export, Exports,
    iscsi::{
        Credentials, IscsiSession, LoginEnd, LoginNegotiation, LoginProgress, NegotiatedSession,
        Portal, SessionEnd, Sessions, Target as Offered, TargetContext, Targets,
    },
    nbd::Connections,
    scsi::{Unit, UnitIdentity},
};
use holdfast_io::{BufPool, net::Hangup};
use holdfast_testkit::device::Peer;
use holdfast_types::VolumeId;
use pdu_generator::PduGenerator;
use response_checker::ResponseChecker;
use std::{io::Read, rc::Rc, time::Instant};

pub(super) const TARGET: Target = Target {
    name: "iscsi",
    about: "an iSCSI initiator: login and session, before a device in memory",
    run,
    // This covers the data of a session's outstanding commands, and the receive buffer.
    heap_bytes_max: 48 << 20,
    seeds: samples::seeds,
};

const NAME: &str = "iqn.x:one";
/// The CHAP secrets for runs that require authentication.
const SECRETS: &str = "initiator me secretsecret1\ntarget it secretsecret2";

/// In this mode, the input is the initiator's raw byte stream, including the login.
const RAW: u8 = 1;
/// In this mode, the input is sent unchanged after a generated login.
const RAW_REQUESTS: u8 = 2;

struct SingleExport {
    has_secrets: bool,
}

impl Exports for SingleExport {
    fn list(&self) -> Vec<Export> {
        vec![Export { name: "one".into(), description: String::new(), geometry: geometry(false) }]
    }
}

impl Targets for SingleExport {
    fn portal_group(&self) -> u16 {
        1
    }

    fn targets(&self) -> Vec<Offered> {
        let portals = vec![Portal { address: "192.0.2.1:3260".into(), group: 1 }];
        vec![Offered { name: NAME.into(), portals }]
    }

    fn served(&self, target: &str) -> Option<Export> {
        (target == NAME).then(|| self.list().remove(0))
    }

    fn credentials(&self) -> Result<Option<Credentials>, ClientRefusal> {
        Ok(if self.has_secrets { Credentials::parse(SECRETS).ok() } else { None })
    }
}

fn run(input: &[u8], labels: &mut Labels) {
    let mut input = Input::new(input);
    let mode = input.u8();
    let traits = input.u8();
    let behavior = TransportBehavior {
        piece: 1 + usize::from(input.u8()) * 97,
        held: usize::from(traits >> 4) * 8,
        newest_first: traits & 1 != 0,
        fails_every: if traits & 2 != 0 { 5 } else { 0 },
        defers_reads: false,
    };
    let targets = SingleExport { has_secrets: traits & 4 != 0 };
    let mut client_bytes = Vec::new();
    if mode == RAW {
        client_bytes.extend_from_slice(input.rest());
    } else {
        pdu_generator::login(&mut input, &mut client_bytes);
    }
    let Some(negotiated) = log_in(&client_bytes, behavior.piece, &targets, labels) else { return };
    let rest = match mode {
        RAW | RAW_REQUESTS => PduGenerator::raw(input.rest()),
        _ => PduGenerator::new(input, &negotiated),
    };
    run_session(*negotiated, rest, behavior, labels);
}

/// Runs the login and returns the negotiated session, whose `leftover` holds the bytes that
/// followed the login.
fn log_in(
    client_bytes: &[u8],
    piece: usize,
    targets: &SingleExport,
    labels: &mut Labels,
) -> Option<Box<NegotiatedSession>> {
    let mut negotiation = LoginNegotiation::new([7; 17]);
    let mut sent_bytes = 0;
    let mut pieces = client_bytes.chunks(piece);
    loop {
        let progress = negotiation.step(targets);
        sent_bytes += negotiation.output().len();
        assert!(sent_bytes.is_multiple_of(4), "a PDU is not padded to four bytes");
        negotiation.sent();
        let end = match progress {
            None => continue,
            Some(LoginProgress::NeedMore) => match pieces.next() {
                Some(bytes) => {
                    negotiation.received(bytes);
                    continue;
                }
                None => LoginEnd::Closed,
            },
            Some(LoginProgress::Undecided(_)) => unreachable!("these exports admit every client"),
            Some(LoginProgress::Done(mut negotiated)) => {
                let parameters = &negotiated.parameters;
                labels.see(format_args!(
                    "logged in: digests {} {}, asked {}, immediate {}",
                    parameters.header_digest,
                    parameters.data_digest,
                    parameters.initial_r2t,
                    parameters.immediate_data
                ));
                assert!(parameters.first_burst <= parameters.max_burst);
                negotiated.leftover.extend(pieces.flatten());
                return Some(negotiated);
            }
            Some(LoginProgress::End(end)) => end,
        };
        match end {
            LoginEnd::Refused { refusal, .. } => {
                labels.see(format_args!("refused: {:?}", refusal.failure));
            }
            end => labels.see(format_args!("no login: {end}")),
        }
        return None;
    }
}

/// Runs the full feature phase and checks the target's responses.
fn run_session(
    mut negotiated: NegotiatedSession,
    mut generator: PduGenerator<'_>,
    behavior: TransportBehavior,
    labels: &mut Labels,
) {
    let pool = BufPool::new(0);
    let device = Rc::new(FuzzDevice::new(geometry(false), pool.clone(), behavior));
    let identity = UnitIdentity {
        volume: VolumeId::from_u128(1),
        target: NAME.into(),
        port: 1,
        removable: true,
    };
    let context = TargetContext {
        unit: Unit::new(identity, pool.clone()),
        device: device.clone() as Rc<dyn BlockDevice>,
        connections: Connections::new(),
        sessions: Sessions::default(),
    };
    let mut checker = ResponseChecker::new(&negotiated);
    // Bytes that arrived with the login are delivered first, as if read from the socket.
    let early = std::mem::take(&mut negotiated.leftover);
    let mut session = IscsiSession::new(negotiated, &context, Peer::new(Hangup::No), pool);
    let end = drive(&mut session, &device, &early, &mut generator, behavior, &mut checker);
    labels.see(format_args!("end: {end}"));
    checker.labels(labels);
    drop(session);
    assert!(context.connections.is_empty(), "the connection is still registered");
}

fn drive(
    session: &mut IscsiSession,
    device: &FuzzDevice,
    early: &[u8],
    generator: &mut PduGenerator<'_>,
    behavior: TransportBehavior,
    checker: &mut ResponseChecker,
) -> SessionEnd {
    let now = Instant::now();
    let mut client_bytes = early.to_vec();
    let mut at = 0;
    loop {
        session.complete();
        while session.has_output() {
            let (pieces, total) = session.gather();
            let mut sent = behavior.piece.min(total);
            for piece in &pieces {
                let chunk = &piece[..sent.min(piece.len())];
                checker.receive(chunk);
                sent -= chunk.len();
            }
            drop(pieces);
            session.sent(behavior.piece.min(total));
        }
        if let Some(end) = session.ended() {
            return end;
        }
        match session.take_requests(now) {
            Ok(true) => continue,
            Ok(false) => {}
            Err(end) => return end,
        }
        if session.is_full() || session.leaving().is_some() {
            device.release();
            continue;
        }
        if at == client_bytes.len() {
            client_bytes.clear();
            at = 0;
            if !generator.generate(checker, &mut client_bytes) {
                // Complete the requests in flight before ending the session.
                if device.held() > 0 {
                    device.release();
                    continue;
                }
                return SessionEnd::Lost;
            }
        }
        let mut piece = &client_bytes[at..(at + behavior.piece).min(client_bytes.len())];
        let received = piece.read_vectored(&mut session.read_buffers()).unwrap_or_default();
        session.received(received);
        at += received;
    }
}

const _: () = assert!(SIZE_BYTES.is_multiple_of(512));
