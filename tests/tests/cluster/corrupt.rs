//! The comparison of replicas finds a single wrong byte, and a scrub heals it.

use crate::support::{demo_cluster, nbd};
use holdfast_tests::cluster::{COME_UP_MAX, Setup, VOLUME};
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The pattern that the test writes and then searches for on the disk.
pub(super) const MARK: [u8; 16] = *b"one byte differs";
const LEN: usize = 4096;

/// Returns the offsets of the pattern in a file.
pub(super) fn find(file: &Path) -> Vec<u64> {
    let bytes = std::fs::read(file).unwrap();
    let at = bytes.windows(MARK.len()).enumerate().filter(|(_, window)| *window == MARK);
    at.map(|(at, _)| at as u64).collect()
}

pub(super) fn flip(file: &Path, at: u64) {
    let file = OpenOptions::new().read(true).write(true).open(file).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
    file.sync_all().unwrap();
}

#[test]
fn a_flipped_byte_is_found_and_healed() {
    let cluster = &demo_cluster(Setup::three());
    let mut data = vec![0; LEN];
    data[..MARK.len()].copy_from_slice(&MARK);
    assert_eq!(nbd(cluster, 0, VOLUME).write(9 * LEN as u64, &data), 0);
    cluster.identical(0).unwrap();
    // Wait until the block is applied. Otherwise it would later be written from memory, which would
    // undo the corruption.
    cluster.wait_applied(0, COME_UP_MAX).unwrap();
    let disk = cluster.dir(1).join("disk");
    let files = [disk.join("wal"), disk.join("data")];
    let hits = files.iter().flat_map(|file| find(file).into_iter().map(move |at| (file, at)));
    let hits: Vec<_> = hits.collect();
    assert!(!hits.is_empty(), "the pattern was not found on the disk");
    for (file, at) in hits {
        flip(file, at + 3);
    }
    let (code, report) = cluster.verify(0).unwrap();
    assert_eq!(code, 3, "{report:#}");
    assert_eq!(report["verdict"], "different", "{report:#}");
    let difference = &report["differences"][0];
    assert_eq!(difference["block"], 9, "{report:#}");
    assert_eq!(difference["node"], cluster.name(1), "{report:#}");

    cluster.run_at(0, "volume scrub demo");
    cluster.until_volume(0, |volume| {
        let scrub = &volume["scrub"];
        scrub["percent"].is_null() && scrub["mended"] == 1 && scrub["different"] == 0
    });
    cluster.identical(0).unwrap();
}
