//! Commands that read, write and compare blocks.

use super::initiator::{BLOCK, BLOCKS, Host, bytes, code, misplaced};
use holdfast_block::BlockError;
use holdfast_frontend::scsi::{ExpectedTransfer, Residual, Status};
use holdfast_frontend::scsi::{ExpectedTransfer::*, Status::*};

const LAST: u32 = BLOCKS as u32 - 1;

/// Builds a 10-byte CDB.
fn ten(opcode: u8, flags: u8, lba: u32, count: u16) -> [u8; 10] {
    let [a, b, c, d] = lba.to_be_bytes();
    let [high, low] = count.to_be_bytes();
    [opcode, flags, a, b, c, d, 0, high, low, 0]
}

/// Builds a 16-byte CDB.
fn sixteen(opcode: u8, flags: u8, lba: u64, count: u32) -> [u8; 16] {
    let mut cdb = [0; 16];
    (cdb[0], cdb[1]) = (opcode, flags);
    cdb[2..10].copy_from_slice(&lba.to_be_bytes());
    cdb[10..14].copy_from_slice(&count.to_be_bytes());
    cdb
}

fn out(blocks: usize) -> ExpectedTransfer {
    Out((blocks * BLOCK) as u32)
}

impl Host {
    fn read(&mut self, lba: u32, count: u16) -> Vec<u8> {
        let expected = In(u32::from(count) * BLOCK as u32);
        bytes(&self.command(&ten(0x28, 0, lba, count), expected, &[]))
    }

    fn write(&mut self, lba: u32, data: &[u8]) -> Status {
        let blocks = data.len() / BLOCK;
        self.command(&ten(0x2a, 0, lba, blocks as u16), out(blocks), data).status
    }
}

#[test]
fn all_read_and_write_variants_address_the_same_blocks() {
    let mut host = Host::ready();
    let mut twelve = [0_u8; 12];
    (twelve[5], twelve[9]) = (9, 2);
    let forms: [(&[u8], &[u8]); 4] = [
        (&[0x0a, 0, 0, 9, 2, 0], &[0x08, 0, 0, 9, 2, 0]),
        (&ten(0x2a, 0x18, 9, 2), &ten(0x28, 0x18, 9, 2)),
        (&[&[0xaa], &twelve[1..]].concat(), &[&[0xa8], &twelve[1..]].concat()),
        (&sixteen(0x8a, 0x08, 9, 2), &sixteen(0x88, 0x10, 9, 2)),
    ];
    for (fill, (write, _)) in (1..).zip(&forms) {
        assert_eq!(host.command(write, out(2), &[fill; 2 * BLOCK]).status, Good);
        for (_, read) in &forms {
            let answer = host.command(read, In(2 * BLOCK as u32), &[]);
            assert_eq!(bytes(&answer), [fill; 2 * BLOCK]);
        }
    }
    // In READ (6), a length of zero means 256 blocks.
    let answer = host.command(&[0x08, 0, 0, 0, 0, 0], In(1 << 20), &[]);
    assert_eq!(bytes(&answer).len(), 256 * BLOCK);
}

#[test]
fn ranges_beyond_the_end_are_refused_even_if_empty() {
    let mut host = Host::ready();
    for opcode in [0x28, 0x2a, 0x2e, 0x2f, 0x34, 0x35, 0x41] {
        for (lba, count) in [(LAST, 2), (LAST + 2, 0), (u32::MAX, 0), (u32::MAX, 1)] {
            let answer = host.command(&ten(opcode, 0, lba, count), out(1), &[0; BLOCK]);
            assert_eq!(code(&answer), (0x21, 0), "{opcode:x} {lba} {count}");
        }
    }
    for opcode in [0x88, 0x8a, 0x8b, 0x8e, 0x8f, 0x90, 0x91, 0x93] {
        let answer = host.command(&sixteen(opcode, 0, u64::MAX, 2), out(1), &[0; BLOCK]);
        assert_eq!(code(&answer), (0x21, 0), "{opcode:x}");
    }
}

