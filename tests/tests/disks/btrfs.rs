//! Other users fill up a node's btrfs. It copies data on write once a snapshot shares it, so even
//! an overwrite of allocated space can fail.

use super::client::Client;
use crate::support::{block_on, in_scratch};
use holdfast_tests::daemon::{Daemon, Options};
use holdfast_tests::small_disk::SmallDisk;
use holdfast_tests::{command, tools};
use std::path::Path;

const BYTES: u64 = 1 << 30;
const VOLUME_MIB: usize = 96;
/// The most rounds of writes before the full file system must cause a failure.
const ROUNDS_MAX: usize = 30;

/// `data_dir` chooses the node's data directory, given the disk and a directory outside it.
fn fills_up(data_dir: impl Fn(&SmallDisk, &Path) -> std::path::PathBuf) {
    in_scratch(|dir| {
        let disk = SmallDisk::made_by(&["mkfs.btrfs", "-q"], dir, "root", BYTES).unwrap();
        let size = format!("{VOLUME_MIB}MiB");
        let options = Options::new(data_dir(&disk, dir)).with_small_log();
        let options = options.with(["--size", &size, "--lease-ms", "100", "--disk"]);
        let options = options.with([disk.disk()]);
        let (mut daemon, serving) = Daemon::start(&options).unwrap();
        block_on(async {
            let mut client = Client::open(&serving.target, VOLUME_MIB).await;
            assert_eq!(client.write_all().await, VOLUME_MIB);
            // After this snapshot, every write needs new space.
            let snapshot = disk.path().join("snapshot");
            let mut btrfs = command!("btrfs", "subvolume", "snapshot", disk.path(), &snapshot);
            tools::succeed(&mut btrfs).unwrap();
            let mut rounds = 0;
            loop {
                disk.fill(0).unwrap();
                if client.write_all().await < VOLUME_MIB {
                    break;
                }
                rounds += 1;
                assert!(rounds < ROUNDS_MAX, "the disk never became full");
            }
            println!("full after {rounds} rounds");
            assert!(!daemon.has_ended().unwrap(), "the node must keep running");
            client.check().await;
            let log = daemon.log();
            assert!(!log.contains("the disk has failed"), "{log}");

            tools::succeed(&mut command!("btrfs", "subvolume", "delete", &snapshot)).unwrap();
            disk.undo_fill().unwrap();
            client.write_all_soon().await;
            client.check().await;
            assert!(!daemon.has_ended().unwrap(), "the node must keep running");

            daemon.kill().unwrap();
            let (mut again, serving) = Daemon::start(&options).unwrap();
            client.reopen(&serving.target).await;
            client.check().await;
            again.stop().unwrap();
        });
    });
}

#[test]
fn a_disk_on_a_full_btrfs_resumes_when_space_is_freed() {
    fills_up(|_, dir| dir.join("data"));
}

#[test]
fn a_node_on_a_full_btrfs_resumes_when_space_is_freed() {
    fills_up(|disk, _| disk.path().join("data"));
}
