//! Tests of command handling: solicited and unsolicited data, ordering, aborts and digests.

use super::{
    initiator::{GOOD, Initiator, write_10},
    server::{MAX_WAIT, Server, eventually},
};
use holdfast_frontend::iscsi::{
    SessionEnd,
    pdu::{NO_TAG, PduHeader, SerialNumber, at, flag, request, response},
};

const WRITE: u8 = flag::FINAL | flag::WRITE;

fn bytes(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at * 7 + at / 512) as u8).collect()
}

/// Sends the data that the target requests, until the command completes.
fn serve_data(initiator: &mut Initiator, data: &[u8], piece: usize) -> super::initiator::Unit {
    loop {
        let asked = initiator.receive();
        if asked.header.opcode() != response::READY_TO_TRANSFER {
            return asked;
        }
        let from = asked.header.u32(at::BUFFER_OFFSET) as usize;
        let until = from + asked.header.u32(at::DESIRED_BYTES) as usize;
        let mut at = from;
        for number in 0.. {
            let end = (at + piece).min(until);
            let (task, tag) = (asked.header.task_tag(), asked.header.u32(at::SECOND_TAG));
            initiator.data_out(task, tag, number, at as u32, &data[at..end], end == until);
            at = end;
            if at == until {
                break;
            }
        }
    }
}

#[test]
fn writes_work_in_every_negotiable_transfer_mode() {
    let server = Server::start();
    let data = bytes(100 << 10);
    for (digest, r2t, immediate, burst) in [
        ("None", "Yes", "Yes", "262144"),
        ("CRC32C", "Yes", "No", "8192"),
        ("CRC32C", "No", "Yes", "16384"),
        ("None", "No", "No", "65536"),
    ] {
        let keys = [
            ("HeaderDigest", digest),
            ("DataDigest", digest),
            ("InitialR2T", r2t),
            ("ImmediateData", immediate),
            ("MaxBurstLength", burst),
            ("FirstBurstLength", "4096"),
            ("MaxOutstandingR2T", "3"),
            ("MaxRecvDataSegmentLength", "3000"),
        ];
        let mut initiator = Initiator::logged_in(&server, &keys);
        let unasked = r2t == "No";
        let flags = if unasked { flag::WRITE } else { WRITE };
        let command = initiator.command(&write_10(3, 200), flags, data.len());
        let sent = if immediate == "Yes" { 1536 } else { 0 };
        initiator.send(command, &data[..sent]);
        if unasked {
            let (task, middle) = (command.task_tag(), sent + 1000);
            initiator.data_out(task, NO_TAG, 0, sent as u32, &data[sent..middle], false);
            initiator.data_out(task, NO_TAG, 1, middle as u32, &data[middle..4096], true);
        }
        assert_eq!(serve_data(&mut initiator, &data, 2500).status(), GOOD);
        assert_eq!(initiator.read(3, 200), data);
        initiator.ask(&write_10(3, 1), Some(&[0; 512]));
    }
}

#[test]
fn commands_start_in_cmdsn_order() {
    let server = Server::start();
    let mut initiator = Initiator::logged_in(&server, &[]);
    let first = initiator.command(&write_10(0, 1), WRITE, 512);
    let second = initiator.command(&write_10(8, 1), WRITE, 512);
    let third = initiator.command(&write_10(16, 1), WRITE, 512);
    initiator.send(third, &[3; 512]);
    initiator.send(second, &[2; 512]);
    initiator.hears_nothing();
    initiator.send(first, &[1; 512]);
    let tags = [(); 3].map(|()| initiator.receive().header.task_tag());
    assert_eq!(tags, [first, second, third].map(|header| header.task_tag()));
    assert_eq!(server.log(), [("write", 0), ("write", 4096), ("write", 8192)]);
    // Duplicates and commands beyond the window are ignored.
    let last = initiator.receive_window();
    let beyond = first.with_u32(at::CMD_SN, last.plus(1).0);
    initiator.send(beyond, &[9; 512]);
    initiator.send(second, &[9; 512]);
    initiator.hears_nothing();
    assert_eq!(initiator.read(8, 1), [2; 512]);
}