#[test]
fn residuals_are_reported_and_only_whole_blocks_are_written() {
    let mut host = Host::ready();
    host.write(4, &[1; 3 * BLOCK]);
    let answer = host.command(&ten(0x28, 0, 4, 3), In(10 * BLOCK as u32), &[]);
    assert_eq!(answer.residual, Residual::Underflow(7 * BLOCK as u32));
    let answer = host.command(&ten(0x28, 0, 4, 3), In(100), &[]);
    assert_eq!(answer.residual, Residual::Overflow(3 * BLOCK as u32 - 100));
    assert_eq!(bytes(&answer), [1; 100]);
    // The initiator offers too few blocks, too many, a partial block, or no data.
    for (has, count, written, residual, status) in [
        (BLOCK, 2, 1, Residual::Overflow(BLOCK as u32), Good),
        (2 * BLOCK, 1, 1, Residual::Underflow(BLOCK as u32), Good),
        (200, 1, 0, Residual::Overflow(BLOCK as u32 - 200), CheckCondition),
        (0, 1, 0, Residual::Overflow(BLOCK as u32), Good),
    ] {
        host.write(4, &[1; 3 * BLOCK]);
        let expected = Out(has as u32);
        let answer = host.command(&ten(0x2a, 0, 4, count), expected, &vec![2; has]);
        assert_eq!((answer.status, answer.residual), (status, residual), "{has} for {count}");
        let there = host.read(4, 3);
        assert_eq!(there.iter().filter(|byte| **byte == 2).count(), written * BLOCK);
    }
}

#[test]
fn a_verify_reports_the_offset_of_the_first_difference() {
    let mut host = Host::ready();
    let mut data: Vec<u8> = (0..4 * BLOCK).map(|at| (at / 7) as u8).collect();
    host.write(9, &data);
    let check = ten(0x2f, 0x02, 9, 4);
    assert_eq!(host.command(&check, out(4), &data).status, Good);
    data[3 * BLOCK + 5] ^= 1;
    let answer = host.command(&check, out(4), &data);
    assert_eq!((code(&answer), misplaced(&answer)), ((0x1d, 0), 3 * BLOCK as u32 + 5));
    assert_eq!(host.plain(&ten(0x2f, 0, 9, 4)).0, Good);
    // Compare one block with every block of the range.
    host.write(20, &[7; 3 * BLOCK]);
    let each = ten(0x2f, 0x06, 20, 3);
    assert_eq!(host.command(&each, out(1), &[7; BLOCK]).status, Good);
    host.write(22, &[8; BLOCK]);
    assert_eq!(code(&host.command(&each, out(1), &[7; BLOCK])), (0x1d, 0));
    // Write, and read it back.
    for flags in [0, 0x02] {
        let write = ten(0x2e, flags, 30, 2);
        assert_eq!(host.command(&write, out(2), &[9; 2 * BLOCK]).status, Good);
    }
    assert_eq!(host.read(30, 2), [9; 2 * BLOCK]);
}

#[test]
fn compare_and_write_is_all_or_nothing() {
    let mut host = Host::ready();
    let swap = |old: u8, new: u8| [vec![old; 2 * BLOCK], vec![new; 2 * BLOCK]].concat();
    let mut cdb = sixteen(0x89, 0, 7, 0);
    cdb[13] = 2;
    assert_eq!(host.command(&cdb, out(4), &swap(0, 5)).status, Good);
    let answer = host.command(&cdb, out(4), &swap(0, 6));
    assert_eq!((code(&answer), misplaced(&answer)), ((0x1d, 0), 0));
    assert_eq!(host.read(7, 2), [5; 2 * BLOCK]);
    for blocks in [3, 5] {
        let answer = host.command(&cdb, out(blocks), &swap(5, 6));
        assert_eq!(code(&answer), (0x24, 0));
    }
    assert_eq!(host.read(7, 2), [5; 2 * BLOCK]);
}

#[test]
fn or_write_sets_bits() {
    let mut host = Host::ready();
    host.write(7, &[0x51; 2 * BLOCK]);
    let cdb = sixteen(0x8b, 0, 7, 2);
    assert_eq!(host.command(&cdb, out(2), &[0xa0; 2 * BLOCK]).status, Good);
    assert_eq!(host.read(7, 2), [0xf1; 2 * BLOCK]);
}

