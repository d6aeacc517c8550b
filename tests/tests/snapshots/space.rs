//! A disk that snapshots have filled.

use crate::rig::{MIB, Rig, WAIT, nodes};
use holdfast_testkit::nbd::{Client, ENOSPC};
use holdfast_tests::cluster::VOLUME;
use holdfast_tests::small_disk::SmallDisk;
use serde_json::Value;

const VOLUME_MIB: usize = 32;
const DISK_BYTES: u64 = 224 << 20;

/// Overwrites the volume until a write fails for lack of space, and returns the MiB written.
fn overwrite(client: &mut Client, fill: u8) -> usize {
    let fits = |mib: &usize| match client.write((mib * MIB) as u64, &vec![fill; MIB]) {
        0 => true,
        ENOSPC => false,
        error => panic!("error {error}"),
    };
    (0..VOLUME_MIB).take_while(fits).count()
}

#[test]
fn on_a_full_disk_writes_fail_reads_continue_and_deletion_returns_the_space() {
    let dir = tempfile::tempdir().unwrap();
    let Ok(disk) = SmallDisk::new(dir.path(), "small", DISK_BYTES) else {
        return println!("skipped, this machine allows no loop mounts");
    };
    let rig = Rig::prepare(nodes(1));
    rig.exchange_disk(0, disk.disk());
    rig.serve(VOLUME_MIB * MIB);
    let mut client = rig.connect(0, VOLUME);
    let mut fill = 1;
    let written = loop {
        match overwrite(&mut client, fill) {
            VOLUME_MIB => rig.run(&format!("snapshot create demo s{fill}")),
            written => break written,
        };
        fill += 1;
        assert!(fill < 10, "the disk holds more than its size");
    };
    assert!(fill > 3, "the disk was full after {fill} rounds");
    for mib in (0..VOLUME_MIB).filter(|mib| *mib != written) {
        let expected = if mib < written { fill } else { fill - 1 };
        assert!(client.read((mib * MIB) as u64, MIB as u64) == vec![expected; MIB], "MiB {mib}");
    }
    rig.until("disk list", |disks| disks[0]["space_warning"].is_string());
    assert!(rig.run("status").contains("snapshot"));

    let free_mib = |disks: &Value| disks[0]["free_bytes"].as_u64().unwrap() as usize / MIB;
    let (free_when_full, newest) = (free_mib(&rig.show("disk list")), fill - 1);
    for old in 1..newest {
        rig.run(&format!("snapshot delete demo@s{old}"));
    }
    WAIT.until("room for writes", || overwrite(&mut client, 99) == VOLUME_MIB);
    rig.check_snapshot(0, &format!("demo@s{newest}"), &vec![newest; VOLUME_MIB * MIB]);
    rig.run(&format!("snapshot delete demo@s{newest}"));
    // The engine's space credits do not count as free, so only the offline check below is exact.
    let returned_mib = usize::from(newest - 2) * VOLUME_MIB;
    rig.until("disk list", |disks| {
        disks[0]["snapshot_bytes"].is_null() && free_mib(disks) >= free_when_full + returned_mib
    });
    rig.check(0, VOLUME, &vec![99; VOLUME_MIB * MIB]);
    rig.stop(0).unwrap();
    let found = rig.show(&format!("replica inspect --deep --disk {}", disk.disk().display()));
    assert!(found["data_slots"] == VOLUME_MIB * 16 && found["frozen_maps"] == 0, "{found:#}");
}
