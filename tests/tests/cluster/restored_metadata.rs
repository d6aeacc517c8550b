//! Metadata that is older than the disks, or than what a returning node knows (ADR 0102).

use super::volume::{accept_loss, read, replicas, wait_healthy, write};
use crate::support::{demo_cluster, nbd, soon};
use holdfast_tests::cluster::{Cluster, Setup, image::Image};
use serde_json::Value;
use std::ops::Range;

/// Runs `meanwhile` while these nodes are down.
fn restart<T>(cluster: &Cluster, nodes: Range<usize>, meanwhile: impl FnOnce() -> T) -> T {
    nodes.clone().for_each(|node| cluster.kill(node).unwrap());
    let result = meanwhile();
    nodes.for_each(|node| cluster.start(node).unwrap());
    soon("a quorum", || cluster.ask(0, "node tag node1 back").code == 0);
    result
}

/// Restores `image` after a clean stop, because a crash can lose the labels of the last seconds.
fn restore_with_labels(cluster: &Cluster, image: &Image) {
    (0..cluster.len()).for_each(|node| cluster.stop(node).unwrap());
    image.restore().unwrap();
    (0..cluster.len()).for_each(|node| cluster.start(node).unwrap());
    soon("a quorum", || cluster.ask(0, "node tag node1 back").code == 0);
}

fn create_with_sevens(cluster: &Cluster, name: &str) {
    cluster.run_at(0, &format!("volume create {name} --size 8MiB"));
    cluster.run_at(0, &format!("volume attach {name}"));
    assert_eq!(nbd(cluster, 0, name).write(0, &[7; 4096]), 0);
    cluster.run_at(0, &format!("volume detach {name}"));
}

#[track_caller]
fn has_sevens(cluster: &Cluster, name: &str) {
    soon(name, || cluster.ask(0, &format!("volume attach {name}")).code == 0);
    assert_eq!(nbd(cluster, 0, name).read(0, 4096), [7; 4096]);
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap()).collect()
}

