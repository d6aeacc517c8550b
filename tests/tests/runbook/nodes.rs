//! The entries about lost nodes, quorums and metadata.

use super::Incident;
use crate::support::{items, soon};
use holdfast_tests::{cluster::Setup, processes};
use std::fs;

/// Moves a lost node's disk out of its data directory, and returns the new path.
fn pull_disk(it: &Incident, node: usize) -> String {
    let path = it.spare("pulled");
    fs::rename(it.cluster.dir(node).join("disk"), &path).unwrap();
    path
}

/// Moves a replica of `db` away from a node, if it has one.
fn vacate(it: &Incident, node: &str) {
    it.run(0, &format!("node drain {node}"));
    it.run(0, &format!("node uncordon {node}"));
}

#[test]
fn a_node_is_down() {
    let it = Incident::with(
        "A node is down",
        Setup { nodes: 4, ..Setup::three().with(["--rebalance", "asked"]) },
    );
    vacate(&it, "node4");
    it.start_application(2);
    it.cluster.kill(2).unwrap();
    it.lose_application();
    it.shows(0, "status", "offline nodes: node3");
    it.run(0, "node list");
    soon("a leader", || it.ask(0, "volume attach db --node node1", &[]).code == 0);
    it.run(0, "device attach db --take-over --mount /srv/db");
    it.ask(3, "disk add PATH --take-over", &[("PATH", &pull_disk(&it, 2))]).exits(0, "");
    it.run(0, "node remove node3 --force");
    it.end();
}

#[test]
fn a_volume_is_degraded() {
    let it = Incident::new("A volume is degraded", 3);
    it.start_application(0);
    it.run(0, "volume replicas db 3 --min-replicas 3");
    it.cluster.stop(2).unwrap();
    it.shows(0, "volume show db", "Writes to volume db wait");
    it.run(0, "volume replicas db 3 --min-replicas 1");
    it.save("meanwhile");
    it.shows(0, "volume show db", "is unavailable");
    it.cluster.start(2).unwrap();
    it.end();
}

#[test]
fn a_volume_has_lost_its_quorum() {
    let setup =
        Setup { nodes: 5, ..Setup::three().with(["--voters", "5", "--rebalance", "asked"]) };
    let it = Incident::with("A volume has lost its quorum", setup);
    for line in ["node cordon node5", "node drain node4", "node drain node5"] {
        it.run(0, line);
    }
    it.start_application(0);
    for node in ["node4", "node5"] {
        it.run(0, &format!("node uncordon {node}"));
    }
    it.cluster.until_at(0, "node list", |all| items(all).all(|it| it["role"] != "learner"));
    [1, 2].into_iter().for_each(|node| it.cluster.kill(node).unwrap());
    it.shows(0, "volume show db", "too few replicas");
    it.shows(0, "volume recover db", "node1");
    it.run(0, "volume recover db --accept-data-loss --from node1");
    it.run(0, "volume replicas db 3 --min-replicas 1");
    it.run(0, "device detach db --force");
    it.run(0, "device attach db --take-over --mount /srv/db");
    for node in ["node2", "node3"] {
        it.run(0, &format!("node remove {node} --force"));
    }
    it.end();
}

fn lose_two_nodes(has_disk: bool) {
    let it = Incident::with("Two of three nodes are lost", Setup::three());
    it.start_application(0);
    [1, 2].into_iter().for_each(|node| it.cluster.kill(node).unwrap());
    it.shows(0, "status", "this node has no working metadata group");
    it.cluster.stop(0).unwrap();
    it.shows(0, "cluster recover --data-dir /var/lib/holdfast", "node1");
    it.run(0, "cluster recover --data-dir /var/lib/holdfast --majority-is-lost");
    it.cluster.start(0).unwrap();
    it.shows(0, "status", "led by node1");
    if has_disk {
        let path = pull_disk(&it, 1);
        it.reinstall(1);
        it.ask(1, "disk add PATH --take-over", &[("PATH", &path)]).exits(0, "");
        it.cluster.until_at(0, "volume show db", |it| it["state"] == "serving");
    } else {
        it.left.borrow_mut().remove("disk add PATH --take-over");
        it.run(0, "volume recover db --accept-data-loss --from node1");
    }
    for lost in items(&it.cluster.show_at(0, "node list")).filter(|it| it["online"] == false) {
        let name = [("NAME", lost["name"].as_str().unwrap())];
        soon("the removal", || it.ask(0, "node remove NAME --force", &name).code == 0);
    }
    (1 + usize::from(has_disk)..3).for_each(|node| it.reinstall(node));
    it.run(0, "device detach db --force");
    it.run(0, "device attach db --take-over --mount /srv/db");
    it.end();
}

