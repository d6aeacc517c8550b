//! Data transfers, errors, limits and notices.

use super::{
    host::{ANA_NOTICE, Path, SIZE_BYTES, volume},
    wire::{Answer::*, HOST, bytes, capsule, command, data, dword, io},
};
use holdfast_frontend::{
    nbd::{CONNECTION_BYTES, Connections, MemoryPool},
    nvme::ControllerEnd,
};
use std::time::{Duration, Instant};

fn flipped(mut bytes: Vec<u8>, at: usize) -> Vec<u8> {
    bytes[at] ^= 0x40;
    bytes
}

#[test]
fn requested_data_arrives_behind_a_command_that_waits_for_memory() {
    const LEN: usize = 300 << 10;
    let memory = MemoryPool::new(3 * CONNECTION_BYTES + LEN);
    let mut path = Path::with(&volume(), HOST, Connections::sharing(&memory), false);
    path.claim_and_write(1);
    let written: Vec<u8> = (0..LEN).map(|at| (at % 251) as u8).collect();
    assert_eq!(path.execute(1, io(1, 3, LEN)), [Ready(0, LEN as u32)]);
    assert_eq!(path.execute(1, io(2, 3, LEN)), []);
    assert_eq!(path.send(1, &data(0, 0, &written[..1000], false)), []);
    let answers = path.send(1, &data(0, 1000, &written[1000..], true));
    assert!(answers == [Done(0), Data(written), Done(0)]);
    assert_eq!(memory.free_bytes(), LEN);
}

#[test]
fn zeroes_and_deallocations_reach_the_device() {
    let volume = volume();
    let mut path = Path::new(&volume);
    path.claim_and_write(1);
    volume.requests();
    path.execute(1, command(8, &[8, 0, 7], 0));
    path.execute(1, command(8, &[16, 0, 7 | 1 << 25], 0));
    let deallocate =
        |last| capsule(command(9, &[2, 4], 48), &bytes(&[0, 8, 0, 0, 0, 0, 8, 0, 0, 8, last, 0]));
    assert_eq!(path.send(1, &deallocate(u32::MAX)), [Failed(0x4080)]);
    assert_eq!(path.send(1, &deallocate(24)), [Done(0)]);
    let expected = [("zeroes kept", 4096), ("zeroes", 8192), ("zeroes", 12288), ("zeroes", 0)];
    assert_eq!(volume.memory.log.take(), expected);
}

#[test]
fn invalid_commands_fail_without_reaching_the_device() {
    let volume = volume();
    let mut path = Path::with(&volume, HOST, Connections::new(), true);
    for (queue, command, status) in [
        (1, io(0x04, 0, 512), 0x4001),
        (1, io(2, 0, 2 << 20), 0x4002),
        (1, command(2, &[], 1024), 0x400f),
        (1, io(1, 0, 512), 0x4020),
        (1, io(8, 0, 512), 0x4020),
        (1, io(2, SIZE_BYTES as u32 / 512 - 1, 1024), 0x4080),
        (1, command(2, &[u32::MAX, u32::MAX], 512), 0x4080),
        (0, command(0x0c, &[], 0), 0x4105),
        (0, command(2, &[0x70], 4), 0x4109),
        (0, command(2, &[0xffff_0002], 256 << 10), 0x4002),
    ] {
        assert_eq!(path.execute(queue, command), [Failed(status)], "{command:x?}");
    }
    assert!(volume.requests().is_empty());
}

#[test]
fn data_with_a_wrong_digest_is_not_written() {
    let mut path = Path::new(&volume());
    path.claim_and_write(1);
    assert_eq!(path.send(1, &flipped(capsule(io(1, 0, 512), &[2; 512]), 99)), [Failed(0x22)]);
    path.execute(1, io(1, 0, 512));
    path.send(1, &flipped(data(0, 0, &[2; 256], false), 99));
    assert_eq!(path.send(1, &data(0, 256, &[2; 256], true)), [Failed(0x22)]);
    assert_eq!(path.read(), 1);
}

#[test]
fn invalid_pdus_end_the_controller_with_their_fatal_error_status() {
    let flush = capsule(command(0, &[], 0), &[]);
    for (pdu, status) in [
        (flipped(flush.clone(), 0), 1),
        (flipped(flush.clone(), 2), 1),
        (data(1 << 16, 0, &[0; 512], true), 1),
        (data(0, 0, &[0; 256], true), 1),
        (flush.repeat(32), 2),
        (flipped(flush, 20), 3),
        (data(0, 4, &[0; 4], false), 4),
        (data(0, 0, &[0; 516], true), 4),
        (capsule(io(1, 0, 32 << 10), &[0; 32 << 10]), 5),
    ] {
        let mut path = Path::new(&volume());
        path.execute(1, io(1, 0, 512));
        assert_eq!(path.send(1, &pdu), [Fatal(status)]);
        assert!(matches!(path.end, Some(ControllerEnd::Transport(_))));
    }
}

#[test]
fn an_engine_move_and_growth_are_announced() {
    let volume = volume();
    let mut path = Path::new(&volume);
    let ana_log = command(2, &[12 << 16 | 0x0c], 52);
    assert_eq!(path.fetch(0, ana_log)[32], 1);
    path.is_optimized.set(false);
    volume.size_bytes.set(16 << 20);
    path.controller.tick(Instant::now()).unwrap();
    assert_eq!((path.answers(0), path.fetch(0, ana_log)[32]), (vec![ANA_NOTICE], 2));
    assert_eq!(path.request_event(), [Done(0x04_0002)]);
    assert_eq!(dword(&path.fetch(0, command(6, &[0], 4096)), 0), 32768);
    assert_eq!(path.fetch(1, io(2, 32767, 512)), [0; 512]);
}

#[test]
fn a_silent_host_loses_its_controller() {
    let (mut path, start) = (Path::new(&volume()), Instant::now());
    let at = |seconds| start + Duration::from_secs(seconds);
    path.controller.tick(at(0)).unwrap();
    path.execute(0, command(0x18, &[], 0));
    let ticks = [9, 18, 20].map(|seconds| path.controller.tick(at(seconds)));
    assert_eq!(ticks, [Ok(()), Ok(()), Err(ControllerEnd::KeepAliveExpired)]);
}

#[test]
fn only_the_namespace_offers_atomic_writes_and_only_between_its_boundaries() {
    let mut path = Path::new(&volume());
    let word = |data: &[u8], at: usize| u16::from_le_bytes([data[at], data[at + 1]]);
    let namespace = path.fetch(0, command(6, &[0], 4096));
    assert_eq!(namespace[24] & 0b10, 0b10, "NSABP");
    // NAWUN, NAWUPF, NACWU, NABSN, NABO, NABSPF
    assert_eq!([34, 36, 38, 40, 42, 44].map(|at| word(&namespace, at)), [127, 127, 0, 127, 0, 127]);
    let controller = path.fetch(0, command(6, &[1], 4096));
    assert_eq!([526, 528].map(|at| word(&controller, at)), [0, 0], "AWUN and AWUPF");
}
