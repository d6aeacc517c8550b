//! A name that has passed to another volume never selects the wrong backups. Sizes tell the volumes apart.

use super::{access, cluster_with_store, recover_from_export, second_cluster};
use crate::snapshots::rig::{BYTES, CliCluster, MIB, nodes};

/// Creates a volume with the backup `v1`, and returns its id.
fn backed_up(rig: &CliCluster, name: &str, mib: usize) -> String {
    rig.run(&format!("volume create {name} --size {mib}MiB"));
    rig.run(&format!("backup create {name} --name v1"));
    rig.show(&format!("volume show {name}"))["id"].as_str().unwrap().to_owned()
}

fn await_name(rig: &CliCluster, id: &str, name: &str) {
    rig.until(&format!("backup list {id}"), |all| all[0]["settings"]["name"] == name);
}

#[test]
fn a_backup_from_before_a_rename_needs_an_id() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let (first, second) = (backed_up(&rig, "db", 1), backed_up(&rig, "next", 2));
    rig.run("volume delete db --trash 1h");
    rig.run("volume delete next --trash 1h");
    rig.run("volume undelete next --as db");
    rig.refuses("backup restore db@v1 --as copy", &first);
    await_name(&rig, &second, "db");
    let other = second_cluster(&store);
    other.refuses("backup restore --all --backup v1", "several volumes");

    // The first volume stays a candidate under its new name.
    rig.run(&format!("volume undelete {first} --as old"));
    await_name(&rig, &first, "old");
    rig.refuses("backup delete db@v1", &first);
    other.refuses("backup restore db@v1", &first);
    other.refuses(&format!("backup export db@v1 image --url {}", access(&store)), &first);

    rig.run("backup create db,old --name v2");
    let by_id = format!("{first}@v1");
    let sources = [(&*by_id, MIB), ("old@v1", MIB), ("db@v2", 2 * MIB), ("db", 2 * MIB)];
    for (index, (source, bytes)) in sources.into_iter().enumerate() {
        let restored = rig.show(&format!("backup restore {source} --as copy{index} --wait"));
        assert_eq!(restored["size_bytes"], bytes, "{source}");
    }
}

#[test]
fn a_name_that_was_renamed_away_does_not_fall_to_an_older_volume() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let first = backed_up(&rig, "db", 1);
    rig.run("volume delete db");
    let second = backed_up(&rig, "db", 2);
    rig.run("volume delete db --trash 1h");
    rig.run("volume undelete db --as old");
    await_name(&rig, &second, "old");
    let export = format!("export db@v1 image --url {}", access(&store));
    for line in
        ["restore db@v1", "restore db", "restore --all", "verify db@v1", "delete db@v1", &export]
    {
        rig.refuses(&format!("backup {line}"), &format!("{second} (stored as old)"));
    }
    assert_eq!(rig.show(&format!("backup restore {first} --wait"))["size_bytes"], MIB);
}

#[test]
fn a_restore_under_the_stored_name_makes_its_source_the_last_holder() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let good = backed_up(&rig, "db", 1);
    rig.run("volume delete db");
    let empty = backed_up(&rig, "db", 2);
    rig.run("volume delete db");
    rig.run(&format!("backup restore {good} --wait"));
    rig.run(&format!("backup restore {empty} --as copy --wait"));
    let other = second_cluster(&store);
    other.run("backup restore --all");
    assert_eq!(other.show("volume show db")["size_bytes"], MIB);
}

