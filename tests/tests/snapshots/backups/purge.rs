//! Deleting whole stored volumes.

use super::{cluster_with_store, has, is_empty, moment, second_cluster};
use crate::snapshots::rig::{BYTES, nodes};

#[test]
fn a_lost_clusters_volume_is_purged_and_a_live_one_only_by_force() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let (other, mut model) = (second_cluster(&store), rig.fill());
    rig.run("backup create demo --name one");
    rig.protect();
    let stored = &other.show("backup list")[0];
    let [id, owner] = ["id", "owner"].map(|field| stored[field].as_str().unwrap());
    has(&other.fails("backup purge demo --force"), &["instead of a name", id, owner]);
    rig.refuses(&format!("backup purge {id} --force"), "in use by volume demo");
    other.refuses(&format!("backup purge {id} --force"), "--cluster");
    other.refuses(&format!("backup purge {id} --force --cluster {id}"), owner);
    other.refuses(&format!("backup purge {id} --cluster {owner}"), "may be in use");
    assert_eq!(other.backups(), ["demo@one"]);

    // If the owner is still alive after a forced purge, it protects its volume again.
    let purge = format!("backup purge {id} --cluster {owner} --force");
    has(&other.run(&purge), &["1 backup"]);
    rig.change(0, "demo", &mut model, 1);
    rig.until("backup list", |all| all[0]["restorable"][0].is_object());
    rig.check_restore(&format!("demo --at {}", moment()), &model);

    rig.kill(0).unwrap();
    other.run(&purge);
    assert!(is_empty(&other.show("backup list")));
    other.run("backup collect");
    assert!(!store.objects("/packs/").is_empty(), "the grace period keeps the data");
    other.run("backup collect --grace 0s");
    assert!(store.objects("/packs/").is_empty() && store.objects("/log/").is_empty());
}