#[test]
fn compound_commands_across_two_stripes_act_as_on_one() {
    let border = (holdfast_types::STRIPE_UNIT_BYTES / BLOCK as u64) as u32;
    let data = |period: usize| Vec::from_iter((0..20 * BLOCK).map(|at| (at % period) as u8));
    for lba in [border - 20, border - 19, border - 8, border - 1, border] {
        let mut last_differs = data(251);
        last_differs[20 * BLOCK - 1] ^= 1;
        let commands = [
            ("WRITE AND VERIFY", 0x8e, 0x02, data(251), true),
            ("VERIFY", 0x8f, 0x02, data(251), true),
            ("VERIFY of other data", 0x8f, 0x02, last_differs, false),
            ("ORWRITE", 0x8b, 0, data(241), true),
            ("WRITE SAME", 0x93, 0, vec![7; BLOCK], true),
            ("WRITE SAME that unmaps", 0x93, 0x08, vec![0; BLOCK], true),
        ];
        let mut hosts = [Host::ready(), Host::striped()];
        for (name, opcode, flags, sent, succeeds) in commands {
            let [plain, striped] = hosts.each_mut().map(|host| {
                let expected = if sent.len() == BLOCK { out(1) } else { out(20) };
                let answer = host.command(&sixteen(opcode, flags, lba.into(), 20), expected, &sent);
                assert_eq!(answer.status == Good, succeeds, "{name} at {lba}");
                (answer.sense.map(|it| it.code()), host.read(lba - 1, 22))
            });
            assert!(plain == striped, "{name} at {lba}");
        }
    }
}

#[test]
fn write_same_repeats_a_block_and_zeroes_take_no_space() {
    let mut host = Host::ready();
    let pattern: Vec<u8> = (0..BLOCK).map(|at| at as u8 ^ 0x55).collect();
    // The range needs more than one device request.
    let count = 3000;
    let same = ten(0x41, 0, 5, count);
    assert_eq!(host.command(&same, out(1), &pattern).status, Good);
    let offsets: Vec<u64> = host.device.log.borrow().iter().map(|(_, offset)| *offset).collect();
    assert_eq!(offsets, [5 * BLOCK as u64, 1 << 20], "no request may end inside an atomic unit");
    assert!(host.read(5, count).chunks(BLOCK).all(|block| block == pattern));
    assert_eq!(
        (host.read(4, 1), host.read(5 + u32::from(count), 1)),
        (vec![0; BLOCK], vec![0; BLOCK])
    );
    let zero = sixteen(0x93, 0x08, 5, u32::from(count));
    assert_eq!(host.command(&zero, out(1), &[0; BLOCK]).status, Good);
    assert_eq!(host.device.log.borrow().last(), Some(&("zeroes", 5 * BLOCK as u64)));
    assert!(host.read(5, count).iter().all(|byte| *byte == 0));
    // A count of zero extends to the end. A wrong data length or the ANCHOR bit is an error.
    host.write(LAST, &[3; BLOCK]);
    let rest = ten(0x41, 0x08, LAST - 9, 0);
    assert_eq!(host.command(&rest, out(1), &[0; BLOCK]).status, Good);
    assert_eq!(host.read(LAST, 1), [0; BLOCK]);
    assert_eq!(code(&host.command(&same, out(2), &[0; 2 * BLOCK])), (0x0e, 0x03));
    assert_eq!(code(&host.command(&ten(0x41, 0x10, 0, 1), out(1), &pattern)), (0x24, 0));
}

#[test]
fn write_same_with_the_unmap_bit_writes_a_pattern_that_is_not_zero() {
    let mut host = Host::ready();
    for (cdb, byte) in [(&ten(0x41, 0x08, 8, 16)[..], 1), (&sixteen(0x93, 0x08, 8, 16)[..], 2)] {
        assert_eq!(host.command(cdb, out(1), &[byte; BLOCK]).status, Good);
        assert!(host.read(8, 16).iter().all(|found| *found == byte));
    }
}

