//! Tests of INQUIRY, capacity and opcode reports, and mode pages.

use super::initiator::{BLOCK, BLOCKS, Host, bytes, code};
use holdfast_frontend::scsi::{ExpectedTransfer::*, Status::*};

impl Host {
    fn ask(&mut self, cdb: &[u8]) -> Vec<u8> {
        let answer = self.command(cdb, In(65535), &[]);
        assert_eq!(answer.status, Good, "{cdb:x?}: {:x?}", answer.sense);
        bytes(&answer)
    }

    fn page(&mut self, page: u8) -> Vec<u8> {
        self.ask(&[0x12, 1, page, 0xff, 0xff, 0])
    }
}

#[test]
fn every_page_is_listed_and_reports_its_length() {
    let mut host = Host::ready();
    let pages = host.page(0)[4..].to_vec();
    assert_eq!(pages, [0, 0x80, 0x83, 0x86, 0xb0, 0xb1, 0xb2]);
    for page in pages {
        let data = host.page(page);
        assert_eq!((data[1], usize::from(data[3])), (page, data.len() - 4));
    }
    let unknown = host.command(&[0x12, 1, 0x42, 0, 255, 0], In(255), &[]);
    assert_eq!(code(&unknown), (0x24, 0));
}

#[test]
fn a_volume_has_the_same_designators_everywhere() {
    let (mut one, mut two) = (Host::ready(), Host::ready());
    let data = one.page(0x83);
    assert_eq!(data, two.page(0x83));
    // A locally assigned NAA identifier of the logical unit.
    assert_eq!((&data[4..8], data[8] >> 4), (&[1, 3, 0, 8][..], 3));
    let text = String::from_utf8_lossy(&data);
    assert!(text.contains("HOLDFAST01234567-89ab-cdef-0123-456789abcdef"), "{text}");
    assert!(text.contains("iqn.2026-01.io.test:v,t,0x0001"), "{text}");
    assert_eq!(&one.page(0x80)[4..], b"01234567-89ab-cdef-0123-456789abcdef");
}

#[test]
fn both_read_capacity_commands_report_the_size_in_blocks() {
    let mut host = Host::ready();
    let long = host.ask(&[0x9e, 0x10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 32, 0, 0]);
    assert_eq!(long[..8], (BLOCKS - 1).to_be_bytes());
    // Eight logical blocks per physical block, thin provisioning, and unmapped blocks read as zero.
    assert_eq!((long[11], long[13], long[14]), (0, 3, 0xc0));
    let short = host.ask(&[0x25, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!((&short[..4], &short[4..]), (&long[4..8], &(BLOCK as u32).to_be_bytes()[..]));
}

/// Builds the CDB of a REPORT SUPPORTED OPERATION CODES.
fn opcodes(options: u8, opcode: u8, action: u8) -> [u8; 12] {
    [0xa3, 0x0c, options, opcode, 0, action, 0, 0, 0xff, 0xff, 0, 0]
}

#[test]
fn every_command_that_is_reported_is_known_and_described() {
    let mut host = Host::ready();
    let all = host.ask(&opcodes(0, 0, 0))[4..].to_vec();
    let timed = host.ask(&opcodes(0x80, 0, 0))[4..].to_vec();
    assert_eq!(timed.len() / 20, all.len() / 8);
    for known in all.as_chunks::<8>().0 {
        let (opcode, action, has_actions) = (known[0], known[3], known[5] & 1 != 0);
        let (right, wrong) = if has_actions { (2, 1) } else { (1, 2) };
        let one = host.ask(&opcodes(right, opcode, action));
        assert_eq!((one[1], one[4], one.len()), (3, opcode, 4 + usize::from(known[7])));
        let refused = host.command(&opcodes(wrong, opcode, action), In(255), &[]);
        assert_eq!(code(&refused), (0x24, 0), "{opcode:x}");
        assert_eq!(refused.sense.unwrap().to_bytes()[15..], [0xc0, 0, 2]);

        // The command may fail, but not as an invalid opcode.
        let mut cdb = vec![0; usize::from(known[7])];
        (cdb[0], cdb[1]) = (opcode, action);
        let answer = host.command(&cdb, Out(0), &[]);
        assert_ne!(answer.sense.map(|sense| sense.code()), Some((0x20, 0)), "{opcode:x}");
    }
    assert_eq!(host.ask(&opcodes(1, 0xc5, 0))[1], 1, "not supported");
    assert_eq!(code(&host.command(&[0xc5; 16], Nothing, &[])), (0x20, 0));
}

#[test]
fn write_protection_can_be_changed_and_nothing_else() {
    let mut host = Host::ready();
    let sense = [0x1a, 0x08, 0x0a, 0, 255, 0];
    let select = [0x15, 0x10, 0, 0, 16, 0];
    let mut list = host.ask(&sense);
    assert_eq!((list.len(), list[2]), (16, 0x10));
    list[0] = 0;
    list[8] |= 0x08;
    let mut other = host.connect("two");
    assert_eq!(host.command(&select, Out(16), &list).status, Good);
    assert_eq!(host.ask(&sense)[2], 0x90);
    let write = [0x2a, 0, 0, 0, 0, 0, 0, 0, 1, 0];
    assert_eq!(code(&host.command(&write, Out(512), &[0; 512])), (0x27, 2));
    let told = super::initiator::command(&mut other, &host.pool, &[0; 6], Nothing, &[]);
    assert_eq!(code(&told), (0x2a, 1));
    list[8] = 0;
    assert_eq!(host.command(&select, Out(16), &list).status, Good);
    assert_eq!(host.command(&write, Out(512), &[0; 512]).status, Good);
    list[6] ^= 0x04;
    let refused = host.command(&select, Out(16), &list);
    assert_eq!(refused.sense.unwrap().to_bytes()[12..], [0x26, 0, 0, 0x80, 0, 6]);
    assert_eq!(code(&host.command(&select, Out(3), &[0; 3])), (0x0e, 3));

    let long = host.ask(&[0x5a, 0, 0x3f, 0, 0, 0, 0, 0, 255, 0]);
    assert_eq!(usize::from(long[1]), long.len() - 2);
    assert_eq!(long[7], 8, "a block descriptor");
}

#[test]
fn block_limits_offer_atomic_writes_of_16_kib() {
    let page = Host::ready().page(0xb0);
    let fields: Vec<u32> =
        page[44..].as_chunks().0.iter().map(|it| u32::from_be_bytes(*it)).collect();
    assert_eq!(fields, [32, 32, 32, 0, 0]);
}
