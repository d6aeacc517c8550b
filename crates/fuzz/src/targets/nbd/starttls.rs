//! Fuzzes NBD handshakes in which TLS is offered or required. TLS itself does not run here.
//!
//! If TLS is required, the server must not access the exports before it starts. TLS may start only
//! once, and the server must then forget everything that was negotiated in plaintext.

use super::{FuzzExports, OPTIONS_MAX, STARTTLS};
use crate::{Input, Labels};
use holdfast_frontend::nbd::{HandshakeEnd, HandshakeProgress, Negotiation, Tls, proto::option};
use holdfast_frontend::{Export, Exports};
use holdfast_testkit::nbd::option_bytes;

const OFFERED: FuzzExports = FuzzExports { read_only: false };
/// Fixed newstyle, and no zeroes.
const FLAGS: [u8; 4] = [0, 0, 0, 3];

struct HiddenExports;

impl Exports for HiddenExports {
    fn list(&self) -> Vec<Export> {
        panic!("the server accessed the exports before TLS started")
    }
}

/// After the TLS policy, the input is a series of length-prefixed chunks, one for each socket read.
pub(super) fn run(mut input: Input<'_>, labels: &mut Labels) {
    let (tls, exports) = input
        .pick::<(_, &dyn Exports)>(&[(Tls::Required, &HiddenExports), (Tls::Offered, &OFFERED)]);
    let mut negotiation = Negotiation::with_tls(OPTIONS_MAX, tls);
    match negotiate(&mut negotiation, &mut input, exports) {
        HandshakeProgress::StartTls => {}
        HandshakeProgress::End(HandshakeEnd::Violation(why)) => {
            return labels.see(format_args!("TLS {tls:?}: {why}"));
        }
        _ => return labels.see(format_args!("TLS {tls:?}: never begun")),
    }
    let mut fresh = Negotiation::new(OPTIONS_MAX);
    fresh.received(&FLAGS);
    let wanted = negotiate(&mut fresh, &mut { input }, &OFFERED);
    match (negotiate(&mut negotiation, &mut input, &OFFERED), wanted) {
        (HandshakeProgress::Done(it), HandshakeProgress::Done(wanted)) => {
            assert_eq!(
                (it.export, it.mode, it.contexts),
                (wanted.export, wanted.mode, wanted.contexts)
            );
            labels.see(format_args!("TLS {tls:?}: agreed"));
        }
        (HandshakeProgress::End(_), _) => labels.see(format_args!("TLS {tls:?}: begun, and left")),
        (progress, wanted) => panic!("{progress:?} in place of {wanted:?}"),
    }
}

fn negotiate(
    negotiation: &mut Negotiation,
    input: &mut Input<'_>,
    exports: &dyn Exports,
) -> HandshakeProgress {
    loop {
        negotiation.sent();
        match negotiation.step(exports) {
            None => {}
            Some(HandshakeProgress::NeedMore) if input.is_empty() => {
                return HandshakeProgress::End(HandshakeEnd::Closed);
            }
            Some(HandshakeProgress::NeedMore) => {
                let len = input.u8().into();
                negotiation.received(input.bytes(len));
            }
            Some(progress) => return progress,
        }
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let [start, list, structured] =
        [option::STARTTLS, option::LIST, option::STRUCTURED_REPLY].map(|it| option_bytes(it, &[]));
    let go = option_bytes(option::GO, b"\0\0\0\x03one\0\0");
    let sessions: [&[&[u8]]; 4] = [
        &[&FLAGS, &list, &structured, &start, &start, &go],
        &[&FLAGS, &go, &option_bytes(option::EXPORT_NAME, b"one")],
        &[&FLAGS, &[&start[..], &structured].concat(), &go],
        &[&FLAGS, &option_bytes(option::STARTTLS, b"x"), &start],
    ];
    let of = |tls| {
        sessions.map(|pieces| {
            let client_bytes =
                pieces.iter().flat_map(|piece| [&[piece.len() as u8], *piece].concat());
            [STARTTLS, tls].into_iter().chain(client_bytes).collect()
        })
    };
    [of(0), of(1)].concat()
}