/// The parameter list of an UNMAP.
fn ranges(ranges: &[(u64, u32)]) -> Vec<u8> {
    let bytes = 16 * ranges.len() as u16;
    let mut list = [(bytes + 6).to_be_bytes(), bytes.to_be_bytes(), [0; 2], [0; 2]].concat();
    for (lba, count) in ranges {
        list.extend(lba.to_be_bytes());
        list.extend(count.to_be_bytes());
        list.extend([0; 4]);
    }
    list
}

#[test]
fn unmapped_blocks_read_as_zeroes_and_are_reported_as_deallocated() {
    let mut host = Host::ready();
    let unmap = |host: &mut Host, list: &[u8]| {
        let cdb = ten(0x42, 0, 0, list.len() as u16);
        host.command(&cdb, Out(list.len() as u32), list)
    };
    host.write(0, &[1; 64 * BLOCK]);
    // Two adjacent ranges, part of a store block, and an empty range.
    let list = ranges(&[(12, 4), (8, 4), (20, 1), (5, 0)]);
    assert_eq!(unmap(&mut host, &list).status, Good);
    let there = host.read(0, 64);
    for (lba, block) in there.chunks(BLOCK).enumerate() {
        let is_zero = (8..16).contains(&lba) || lba == 20;
        assert_eq!(block, [u8::from(!is_zero); BLOCK], "{lba}");
    }
    let asked = host.device.log.borrow().iter().filter(|(kind, _)| *kind == "zeroes").count();
    assert_eq!(asked, 2);

    let status = sixteen(0x9e, 0x12, 4, 255);
    let data = bytes(&host.command(&status, In(255), &[]));
    let extents: Vec<(u8, u8, u8)> = data[8..]
        .as_chunks::<16>()
        .0
        .iter()
        .take(3)
        .map(|extent| (extent[7], extent[11], extent[12]))
        .collect();
    assert_eq!(extents, [(4, 4, 0), (8, 8, 1), (16, 48, 0)]);

    assert_eq!(unmap(&mut host, &ranges(&[])).status, Good);
    assert_eq!(code(&unmap(&mut host, &ranges(&[(BLOCKS, 1)]))), (0x21, 0));
    assert_eq!(code(&unmap(&mut host, &ranges(&[(0, 1); 257]))), (0x26, 0));
    assert_eq!(code(&unmap(&mut host, &[0; 7])), (0x1a, 0));
}

#[test]
fn failures_of_the_device_become_sense_data() {
    let mut host = Host::ready();
    for (error, read, write) in [
        (BlockError::Io, (0x11, 0), (0x0c, 0)),
        (BlockError::NoSpace, (0x27, 7), (0x27, 7)),
        (BlockError::TimedOut, (0x04, 1), (0x04, 1)),
    ] {
        host.device.fail.set(Some(error));
        assert_eq!(code(&host.command(&ten(0x28, 0, 0, 1), In(512), &[])), read);
        assert_eq!(code(&host.command(&ten(0x2a, 0, 0, 1), out(1), &[0; BLOCK])), write);
    }
}

#[test]
fn write_atomic_stores_one_aligned_page_or_nothing() {
    let mut host = Host::ready();
    let page = [7; 32 * BLOCK];
    assert_eq!(host.command(&sixteen(0x9c, 0x08, 96, 32), out(32), &page).status, Good);
    assert_eq!(host.device.log.take(), [("write", 96 * BLOCK as u64)]);
    assert_eq!(host.read(96, 32), page);
    host.device.log.take();
    let with_boundary = 32 << 16 | 32;
    for (lba, count, sent, sense) in [
        (112, 32, 32, (0x24, 0)),
        (0, 8, 8, (0x24, 0)),
        (96, 64, 64, (0x24, 0)),
        (0, with_boundary, 32, (0x24, 0)),
        (BLOCKS, 32, 32, (0x21, 0)),
        (0, 32, 16, (0x0e, 0x03)),
    ] {
        let answer = host.command(&sixteen(0x9c, 0, lba, count), out(sent), &vec![9; sent * BLOCK]);
        assert_eq!(code(&answer), sense, "{count} blocks at {lba}");
    }
    assert_eq!(host.command(&sixteen(0x9c, 0, 0, 0), out(0), &[]).status, Good);
    assert_eq!(host.device.log.take(), []);
}
