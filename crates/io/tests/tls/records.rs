//! Our records against those of rustls, and against records made by hand.

use crate::peers::{Party, cause, foreign, name, pattern, plain, unix};
use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use holdfast_io::net::{
    Stream,
    tls::{nbd_server_config, provider},
};
use rustls::{
    CipherSuiteCommon, ClientConfig, ConnectionTrafficSecrets, Error, InvalidMessage,
    PeerMisbehaved, ServerConfig, ServerConnection, StreamOwned, SupportedCipherSuite,
    Tls13CipherSuite,
    crypto::{CryptoProvider, aws_lc_rs::cipher_suite},
    server::NoClientAuth,
    sign::SingleCertAndKey,
};
use std::{
    io::{ErrorKind, IoSliceMut, Read as _, Write as _},
    os::unix::net::UnixStream,
    sync::Arc,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// With one cipher, and otherwise as rustls likes it: it sends tickets.
fn server_with(party: &Party, suite: SupportedCipherSuite) -> ServerConfig {
    let provider = CryptoProvider { cipher_suites: vec![suite], ..(*provider()).clone() };
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(party.0.clone())));
    config.enable_secret_extraction = true;
    config
}

#[tokio::test]
async fn every_cipher_works_and_keys_change_when_the_peer_asks() {
    let (party, data) = (Party::new(), pattern(40_000));
    for suite in provider().cipher_suites.clone() {
        let config = server_with(&party, suite).into();
        let (mut theirs, mut ours) = foreign(party.client_of(&party), config).await;
        for _ in 0..3 {
            let (mut there, mut back) = (vec![0; data.len()], vec![0; data.len()]);
            theirs.conn.refresh_traffic_keys().unwrap();
            theirs.write_all(&data).unwrap();
            ours.read_exact(&mut there).await.unwrap();
            ours.write_all(&there).await.unwrap();
            theirs.read_exact(&mut back).unwrap();
            assert!(back == data);
        }
        drop(ours);
        assert_eq!(theirs.read(&mut [0]).unwrap(), 0, "an error without close_notify");
        let records = theirs.conn.dangerous_extract_secrets().unwrap().rx.0;
        assert_eq!(records, 4, "three records of data and the alert under the last key");
    }
}

#[tokio::test]
async fn no_key_seals_more_than_its_cipher_allows() {
    let real = cipher_suite::TLS13_AES_128_GCM_SHA256.tls13().unwrap();
    let common = CipherSuiteCommon { confidentiality_limit: 40, ..real.common };
    let frail = Box::leak(Box::new(Tls13CipherSuite { common, ..*real }));
    let party = Party::new();
    let config = server_with(&party, SupportedCipherSuite::Tls13(frail)).into();
    let (mut theirs, mut ours) = foreign(party.client_of(&party), config).await;
    for _ in 0..200 {
        ours.write_all(b"x").await.unwrap();
        theirs.read_exact(&mut [0]).unwrap();
    }
    assert!(theirs.conn.dangerous_extract_secrets().unwrap().rx.0 < 40);
}

#[tokio::test]
async fn a_server_may_cut_its_messages_small_and_send_tickets() {
    let party = Party::new();
    let mut config = server_with(&party, cipher_suite::TLS13_AES_256_GCM_SHA384);
    config.max_fragment_size = Some(32);
    let (ours, theirs) = UnixStream::pair().unwrap();
    let mut theirs = StreamOwned::new(ServerConnection::new(config.into()).unwrap(), theirs);
    let server = std::thread::spawn(move || theirs.write_all(&pattern(500)).unwrap());
    let (mut ours, mut read) = (unix(ours), Vec::new());
    ours.connect_tls(party.client_of(&party), name()).await.unwrap();
    ours.read_to_end(&mut read).await.unwrap();
    assert_eq!(read, pattern(500));
    server.join().unwrap();
}

#[tokio::test]
async fn only_nbd_speaks_the_older_version() {
    let (party, data) = (Party::new(), pattern(40_000));
    let nbd = nbd_server_config(Arc::new(NoClientAuth), party.0.clone());
    let mut old = ClientConfig::builder_with_provider(nbd.crypto_provider().clone())
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_root_certificates(party.roots())
        .with_no_client_auth();
    old.enable_secret_extraction = true;
    let (mut theirs, mut ours) = foreign(old.clone().into(), nbd).await;
    let (mut there, mut back) = (Vec::new(), Vec::new());
    theirs.write_all(&data).unwrap();
    theirs.conn.send_close_notify();
    theirs.flush().unwrap();
    ours.read_to_end(&mut there).await.unwrap();
    ours.write_all(&there).await.unwrap();
    drop(ours);
    theirs.read_to_end(&mut back).unwrap();
    assert!(back == data);

    let (mut client, mut server) = plain().await;
    let (_, accepted) = tokio::join!(
        client.connect_tls(old.into(), name()),
        server.accept_tls(party.server_of(&party))
    );
    assert!(matches!(cause(accepted), Error::PeerIncompatible(_)));
}

