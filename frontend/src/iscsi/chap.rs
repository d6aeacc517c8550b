//! CHAP authentication, in which the initiator proves that it knows a secret without sending it
//! (RFC 7143, §12.1; RFC 1994).
//!
//! ```text
//! initiator                        target
//! AuthMethod=CHAP,None ──────────▶ AuthMethod=CHAP
//! CHAP_A=7,5 ────────────────────▶ CHAP_A=7 CHAP_I=… CHAP_C=…
//! CHAP_N=… CHAP_R=… ─────────────▶ (done)
//!          [CHAP_I=… CHAP_C=…] ──▶ CHAP_N=… CHAP_R=…
//! ```

use super::{
    credentials::{ChapSecret, Credentials},
    text::{TextPairs, binary, hex, number},
};
use md5::{Digest, Md5};
use sha2::Sha256;

/// The length of the target's challenge.
pub const CHALLENGE_BYTES: usize = 16;
/// Longest challenge that is answered (§12.1.4).
const CHALLENGE_BYTES_MAX: usize = 1024;

/// The supported algorithms and their numbers (RFC 7143, §12.1.3, and the IANA registry), in order
/// of preference.
const ALGORITHMS: [(u32, Algorithm); 2] = [(7, Algorithm::Sha256), (5, Algorithm::Md5)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Algorithm {
    /// Every initiator supports MD5.
    Md5,
    Sha256,
}

impl Algorithm {
    fn response(self, id: u8, secret: &[u8], challenge: &[u8]) -> Vec<u8> {
        fn of<D: Digest>(parts: [&[u8]; 3]) -> Vec<u8> {
            let mut digest = D::new();
            parts.iter().for_each(|part| digest.update(part));
            digest.finalize().to_vec()
        }
        match self {
            Self::Md5 => of::<Md5>([&[id], secret, challenge]),
            Self::Sha256 => of::<Sha256>([&[id], secret, challenge]),
        }
    }
}

/// The reason why authentication failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct ChapRefused(pub &'static str);

/// The state of a CHAP exchange with one initiator.
#[derive(Debug)]
pub(super) struct Chap {
    credentials: Credentials,
    id: u8,
    challenge: [u8; CHALLENGE_BYTES],
    step: ChapStep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChapStep {
    Method,
    Algorithm,
    Response(Algorithm),
    Done,
}

impl Chap {
    /// Starts an exchange. `id` and `challenge` must be random.
    #[must_use]
    pub(super) fn new(credentials: Credentials, id: u8, challenge: [u8; CHALLENGE_BYTES]) -> Self {
        Self { credentials, id, challenge, step: ChapStep::Method }
    }

    /// Returns whether the initiator has authenticated.
    #[must_use]
    pub(super) fn is_done(&self) -> bool {
        self.step == ChapStep::Done
    }

    /// Handles the keys of one request and appends the response keys to `reply_text`. Returns the
    /// initiator's CHAP name from the step that authenticates it.
    ///
    /// # Errors
    /// Authentication failed.
    pub(super) fn advance<'a>(
        &mut self,
        find: impl Fn(&str) -> Option<&'a str>,
        reply_text: &mut TextPairs,
    ) -> Result<Option<String>, ChapRefused> {
        match self.step {
            ChapStep::Method => {
                let Some(offered) = find("AuthMethod") else { return Ok(None) };
                if !offered.split(',').any(|method| method == "CHAP") {
                    reply_text.push("AuthMethod", "Reject");
                    return Err(ChapRefused("CHAP authentication is required"));
                }
                reply_text.push("AuthMethod", "CHAP");
                self.step = ChapStep::Algorithm;
            }
            ChapStep::Algorithm => {
                let Some(offered) = find("CHAP_A") else { return Ok(None) };
                let offered: Vec<u32> = offered.split(',').filter_map(number).collect();
                let mut known = ALGORITHMS.iter().filter(|(number, _)| offered.contains(number));
                let Some((number, algorithm)) = known.next() else {
                    return Err(ChapRefused("it supports neither MD5 nor SHA-256 for CHAP"));
                };
                reply_text.push("CHAP_A", &number.to_string());
                reply_text.push("CHAP_I", &self.id.to_string());
                reply_text.push("CHAP_C", &hex(&self.challenge));
                self.step = ChapStep::Response(*algorithm);
            }
            ChapStep::Response(algorithm) => {
                let (Some(name), Some(response)) = (find("CHAP_N"), find("CHAP_R")) else {
                    return Err(ChapRefused("it did not answer the challenge"));
                };
                self.verify_response(algorithm, name, response)?;
                if let (Some(id), Some(challenge)) = (find("CHAP_I"), find("CHAP_C")) {
                    self.answer(algorithm, id, challenge, reply_text)?;
                }
                self.step = ChapStep::Done;
                return Ok(Some(name.to_owned()));
            }
            ChapStep::Done => {}
        }
        Ok(None)
    }

    fn verify_response(
        &self,
        algorithm: Algorithm,
        name: &str,
        response: &str,
    ) -> Result<(), ChapRefused> {
        let known = self.credentials.initiator(name);
        // The dummy secret makes an unknown name take as long to reject as a wrong secret.
        let secret = known.map_or(&b"unknown name"[..], ChapSecret::bytes);
        let expected = algorithm.response(self.id, secret, &self.challenge);
        let given = binary(response).unwrap_or_default();
        let differs = expected.iter().zip(&given).fold(0, |all, (a, b)| all | (a ^ b));
        if known.is_none() || given.len() != expected.len() || differs != 0 {
            return Err(ChapRefused("its name or secret is wrong"));
        }
        Ok(())
    }

    /// Answers the initiator's challenge (mutual CHAP).
    fn answer(
        &self,
        algorithm: Algorithm,
        id: &str,
        challenge: &str,
        reply_text: &mut TextPairs,
    ) -> Result<(), ChapRefused> {
        let Some((name, secret)) = self.credentials.target() else {
            return Err(ChapRefused(
                "it requested mutual CHAP, but no target secret is configured",
            ));
        };
        let id = number(id).and_then(|id| u8::try_from(id).ok());
        let challenge = binary(challenge).filter(|bytes| bytes.len() <= CHALLENGE_BYTES_MAX);
        let (Some(id), Some(challenge)) = (id, challenge) else {
            return Err(ChapRefused("its CHAP challenge is malformed"));
        };
        if challenge == self.challenge {
            return Err(ChapRefused("it sent the target's own challenge back"));
        }
        reply_text.push("CHAP_N", name);
        reply_text.push("CHAP_R", &hex(&algorithm.response(id, secret.bytes(), &challenge)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::iscsi::text::pairs;

    const CHALLENGE: [u8; CHALLENGE_BYTES] = [7; CHALLENGE_BYTES];

    fn chap() -> Chap {
        let text = "initiator me secretsecret1\ntarget it secretsecret2";
        Chap::new(Credentials::parse(text).unwrap(), 3, CHALLENGE)
    }

    fn exchange(
        chap: &mut Chap,
        asked: &[(&str, &str)],
    ) -> Result<Vec<(String, String)>, ChapRefused> {
        let mut reply_text = TextPairs::default();
        let find = |key: &str| asked.iter().find(|(name, _)| *name == key).map(|(_, value)| *value);
        chap.advance(find, &mut reply_text)?;
        let reply_text = pairs(reply_text.bytes()).unwrap();
        Ok(reply_text.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    fn until_challenge(algorithms: &str) -> Chap {
        let mut chap = chap();
        exchange(&mut chap, &[("AuthMethod", "None,CHAP")]).unwrap();
        exchange(&mut chap, &[("CHAP_A", algorithms)]).unwrap();
        chap
    }

    #[test]
    fn mutual_chap_authenticates_both_sides() {
        let mut chap = until_challenge("5");
        let response = hex(&Algorithm::Md5.response(3, b"secretsecret1", &CHALLENGE));
        let asked =
            [("CHAP_N", "me"), ("CHAP_R", &*response), ("CHAP_I", "9"), ("CHAP_C", "0x0102")];
        let reply_text = exchange(&mut chap, &asked).unwrap();
        assert_eq!(reply_text[0].1, "it");
        assert_eq!(reply_text[1].1, hex(&Algorithm::Md5.response(9, b"secretsecret2", &[1, 2])));
        assert!(chap.is_done());
    }

    #[test]
    fn an_initiator_without_the_secret_is_refused() {
        let right = hex(&Algorithm::Sha256.response(3, b"secretsecret1", &CHALLENGE));
        let wrong = hex(&Algorithm::Sha256.response(3, b"secretsecret2", &CHALLENGE));
        let own = hex(&CHALLENGE);
        for asked in [
            vec![("CHAP_N", "me"), ("CHAP_R", &*wrong)],
            vec![("CHAP_N", "you"), ("CHAP_R", &*right)],
            vec![("CHAP_N", "me"), ("CHAP_R", "0x")],
            vec![("CHAP_N", "me")],
            vec![("CHAP_N", "me"), ("CHAP_R", &*right), ("CHAP_I", "1"), ("CHAP_C", &*own)],
        ] {
            let mut chap = until_challenge("5,7");
            assert!(exchange(&mut chap, &asked).is_err(), "{asked:?}");
            assert!(!chap.is_done());
        }
        let mut chap = until_challenge("5,7");
        exchange(&mut chap, &[("CHAP_N", "me"), ("CHAP_R", &*right)]).unwrap();
        assert!(chap.is_done());
        assert!(exchange(&mut self::chap(), &[("AuthMethod", "None")]).is_err());
    }

    /// RFC 1994 hashes the concatenation of identifier, secret and challenge, here "abc".
    #[test]
    fn the_response_hashes_id_secret_and_challenge() {
        let md5 = Algorithm::Md5.response(b'a', b"b", b"c");
        assert_eq!(hex(&md5), "0x900150983cd24fb0d6963f7d28e17f72");
    }
}
