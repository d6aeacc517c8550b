//! Every test of `iscsi-test-cu`.

use super::{serve, url};
use holdfast_tests::iscsi::{Verdict, run, tests};
use std::{collections::BTreeSet, sync::Mutex};

/// The number of disks tested in parallel. The tests mostly wait for replies or timeouts.
const DISKS: usize = 4;
/// This test needs a read-only disk.
const READ_ONLY: &str = "ReadOnly.ReadOnlySBC";
/// This test expects an unwritten block to be zero, so it needs an unused disk.
const BLANK: &str = "MultipathIO.CompareAndWrite";
/// This test assumes that logical and physical blocks have the same size.
const LARGE_BLOCKS: &str = "GetLBAStatus.UnmapSingle";
/// This test sends a block of 0xff with the UNMAP bit and expects zeroes, although SBC-4 (4.7.3.4.4)
/// requires that block to be written. Its WRITE SAME (16) counterpart correctly sends zeroes.
const EXPECTS_LOST_WRITE: &str = "WriteSame10.UnmapUntilEnd";
/// This test writes every multiple of the granularity up to 256 blocks, and expects success. It
/// obeys the MAXIMUM TRANSFER LENGTH, but never reads the MAXIMUM ATOMIC TRANSFER LENGTH, above which
/// SBC-4 requires a refusal. Only a target that promises atomic writes of 256 blocks can pass.
const IGNORES_ATOMIC_LIMIT: &str = "WriteAtomic16.Simple";
/// The suites for unsupported features, which may be skipped.
const UNSUPPORTED: [&str; 4] = ["ExtendedCopy", "ReceiveCopyResults", "Sanitize", "NoMedia"];

#[test]
fn every_valid_test_of_libiscsi_passes() {
    run_all("1");
}

#[test]
fn every_valid_test_passes_with_stripes() {
    run_all("3");
}

fn run_all(stripes: &str) {
    // Some tests eject the medium, and lock it.
    let fixture =
        serve(&["--iscsi-medium", "removable", "--disk-shards", stripes, "--shards", stripes]);
    let add = |name: &str, create: &str, attach: &str| {
        fixture.run(&format!("volume create {name} --size 256MiB --stripes {stripes}{create}"));
        fixture.run(&format!("volume attach {name}{attach}"));
    };
    let names: Vec<String> = (0..DISKS).map(|disk| format!("disk{disk}")).collect();
    names.iter().for_each(|name| add(name, "", ""));
    add("locked", "", " --read-only");
    add("blank", "", "");
    add("large", " --block-size 4096", "");
    // A second loopback address gives a second path to the same disk.
    let paths = |name: &str| {
        let first = url(&fixture, name);
        let second = first.replace("127.0.0.1", "127.0.0.2");
        [first, second]
    };
    let (locked, large, blank) = (paths("locked"), paths("large"), paths("blank"));
    let all = tests().unwrap();
    assert!(all.len() > 200, "{all:?}");
    let left = Mutex::new(all.iter());
    let outcomes = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for name in &names {
            let (left, outcomes, usual) = (&left, &outcomes, paths(name));
            let (locked, large, blank) = (&locked, &large, &blank);
            scope.spawn(move || {
                while let Some(test) = { left.lock().unwrap().next() } {
                    let urls = match test.as_str() {
                        READ_ONLY => locked,
                        LARGE_BLOCKS => large,
                        BLANK => blank,
                        _ => &usual,
                    };
                    let verdict = run(test, urls).unwrap();
                    outcomes.lock().unwrap().push((test, verdict));
                }
            });
        }
    });
    let outcomes = outcomes.into_inner().unwrap();
    assert_eq!(outcomes.len(), all.len());
    let (mut passed, mut skipped) = (0, BTreeSet::new());
    let mut failed = Vec::new();
    for (test, verdict) in outcomes {
        match verdict {
            Verdict::Failed(output) if test == EXPECTS_LOST_WRITE => {
                let failures: Vec<&str> = output.lines().filter(|it| it.contains(".c:")).collect();
                assert_eq!(failures.len(), 1, "{output}");
                assert!(failures[0].contains("did not read back"), "{output}");
            }
            _ if test == EXPECTS_LOST_WRITE => failed.push(format!("{test} did not read its data")),
            Verdict::Failed(output) if test == IGNORES_ATOMIC_LIMIT => {
                // Of the eight multiples of 32 blocks at each end of the disk, only the first is valid.
                let refusals = output.lines().filter(|it| it.contains("INVALID_FIELD_IN_CDB"));
                let failures = output.lines().filter(|it| it.contains(".c:"));
                assert_eq!((refusals.count(), failures.count()), (14, 14), "{output}");
            }
            _ if test == IGNORES_ATOMIC_LIMIT => failed.push(format!("{test} was not refused")),
            Verdict::Passed => passed += 1,
            Verdict::Skipped => {
                skipped.insert(test.split('.').next().unwrap());
            }
            Verdict::Failed(output) => failed.push(format!("{test}\n{output}")),
        }
    }
    println!("{} tests, {passed} passed, skipped: {skipped:?}", all.len());
    assert!(failed.is_empty(), "{} failed:\n{}", failed.len(), failed.join("\n"));
    assert!(skipped.is_subset(&BTreeSet::from(UNSUPPORTED)), "{skipped:?}");
}