#[test]
fn a_full_window_of_commands_is_answered() {
    let server = Server::start();
    let mut initiator = Initiator::logged_in(&server, &[]);
    server.hold(true);
    let (next, last) = (initiator.cmd_sn, initiator.receive_window());
    let window = last.since(next).unwrap() + 1;
    for block in 0..window {
        let header = initiator.command(&write_10(block, 1), WRITE, 512);
        initiator.send(header, &[1; 512]);
    }
    eventually("all writes", || server.log().len() == window as usize);
    server.resume();
    let mut opened = last;
    for _ in 0..window {
        let unit = initiator.receive();
        assert_eq!(unit.status(), GOOD);
        opened = SerialNumber(unit.header.u32(at::MAX_CMD_SN));
    }
    assert_eq!(opened.since(last), Some(window));
}

#[test]
fn an_aborted_command_gets_no_response() {
    let server = Server::start();
    let mut initiator = Initiator::logged_in(&server, &[]);
    // Abort a task that waits for data, one that has not arrived, and one that never existed.
    let waits = initiator.command(&write_10(0, 8), WRITE, 4096);
    assert_eq!(initiator.exchange(waits, &[]).header.opcode(), response::READY_TO_TRANSFER);
    let missing = initiator.command(&write_10(0, 1), WRITE, 512);
    for (task, number, outcome) in
        [(waits.task_tag(), waits, 0), (missing.task_tag(), missing, 0), (1, waits, 1)]
    {
        let abort = initiator
            .at_once(request::TASK_MANAGEMENT, 1)
            .with_u32(at::SECOND_TAG, task)
            .with_u32(at::REF_CMD_SN, number.u32(at::CMD_SN));
        let done = initiator.exchange(abort, &[]);
        assert_eq!((done.header.opcode(), done.header.u8(2)), (response::TASK_MANAGEMENT, outcome));
    }
    initiator.data_out(waits.task_tag(), 0, 0, 0, &[1; 4096], true);
    assert_eq!(initiator.read(0, 8), [0; 4096], "the next command runs after the abort");
}

#[test]
fn a_reset_waits_for_commands_in_flight() {
    let server = Server::start();
    let mut initiator = Initiator::logged_in(&server, &[]);
    server.hold(true);
    let write = initiator.command(&write_10(0, 1), WRITE, 512);
    initiator.send(write, &[1; 512]);
    eventually("the write", || !server.log().is_empty());
    let reset = initiator.at_once(request::TASK_MANAGEMENT, 5);
    initiator.send(reset, &[]);
    initiator.hears_nothing();
    server.resume();
    let done = initiator.receive();
    assert_eq!((done.header.opcode(), done.header.u8(2)), (response::TASK_MANAGEMENT, 0));
    let (status, sense) = initiator.ask(&[0; 6], None).status();
    assert_eq!(
        (status, sense.map(|sense| sense[0])),
        (2, Some(6)),
        "the initiator gets a unit attention for the reset"
    );
}

#[test]
fn a_logout_does_not_overtake_a_reset_that_waits_for_another_session() {
    let server = Server::start();
    let (mut initiator, mut other) =
        (Initiator::logged_in(&server, &[]), Initiator::connect(&server));
    other.isid[5] = 9;
    other.log_in(&[]);
    // This consumes the unit attention of a new session.
    other.ask(&[0; 6], None);
    server.hold(true);
    let write = other.command(&write_10(0, 1), WRITE, 512);
    other.send(write, &[1; 512]);
    eventually("the write", || !server.log().is_empty());
    for (opcode, flags) in [(request::TASK_MANAGEMENT, 5), (request::LOGOUT, 0)] {
        let header = initiator.at_once(opcode, flags);
        initiator.send(header, &[]);
    }
    initiator.hears_nothing();
    server.resume();
    let answers = [(); 2].map(|()| initiator.receive().header.opcode());
    assert_eq!(answers, [response::TASK_MANAGEMENT, response::LOGOUT]);
}

