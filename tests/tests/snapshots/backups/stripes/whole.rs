//! A striped volume has one restore, one health, one set of limits and one name in messages.

use super::{BYTES, STRIPES, divided, failures::lose_disk, striped_cluster, with_disks};
use crate::{
    snapshots::{
        backups::{empty_cluster, has},
        rig::{CliCluster, MIB},
    },
    support::{items, soon},
};
use holdfast_tests::cluster::Setup;
use serde_json::Value;
use std::collections::BTreeSet;

/// Backs up the volume `source` with a limit that keeps its restores running. Returns its contents.
fn slow_backup(rig: &CliCluster, replicas: usize) -> Vec<u8> {
    let mut model = vec![0; BYTES];
    rig.run(&format!("volume create source --size {BYTES} --replicas {replicas}"));
    rig.run("volume attach source");
    rig.write("source", &mut model, 0, BYTES);
    rig.run("volume qos source --max-bandwidth 1MiB");
    rig.run("backup create source");
    rig.run("volume detach source");
    model
}

fn is_restoring(volume: &Value) -> bool {
    volume["backups"]["restoring"] == true
}

#[test]
fn a_stripe_that_is_recovered_from_the_middle_of_a_restore_gets_the_rest() {
    let rig = empty_cluster(with_disks(3));
    rig.run("node cordon node3");
    let (_store, model) = (rig.add_store(), slow_backup(&rig, 2));
    rig.run(&format!("backup restore source --as demo --stripes {STRIPES}"));
    rig.attach(0).unwrap();
    let volume = rig.until("volume show demo", |it| it["counters"]["writes"].as_u64() > Some(0));
    rig.kill(1).unwrap();
    assert!(is_restoring(&volume), "{volume}");
    rig.until("volume qos demo --max-bandwidth none", |_| true);
    rig.until("volume show demo", |it| !is_restoring(it));
    rig.check(0, "demo", &model);
    rig.run("volume detach demo");
    lose_disk(&rig, 0, STRIPES - 1);
    rig.start_with(1, &[]).unwrap();
    rig.until("volume recover demo", |it| {
        let is_usable = |it: &Value| it["node"] == "node2" && it["error"].is_null();
        it["needed"] == true && items(&it["replicas"]).any(is_usable)
    });
    rig.run("volume recover demo --accept-data-loss --from node2");
    rig.until("volume attach demo --node node2", |_| true);
    rig.check(1, "demo", &model);
}

#[test]
fn a_repeated_restore_keeps_a_limit_that_was_changed_meanwhile() {
    let rig = empty_cluster(divided(1));
    let _store = rig.add_store();
    slow_backup(&rig, 1);
    for stripes in [1, STRIPES] {
        let restore = format!("backup restore source --as db{stripes} --stripes {stripes}");
        rig.run(&restore);
        rig.run(&format!("volume qos db{stripes} --max-bandwidth {}", MIB + 4096));
        rig.run(&restore);
        let volume = rig.show(&format!("volume show db{stripes}"));
        assert_eq!(volume["qos"]["max_bytes_per_s"], MIB + 4096);
    }
}

#[test]
fn a_volume_that_lacks_any_stripe_is_neither_healthy_nor_verified() {
    for kept in 0..2 {
        let rig = empty_cluster(Setup { nodes: 1, ..Setup::three() });
        let added = rig.root().join("added");
        std::fs::create_dir(&added).unwrap();
        rig.run(&format!("disk add {}", added.display()));
        rig.create_volume(&["--size", &BYTES.to_string(), "--stripes", "2"]).unwrap();
        rig.first_contents();
        let (volume, disks) = (rig.show("volume show demo"), rig.show("disk list"));
        let replica = items(&volume["replicas"]).find(|it| it["stripe"] == kept).unwrap();
        let disk = items(&disks).find(|it| it["id"] == replica["disk"]).unwrap();
        rig.run("volume detach demo");
        rig.stop(0).unwrap();
        let survivor = rig.root().join("survivor");
        std::fs::rename(disk["path"].as_str().unwrap(), &survivor).unwrap();
        std::fs::remove_dir_all(rig.dir(0)).unwrap();
        let recover = format!("cluster recover --majority-is-lost --disk {}", survivor.display());
        has(&rig.run(&recover), &["no replica has been found for 1 of its 2 stripes"]);
        rig.exchange_disk(0, survivor);
        rig.start_with(0, &[]).unwrap();
        rig.wait_formed().unwrap();
        rig.until("volume show demo", |it| it["health"]["state"] == "in-danger");
        assert_ne!(rig.try_run("replica verify demo").code, 0, "only stripe {kept} exists");
        assert!(!rig.try_run("status").out.starts_with("healthy"));
        rig.until("volume recover demo", |it| {
            it["needed"] == true && items(&it["replicas"]).next().is_none()
        });
        has(&rig.run("volume recover demo"), &["no replica has been found"]);
    }
}

#[test]
fn the_loss_of_a_later_stripe_is_explained_and_prevents_a_copy() {
    let rig = striped_cluster(with_disks(1));
    rig.run("snapshot create demo first");
    rig.run("volume detach demo");
    lose_disk(&rig, 0, STRIPES - 1);
    rig.until("volume show demo", |it| it["health"]["state"] == "in-danger");
    soon("the count of the worst stripe", || {
        let text = rig.try_run("explain demo").out;
        text.contains("0 (1 desired)") && !text.contains("1 (1 desired)")
    });
    has(&rig.fails("volume clone demo@first copy --stripes 1"), &["is not available"]);
}

#[test]
fn refusals_and_events_do_not_repeat_for_each_stripe() {
    let rig = striped_cluster(divided(3));
    let disk = rig.check_replicas()["replicas"][0]["disk"].as_str().unwrap().to_owned();
    for line in ["node remove node3".to_owned(), format!("disk remove {disk}")] {
        let refusal = rig.fails(&line);
        has(&refusal, &["demo"]);
        assert!(!refusal.contains("demo, demo"), "{refusal}");
    }
    let events = || {
        let all = rig.run("events");
        Vec::from_iter(
            all.lines().filter_map(|it| Some(it.split_once("volume demo")?.1.to_owned())),
        )
    };
    let before = events().len();
    rig.kill(2).unwrap();
    rig.first_contents();
    rig.until("volume show demo", |it| {
        items(&it["replicas"]).all(|it| it["node"] != "node3" || it["voter"] == false)
    });
    soon("an event of the volume", || events().len() > before);
    let all = events();
    for event in BTreeSet::from_iter(&all) {
        assert!(all.iter().filter(|it| *it == event).count() < STRIPES, "{all:#?}");
    }
}
