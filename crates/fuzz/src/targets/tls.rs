//! TLS in a stream, as server and as client: any bytes for a handshake, and behind a real one any
//! records, sealed with the right key. Anybody gets so far, since certificates are judged later.
//!
//! Checked: no recorded bytes pass for a handshake; what is read is the data that was sealed, up
//! to the first record that was changed, and all of it where there was nothing but data.

use crate::peers::{MEMBER, STRANGER, block_on, connection, sure};
use crate::{Input, Labels, Target};
use aws_lc_rs::aead::{
    AES_128_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, Nonce, UnboundKey,
};
use holdfast_io::net::{Stream, tls};
use holdfast_trust::{KeyPossessionVerifier, SERVER_NAME};
use rustls::{
    ClientConfig, ClientConnection, Connection, ConnectionTrafficSecrets, ServerConnection,
    crypto::cipher, version::TLS12,
};
use std::{io, sync::Arc};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

pub(super) const TARGET: Target = Target {
    name: "tls",
    about: "handshakes and records of TLS",
    run,
    // The records as sent, wanted and read, and the stream's two spools.
    heap_bytes_max: 8 << 20,
    seeds,
};

/// What the stream is, by the first byte.
#[derive(Clone, Copy)]
enum Side {
    Server,
    Client,
    /// With a client that knows only TLS 1.2.
    NbdServer,
}

const SIDES: [Side; 3] = [Side::Server, Side::Client, Side::NbdServer];
/// As the second byte: the rest is the peer's handshake.
const RAW: u8 = 1;
/// Kinds of records, and their content at most (RFC 8446, 5.1).
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const DATA: u8 = 23;
const CONTENT_BYTES_MAX: usize = 1 << 14;
/// What becomes of a sealed record, if anything.
const FLIPPED: u8 = 1;
const TORN: u8 = 2;
const REPEATED: u8 = 3;
/// More than may come in a row without data.
const RECORDS_MAX: u64 = 40;

fn run(input: &[u8], labels: &mut Labels) {
    let mut input = Input::new(input);
    let (side, mode) = (input.pick(&SIDES), input.u8());
    block_on(async {
        let (mut near, mut far) = connection();
        if mode == RAW {
            let (shaken, ()) = tokio::join!(shake(&mut near, side), say(&mut far, input.rest()));
            let Err(error) = shaken else { panic!("a handshake without a key") };
            return labels.see(format_args!("no handshake: {}", error.kind()));
        }
        let (shaken, peer) = tokio::join!(shake(&mut near, side), answer(&mut far, side));
        sure(shaken);
        let piece = 1 + usize::from(input.u8()) * 97;
        let script = Script::new(&mut input, peer);
        let ((read, end), ()) = tokio::join!(hear(near, piece), say(&mut far, &script.bytes));
        assert!(script.data.starts_with(&read), "data that nobody sealed");
        assert!(script.is_odd || (end.is_ok() && read == script.data), "data is lost: {end:?}");
        match end {
            Ok(()) => labels.see(format_args!("read to the end")),
            Err(error) if error.to_string().contains("alert") => {
                labels.see(format_args!("an alert"))
            }
            Err(error) => labels.see(format_args!("{error}")),
        }
    });
}

async fn shake(stream: &mut Stream, side: Side) -> io::Result<()> {
    let (judge, own) = (Arc::new(KeyPossessionVerifier), MEMBER.shown.clone());
    match side {
        Side::Client => {
            stream
                .connect_tls(tls::client_config(judge, Some(own)), sure(SERVER_NAME.try_into()))
                .await
        }
        Side::NbdServer => stream.accept_tls(tls::nbd_server_config(judge, own)).await,
        Side::Server => stream.accept_tls(tls::server_config(judge, own)).await,
    }
}

/// The other side, by rustls alone.
fn peer(side: Side) -> Connection {
    let (judge, own) = (Arc::new(KeyPossessionVerifier), STRANGER.shown.clone());
    let config = match side {
        Side::Client => return sure(ServerConnection::new(tls::server_config(judge, own))).into(),
        Side::Server => tls::client_config(judge, Some(own)),
        Side::NbdServer => {
            let provider = tls::nbd_server_config(judge.clone(), own).crypto_provider().clone();
            let old = sure(
                ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS12]),
            );
            let mut config =
                old.dangerous().with_custom_certificate_verifier(judge).with_no_client_auth();
            config.enable_secret_extraction = true;
            Arc::new(config)
        }
    };
    sure(ClientConnection::new(config, sure(SERVER_NAME.try_into()))).into()
}

/// What `peer` says to `heard`.
fn flight(peer: &mut Connection, mut heard: &[u8]) -> Vec<u8> {
    while !heard.is_empty() {
        sure(peer.read_tls(&mut heard));
        sure(peer.process_new_packets());
    }
    let mut said = Vec::new();
    while peer.wants_write() {
        sure(peer.write_tls(&mut said));
    }
    said
}

async fn answer(stream: &mut Stream, side: Side) -> Connection {
    let (mut peer, mut heard, mut len) = (peer(side), [0; 4096], 0);
    loop {
        sure(stream.write_all(&flight(&mut peer, &heard[..len])).await);
        if !peer.is_handshaking() {
            return peer;
        }
        len = sure(stream.read(&mut heard).await);
        assert!(len > 0, "a good handshake was given up");
    }
}

