//! An iSCSI session: an initiator's bytes, through the login and the session, to a device in memory that
//! answers when it likes.
//!
//! Checked: what the target says is well-formed, in order, and no answer to something that nobody asked; each
//! command has one end at most, and the window never closes for good; whoever ends leaves nothing behind.

mod pdu_generator;
mod response_checker;
mod samples;

use super::nbd::{FuzzPeer, SIZE_BYTES, TransportBehavior, device::MemoryDevice, geometry};
use crate::{Input, Labels, Target};
use holdfast_block::BlockDevice;
use holdfast_frontend::{
    Export, Exports,
    iscsi::{
        Credentials, IscsiSession, LoginEnd, LoginNegotiation, LoginProgress, NegotiatedSession,
        Portal, SessionEnd, Sessions, Target as Offered, TargetContext, Targets,
    },
    nbd::Connections,
    scsi::{Unit, UnitIdentity},
};
use holdfast_io::{BufPool, net::Hangup};
use holdfast_types::VolumeId;
use pdu_generator::PduGenerator;
use response_checker::ResponseChecker;
use std::{cell::Cell, io::Read, rc::Rc, time::Instant};

pub(super) const TARGET: Target = Target {
    name: "iscsi",
    about: "an iSCSI initiator: login and session, before a device in memory",
    run,
    // What a session's commands may hold, and the receive buffer.
    heap_bytes_max: 48 << 20,
    seeds: samples::seeds,
};

const NAME: &str = "iqn.x:one";
/// For those logins that have to show it.
const SECRETS: &str = "initiator me secretsecret1\ntarget it secretsecret2";

/// The input's bytes are the initiator's, from the first one on.
const RAW: u8 = 1;
/// They are so behind a login that succeeds.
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

    fn credentials(&self) -> Result<Option<Credentials>, String> {
        Ok(if self.has_secrets { Credentials::parse(SECRETS).ok() } else { None })
    }
}

fn run(input: &[u8], labels: &mut Labels) {
    let mut input = Input::new(input);
    let mode = input.u8();
    let traits = input.u8();
    let habits = TransportBehavior {
        piece: 1 + usize::from(input.u8()) * 97,
        held: usize::from(traits >> 4) * 8,
        newest_first: traits & 1 != 0,
        fails_every: if traits & 2 != 0 { 5 } else { 0 },
        deaf: false,
    };
    let targets = SingleExport { has_secrets: traits & 4 != 0 };
    let mut said = Vec::new();
    if mode == RAW {
        said.extend_from_slice(input.rest());
    } else {
        pdu_generator::login(&mut input, &mut said);
    }
    let Some(negotiated) = log_in(&said, habits.piece, &targets, labels) else { return };
    let rest = match mode {
        RAW | RAW_REQUESTS => PduGenerator::raw(input.rest()),
        _ => PduGenerator::new(input, &negotiated),
    };
    converse(*negotiated, rest, habits, labels);
}

/// What was agreed on. All that was said behind it is left over.
fn log_in(
    said: &[u8],
    piece: usize,
    targets: &SingleExport,
    labels: &mut Labels,
) -> Option<Box<NegotiatedSession>> {
    let mut negotiation = LoginNegotiation::new([7; 17]);
    let mut told = 0;
    let mut pieces = said.chunks(piece);
    loop {
        let progress = negotiation.step(targets);
        told += negotiation.output().len();
        assert!(told.is_multiple_of(4), "units are padded");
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
            Some(LoginProgress::Undecided(_)) => unreachable!("these exports admit everyone"),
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

/// The session, and what must be true of it.
fn converse(
    mut negotiated: NegotiatedSession,
    mut mouth: PduGenerator<'_>,
    habits: TransportBehavior,
    labels: &mut Labels,
) {
    let pool = BufPool::new(0);
    let device = Rc::new(MemoryDevice::new(geometry(false), pool.clone(), habits));
    let identity = UnitIdentity {
        volume: VolumeId::from_u128(1),
        target: NAME.into(),
        port: 1,
        removable: true,
    };
    let door = TargetContext {
        unit: Unit::new(identity, pool.clone()),
        device: device.clone() as Rc<dyn BlockDevice>,
        connections: Connections::new(),
        sessions: Sessions::default(),
    };
    let mut ear = ResponseChecker::new(&negotiated);
    // What came early is said first, as a socket would bring it.
    let early = std::mem::take(&mut negotiated.leftover);
    let mut session =
        IscsiSession::new(negotiated, &door, Rc::new(FuzzPeer(Cell::new(Hangup::No))), pool);
    let end = drive(&mut session, &device, &early, &mut mouth, habits, &mut ear);
    labels.see(format_args!("end: {end}"));
    ear.labels(labels);
    drop(session);
    assert!(door.connections.is_empty(), "it has left");
}

fn drive(
    session: &mut IscsiSession,
    device: &MemoryDevice,
    early: &[u8],
    mouth: &mut PduGenerator<'_>,
    habits: TransportBehavior,
    ear: &mut ResponseChecker,
) -> SessionEnd {
    let now = Instant::now();
    let mut said = early.to_vec();
    let mut at = 0;
    loop {
        session.complete();
        while session.has_output() {
            let (pieces, total) = session.gather();
            let mut sent = habits.piece.min(total);
            for piece in &pieces {
                let heard = &piece[..sent.min(piece.len())];
                ear.hear(heard);
                sent -= heard.len();
            }
            drop(pieces);
            session.sent(habits.piece.min(total));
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
        if at == said.len() {
            said.clear();
            at = 0;
            if !mouth.speak(ear, &mut said) {
                // What is under way comes to its end first.
                if device.held() > 0 {
                    device.release();
                    continue;
                }
                return SessionEnd::Lost;
            }
        }
        let mut piece = &said[at..(at + habits.piece).min(said.len())];
        let received = piece.read_vectored(&mut session.read_buffers()).unwrap_or_default();
        session.received(received);
        at += received;
    }
}

const _: () = assert!(SIZE_BYTES.is_multiple_of(512));
