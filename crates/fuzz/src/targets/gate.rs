//! Fuzzes the peer port of a secure cluster, including join requests and their replies. The input
//! is sent in plaintext, or over TLS with a trusted key, an unknown key or no client key.
//!
//! The gate must admit only the trusted key, and only with its own node id. It must identify an
//! applicant by the key that the applicant presented.

use crate::peers::{MEMBER, NODE, STRANGER, block_on, connection, must, send_and_close};
use crate::{Input, Labels, Target};
use holdfast_io::net::tls;
use holdfast_link::gate::admission::{self, AdmissionReply, AdmissionRequest, Applicant};
use holdfast_link::gate::{InboundPeer, PeerGate};
use holdfast_link::greeting::{self, GreetingError};
use holdfast_trust::{Fingerprint, KeyPossessionVerifier, SERVER_NAME, Token, key_of};
use holdfast_types::NodeId;
use holdfast_wire::Frame;
use holdfast_wire::peer::{Hello, HelloPurpose, PROTOCOL_VERSION};
use std::sync::Arc;

pub(super) const TARGET: Target = Target {
    name: "gate",
    about: "who connects to a secure node, or asks to join",
    run,
    // This covers the longest reply with the allocations that its length fields can cause, or the
    // TLS buffers of two streams.
    heap_bytes_max: 4 << 20,
    seeds,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerIdentity {
    Plain,
    Nameless,
    Stranger,
    Member,
    /// The input is a node's reply to an admission request.
    Answerer,
}

const ALL: [PeerIdentity; 5] = [
    PeerIdentity::Plain,
    PeerIdentity::Nameless,
    PeerIdentity::Stranger,
    PeerIdentity::Member,
    PeerIdentity::Answerer,
];

fn run(input: &[u8], labels: &mut Labels) {
    let mut input = Input::new(input);
    let (who, client_bytes) = (input.pick(&ALL), input.rest());
    let shown = match who {
        PeerIdentity::Answerer => return reply(client_bytes, labels),
        PeerIdentity::Plain | PeerIdentity::Nameless => None,
        PeerIdentity::Stranger => Some(STRANGER.shown.clone()),
        PeerIdentity::Member => Some(MEMBER.shown.clone()),
    };
    let key = shown.as_ref().map(|shown| must(key_of(&shown.cert)));
    let gate = PeerGate::new(MEMBER.key_store.clone(), Vec::new(), false);
    let (arrival, ()) = block_on(async {
        let (mut near, mut far) = connection();
        let call = async {
            if who != PeerIdentity::Plain {
                let config = tls::client_config(Arc::new(KeyPossessionVerifier), shown);
                must(far.connect_tls(config, must(SERVER_NAME.try_into())).await);
            }
            send_and_close(&mut far, client_bytes).await;
        };
        tokio::join!(async move { gate.admit(&mut near, "host:1").await }, call)
    });
    let outcome = match arrival {
        Ok(InboundPeer::Node(hello)) => {
            assert_eq!(
                (who, hello.from),
                (PeerIdentity::Member, NODE),
                "the gate admitted the wrong peer"
            );
            "let in"
        }
        Ok(InboundPeer::Applicant(known_by, applicant)) => {
            assert_eq!(Some(known_by), key);
            applicant.map_or("asks for keys", |_| "asks to join")
        }
        Ok(InboundPeer::Restricted(known_by, _)) => {
            assert_eq!(Some(known_by), key);
            "asks as a restricted node"
        }
        Err(GreetingError::Refused(_)) => "refused",
        Err(_) => "not understood",
    };
    labels.see(format_args!("{who:?}: {outcome}"));
}

/// Parses an admission reply, and checks that a node can still issue its certificate after it
/// adopts the trust store and keys in the reply.
fn reply(mut client_bytes: &[u8], labels: &mut Labels) {
    match block_on(admission::reply(&mut client_bytes)) {
        Ok(AdmissionReply::Keys(trust_store, keys)) => {
            let mut key_store = STRANGER.key_store.clone();
            key_store.follow(NODE, &trust_store);
            key_store.take_keys(keys);
            must(key_store.certify(&[], STRANGER.made_s));
            labels.see(format_args!("reply: keys"));
        }
        Ok(_) => labels.see(format_args!("reply: words")),
        Err(_) => labels.see(format_args!("reply: not understood")),
    }
}

fn framed(message: &impl serde::Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    must(block_on(admission::send(&mut bytes, message)));
    bytes
}

fn hello(from: NodeId) -> Vec<u8> {
    let hello = Hello {
        version: PROTOCOL_VERSION,
        cluster: None,
        from,
        to: None,
        purpose: HelloPurpose::Meta,
    };
    let mut bytes = Vec::new();
    must(block_on(greeting::send(&mut bytes, &Frame::Hello(hello))));
    bytes
}

fn seeds() -> Vec<Vec<u8>> {
    let other = NodeId::from_u128(2);
    let token = must(Token::generate(Fingerprint([1; 32])));
    let applicant = Applicant {
        token,
        cluster: None,
        node: other,
        name: "n".into(),
        address: "h:1".into(),
        is_compute: false,
    };
    let messages = [
        hello(NODE),
        [framed(&AdmissionRequest::Node(NODE)), hello(NODE)].concat(),
        [framed(&AdmissionRequest::Node(NODE)), hello(other)].concat(),
        [framed(&AdmissionRequest::Node(other)), hello(other)].concat(),
        framed(&AdmissionRequest::Refusal("no".into())),
        framed(&AdmissionRequest::Application(None)),
        framed(&AdmissionRequest::Application(Some(Box::new(applicant)))),
        framed(&AdmissionReply::Keys(
            Box::new(MEMBER.key_store.trust_store().clone()),
            MEMBER.key_store.shared_keys(),
        )),
    ];
    let of = |who: u8| messages.iter().map(move |message| [&[who], &message[..]].concat());
    (0..ALL.len() as u8).flat_map(of).collect()
}
