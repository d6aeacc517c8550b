//! Stale data, or the data of a restore rehearsal, is never mistaken for a volume's newest state.

use super::{access, cluster_with_store, has, second_cluster};
use crate::snapshots::rig::{BYTES, nodes};

#[test]
fn a_restore_is_idempotent_only_while_its_source_is_unchanged() {
    let (rig, _store) = cluster_with_store(nodes(1), BYTES);
    let requests = ["volume restore demo --as a --wait", "volume restore demo@one --as b --wait"];
    rig.run("backup create demo --name one");
    requests.iter().chain(&requests).for_each(|request| _ = rig.run(request));
    rig.fill();
    rig.run("backup delete demo@one");
    rig.run("backup create demo --name one");
    requests.iter().for_each(|request| rig.refuses(request, "exists"));
}

#[test]
fn a_detached_volume_is_idle_only_when_the_target_has_its_state() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let good = rig.fill();
    rig.run("snapshot create demo good");
    rig.protect();
    store.set(|faults| faults.outage = true);
    let unshipped = rig.fill();
    rig.run("volume detach demo");
    rig.kill(0).unwrap();
    store.set(|faults| faults.outage = false);
    rig.start_with(0, &[]).unwrap();
    rig.protection_is("idle");
    rig.check_export("demo", &access(&store), &unshipped);

    rig.run("snapshot revert demo@good --accept-data-loss");
    rig.protection_is("idle");
    rig.check_export("demo", &access(&store), &good);

    store.set(|faults| faults.outage = true);
    assert_eq!(rig.until("volume protection demo", |_| true)["state"], "behind");
}

#[test]
fn a_volume_name_that_two_clusters_have_stored_needs_the_cluster_flag() {
    let (real, store) = cluster_with_store(nodes(1), BYTES);
    let model = real.fill();
    real.run("backup create demo");
    let cluster = real.show("status")["cluster"]["id"].as_str().unwrap().to_owned();
    drop(real);
    let rig = second_cluster(&store);
    rig.run("volume restore --all --wait");
    rig.run("volume attach demo");
    rig.fill();
    rig.protect();
    let logged_ms = rig.show("volume protection demo")["restorable"][0]["until_ms"].as_i64();
    let at = jiff::Timestamp::from_millisecond(logged_ms.unwrap()).unwrap();
    drop(rig);

    let rig = second_cluster(&store);
    for line in [
        "volume restore --all".to_owned(),
        "volume restore demo".to_owned(),
        format!("volume restore demo --at {at}"),
        format!("backup export demo image --at {at} --url {}", access(&store)),
    ] {
        has(&rig.fails(&line), &["several", &cluster]);
    }
    rig.run(&format!("volume restore --all --cluster {cluster}"));
    rig.check_attached("demo", &model);
}

#[test]
fn a_reused_name_is_refused_or_follows_the_order_of_the_catalogue() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    old.run("volume create db --size 1MiB");
    old.run("backup create db --name first");
    old.run("volume delete db --trash 1h");
    old.run("volume create db --size 2MiB");
    old.run("backup create db --name second");
    let rig = second_cluster(&store);
    for line in ["backup restore db", "standby create db", "backup verify db"] {
        rig.refuses(line, "several volumes");
    }
    let is_chosen = || {
        let id = old.show("volume show db")["id"].take();
        rig.until("backup restore --all --dry-run", |it| it[0]["id"] == id);
    };
    is_chosen();

    // The first volume takes the name back, although the second has the newest backup.
    old.run("volume delete db");
    old.run("volume undelete db");
    is_chosen();
    rig.run("backup restore --all");
    assert_eq!(rig.show("volume show db")["size_bytes"], 1 << 20);
}
