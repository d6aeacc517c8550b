//! A host boots without its name or its address, and its node stays what it was (ADR 0135).

use super::compute::await_log;
use super::volume::{read, write};
use crate::support::{items, run_with, soon};
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::command;
use std::{collections::BTreeSet, fs};

/// Starts a node without `--name` on a host called `host`.
fn boot(cluster: &Cluster, node: usize, host: &str, more: &[&str]) {
    let script = r#"echo "$0" >/proc/sys/kernel/hostname && exec "$@""#;
    let started = cluster.start_as(node, |usual| {
        let mut args = Vec::from_iter(usual.get_args());
        let name = args.iter().position(|it| *it == "--name").unwrap();
        args.drain(name..name + 2);
        let mut renamed = command!("unshare", "--uts", "sh", "-c", script, host);
        renamed.arg(usual.get_program()).args(args).args(more);
        *usual = renamed;
        usual
    });
    started.unwrap();
}

fn until_online(cluster: &Cluster, names: &[&str]) {
    cluster.until_at(0, "node list", |nodes| {
        let online = items(nodes).filter(|it| it["online"] == true);
        BTreeSet::from_iter(online.filter_map(|it| it["name"].as_str()))
            == names.iter().copied().collect()
    });
}

#[test]
fn members_of_every_role_keep_their_names_on_hosts_without_one() {
    const ROLES: [&str; 4] = ["storage", "storage", "compute", "restricted"];
    let cluster = &Cluster::temporary(Setup { nodes: 4, secure: true, ..Setup::three() });
    let start = |node: usize, host: &str| boot(cluster, node, host, &["--role", ROLES[node]]);
    let founded = cluster.found(|first| {
        start(first, "node1");
        Ok(())
    });
    founded.unwrap();
    for (node, role) in ROLES.into_iter().enumerate().skip(1) {
        if role == "restricted" {
            let token = cluster.run_at(0, "token create --role restricted --node node4");
            fs::write(cluster.join_token(), token).unwrap();
        }
        start(node, cluster.name(node));
        await_log(cluster, node, "ready node");
    }
    cluster.run_at(0, "volume create demo --size 8MiB --replicas 2");
    cluster.attach(0).unwrap();
    write(cluster, 0, 0..4, 7);

    (0..4).rev().for_each(|node| cluster.stop(node).unwrap());
    // A member that has just been upgraded has only the catalogue.
    let _ = fs::remove_file(cluster.dir(1).join("member"));
    (0..4).for_each(|node| start(node, "localhost"));
    (0..4).for_each(|node| await_log(cluster, node, "ready node"));
    until_online(cluster, &["node1", "node2", "node3", "node4"]);
    cluster.wait_served(0).unwrap();
    assert_eq!(read(cluster, 0, 0..4), [7; 4]);

    // Only the flag renames a member, and another real name still reveals a copy of a restricted node.
    (1..4).rev().for_each(|node| cluster.stop(node).unwrap());
    boot(cluster, 1, "node2", &["--name", "renamed"]);
    start(2, "dhcp-17");
    start(3, "copy");
    await_log(cluster, 3, "the data directory belongs to node node4");
    await_log(cluster, 2, "ready node");
    cluster.until_at(0, "node list", |nodes| {
        let names = BTreeSet::from_iter(items(nodes).filter_map(|it| it["name"].as_str()));
        names == ["node1", "node3", "node4", "renamed"].into()
    });
}

#[test]
fn a_member_waits_for_a_late_address_but_not_for_a_mistyped_one() {
    let cluster = &Cluster::formed(Setup { nodes: 1, ..Setup::three().in_namespaces() });
    let change_address = |verb: &str| {
        let line = format!("address {verb} {}/24 dev eth0", cluster.network().address(0));
        run_with(cluster.network().command(0, "ip"), &line);
    };
    cluster.stop(0).unwrap();
    change_address("del");
    cluster.start(0).unwrap();
    await_log(cluster, 0, "for this host to get its address");
    change_address("add");
    await_log(cluster, 0, "ready node");

    cluster.stop(0).unwrap();
    cluster.start_as(0, |command| command.args(["--nvme", "10.77.0.99:4420"])).unwrap();
    soon("the refusal", || cluster.has_ended(0).unwrap());
    await_log(cluster, 0, "give an address of this machine");
    assert!(!cluster.log(0).contains("waiting up to"), "{}", cluster.log(0));
}