fn learns_what_the_disks_hold(setup: Setup) {
    let cluster = &demo_cluster(setup);
    let all = || 0..cluster.len();
    create_with_sevens(cluster, "undeleted");
    cluster.run_at(0, "volume delete undeleted --trash 1h");
    let metadata = all().map(|node| cluster.dir(node).join("meta"));
    let image = restart(cluster, all(), || Image::of(metadata).unwrap());
    cluster.wait_served(0).unwrap();
    cluster.run_at(0, "volume undelete undeleted");
    cluster.run_at(0, "volume resize demo --size 128MiB");
    write(cluster, 0, 20_000..20_001, 9);
    cluster.run_at(0, "snapshot create demo later");
    create_with_sevens(cluster, "newer");
    assert!(!cluster.run_at(0, "events").contains("is older"), "a crash loses no metadata");

    restore_with_labels(cluster, &image);
    cluster.until_volume(0, |it| it["size_bytes"] == 128 << 20);
    cluster.wait_served(0).unwrap();
    assert_eq!(read(cluster, 0, 20_000..20_001), [9]);
    cluster.until_at(0, "snapshot list", |it| names(it) == ["later"]);
    has_sevens(cluster, "undeleted");
    assert!(cluster.run_at(0, "events").contains("the catalogue is older"));
    soon("a warning", || cluster.ask(0, "status").out.contains("does not list: newer"));
    cluster.run_at(0, "volume adopt newer");
    has_sevens(cluster, "newer");
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_single_node_learns_what_its_disk_holds() {
    learns_what_the_disks_hold(single_node());
}

#[test]
fn three_nodes_with_stripes_learn_what_their_disks_hold() {
    learns_what_the_disks_hold(Setup::three().striped(2));
}

#[test]
fn a_restored_node_deletes_the_volumes_that_were_deleted_since_its_image() {
    let cluster = &demo_cluster(Setup::three());
    let holds_only_demo = || {
        cluster.until_at(0, "disk list", |all| {
            all.as_array().unwrap().iter().all(|it| it["replicas"] == 1)
        });
    };
    create_with_sevens(cluster, "old");
    // A write needs only two replicas, and the image must have the third.
    let is_created = |line: &str| line.contains("replica created") && line.contains("name=old");
    soon("the third replica", || cluster.log(2).lines().any(is_created));
    let image = restart(cluster, 2..3, || cluster.image(2, true).unwrap());
    cluster.run_at(0, "volume delete old");
    holds_only_demo();
    let deletions = || cluster.log(2).matches("superseded replica deleted").count();
    let before = restart(cluster, 2..3, || image.restore().map(|()| deletions()).unwrap());
    soon("the second deletion", || deletions() > before);
    holds_only_demo();
    cluster.until_at(0, "volume adopt", |it| names(it).is_empty());
    cluster.until_status_is_healthy(0);
}

/// Two of three nodes are restored to a time when the volume was in the trash, and purge it. The third
/// node then returns with the only copy of what was written after its undelete.
#[test]
fn an_undeleted_volume_with_a_snapshot_returns_to_the_trash_of_restored_voters() {
    let cluster = &Cluster::formed(Setup::three());
    let stop = || (0..3).for_each(|node| cluster.stop(node).unwrap());
    let start = |nodes: Range<usize>| {
        nodes.for_each(|node| cluster.start(node).unwrap());
        soon("a quorum", || cluster.ask(0, "node tag node1 back").code == 0);
    };
    cluster.run_at(0, "volume create a --size 8MiB");
    cluster.run_at(0, "snapshot create a empty");
    let id = cluster.show_at(0, "volume show a")["id"].as_str().unwrap().to_owned();
    cluster.run_at(0, "volume delete a --trash 1h");
    stop();
    let images = [0, 1].map(|node| cluster.image(node, true).unwrap());
    start(0..3);
    cluster.run_at(0, "volume undelete a");
    cluster.run_at(0, "volume attach a --node node3");
    assert_eq!(nbd(cluster, 2, "a").write(0, &[7; 4096]), 0);
    cluster.until_at(0, "volume show a", |it| it["health"]["state"] == "healthy");
    cluster.run_at(0, "volume detach a");
    stop();
    for image in images {
        image.restore().unwrap();
    }
    start(0..2);
    cluster.run_at(0, &format!("volume purge {id}"));
    // No command shows when the two nodes have given up their data.
    std::thread::sleep(std::time::Duration::from_secs(5));
    start(2..3);
    soon("the undelete", || cluster.ask(0, &format!("volume undelete {id}")).code == 0);
    let recover = "volume recover a --accept-data-loss --from node3";
    soon("a recovery", || cluster.ask(0, recover).code == 0);
    has_sevens(cluster, "a");
}

fn with_compute_node() -> Cluster {
    let cluster = Cluster::temporary(Setup { nodes: 2, secure: true, ..Setup::three() });
    cluster.found(|first| cluster.start(first)).unwrap();
    cluster.start_as(1, |command| command.args(["--role", "compute"])).unwrap();
    soon("the compute node", || cluster.log(1).contains("ready node"));
    cluster
}

#[test]
fn a_compute_node_does_not_serve_its_volume_from_a_restored_machine() {
    let cluster = &with_compute_node();
    cluster.run_at(0, "volume create demo --size 8MiB --replicas 1");
    let image = restart(cluster, 0..1, || cluster.image(0, true).unwrap());
    cluster.run_at(0, "volume attach demo --node node2");
    write(cluster, 1, 0..1, 9);
    cluster.run_at(1, "volume detach demo");
    restart(cluster, 0..1, || image.restore().unwrap());
    cluster.until_at(0, "volume recover demo", |it| it["needed"] == true);
    soon("an event", || cluster.ask(1, "events").out.contains("had lost changes"));
    accept_loss(cluster, 0, "node1").exits(0, "continues from");
    cluster.attach(0).unwrap();
    assert_eq!(read(cluster, 0, 0..1), [0]);
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_running_compute_node_follows_a_restored_voter() {
    let cluster = &with_compute_node();
    let image = restart(cluster, 0..1, || cluster.image(0, true).unwrap());
    create_with_sevens(cluster, "lost");
    cluster.until_at(1, "volume list", |it| names(it) == ["lost"]);
    // Both starts from the image lead to the same term, so both logs have the same ids.
    cluster.freeze(1).unwrap();
    restart(cluster, 0..1, || image.restore().unwrap());
    ["a", "b"].into_iter().for_each(|name| create_with_sevens(cluster, name));
    cluster.signal(1, rustix::process::Signal::CONT).unwrap();
    cluster.until_at(1, "volume list", |it| names(it) == ["a", "b"]);
}

#[test]
fn a_volume_recovery_that_a_recovered_catalogue_has_missed_is_offered() {
    let cluster = &demo_cluster(Setup::three());
    write(cluster, 0, 0..1, 1);
    cluster.identical(0).unwrap();
    cluster.run_at(0, "volume detach demo");
    let recover_group = |node: usize| {
        let args = ["cluster", "recover", "--majority-is-lost"].map(Into::into);
        cluster.offline(node, &args).unwrap().exits(0, "");
        cluster.start(node).unwrap();
    };
    (0..3).for_each(|node| cluster.kill(node).unwrap());
    recover_group(2);
    soon("a recovery", || accept_loss(cluster, 2, "node3").code == 0);
    cluster.attach(2).unwrap();
    write(cluster, 2, 0..1, 2);
    cluster.run_at(2, "volume detach demo");
    cluster.stop(2).unwrap();
    // The incarnations of two recoveries differ by a random offset of up to a second.
    std::thread::sleep(std::time::Duration::from_secs(1));

    recover_group(0);
    cluster.start(1).unwrap();
    soon("a confirmed volume", || cluster.ask(0, "volume attach demo").code == 0);
    cluster.start(2).unwrap();
    cluster.until_at(0, "volume recover demo", |it| {
        replicas(it).iter().any(|it| it["node"] == "node3" && it["diverged"] == true)
    });
    accept_loss(cluster, 0, "node3").exits(0, "continues from the replica on node3");
    cluster.wait_served(0).unwrap();
    assert_eq!(read(cluster, 0, 0..1), [2]);
    let mut saved = std::fs::read_dir(cluster.dir(2).join("meta")).unwrap().flatten();
    assert!(saved.any(|it| it.file_name().to_string_lossy().starts_with("replaced-")));
    wait_healthy(cluster, 0, 3);
    cluster.until_status_is_healthy(0);
}

fn single_node() -> Setup {
    Setup { nodes: 1, ..Setup::three() }
}

fn metadata_image(cluster: &Cluster) -> Image {
    restart(cluster, 0..1, || Image::of([cluster.dir(0).join("meta")]).unwrap())
}

/// Without a restart, the epochs stay the same, and do not show the catalogue's age.
fn live_metadata_image(cluster: &Cluster) -> Image {
    cluster.freeze(0).unwrap();
    let image = Image::of([cluster.dir(0).join("meta")]).unwrap();
    cluster.signal(0, rustix::process::Signal::CONT).unwrap();
    image
}

#[test]
fn a_forgotten_snapshot_suspends_retention_before_it_is_listed() {
    let cluster = &demo_cluster(single_node());
    // The restart makes sure that the stored catalogue has the volume.
    restart(cluster, 0..1, || ());
    cluster.wait_served(0).unwrap();
    let image = live_metadata_image(cluster);
    cluster.run_at(0, "snapshot create demo later");
    cluster.stop(0).unwrap();
    image.restore().unwrap();
    cluster.start(0).unwrap();
    cluster.until_at(0, "snapshot list", |it| names(it) == ["later"]);
    assert!(cluster.run_at(0, "volume show demo").contains("holdfast.io/recovered-ms"));
}

#[test]
fn a_volume_that_is_adopted_without_a_stripe_is_in_danger_and_can_be_deleted() {
    let cluster = &Cluster::formed(single_node());
    let added = cluster.root().join("added");
    std::fs::create_dir(&added).unwrap();
    cluster.run_at(0, &format!("disk add {}", added.display()));
    let unaware = metadata_image(cluster);
    cluster.run_at(0, "volume create wide --size 8MiB --stripes 2");
    cluster.run_at(0, "volume attach wide");
    cluster.run_at(0, "volume detach wide");
    cluster.stop(0).unwrap();
    let images = [cluster.image(0, false).unwrap(), Image::of([added]).unwrap()];
    cluster.start(0).unwrap();
    let delete = || {
        soon("the deletion", || cluster.ask(0, "volume delete wide").code == 0);
        cluster.until_at(0, "volume list", |it| names(it).is_empty());
        cluster.until_at(0, "disk list", |all| {
            all.as_array().unwrap().iter().all(|it| it["replicas"] == 0)
        });
    };
    delete();
    for image in images {
        restart(cluster, 0..1, || image.restore().and_then(|()| unaware.restore()).unwrap());
        cluster.until_at(0, "volume adopt", |it| names(it) == ["wide"]);
        cluster.run_at(0, "volume adopt wide");
        soon("the alarm", || cluster.run_at(0, "volume list").contains("in-danger"));
        delete();
    }
}

#[test]
fn an_adopted_volume_names_its_missing_key() {
    let cluster = &Cluster::formed(Setup { secure: true, ..single_node() });
    let image = metadata_image(cluster);
    cluster.run_at(0, "volume create secret --size 8MiB --encrypted");
    cluster.run_at(0, "volume attach secret");
    assert_eq!(nbd(cluster, 0, "secret").write(0, &[7; 4096]), 0);
    restore_with_labels(cluster, &image);
    cluster.run_at(0, "volume adopt secret");
    cluster.until_at(0, "volume recover secret", |it| it["needed"] == false);
    let mut attach =
        cluster.cli_command(0, &["volume", "attach", "secret"]).unwrap().spawn().unwrap();
    soon("the cause", || cluster.run_at(0, "volume list").contains("lacks its key"));
    attach.kill().unwrap();
    attach.wait().unwrap();
}
