//! Disks that snapshots or other volumes have filled.

use super::rig::{CliCluster, MIB, WAIT, nodes};
use holdfast_testkit::nbd::{Client, ENOSPC, TRIM};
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
    let disk = SmallDisk::new(dir.path(), "small", DISK_BYTES).unwrap();
    let rig = CliCluster::prepare(nodes(1));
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
    WAIT.until("free space for writes", || overwrite(&mut client, 99) == VOLUME_MIB);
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

/// Writes new data from `from_mib` on until the disks are full.
fn fill(client: &mut Client, from_mib: usize) {
    let mut errors = (from_mib..).map(|mib| client.write((mib * MIB) as u64, &vec![9; MIB]));
    assert_eq!(errors.find(|error| *error != 0), Some(ENOSPC));
}

fn discard(client: &mut Client, from_mib: usize, mib: usize) {
    assert_eq!(client.call(TRIM, 0, (from_mib * MIB) as u64, (mib * MIB) as u64).error, 0);
}

#[test]
fn volumes_that_fill_the_same_disks_get_enospc_and_can_discard() {
    let rig = CliCluster::prepare(nodes(3).with(["--capacity", "32MiB"]));
    rig.serve(VOLUME_MIB * MIB);
    rig.run("volume create other --size 32MiB");
    rig.run(&format!("volume attach other --node {}", rig.name(1)));
    let mut clients = [rig.connect(1, "other"), rig.connect(0, VOLUME)];
    // The second engine was granted space before the first one filled the disks. Its client must
    // still get ENOSPC.
    clients.iter_mut().for_each(|client| fill(client, 0));
    clients.iter_mut().for_each(|client| discard(client, 0, VOLUME_MIB));
    std::thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(move || fill(client, 0));
        }
    });
    clients.iter_mut().for_each(|client| discard(client, 0, VOLUME_MIB));
    rig.wait_healthy(0).unwrap();
}

#[test]
fn a_full_replica_that_lags_blocks_no_recovery_and_follows_deletions_and_discards() {
    let rig = CliCluster::prepare(nodes(3).with(["--shrink-after-ms", "1500"]));
    let capacity = |node| ["--capacity".into(), if node == 2 { "24MiB" } else { "64MiB" }.into()];
    rig.bootstrap(|node| rig.start_with(node, &capacity(node))).unwrap();
    rig.create_volume(&["--size", "32MiB", "--min-replicas", "1"]).unwrap();
    rig.until("status", |status| status["feature_level"]["current"].as_u64() >= Some(6));
    let mut client = rig.connect(0, VOLUME);
    assert_eq!(client.write(16 * MIB as u64, &vec![1; 16 * MIB]), 0);
    rig.run("snapshot create demo old");
    rig.wait_healthy(0).unwrap();
    // The third disk has no space for this.
    assert_eq!(client.write(0, &vec![2; 16 * MIB]), 0);
    (0..2).for_each(|node| rig.kill(node).unwrap());
    rig.start_with(0, &capacity(0)).unwrap();
    rig.wait_served(0).unwrap();
    rig.check(0, VOLUME, &vec![2; 16 * MIB]);

    // The third replica must apply the discard and the deletion, although they follow records that
    // it has no space for.
    discard(&mut rig.connect(0, VOLUME), 16, 16);
    rig.run("snapshot delete demo@old");
    rig.start_with(1, &capacity(1)).unwrap();
    rig.wait_healthy(0).unwrap();
    rig.identical(0).unwrap();
}
