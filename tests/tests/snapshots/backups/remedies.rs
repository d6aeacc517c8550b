//! Each test provokes errors, and follows the remedies that they name to the end.

use super::{
    KEY, access, cluster_with_directory, cluster_with_store, is_empty, moment, recover_from_export,
};
use crate::snapshots::rig::{BYTES, CliCluster, MIB, WAIT, nodes};
use holdfast_tests::cluster::wrapping_key;
use holdfast_tests::s3::S3Server;
use holdfast_tests::seaweedfs::ACCESS_KEY_ID;
use holdfast_tests::small_disk::SmallDisk;
use std::fs;

#[track_caller]
fn until_transfers_say(rig: &CliCluster, count: usize, words: &str) {
    rig.until("backup status", |all| all.to_string().matches(words).count() >= count);
}

fn leave_free(store: &S3Server, bytes: usize) {
    let used: usize = store.objects("").iter().map(|(_, data)| data.len()).sum();
    store.set(|faults| faults.capacity_bytes = Some(used + bytes));
}

#[test]
fn a_store_without_a_free_byte_is_freed_by_deleting_and_collecting() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    rig.fill();
    rig.run("backup create demo --name one");
    rig.fill();
    rig.run("backup create demo --name two");
    let (model, reserve) = (rig.fill(), store.objects("/reserve/").len());
    leave_free(&store, MIB);
    rig.run("backup create demo --name three --no-wait");
    until_transfers_say(&rig, 1, "backup collect --grace 0s");
    // Stall the backup's next pack upload until garbage collection has finished.
    store.set(|faults| faults.hold_from_bytes = Some(MIB));
    WAIT.until("another attempt", || store.counts().held > 0);
    let add = format!("backup target add vault {}", access(&store));
    for line in
        [&add, "backup delete demo@one", "backup delete demo@two", "backup collect --grace 0s"]
    {
        leave_free(&store, 0);
        rig.run(line);
    }
    store.set(|faults| faults.hold_from_bytes = None);
    rig.until("backup status", is_empty);
    rig.check_export("demo@three", &access(&store), &model);
    assert_eq!((store.objects("/packs/").len(), store.objects("/reserve/").len()), (1, reserve));
}

#[test]
fn a_failing_backup_holds_up_neither_a_later_one_nor_another_target() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let old = rig.fill();
    rig.run("snapshot create demo large");
    leave_free(&store, MIB);
    rig.run("backup create demo@large --no-wait");
    let (new, mut client) = (vec![7; BYTES], rig.connect(0, "demo"));
    (0..BYTES).step_by(MIB).for_each(|at| assert_eq!(client.write(at as u64, &new[..MIB]), 0));
    rig.run("backup create demo --name small --no-wait");
    let second = S3Server::start().unwrap();
    rig.run(&format!("backup target add second {}", access(&second)));
    rig.run("backup create demo@large --to second --no-wait");
    rig.until("backup status", |all| all[1].is_null());
    rig.check_export("demo@large", &access(&second), &old);
    rig.run("backup target remove second");
    rig.until("volume show demo", |volume| volume["backups"]["errors"]["vault"].is_string());

    let queue = |name: usize| format!("backup create demo@large --name n{name} --no-wait");
    (1..8).for_each(|name| drop(rig.run(&queue(name))));
    rig.refuses(&queue(8), "cancel one with `holdfast backup delete`");
    rig.run("backup delete demo@n1");
    rig.run(&queue(8));
    rig.refuses("snapshot delete demo@large", "wait for it");
    store.set(|faults| faults.capacity_bytes = None);
    rig.until("backup status", is_empty);
    rig.run("snapshot delete demo@large");
    rig.check_export("demo@n8", &access(&store), &old);
    rig.check_export("demo", &access(&store), &new);
}

#[test]
fn a_read_only_target_gets_no_write_until_it_is_added_again() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let add = format!("backup target add vault {}", access(&store));
    rig.protect();
    let mut model = vec![0; BYTES];
    rig.write("demo", &mut model, 0, MIB);
    store.set(|faults| faults.hold_from_bytes = Some(MIB / 2));
    rig.run("backup create demo --name one --no-wait");
    rig.run("backup create demo --name two --no-wait");
    WAIT.until("the upload", || store.counts().held > 0);
    rig.run(&format!("{add} --read-only"));
    until_transfers_say(&rig, 2, "add it again without --read-only");
    let before = store.objects("");
    rig.change(0, "demo", &mut model, 1);
    let at = moment();
    until_transfers_say(&rig, 3, "add it again without --read-only");
    rig.refuses("backup collect", "--read-only");
    rig.run("backup delete demo@two");
    assert!(store.objects("") == before);

    store.set(|faults| faults.hold_from_bytes = None);
    rig.run(&add);
    WAIT.until("the backup", || rig.backups() == ["demo@one"]);
    rig.protection_is("current");
    rig.check_restore(&format!("demo --at {at}"), &model);
}

