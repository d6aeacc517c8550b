//! Tests of login, authentication and parameter negotiation.

use super::{
    initiator::{Initiator, OPERATIONAL_TO_FULL, SECURITY_TO_OPERATIONAL},
    server::{Server, TARGET},
};
use holdfast_frontend::iscsi::{
    LoginEnd, LoginFailure, SessionEnd,
    pdu::{PduHeader, at, flag, request, response},
};

const ME: (&str, &str) = ("InitiatorName", "iqn.x:me");
const IT: (&str, &str) = ("TargetName", TARGET);

type Keys<'a> = &'a [(&'a str, &'a str)];

fn status(server: &Server, flags: u8, keys: Keys<'_>) -> u16 {
    let mut initiator = Initiator::connect(server);
    let answer = initiator.send_login(flags, keys);
    let status = answer.header.u16(at::STATUS_CLASS);
    if status != 0 {
        assert!(!answer.header.has(flag::FINAL));
        initiator.is_closed();
    }
    status
}

#[test]
fn a_login_in_two_stages_agrees_on_all_keys() {
    let server = Server::start();
    let mut initiator = Initiator::connect(&server);
    let it = ("TargetName", &*TARGET.to_uppercase());
    let keys = [ME, it, ("SessionType", "Normal"), ("AuthMethod", "CHAP,None")];
    let first = initiator.send_login(SECURITY_TO_OPERATIONAL, &keys);
    assert_eq!(first.header.flags(), SECURITY_TO_OPERATIONAL);
    assert_eq!((first.value("AuthMethod"), first.value("TargetPortalGroupTag")), ("None", "7"));
    let keys = [("InitialR2T", "No"), ("FirstBurstLength", "262144"), ("X-com.x", "1")];
    let second = initiator.send_login(OPERATIONAL_TO_FULL, &keys);
    assert_eq!(second.header.flags(), OPERATIONAL_TO_FULL);
    assert_ne!(second.header.u16(at::TSIH), 0);
    let output = ["InitialR2T", "FirstBurstLength", "X-com.x", "MaxRecvDataSegmentLength"]
        .map(|key| second.value(key));
    assert_eq!(output, ["No", "65536", "NotUnderstood", "262144"]);
    assert_eq!(second.header.u32(at::STAT_SN), first.header.u32(at::STAT_SN) + 1);
}

