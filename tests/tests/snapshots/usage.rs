//! Space figures, the preview of a deletion, and the space of clones that move.

use super::rig::{BYTES, CliCluster, MIB, nodes};
use serde_json::{Value, json};
use std::ops::Range;

fn fill(rig: &CliCluster, volume: &str, mibs: Range<usize>, byte: u8) {
    let mut client = rig.connect(0, volume);
    mibs.for_each(|mib| assert_eq!(client.write((mib * MIB) as u64, &vec![byte; MIB]), 0));
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn sum(list: &Value, field: &str) -> usize {
    items(list).filter_map(|it| it[field].as_u64()).sum::<u64>() as usize
}

/// Waits until the replicas add up to `mib`, and the disks' allocators agree except for map pages.
#[track_caller]
fn await_used(rig: &CliCluster, mib: usize) {
    rig.until("status", |status| {
        let volumes = items(&status["volumes"]).chain(items(&status["internal_volumes"]));
        let data: usize = volumes.map(|it| sum(&it["replicas"], "used_bytes")).sum();
        data == mib * MIB && sum(&status["disks"], "used_bytes") / MIB == mib
    });
}

#[test]
fn a_dry_run_predicts_what_a_deletion_frees_and_the_figures_add_up() {
    let rig = CliCluster::start(nodes(1));
    for (mibs, names) in [(8, "a b"), (4, "c"), (2, "d e")] {
        fill(&rig, "demo", 0..mibs, mibs as u8);
        names.split(' ').for_each(|name| drop(rig.run(&format!("snapshot create demo {name}"))));
    }
    let list = rig.show("snapshot list --usage");
    assert_eq!([sum(&list, "written_bytes"), sum(&list, "exclusive_bytes")], [14 * MIB, 2 * MIB]);
    assert!(rig.run("snapshot list --usage").contains("these 5 snapshots would free 6MiB"));
    let disks = rig.show("disk list");
    let parts = ["used_bytes", "available_bytes", "other_bytes"].map(|it| sum(&disks, it));
    assert_eq!(parts.iter().sum::<usize>(), sum(&disks, "capacity_bytes"));
    assert_eq!(sum(&disks, "snapshot_bytes"), 6 * MIB);
    for flag in ["", "--dry-run"] {
        rig.refuses(&format!("snapshot delete {flag} demo@a demo@c%b"), "write demo@b%c");
        rig.refuses(&format!("snapshot delete {flag} demo@a%z"), "no snapshot demo@z");
    }
    rig.run("volume clone demo@c copy");
    assert_eq!(rig.show("snapshot delete --dry-run demo@%")["clones"], json!(["copy"]));
    await_used(&rig, 14);
    assert_eq!(rig.show("volume show demo")["replicas"][0]["used_bytes"], 14 * MIB);

    let mut used = 14;
    let mut delete = |names: &str, mib: usize| {
        let preview = rig.show(&format!("snapshot delete --dry-run {names}"));
        assert_eq!(preview["total_freed_bytes"], mib * MIB, "{preview:#}");
        rig.run(&format!("snapshot delete {names}"));
        used -= mib;
        await_used(&rig, used);
    };
    // The clone keeps the data of `c`.
    delete("demo@%c", 4);
    rig.run("volume detach demo");
    rig.run("volume delete demo");
    delete("demo@e", 0);
    // The deleted volume is removed with its last snapshot.
    delete("demo@d", 2);
    rig.inspect();
}

#[test]
fn clones_of_a_deleted_volume_keep_their_sharing_in_a_drain_and_a_split_is_announced() {
    let rig = CliCluster::start(nodes(1));
    fill(&rig, "demo", 0..8, 1);
    rig.run("snapshot create demo base");
    for clone in ["demo@base a", "demo@base b", "demo c", "demo d"] {
        rig.run(&format!("volume clone {clone}"));
    }
    for line in ["volume detach demo", "snapshot delete demo@base", "volume delete demo"] {
        rig.run(line);
    }
    let disks = rig.until("disk list", |disks| sum(disks, "replicas") == 4);
    let old = items(&disks).find(|it| it["replicas"] == 4).unwrap()["id"].as_str().unwrap();
    for name in ["second", "third"] {
        let dir = rig.dir(0).with_file_name(name);
        std::fs::create_dir(&dir).unwrap();
        rig.run(&format!("disk add {}", dir.display()));
    }
    let preview = rig.run(&format!("disk drain {old} --preview"));
    assert!(preview.contains("4 replicas, 8MiB") && !preview.contains("warning"), "{preview}");
    rig.run(&format!("disk drain {old}"));
    await_used(&rig, 8);
    assert_eq!(rig.show("volume show d")["replicas"][0]["used_bytes"], 2 * MIB);
    rig.run("volume attach d");
    rig.check(0, "d", &vec![1; BYTES]);
    rig.until_status_is_healthy(0);

    let disks = rig.show("disk list");
    let new = items(&disks).find(|it| it["replicas"] == 4).unwrap()["id"].as_str().unwrap();
    let spare =
        items(&disks).map(|it| it["id"].as_str().unwrap()).find(|it| ![old, new].contains(it));
    rig.run(&format!("disk undrain {old}"));
    for (volume, disk) in [("a", old), ("b", spare.unwrap())] {
        rig.run(&format!("disk tag {new} for-{volume}"));
        rig.run(&format!("disk tag {disk} for-{volume}"));
        rig.run(&format!("volume place {volume} --tags for-{volume}"));
    }
    let output = rig.try_run(&format!("disk drain {new} --no-wait")).err;
    assert!(output.contains("warning: moving needs") && output.contains("frees 8 MiB"), "{output}");
}
