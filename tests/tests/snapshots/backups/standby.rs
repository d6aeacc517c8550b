//! A standby in a second cluster: promotion, fencing and failback.

use super::{KEY, cluster_with_store, has, moment, number, second_cluster};
use crate::snapshots::rig::{BYTES, CliCluster, MIB, nodes};
use holdfast_testkit::Wait;
use holdfast_tests::{cluster::COME_UP_MAX, small_disk::SmallDisk};
use jiff::Timestamp;
use std::{fs, time::Duration};

/// Waits until the only standby has every write from before `at`.
#[track_caller]
pub(super) fn wait_for_standby(rig: &CliCluster, at: Timestamp) {
    // If the last write was shipped before `at`, only the next heartbeat covers that time.
    const HEARTBEAT: Duration = Duration::from_mins(1);
    Wait::new(HEARTBEAT + COME_UP_MAX, 50).until("the standby", || {
        rig.show("standby list")[0]["until_ms"].as_i64() >= Some(at.as_millisecond())
    });
}

#[test]
fn a_standby_takes_over_and_failing_back_copies_only_what_changed() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let new = second_cluster(&store);
    let mut model = old.fill();
    old.run("backup schedule set demo weekly --keep 4");
    old.protect();
    new.run("standby create demo");
    new.refuses("volume attach demo", "promote it first");
    old.change(0, "demo", &mut model, 1);
    wait_for_standby(&new, moment());
    has(&new.run("volume list"), &["standby (lag "]);

    has(&new.run("standby promote demo --dry-run"), &["still a standby", "would be lost"]);
    new.refuses("standby promote demo", "--accept-data-loss");
    let promotion = new.show("standby promote demo --accept-data-loss");
    assert!(promotion["promoted"] == true && promotion["complete"] == false, "{promotion}");
    new.check_attached("demo", &model);
    assert_eq!(new.show("backup schedule list demo")[0]["keep"], 4);

    // The old cluster still serves its clients, but none of their writes reaches the target.
    let mut diverged = model.clone();
    old.write("demo", &mut diverged, 6 * MIB, MIB / 4);
    new.change(0, "demo", &mut model, 2);
    old.protection_is("superseded");
    old.refuses("backup create demo", "was promoted");
    new.protection_is("current");
    new.check_restore(&format!("demo --at {}", moment()), &model);

    old.refuses("standby create demo", "--overwrite");
    old.refuses("standby create demo --overwrite", "attached");
    old.run("volume detach demo");
    store.take_counts();
    old.run("standby create demo --overwrite");
    new.change(0, "demo", &mut model, 3);
    let changed = moment();
    new.run("volume detach demo");
    wait_for_standby(&old, changed);
    old.until("standby promote demo --dry-run", |promotion| promotion["complete"] == true);
    let promotion = old.show("standby promote demo");
    assert!(number(&promotion["until_ms"]) as i64 >= changed.as_millisecond(), "{promotion}");
    let downloaded = store.counts().get_bytes as usize;
    assert!(downloaded < BYTES / 3, "{downloaded}");
    old.check_attached("demo", &model);
    let kept = old.names("snapshot list").into_iter().find(|it| it.starts_with("before-standby-"));
    old.check_snapshot(0, &format!("demo@{}", kept.unwrap()), &diverged);

    old.protection_is("current");
    old.change(0, "demo", &mut model, 4);
    old.check_restore(&format!("demo --at {}", moment()), &model);
}

#[test]
fn a_backup_of_a_state_that_a_failback_abandoned_is_not_the_newest() {
    for has_second_history in [true, false] {
        let (old, store) = cluster_with_store(nodes(1), BYTES);
        let (new, mut model) = (second_cluster(&store), old.fill());
        let (mut diverged, first) = (model.clone(), moment());
        old.run("backup create demo --name first");
        new.run("standby create demo");
        wait_for_standby(&new, first);
        new.run("standby promote demo --accept-data-loss");
        if has_second_history {
            new.check_attached("demo", &model);
            new.change(0, "demo", &mut model, 1);
            new.run("backup create demo --name second");
        }
        old.change(0, "demo", &mut diverged, 2);
        old.run("volume detach demo");
        old.run("standby create demo --overwrite");
        wait_for_standby(&old, first);
        old.run("standby promote demo --accept-data-loss");

        let kept = old.names("snapshot list").into_iter().find(|it| it.starts_with("before-"));
        old.run(&format!("backup create demo@{} --name abandoned", kept.unwrap()));
        old.check_restore("demo@abandoned", &diverged);
        old.check_restore("demo", &model);
        old.check_attached("demo", &model);
        old.change(0, "demo", &mut model, 3);
        old.run("backup create demo --name third");
        old.check_restore("demo", &model);
    }
}

#[test]
fn a_standby_follows_backups_and_growth_across_a_restart() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let new = second_cluster(&store);
    let mut model = old.fill();
    let first = moment();
    old.run("backup create demo");
    new.run("standby create demo --as copy");
    wait_for_standby(&new, first);

    new.kill(0).unwrap();
    old.change(0, "demo", &mut model, 1);
    old.run("volume detach demo");
    old.run("volume resize demo --size 9MiB");
    old.attach(0).unwrap();
    model.resize(9 * MIB, 0);
    old.write("demo", &mut model, BYTES, MIB / 4);
    let second = moment();
    old.run("backup create demo");
    drop(old);
    store.take_counts();
    new.start_with(0, &[]).unwrap();
    wait_for_standby(&new, second);
    assert!((store.counts().get_bytes as usize) < BYTES / 4, "{:?}", store.counts());
    new.run("standby promote copy --accept-data-loss");
    new.check_attached("copy", &model);

    // The promoted volume continues the stored one, so its first backup uploads no data.
    assert_eq!(new.show("backup create copy")[0]["volume_id"], new.show("backup list")[0]["id"]);
    assert!(new.backups().len() == 3 && (store.counts().put_bytes as usize) < MIB / 8);
}

#[test]
fn a_standby_leaves_a_node_whose_data_directory_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let mount = SmallDisk::new(dir.path(), "small", 64 << 20).unwrap();
    let rig = CliCluster::prepare(nodes(3));
    let [data, disk, vault] =
        [mount.path().join("data"), rig.root().join("own-disk"), rig.root().join("vault")];
    [&data, &disk, &vault].into_iter().for_each(|it| fs::create_dir(it).unwrap());
    std::os::unix::fs::symlink(data, rig.dir(2)).unwrap();
    rig.exchange_disk(2, disk);
    rig.serve(BYTES);
    fs::write(rig.root().join("key"), KEY).unwrap();
    rig.run(&format!("backup target add vault file://{} --key-file key", vault.display()));
    let model = rig.fill();
    rig.run("backup create demo");
    rig.run("standby create demo --as copy --near node3");
    rig.until("standby list", |it| it[0]["node"] == "node3");

    mount.fill(0).unwrap();
    rig.until("standby list", |it| it[0]["node"].is_string() && it[0]["node"] != "node3");
    rig.run("standby promote copy --accept-data-loss");
    rig.check_attached("copy", &model);
}