/// Says as much as the other side takes, and then nothing more.
pub(super) async fn say(stream: &mut Stream, bytes: &[u8]) {
    let _ = stream.write_all(bytes).await;
    let _ = stream.shutdown().await;
}

async fn hear(mut stream: Stream, piece: usize) -> (Vec<u8>, io::Result<()>) {
    let (mut read, mut room) = (Vec::new(), vec![0; piece]);
    loop {
        match stream.read(&mut room).await {
            Ok(len @ 1..) => read.extend_from_slice(&room[..len]),
            end => {
                // With a new key, if one was asked for.
                let _ = stream.write_all(b"bye").await;
                return (read, end.map(drop));
            }
        }
    }
}

/// Makes records of whatever it is given, which rustls would not.
struct Sealer {
    key: LessSafeKey,
    iv: cipher::Iv,
    number: u64,
    is_old: bool,
}

impl Sealer {
    fn new(peer: Connection) -> Self {
        let (number, secrets) = sure(peer.dangerous_extract_secrets()).tx;
        let (algorithm, key, iv, is_old) = match secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&AES_128_GCM, key, iv, false),
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => {
                (&CHACHA20_POLY1305, key, iv, true)
            }
            _ => panic!("another cipher comes first"),
        };
        Self {
            key: LessSafeKey::new(sure(UnboundKey::new(algorithm, key.as_ref()))),
            iv,
            number,
            is_old,
        }
    }

    /// RFC 8446, 5.2; RFC 5246, 6.2.3.3.
    fn seal(&mut self, kind: u8, content: &[u8], padding: usize) -> Vec<u8> {
        let header = |kind, len: usize| vec![kind, 3, 3, (len >> 8) as u8, len as u8];
        let (outer, mut body) = match self.is_old {
            true => (kind, content.to_vec()),
            false => (DATA, [content, &[kind], &vec![0; padding]].concat()),
        };
        let covered = match self.is_old {
            true => [self.number.to_be_bytes().into(), header(outer, body.len())].concat(),
            false => header(outer, body.len() + MAX_TAG_LEN),
        };
        let nonce = Nonce::assume_unique_for_key(cipher::Nonce::new(&self.iv, self.number).0);
        self.number += 1;
        sure(self.key.seal_in_place_append_tag(nonce, Aad::from(covered), &mut body));
        [header(outer, body.len()), body].concat()
    }
}

#[derive(Default)]
struct Script {
    bytes: Vec<u8>,
    /// The most that may be read of them.
    data: Vec<u8>,
    /// There is something in them that may end the connection.
    is_odd: bool,
}

impl Script {
    fn new(input: &mut Input<'_>, peer: Connection) -> Self {
        let mut sealer = Sealer::new(peer);
        let (mut script, mut is_broken) = (Self::default(), false);
        for _ in 0..RECORDS_MAX {
            if input.is_empty() {
                break;
            }
            let (kind, fate, padding) = (input.u8().max(1), input.u8(), usize::from(input.u8()));
            let (times, len) = (usize::from(input.u8()), usize::from(input.u8()));
            let mut content = input.bytes(len).repeat(times);
            content.truncate(CONTENT_BYTES_MAX + 1);
            let padding = if sealer.is_old { 0 } else { padding };
            let mut record = sealer.seal(kind, &content, padding);
            match fate {
                FLIPPED => {
                    let at = input.below(record.len());
                    record[at] ^= 1;
                }
                // By its whole tag: fewer bytes might by chance be those that follow.
                TORN => record.truncate(record.len() - MAX_TAG_LEN),
                REPEATED => record.extend_from_within(..),
                _ => {}
            }
            is_broken |=
                matches!(fate, FLIPPED | TORN) || content.len() + padding > CONTENT_BYTES_MAX;
            if kind == DATA && !is_broken {
                script.data.extend_from_slice(&content);
            }
            is_broken |= fate == REPEATED;
            script.is_odd |= is_broken || kind != DATA || content.is_empty();
            script.bytes.extend(record);
        }
        script
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let [hello, old] = [Side::Server, Side::NbdServer].map(|side| flight(&mut peer(side), &[]));
    let answer = flight(&mut peer(Side::Client), &hello);
    let raw = (0..).zip([hello, answer, old]).map(|(side, said)| [vec![side, RAW], said].concat());
    let mut seeds: Vec<_> = raw.collect();
    let record = |kind, fate, times, content: &[u8]| {
        [&[kind, fate, 3, times, content.len() as u8], content].concat()
    };
    let data = record(DATA, 0, 9, b"data");
    for middle in [
        record(DATA, 0, 255, &[7; 64]).repeat(20),
        record(DATA, 0, 255, &[7; 65]),
        record(DATA, 0, 0, &[]).repeat(34),
        [record(DATA, FLIPPED, 1, b"x"), vec![6]].concat(),
        record(DATA, TORN, 1, b"x"),
        record(DATA, REPEATED, 1, b"x"),
        record(ALERT, 0, 1, &[1, 0]),
        record(ALERT, 0, 1, &[2, 40]),
        record(HANDSHAKE, 0, 1, &[24, 0, 0, 1, 1]),
        record(HANDSHAKE, 0, 1, &[4, 0, 0, 2, 1, 1]),
        record(HANDSHAKE, 0, 1, &[24, 0]),
    ] {
        seeds.extend(SIDES.map(|side| [&[side as u8, 0, 9], &data[..], &middle, &data].concat()));
    }
    seeds
}