#[test]
fn two_of_three_nodes_are_lost() {
    lose_two_nodes(false);
}

#[test]
fn two_of_three_nodes_are_lost_but_one_of_their_disks_is_intact() {
    lose_two_nodes(true);
}

#[test]
fn all_metadata_is_lost() {
    let it = Incident::with("All metadata is lost", Setup::three());
    it.start_application(0);
    let deleted = it.cluster.show_at(0, "volume create deleted --size 1MiB")["id"].take();
    for line in [
        "cluster export export",
        "volume delete deleted",
        "volume create later --size 1MiB",
        "volume attach later",
    ] {
        it.run(0, line);
    }
    // A volume's name reaches its replicas within seconds. The clean stop completes that checkpoint.
    let mut grep =
        holdfast_tests::command!("grep", "-qaF", "\u{5}later", it.cluster.dir(2).join("disk/data"));
    soon("the label of the new volume", || grep.status().unwrap().success());
    (0..2).for_each(|node| it.cluster.kill(node).unwrap());
    it.cluster.stop(2).unwrap();
    (0..3).for_each(|node| it.cluster.lose_metadata(node));
    it.shows(0, "cluster recover --data-dir /var/lib/holdfast", "");
    let recover = "cluster recover --data-dir /var/lib/holdfast --from FILE --majority-is-lost";
    it.ask(0, recover, &[("FILE", "export")]).exits(0, "");
    (0..3).for_each(|node| it.cluster.start(node).unwrap());
    it.cluster
        .until_at(0, "node list", |all| items(all).filter(|it| it["online"] == true).count() == 3);
    for node in [1, 2] {
        let disk = it.cluster.dir(node).join("disk").display().to_string();
        it.ask(node, "disk add PATH --take-over", &[("PATH", &disk)]).exits(0, "");
    }
    for lost in items(&it.cluster.show_at(0, "node list")).filter(|it| it["online"] == false) {
        it.ask(0, "node remove lost-… --force", &[("lost-…", lost["name"].as_str().unwrap())])
            .exits(0, "");
    }
    it.shows(0, "volume adopt", "later");
    it.ask(0, "volume adopt NAME", &[("NAME", "later")]).exits(0, "");
    it.run(0, "volume delete deleted");
    it.run(0, "status");
    it.ask(0, "volume delete ID", &[("ID", deleted.as_str().unwrap())]).exits(0, "");
    it.run(0, "backup status");
    it.run(0, "device detach db --force");
    it.run(0, "device attach db --take-over --mount /srv/db");
    it.run(0, "volume confirm-settings --all");
    it.end();
}

#[test]
fn a_device_hangs() {
    let it = Incident::new("A device hangs", 1);
    it.start_application(0);
    it.cluster.kill(0).unwrap();
    it.shows(0, "device list", "waiting");
    it.cluster.start(0).unwrap();
    it.save("resumed");
    it.run(0, "volume show db");

    let helper = it.cluster.json_here(&["device", "list"]).unwrap()[0]["helper"].as_u64();
    processes::kill(helper.unwrap() as u32).unwrap();
    it.shows(0, "device list", "dead");
    it.run(0, "device attach db --kind fuse --mount /srv/db");
    it.save("recreated");

    it.run(0, "volume detach db");
    it.shows(0, "device list", "failed");
    it.run(0, "device detach db --force");
    it.run(0, "device attach db --mount /srv/db --fail-after 90s");
    it.end();
}