/// Our server, its client's socket, and records for it with these insides: content, kind, padding.
async fn by_hand(insides: &[&[u8]]) -> (Stream, UnixStream, Vec<Vec<u8>>) {
    let party = Party::new();
    let (theirs, ours) = foreign(party.client_of(&party), party.server_of(&party)).await;
    let secrets = theirs.conn.dangerous_extract_secrets().unwrap();
    let (0, ConnectionTrafficSecrets::Aes128Gcm { key, iv }) = secrets.tx else { panic!() };
    let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, key.as_ref()).unwrap());
    let seal = |(inside, number): (&&[u8], u64)| {
        let nonce = Nonce::assume_unique_for_key(rustls::crypto::cipher::Nonce::new(&iv, number).0);
        let header = [&[23, 3, 3][..], &(inside.len() as u16 + 16).to_be_bytes()].concat();
        let mut body = inside.to_vec();
        key.seal_in_place_append_tag(nonce, Aad::from(&header), &mut body).unwrap();
        [header, body].concat()
    };
    (ours, theirs.sock, insides.iter().zip(0..).map(seal).collect())
}

#[tokio::test]
async fn records_may_be_padded_or_empty_and_come_byte_by_byte() {
    let insides: [&[u8]; _] = [b"a\0\x17\0\0\0", b"\x17", b"b\x17", b"\x01\0\x15", b"late\x17"];
    let (ours, mut socket, records) = by_hand(&insides).await;
    let (mut read, mut room) = (Vec::new(), [0; 9]);
    for byte in records.concat() {
        socket.write_all(&[byte]).unwrap();
        match ours.read_vectored(&mut [IoSliceMut::new(&mut room)]) {
            Ok(bytes) => read.extend_from_slice(&room[..bytes]),
            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
        }
    }
    assert_eq!(read, b"a\0b");
}

#[tokio::test]
async fn nothing_of_a_changed_repeated_or_torn_record_is_read() {
    const RECORD_BYTES: usize = 25;
    for at in 0..RECORD_BYTES + 2 {
        let (mut ours, mut socket, mut records) = by_hand(&[b"one\x17", b"two\x17"]).await;
        match at {
            ..RECORD_BYTES => records[1][at] ^= 1,
            RECORD_BYTES => records[1] = records[0].clone(),
            _ => records[1].truncate(RECORD_BYTES - 1),
        }
        socket.write_all(&records.concat()).unwrap();
        drop(socket);
        let mut read = Vec::new();
        ours.read_to_end(&mut read).await.unwrap_err();
        assert_eq!(read, b"one");
    }
}

#[tokio::test]
async fn what_is_not_data_leaves_no_trace_in_the_readers_buffers() {
    for (second, flip) in [(&b"forged\x17"[..], 1), (b"\x18\0\0\x01\0\x16", 0)] {
        let (ours, mut socket, mut records) = by_hand(&[b"one\x17", second]).await;
        *records[1].last_mut().unwrap() ^= flip;
        socket.write_all(&records.concat()).unwrap();
        let mut room = [0; 12];
        let mut pieces: Vec<_> = room.chunks_mut(2).map(IoSliceMut::new).collect();
        assert_eq!(ours.read_vectored(&mut pieces).unwrap(), 3);
        assert_eq!(&room, b"one\0\0\0\0\0\0\0\0\0");
    }
}

#[tokio::test]
async fn what_the_protocol_forbids_ends_the_connection() {
    let cases: [(&[&[u8]], Error); _] = [
        (&[b""], InvalidMessage::InvalidContentType.into()),
        (&[b"\0\0"], InvalidMessage::InvalidContentType.into()),
        (&[b"\x01\x14"], InvalidMessage::InvalidContentType.into()),
        (&[&[23; 16_386]], Error::PeerSentOversizedRecord),
        (&[&b"\x17"[..]; 33], PeerMisbehaved::TooManyEmptyFragments.into()),
        (&[b"\x16"], InvalidMessage::InvalidEmptyPayload.into()),
        (&[b"\x18\0\0\x01\x02\x16"], InvalidMessage::InvalidKeyUpdate.into()),
        (&[b"\x18\0\0\x01\0\x18\x16"], PeerMisbehaved::KeyEpochWithPendingFragment.into()),
        (&[b"\x18\0\x16", b"a\x17"], PeerMisbehaved::MessageInterleavedWithHandshakeMessage.into()),
        (&[b"\x18\0\x16", b"\0\x01\0\x16", b"under the old key\x17"], Error::DecryptError),
        (&[b"\x04\0\0\x01\0\x16"], InvalidMessage::UnexpectedMessage("after the handshake").into()),
    ];
    for (insides, error) in cases {
        let (mut ours, mut socket, records) = by_hand(insides).await;
        socket.write_all(&records.concat()).unwrap();
        assert_eq!(cause(ours.read(&mut [0]).await), error);
        assert_eq!(cause(ours.write(b"more").await), error);
    }
}