#[test]
fn unconfirmed_settings_hide_neither_a_rename_nor_a_successor() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let first = backed_up(&rig, "db", 1);
    rig.run("volume label demo kubernetes-claim=data");
    rig.run("backup create demo");
    rig.run("cluster export export");
    rig.stop(0).unwrap();
    recover_from_export(&rig);
    rig.run("volume label demo kubernetes-claim- kubernetes-replaced-by=new");
    let labels = serde_json::json!({"kubernetes-replaced-by": "new"});
    rig.until("backup list demo", |all| all[0]["settings"]["labels"] == labels);

    rig.run("volume delete db --trash 1h");
    backed_up(&rig, "db", 2);
    rig.run(&format!("volume undelete {first} --as old"));
    await_name(&rig, &first, "old");
    rig.run("backup create old --name v2");
    let other = second_cluster(&store);
    other.run("backup restore --all");
    assert_eq!(other.show("volume show old")["size_bytes"], MIB);
    assert_eq!(other.show("volume show db")["size_bytes"], 2 * MIB);
}

#[test]
fn a_repeated_deletion_spares_the_backup_of_a_namesake() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let other = second_cluster(&store);
    let theirs = format!("{}@v1", backed_up(&other, "db", 1));
    backed_up(&rig, "db", 2);
    rig.run("backup delete db@v1");
    rig.refuses("backup delete db@v1", &theirs);
    rig.run("backup create db --name v2");
    rig.run("volume delete db");
    rig.refuses("backup delete db@v1", &theirs);
    rig.run(&format!("backup delete {theirs}"));
    assert_eq!(rig.backups(), ["db@v2"]);
}

#[test]
fn retention_deletes_the_backups_from_before_a_restore_by_name() {
    let (rig, _store) = cluster_with_store(nodes(1), BYTES);
    let first = backed_up(&rig, "db", 1);
    ["v2", "v3"].iter().for_each(|name| _ = rig.run(&format!("backup create db --name {name}")));
    rig.run("volume delete db");
    rig.run("backup restore db@v3 --wait");
    rig.run("backup create db --name v3");
    rig.run("backup delete db@v1 db@v1 db@v3");
    // The restored volume has no backup left, but its repository remembers the deleted one.
    rig.run("volume delete db");
    rig.refuses("backup delete db@v3", &first);
    rig.run("backup delete db@v2");
    assert_eq!(rig.backups(), ["db@v3"]);
}

#[test]
fn a_repeated_cancellation_spares_the_backup_of_a_namesake() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let first = backed_up(&rig, "db", 1);
    rig.run("volume delete db");
    rig.run("volume create db --size 2MiB");
    rig.run("backup create db --name v0");
    store.set(|faults| faults.full = true);
    rig.run("backup create db --name v1 --no-wait");
    rig.run("backup delete db@v1");
    store.set(|faults| faults.full = false);
    rig.refuses("backup delete db@v1", &first);
}

#[test]
fn a_volume_that_began_after_a_rename_is_restored_by_the_name() {
    let (rig, _store) = cluster_with_store(nodes(1), BYTES);
    let first = backed_up(&rig, "db", 1);
    rig.run("volume delete db --trash 1h");
    rig.run("volume undelete db --as old");
    await_name(&rig, &first, "old");
    backed_up(&rig, "db", 2);
    rig.run("volume delete db");
    assert_eq!(rig.show("backup restore db --wait")["size_bytes"], 2 * MIB);
}

#[test]
fn a_name_that_is_reused_after_a_recovery_means_the_later_volume() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    backed_up(&rig, "db", 1);
    rig.run("volume delete db");
    rig.run("cluster export export");
    rig.stop(0).unwrap();
    recover_from_export(&rig);
    backed_up(&rig, "db", 2);
    let other = second_cluster(&store);
    other.run("backup restore --all");
    assert_eq!(other.show("volume show db")["size_bytes"], 2 * MIB);
}

#[test]
fn a_promotion_under_another_name_is_a_rename() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    backed_up(&rig, "db", 1);
    rig.run("volume delete db");
    let second = backed_up(&rig, "db", 2);
    let other = second_cluster(&store);
    other.run(&format!("standby create {second} --as spare"));
    other.run("standby promote spare --accept-data-loss");
    await_name(&other, &second, "spare");
    for line in ["backup restore db", "backup restore --all"] {
        other.refuses(line, &format!("{second} (stored as spare)"));
    }
}
