//! Snapshots, clones, backups and standbys of a striped volume.

use super::{BYTES, STRIPES, UNIT, divided, striped_cluster};
use crate::{
    snapshots::{
        backups::{access, moment, number, second_cluster, standby::wait_for_standby},
        rig::{CliCluster, MIB},
    },
    support::items,
};
use holdfast_tests::cluster::Setup;
use std::sync::{
    atomic::{AtomicUsize, Ordering::SeqCst},
    mpsc,
};

#[test]
fn snapshots_clones_and_reverts_cover_every_stripe_of_an_encrypted_volume() {
    let rig = striped_cluster(Setup { secure: true, ..divided(3) });
    let first = rig.first_contents();
    rig.run("snapshot create demo first");
    let mut second = first.clone();
    (0..4).for_each(|unit| rig.write("demo", &mut second, unit * UNIT + MIB, 4096));
    rig.run("volume create plain --size 8MiB");
    rig.run("snapshot create demo,plain second");
    let diff = rig.show("snapshot diff demo@first demo@second");
    assert_eq!(
        Vec::from_iter(items(&diff["ranges"]).map(|it| number(&it["offset"]))),
        [0, 1, 2, 3].map(|unit| unit * UNIT + MIB)
    );
    assert_eq!(rig.names("snapshot list demo"), ["first", "second"]);
    rig.check_snapshot(1, "demo@first", &first);

    rig.run("volume clone demo copy");
    rig.check_attached("copy", &second);
    let mut copy = second.clone();
    rig.change_stripes(0, "copy", &mut copy, 1);
    rig.run("volume detach demo");
    rig.run("snapshot revert demo@first --accept-data-loss");
    rig.check_attached("demo", &first);
    rig.run("volume detach demo");
    rig.run("volume delete demo");
    rig.check_snapshot(2, "demo@second", &second);
    rig.run("snapshot delete demo@first");
    rig.run("snapshot delete --group second");
    rig.until("disk list", |disks| {
        items(disks).map(|it| number(&it["replicas"])).sum::<usize>() == 3 * (STRIPES + 1)
    });
    rig.check(0, "copy", &copy);
    for node in 0..rig.len() {
        rig.stop(node).unwrap();
        rig.run(&format!("replica inspect --deep --disk {}/disk", rig.name(node)));
    }
}

#[test]
fn a_backup_restores_with_any_number_of_stripes() {
    let rig = striped_cluster(divided(1));
    let (store, mut model) = (rig.add_store(), rig.first_contents());
    rig.run("backup create demo");
    rig.change_stripes(0, "demo", &mut model, 1);
    rig.run("backup create demo");
    (0..5).for_each(|unit| rig.write("demo", &mut model, unit * UNIT + 4096 * (20 + unit), 4096));
    store.take_counts();
    rig.run("backup create demo");
    assert!((store.counts().put_bytes as usize) < MIB / 8, "{:?}", store.counts());
    rig.check_export("demo", &access(&store), &model);
    assert_eq!(rig.show("volume restore demo --as same --wait")["stripes"], STRIPES);
    rig.run("volume restore demo --as plain --stripes 1 --wait");
    rig.run("backup create plain");
    assert_eq!(rig.show("volume restore plain --as wide --stripes 4")["stripes"], 4);
    rig.run("volume attach wide");
    rig.change_stripes(0, "wide", &mut model, 2);
    rig.check(0, "wide", &model);
}

/// The number of blocks that [`place`] uses in each stripe before it starts again.
const RING_BLOCKS: usize = 256;

/// Successive writes go to different stripes.
fn place(write: usize) -> usize {
    write % STRIPES * UNIT + write / STRIPES % RING_BLOCKS * 4096
}

/// Returns the last write in an export, after checking that it has all earlier ones.
#[track_caller]
fn last_write(rig: &CliCluster, export: &str) -> usize {
    let bytes = rig.read(0, export, BYTES);
    let at = |write| usize::from_le_bytes(bytes[place(write)..][..8].try_into().unwrap());
    let last = (0..STRIPES * RING_BLOCKS).map(at).max().unwrap();
    let missing = (1..=last).rev().take(STRIPES * RING_BLOCKS).find(|write| at(*write) != *write);
    assert_eq!(missing, None, "{export} has write {last}");
    last
}

#[test]
fn snapshots_and_restored_times_under_load_lack_no_earlier_write() {
    let rig = striped_cluster(divided(3));
    let (_store, acked) = (rig.add_store(), &AtomicUsize::new(0));
    let points = std::thread::scope(|scope| {
        let ((_running, stop), mut client) = (mpsc::channel::<()>(), rig.connect(0, "demo"));
        scope.spawn(move || {
            for write in
                (1_usize..).take_while(|_| stop.try_recv() == Err(mpsc::TryRecvError::Empty))
            {
                assert_eq!(client.write(place(write) as u64, &write.to_le_bytes().repeat(512)), 0);
                acked.store(write, SeqCst);
            }
        });
        rig.protect();
        [0, 1, 2].map(|round| {
            let before = acked.load(SeqCst);
            rig.run(&format!("snapshot create demo s{round}"));
            let at = moment();
            // The restore of that time replays the log on this backup.
            rig.run(&format!("backup create demo@s{round}"));
            (round, at, before..=acked.load(SeqCst) + 1)
        })
    });
    for (round, at, writes) in points {
        rig.run(&format!("snapshot attach demo@s{round}"));
        rig.run(&format!(
            "volume restore demo --at {at} --as r{round} --stripes {} --replicas 1",
            round + 1
        ));
        rig.run(&format!("volume attach r{round}"));
        let found = [format!("demo@s{round}"), format!("r{round}")].map(|it| last_write(&rig, &it));
        assert!(
            found.is_sorted() && found.iter().all(|it| writes.contains(it)),
            "{found:?} {writes:?}"
        );
    }
}

#[test]
fn a_standby_with_other_stripes_follows_across_restarts_and_takes_over() {
    let old = striped_cluster(divided(1));
    let (store, mut model) = (old.add_store(), old.first_contents());
    let new = second_cluster(&store);
    old.protect();
    new.run("standby create demo --stripes 2");
    old.change_stripes(0, "demo", &mut model, 1);
    wait_for_standby(&new, moment());
    new.kill(0).unwrap();
    old.run("volume detach demo");
    old.attach(0).unwrap();
    old.run("volume resize demo --size 32MiB");
    model.resize(32 * MIB, 0);
    old.change_stripes(0, "demo", &mut model, 2);
    let changed = moment();
    old.run("volume detach demo");
    new.start_with(0, &[]).unwrap();
    wait_for_standby(&new, changed);
    new.until("standby promote demo --dry-run", |promotion| promotion["complete"] == true);
    assert_eq!(items(&old.show("volume protection demo")["restorable"]).len(), 1);
    new.run("standby promote demo");
    new.check_attached("demo", &model);
    new.protection_is("current");
    new.change_stripes(0, "demo", &mut model, 3);
    new.check_restore(&format!("demo --at {}", moment()), &model);
}
