//! Fuzzes certificates, tokens, wrapped keys and key sources. The target checks that:
//!
//! - a modified node certificate or wrapped key is rejected;
//! - a certificate is rejected outside its validity period;
//! - tokens and key sources survive a round trip through their text form;
//! - a token is redacted whatever text surrounds it.

use crate::peers::{MEMBER, NODE, STRANGER, block_on, must};
use crate::{Input, Labels, Target};
use holdfast_keys::{KeyError, KeySource, Keyring, wrapped_by};
use holdfast_trust::{Fingerprint, SKEW_MAX_S, Token, check_issuer, redact};
use rustls::pki_types::CertificateDer;

pub(super) const TARGET: Target = Target {
    name: "credentials",
    about: "certificates, tokens, wrapped keys",
    run,
    // This allows for a key on each line of the input.
    heap_bytes_max: 4 << 20,
    seeds,
};

/// The first byte says what the rest is.
const KINDS: [fn(&[u8], &mut Labels); 5] = [chain, token, wrapped, wrapping_keys, source];
/// This exceeds the length of any valid certificate chain.
const CERTIFICATES_MAX: usize = 12;
const WRAPPING_KEY: &str = "ypeBEsobvcr6wjGzmiPcTaeG7/gUfE5yuYB3ha/uSLs=";
/// The key of [`VOLUME`], wrapped with `WRAPPING_KEY`.
const WRAPPED: &str = "hf1:key:2401d39b98e8921b:\
    AQEBAQEBAQEBAQEBkn8AQ7kciSW/sHZBFmP9Lm1YKcbZ3/cbG2/NtzxOX5fD7yzBPsDNXw6ReIiy5TBh";
const VOLUME: u128 = 7;

fn run(input: &[u8], labels: &mut Labels) {
    let mut input = Input::new(input);
    input.pick(&KINDS)(input.rest(), labels);
}

/// Verifies a chain built from the certificates of two clusters, each with one byte range replaced.
fn chain(input: &[u8], labels: &mut Labels) {
    let mut input = Input::new(input);
    let now_s = MEMBER.made_s.wrapping_add(input.u64());
    let real: Vec<_> = MEMBER.shown.cert.iter().chain(&STRANGER.shown.cert).collect();
    let mut chain = Vec::new();
    while !input.is_empty() && chain.len() < CERTIFICATES_MAX {
        let mut der = input.pick(&real).to_vec();
        let from = usize::from(input.u16()).min(der.len());
        let to = (from + usize::from(input.u16())).min(der.len());
        let len = input.u16().into();
        der.splice(from..to, input.bytes(len).iter().copied());
        chain.push(CertificateDer::from(der));
    }
    let trust_store = MEMBER.key_store.trust_store();
    let authority = trust_store.authority().map(|authority| authority.key);
    let is_good = check_issuer(&chain, authority.as_slice(), now_s).is_ok();
    assert_eq!(trust_store.identify(&chain, now_s).ok(), is_good.then_some(NODE));
    if is_good {
        assert!(chain[0] == *real[0], "a forged certificate was accepted");
        assert!(
            now_s.abs_diff(MEMBER.made_s) <= SKEW_MAX_S,
            "a certificate was accepted outside its validity period"
        );
    }
    labels.see(format_args!("certificate: {}", if is_good { "taken" } else { "refused" }));
}

fn any_token() -> String {
    must(Token::generate(Fingerprint([1; 32]))).reveal()
}

fn token(input: &[u8], labels: &mut Labels) {
    let text = String::from_utf8_lossy(input);
    match text.parse::<Token>() {
        Ok(token) => {
            assert!(text.contains(&token.reveal()), "a token has more than one valid encoding");
            labels.see(format_args!("token: taken"));
        }
        Err(_) => labels.see(format_args!("token: refused")),
    }
    let planted = any_token();
    assert!(!redact(&format!("{text}{planted}{text}")).contains(&planted[planted.len() - 20..]));
}

fn keyring(keys: String) -> Keyring {
    Keyring::with_environment(vec![must("env:KEYS".parse())], move |_| Some(keys.clone()))
}

fn wrapped(input: &[u8], labels: &mut Labels) {
    let text = String::from_utf8_lossy(input);
    assert!(
        wrapped_by(&text).chars().all(|c| c.is_ascii_graphic()),
        "the wrapping key's name is not printable ASCII"
    );
    let key = block_on(keyring(WRAPPING_KEY.into()).unwrap(VOLUME, &text));
    assert_eq!(key.is_ok(), text == WRAPPED);
    match key {
        Ok(_) => labels.see(format_args!("wrapped: taken")),
        Err(KeyError::Missing { .. }) => labels.see(format_args!("wrapped: by another")),
        Err(error) => labels.see(format_args!("wrapped: {error:?}")),
    }
}

fn wrapping_keys(input: &[u8], labels: &mut Labels) {
    let keys = keyring(String::from_utf8_lossy(input).into_owned());
    let Ok(wrapped) = block_on(keys.wrap(VOLUME, &[9; 32])) else {
        return labels.see(format_args!("wrapping keys: refused"));
    };
    assert_eq!(*must(block_on(keys.unwrap(VOLUME, &wrapped))), [9; 32]);
    labels.see(format_args!("wrapping keys: taken"));
}

/// Parses a key source without reading or contacting it.
fn source(input: &[u8], labels: &mut Labels) {
    let Ok(source) = String::from_utf8_lossy(input).parse::<KeySource>() else {
        return labels.see(format_args!("source: refused"));
    };
    assert_eq!(source.to_string().parse(), Ok(source));
    labels.see(format_args!("source: taken"));
}

fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for later_s in [0, 86_400, -86_400, i64::MAX] {
        for which in [&[0, 1][..], &[0], &[2, 3], &[2, 1], &[1, 1], &[0, 3, 2, 1]] {
            let chain = which.iter().flat_map(|&one| [one, 0, 0, 0, 0, 0, 0]);
            seeds.push([0].into_iter().chain(later_s.to_le_bytes()).chain(chain).collect());
        }
    }
    let texts = [
        (1, &*any_token()),
        (2, WRAPPED),
        (2, "hf1:vault:name:v1:AAAA"),
        (3, WRAPPING_KEY),
        (4, "env:A"),
        (4, "file:a"),
        (4, "vault:http://[::1]:1/v1/transit/keys/a"),
    ];
    for (kind, text) in texts {
        seeds.extend([0, 1].map(|cut| [&[kind], &text.as_bytes()[..text.len() - cut]].concat()));
    }
    seeds
}
