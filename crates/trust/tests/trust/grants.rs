//! Tests of tokens and of the rate limit on failed attempts.

use crate::NOW;
use holdfast_trust::{
    Clocks, FAILURES_MAX, FAILURES_SPAN_S, Fingerprint, Grant, Grants, Right, Token,
    TokenRateLimiter, redact,
};

fn token() -> Token {
    Token::generate(Fingerprint([1; 32])).unwrap()
}

#[test]
fn tokens_parse_despite_editor_artifacts_and_are_redacted() {
    let (token, parse) = (token(), str::parse::<Token>);
    let text = token.reveal();
    assert_eq!(parse(&format!("\u{feff}{text}\r\n")).unwrap().reveal(), text);
    for bad in [&text[1..], &text[..89], &format!("{text}A"), ""] {
        assert!(parse(bad).unwrap_err().0.contains(&format!("{} characters", text.len())));
    }
    assert_eq!(
        redact(&format!("ä/{text}/hf1_node {token:?} {text}")),
        "ä/hf1_.../hf1_node a token hf1_..."
    );
}

#[test]
fn a_token_is_valid_until_expiry_or_revocation_and_not_as_a_certificate() {
    let (mut grants, mine) = (Grants::default(), token());
    let proof = mine.fingerprint();
    let grant = Grant { proof, right: Right::Admin, made_s: NOW, until_s: NOW + 9, generation: 1 };
    grants.add("a", &grant).unwrap();
    assert!(grants.add("a", &Grant { right: Right::Viewer, ..grant.clone() }).is_err());
    assert!(grants.add(&mine.reveal(), &grant).is_err() && grants.add("a\n", &grant).is_err());
    assert_eq!(grants.of_token(&mine, NOW + 8), Ok(("a", &grant)));
    assert!(grants.of_token(&mine, NOW + 9).unwrap_err().0.contains("expired"));
    assert!(grants.of_token(&token(), NOW).is_err() && grants.of_client(proof, NOW).is_err());
    grants.revoke("a");
    assert!(grants.of_token(&mine, NOW).unwrap_err().0.contains("revoked"));
}

#[test]
fn one_wrong_clock_neither_prunes_nor_replaces_a_grant() {
    const YEARS: u64 = 2 * 365 * 86_400;
    let (ahead, behind, proof) = (NOW + YEARS, NOW - YEARS, token().fingerprint());
    let old = Grant { proof, right: Right::Admin, made_s: NOW, until_s: NOW + 9, generation: 1 };
    let survives = |name, clocks| {
        let mut grants = Grants::default();
        grants.add("old", &old).unwrap();
        let made_s = grants.safe_made_s(name, clocks);
        let added = grants.add(name, &Grant { made_s, until_s: u64::MAX, ..old.clone() });
        assert!(added.is_ok() || name == "old");
        grants.iter().any(|(_, grant)| *grant == old)
    };
    for name in ["new", "old"] {
        for others in [vec![], vec![NOW], vec![NOW, NOW], vec![ahead, NOW, NOW], vec![ahead; 2]] {
            assert!(survives(name, Clocks::new(ahead, NOW, others)));
        }
        assert!(survives(name, Clocks::new(NOW, NOW, vec![ahead])));
        assert!(
            !survives(name, Clocks::new(ahead, ahead, vec![ahead])),
            "the grant is pruned once all clocks have passed its expiry"
        );
    }
    let alone = Clocks::new(ahead, ahead, vec![]);
    assert!(survives("new", alone) && !survives("old", alone));
    assert_eq!(Clocks::new(behind, behind, vec![NOW, NOW]).now_s, NOW);
}

#[test]
fn repeated_failures_block_an_address_except_for_its_known_tokens() {
    let mut tries = TokenRateLimiter::default();
    let mut count = |from: &str, good: Option<u8>, now_s| {
        tries.count(from.parse().unwrap(), good.map(|it| Fingerprint([it; 32])), now_s)
    };
    assert!(count("fd00::1", Some(1), NOW));
    assert!((0..FAILURES_MAX).all(|at| count(&format!("fd00::{at}"), None, NOW)));
    assert!(
        !count("fd00::1", None, NOW) && !count("fd00::1", Some(2), NOW),
        "a blocked address gets no result for an unknown token"
    );
    assert!(count("fd00::1", Some(1), NOW) && count("fd01::1", Some(2), NOW));
    assert!(count("fd00::1", Some(2), NOW + FAILURES_SPAN_S));
}

#[test]
fn a_token_that_turns_out_valid_costs_no_try() {
    let (mut tries, from) = (TokenRateLimiter::default(), "fd00::1".parse().unwrap());
    let token = Fingerprint([1; 32]);
    assert!((0..FAILURES_MAX).all(|_| tries.count(from, None, NOW)));
    tries.forgive(from, token);
    assert!(tries.count(from, None, NOW) && !tries.count(from, None, NOW));
    assert!(tries.count(from, Some(token), NOW));
}
