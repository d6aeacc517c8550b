//! Changes of the limit on unapplied data.

use super::rig::{MIB, TestStore, Writer};
use crate::{Drive, disk_store::DiskStoreOptions};
use holdfast_io::BufPool;
use holdfast_types::StripeId;

const VOLUME: StripeId = StripeId::from_u128(5);
const RECORDS: u64 = 9216;

/// Logs a charge of 72 MiB, which is too little to start a pass.
fn with_backlog() -> TestStore {
    let options = DiskStoreOptions::new(u64::MAX, 0, MIB);
    let mut rig = TestStore::with_log(1, 128 * MIB, 192, options);
    let mut writer = Writer::create(&mut rig, VOLUME, 64);
    for nth in 0..RECORDS {
        writer.write(&mut rig, nth % 64, 1, nth);
        if nth % 64 == 63 {
            writer.commit_all(&mut rig);
        }
    }
    assert_eq!(rig.disk_store.volumes()[0].applied_lsn.get(), 0);
    rig
}

#[test]
fn recovery_applies_only_a_log_that_was_written_under_a_higher_limit() {
    let (mut rig, dir) = (with_backlog(), tempfile::tempdir().unwrap());
    let drive = Drive::at(dir.path(), None).unwrap();
    // The log does not record the commit of its last 64 records, so they stay.
    for (limit, records) in [(u64::MAX, RECORDS), (2 * MIB, 64)] {
        rig.disk.power_cut();
        let options = DiskStoreOptions::new(limit, 0, MIB);
        let (_, report) = drive.recover(&mut rig.disk, &BufPool::new(0), options).unwrap();
        assert_eq!(report.records, records);
    }
    rig.crash();
    let writer = Writer::serve(&mut rig, VOLUME, 2);
    assert_eq!(writer.read(&mut rig, 0, 64), Vec::from_iter(RECORDS - 64..RECORDS));
}

#[test]
fn a_lower_limit_starts_a_pass() {
    let mut rig = with_backlog();
    rig.disk_store.limit_unapplied(128 * MIB);
    rig.turn();
    assert!(!rig.disk_store.apply_pass.is_idle());
}

#[test]
fn unwritten_payload_withholds_the_credits_of_its_own_volume() {
    let other = StripeId::from_u128(6);
    // The first writes go to fresh slots, and the second ones through the log.
    for start in [0, 1] {
        let options = DiskStoreOptions::new(u64::MAX, 0, MIB);
        let mut rig = TestStore::with_log(1, 128 * MIB, 192, options);
        rig.disk_store.limit_unwritten(4 * MIB);
        rig.create(other, 64);
        let mut writer = Writer::create(&mut rig, VOLUME, 64);
        for nth in 0..32 {
            writer.write(&mut rig, start, 32, nth);
        }
        assert_eq!(rig.disk_store.credits_of(VOLUME).wal_bytes, 0);
        assert!(rig.disk_store.credits_of(other).wal_bytes >= MIB);
        writer.commit_all(&mut rig);
        assert_eq!(rig.disk_store.credits_of(VOLUME).wal_bytes, 4 * MIB);
    }
}
