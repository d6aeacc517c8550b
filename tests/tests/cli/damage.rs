//! Bits that flip on the disk are noticed: by `replica inspect`, and by a read.

use crate::support::qemu_io;
use holdfast_tests::fixture::Fixture;
use holdfast_tests::{command, tools};
use std::fs;

const PATTERN: u8 = 0xa7;

/// A stopped node whose store holds 1 MiB of the pattern, applied.
fn applied() -> Fixture {
    let mut fixture = Fixture::start(["--size", "16MiB"]).unwrap();
    qemu_io(fixture.unix(), &["write -P 0xa7 4M 1M"]);
    fixture.daemon.stop().unwrap();
    fixture
}

#[test]
fn a_flipped_bit_is_an_error_and_never_data() {
    let mut fixture = applied();
    let data = fixture.data_dir().join("disk/data");
    let mut bytes = fs::read(&data).unwrap();
    // Whole slots are written aligned, so an aligned block of the pattern is volume data.
    let at = bytes
        .chunks_exact(4096)
        .position(|block| block.iter().all(|byte| *byte == PATTERN))
        .expect("the data was not found in the data file")
        * 4096;
    bytes[at + 1000] ^= 0x10;
    fs::write(&data, &bytes).unwrap();

    let output = fixture.ask("replica inspect --deep");
    println!("{}{}", output.out, output.err);
    assert_ne!(output.code, 0, "inspect must report the corruption");

    fixture.start_again().unwrap();
    let copy = fixture.path("copy");
    let copied = tools::run(&mut command!("nbdcopy", fixture.unix(), &copy)).unwrap();
    assert_ne!(copied.code, 0, "reading the corrupt block must fail");
    // Intact blocks are still served.
    qemu_io(fixture.unix(), &["read -P 0 0 4M", "read -P 0 5M 4M"]);
    // Overwriting the corrupt block repairs it.
    qemu_io(fixture.unix(), &["write -P 1 4M 1M", "read -P 1 4M 1M"]);
}

#[test]
fn one_superblock_copy_is_enough() {
    for copy in [0, 1] {
        let mut fixture = applied();
        let superblock = fixture.data_dir().join("disk/superblock");
        let mut bytes = fs::read(&superblock).unwrap();
        bytes[copy * 4096..(copy + 1) * 4096].fill(0xff);
        fs::write(&superblock, &bytes).unwrap();
        fixture.start_again().unwrap();
        qemu_io(fixture.unix(), &["read -P 0xa7 4M 1M"]);
    }
}