#[test]
fn backups_recover_from_a_lost_mount_marker_key_or_parent() {
    let (rig, access) = cluster_with_directory();
    let [directory, away] = ["vault", "away"].map(|name| rig.root().join(name));
    let (add, mut model) = (format!("backup target add vault {access}"), rig.fill());
    rig.run("backup create demo --name one");

    fs::rename(&directory, &away).unwrap();
    rig.refuses("backup create demo", "mount");
    fs::rename(&away, &directory).unwrap();
    fs::remove_file(directory.join("holdfast-target")).unwrap();
    rig.refuses("backup list", "run `holdfast backup target add` again");
    fs::write(rig.root().join("other"), wrapping_key()).unwrap();
    rig.refuses(&add.replace("file key", "file other"), "give the key file");
    rig.run(&add);
    rig.check_export("demo@one", &access, &model);

    let volume = fs::read_dir(directory.join("volumes")).unwrap().next().unwrap().unwrap();
    fs::remove_dir_all(volume.path().join("packs")).unwrap();
    rig.change(0, "demo", &mut model, 1);
    rig.run("snapshot create demo one");
    rig.refuses("backup create demo@one", "choose another name with --name");
    rig.run("backup create demo@one --name two --no-wait");
    rig.until("backup status", is_empty);
    rig.check_export("demo@two", &access, &model);
}

#[test]
fn a_restore_continues_with_new_credentials_and_with_space_from_a_deleted_volume() {
    const VOLUME_BYTES: usize = 48 * MIB;
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::new(dir.path(), "small", 224 << 20).unwrap();
    let (rig, store) = (CliCluster::prepare(nodes(1)), S3Server::start().unwrap());
    rig.exchange_disk(0, disk.disk());
    rig.serve(VOLUME_BYTES);
    for file in ["key", "secret"] {
        fs::write(rig.root().join(file), KEY).unwrap();
    }
    let (add, mut model) =
        (format!("backup target add vault {}", access(&store)), vec![0; VOLUME_BYTES]);
    rig.run(&add);
    rig.write("demo", &mut model, 0, VOLUME_BYTES);
    rig.run("backup create demo");
    store.set(|faults| faults.hold_from_bytes = Some(MIB));
    rig.run("volume restore demo --as new");
    store.set(|it| (it.expired_key, it.hold_from_bytes) = (Some(ACCESS_KEY_ID.into()), None));
    until_transfers_say(&rig, 1, "`holdfast backup target add` again");

    rig.run("volume create filler --size 192MiB --replicas 1");
    rig.run("volume attach filler");
    let mut client = rig.connect(0, "filler");
    assert!((0..192).any(|mib| client.write(mib << 20, &model[..MIB]) != 0));
    drop(client);
    rig.run(&add.replace(ACCESS_KEY_ID, "renewed"));
    until_transfers_say(&rig, 1, "delete snapshots or volumes");
    rig.run("volume detach filler");
    rig.run("volume delete filler");
    rig.until("backup status", is_empty);
    rig.check_attached("new", &model);
}

#[test]
fn an_old_export_does_not_bring_a_deleted_backup_back() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let mut model = rig.history(1).remove(0);
    // Keep the snapshot attached, so that a stale job from the catalogue export could read it.
    rig.run("snapshot attach demo@s0");
    store.set(|faults| faults.hold_from_bytes = Some(1));
    rig.run("backup create demo@s0 --no-wait");
    rig.run("backup create demo --name queued --no-wait");
    rig.run("cluster export export");
    store.set(|faults| faults.hold_from_bytes = None);
    rig.change(0, "demo", &mut model, 1);
    rig.run("backup create demo --name newest");
    rig.run("backup delete demo@s0 demo@queued");
    rig.run("backup collect --grace 0s");

    rig.stop(0).unwrap();
    recover_from_export(&rig);
    rig.until("backup status", is_empty);
    assert_eq!(rig.backups(), ["demo@newest"]);
    WAIT.until("a new backup", || rig.try_run("backup create demo --name next").code == 0);
    rig.check_export("demo@next", &access(&store), &model);
}