#[test]
fn invalid_logins_get_the_matching_status() {
    let server = Server::start();
    let cases: [(u8, Keys<'_>, u16); 9] = [
        (OPERATIONAL_TO_FULL, &[IT], 0x0207),
        (OPERATIONAL_TO_FULL, &[ME], 0x0207),
        (OPERATIONAL_TO_FULL, &[ME, ("TargetName", "iqn.x:none")], 0x0203),
        (OPERATIONAL_TO_FULL, &[ME, IT, ("SessionType", "Other")], 0x0209),
        (OPERATIONAL_TO_FULL, &[ME, IT, ("MaxBurstLength", "1")], 0x0200),
        (OPERATIONAL_TO_FULL, &[ME, IT, ("InitialR2T", "No"), ("InitialR2T", "No")], 0x0200),
        (SECURITY_TO_OPERATIONAL, &[ME, IT, ("AuthMethod", "CHAP")], 0x0201),
        // Request a transition from the operational stage to itself, and to an undefined stage.
        (0x85, &[ME, IT], 0x0200),
        (0x86, &[ME, IT], 0x0200),
    ];
    for (flags, keys, expected) in cases {
        let found = status(&server, flags, keys);
        assert_eq!(found, expected, "{found:04x} for {keys:?}");
        assert!(matches!(server.refusal(), LoginEnd::Refused { .. }));
    }
}

#[test]
fn a_login_to_another_nodes_volume_is_redirected() {
    let server = Server::start();
    let mut initiator = Initiator::connect(&server);
    let answer =
        initiator.send_login(OPERATIONAL_TO_FULL, &[ME, ("TargetName", "iqn.x:elsewhere")]);
    assert_eq!(answer.header.u16(at::STATUS_CLASS), 0x0101);
    assert_eq!(answer.value("TargetAddress"), "192.0.2.1:3260");
    let LoginEnd::Refused { refusal, .. } = server.refusal() else { panic!("the login succeeded") };
    assert_eq!(refusal.failure, LoginFailure::Moved);
}

#[test]
fn authentication_is_mandatory_when_secrets_are_configured() {
    let server = Server::with(Some("initiator app secretsecret1"));
    assert_eq!(status(&server, OPERATIONAL_TO_FULL, &[ME, IT]), 0x0201);
    let keys = [ME, IT, ("AuthMethod", "None")];
    assert_eq!(status(&server, SECURITY_TO_OPERATIONAL, &keys), 0x0201);
    // An initiator that skips the rest of the security stage is refused too.
    let mut initiator = Initiator::connect(&server);
    let keys = [ME, IT, ("AuthMethod", "CHAP")];
    let answer = initiator.send_login(SECURITY_TO_OPERATIONAL, &keys);
    assert_eq!((answer.header.flags(), answer.value("AuthMethod")), (0, "CHAP"));
    let answer = initiator.send_login(OPERATIONAL_TO_FULL, &[]);
    assert_ne!(answer.header.u16(at::STATUS_CLASS), 0);
}

#[test]
fn a_discovery_session_lists_all_targets() {
    let server = Server::start();
    let mut initiator = Initiator::connect(&server);
    let keys = [ME, ("SessionType", "Discovery"), ("MaxBurstLength", "512")];
    let answer = initiator.send_login(OPERATIONAL_TO_FULL, &keys);
    assert_eq!(answer.value("MaxBurstLength"), "Irrelevant");
    let header = initiator.at_once(request::TEXT, 0);
    let list = initiator.exchange(header, b"SendTargets=All\0");
    let portal = format!("{},7", server.tcp);
    assert_eq!(list.pairs()[..2], [("TargetName", TARGET), ("TargetAddress", &*portal)]);
    assert_eq!(list.pairs().len(), 4);
    let header = initiator.at_once(request::LOGOUT, 0);
    assert_eq!(initiator.exchange(header, &[]).header.opcode(), response::LOGOUT);
    initiator.is_closed();
    assert!(matches!(server.refusal(), LoginEnd::Discovered));
}

#[test]
fn a_new_login_replaces_the_old_session() {
    let server = Server::start();
    let mut old = Initiator::logged_in(&server, &[]);
    server.hold(true);
    let write = old.command(&super::initiator::write_10(0, 1), flag::FINAL | flag::WRITE, 512);
    old.send(write, &[1; 512]);
    super::server::eventually("the write", || !server.log().is_empty());
    let mut new = Initiator::logged_in(&server, &[]);
    assert_eq!(server.ends(1), [SessionEnd::Replaced]);
    old.is_closed();
    // The old session's write in flight no longer takes effect.
    server.resume();
    assert_eq!(new.read(0, 1), [0; 512]);
    let mut other = Initiator::connect(&server);
    other.isid[5] = 9;
    other.log_in(&[]);
    assert_eq!(
        new.read(0, 1),
        [0; 512],
        "a login from another port of the initiator replaces no session"
    );
}

#[test]
fn garbage_affects_only_its_own_connection() {
    let server = Server::start();
    let mut good = Initiator::logged_in(&server, &[]);
    for seed in 0..200_u32 {
        let bytes: Vec<u8> = (0..400_u32)
            .map(|i| (i.wrapping_mul(2_654_435_761) ^ seed << (i % 24)) as u8)
            .collect();
        let mut before = Initiator::connect(&server);
        before.send_bytes(&bytes);
        let mut after = Initiator::connect(&server);
        after.isid[4] = 1;
        after.log_in(&[]);
        let long = PduHeader::new(seed as u8, bytes[7]).with_data_bytes(100 + seed as usize * 3000);
        after.send_bytes(long.bytes());
        after.send_bytes(&bytes);
    }
    assert_eq!(good.read(5, 2), [0; 1024]);
}