#[test]
fn a_data_digest_error_fails_the_command() {
    let server = Server::start();
    let keys = [("HeaderDigest", "CRC32C"), ("DataDigest", "CRC32C"), ("ImmediateData", "No")];
    let mut initiator = Initiator::logged_in(&server, &keys);
    let write = initiator.command(&write_10(0, 1), WRITE, 512);
    let asked = initiator.exchange(write, &[]).header;
    let header = PduHeader::new(request::DATA_OUT, flag::FINAL)
        .with_u32(at::TASK_TAG, write.task_tag())
        .with_u32(at::SECOND_TAG, asked.u32(at::SECOND_TAG))
        .with_data_bytes(512);
    let mut unit = header.bytes().to_vec();
    unit.extend(crc32c::crc32c(header.bytes()).to_le_bytes());
    unit.extend([1; 512]);
    unit.extend(*b"evil");
    initiator.send_bytes(&unit);
    assert_eq!(initiator.receive().header.opcode(), response::REJECT);
    // PROTOCOL SERVICE CRC ERROR.
    assert_eq!(initiator.receive().status(), (2, Some([0x0b, 0x47, 0x05])));
    assert_eq!(initiator.read(0, 1), [0; 512]);
    // A header digest error ends the session.
    unit[4] ^= 1;
    initiator.send_bytes(&unit);
    assert!(matches!(server.ends(1)[0], SessionEnd::Violation(_)));
}

#[test]
fn pings_are_answered_and_a_logout_ends_the_session() {
    let server = Server::start();
    let mut initiator = Initiator::logged_in(&server, &[]);
    let ping = initiator.at_once(request::NOP_OUT, 0);
    let pong = initiator.exchange(ping, b"ping!");
    assert_eq!((pong.header.opcode(), &*pong.data), (response::NOP_IN, &b"ping!"[..]));
    assert_eq!(pong.header.task_tag(), ping.task_tag());
    let text = initiator.at_once(request::TEXT, 0);
    let output = initiator.exchange(text, b"SendTargets=\0X-other=1\0");
    assert_eq!(output.value("TargetName"), super::server::TARGET);
    assert_eq!(output.value("X-other"), "NotUnderstood");
    let logout = initiator.at_once(request::LOGOUT, 0);
    assert_eq!(initiator.exchange(logout, &[]).header.opcode(), response::LOGOUT);
    initiator.is_closed();
    assert_eq!(server.ends(1), [SessionEnd::LoggedOut]);
}

#[test]
fn a_stopping_server_requests_logout_and_then_drops_sessions() {
    let server = Server::start();
    let mut initiator = Initiator::logged_in(&server, &[]);
    let mut stays = Initiator::connect(&server);
    stays.isid[5] = 1;
    stays.log_in(&[]);
    server.on_shard(|_, context| context.connections.stop());
    for one in [&mut initiator, &mut stays] {
        let event = one.receive();
        assert_eq!((event.header.opcode(), event.header.u8(36)), (response::ASYNC, 1));
    }
    assert_eq!(initiator.read(0, 1), [0; 512], "the session is served until it logs out");
    let logout = initiator.at_once(request::LOGOUT, 0);
    assert_eq!(initiator.exchange(logout, &[]).header.opcode(), response::LOGOUT);
    let event = stays.receive();
    assert_eq!((event.header.opcode(), event.header.u8(36)), (response::ASYNC, 3));
    stays.is_closed();
    assert_eq!(server.ends(2), [SessionEnd::LoggedOut, SessionEnd::Stopped]);
    assert!(MAX_WAIT > holdfast_frontend::iscsi::LOGOUT_WAIT);
}

#[test]
fn sessions_survive_a_device_switch() {
    let server = Server::start();
    let mut initiator = Initiator::logged_in(&server, &[]);
    initiator.ask(&write_10(0, 1), Some(&[1; 512]));
    server.on_shard(|_, context| context.connections.pause());
    let write = initiator.command(&write_10(8, 1), WRITE, 512);
    initiator.send(write, &[2; 512]);
    let ping = initiator.at_once(request::NOP_OUT, 0);
    assert_eq!(
        initiator.exchange(ping, &[]).header.opcode(),
        response::NOP_IN,
        "the session still answers a ping"
    );
    assert_eq!(server.log(), [("write", 0)]);
    // The old device closes its sessions.
    server.on_shard(|device, context| {
        device.sessions.borrow().iter().for_each(|session| session.close());
        context.connections.resume_with(device.clone());
    });
    assert_eq!(initiator.receive().status(), GOOD);
    assert_eq!(server.log(), [("write", 0), ("write", 4096)]);
    assert_eq!(initiator.read(8, 1), [2; 512]);
}
