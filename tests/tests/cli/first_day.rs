//! What an operator meets who has just installed a cluster.

use crate::support::{holdfast, soon};
use holdfast_tests::{
    cluster::{API_PORT, Cluster, Setup},
    command,
    daemon::{Daemon, binary},
    tools,
};
use std::fs;

#[test]
fn a_node_says_that_it_is_starting_until_it_has_reached_its_cluster() {
    let cluster = Cluster::temporary(Setup::three());
    cluster.start(0).unwrap();
    soon("the socket", || cluster.dir(0).join("api.sock").exists());
    std::thread::scope(|threads| {
        for line in [
            "volume create db --size 1MiB",
            "volume show db",
            "node cordon node1",
            "token create --role admin",
        ] {
            threads.spawn(|| cluster.ask(0, line).exits(1, "still starting"));
        }
    });
    assert!(cluster.run_at(0, "status").contains("still starting"));
    assert!(!cluster.run_at(0, "explain").contains("cluster recover"));
    (1..3).for_each(|node| cluster.start(node).unwrap());
    cluster.wait_formed().unwrap();
    soon("the end of the start", || !cluster.ask(0, "volume show db").err.contains("starting"));
}

#[test]
fn commands_find_the_packaged_node_unless_another_is_meant() {
    let cluster = Cluster::formed(Setup { nodes: 1, ..Setup::three() });
    let run = |line: &str| {
        let script = format!(
            "mount -t tmpfs none /etc; mkdir /etc/holdfast; echo 'data_dir = \"{}\"' >/etc/holdfast/node.toml; {line}",
            cluster.dir(0).display()
        );
        let mut shell = command!("unshare", "--mount", "sh", "-ec", script, binary().unwrap());
        tools::run(shell.current_dir(cluster.root())).unwrap()
    };
    run("$0 volume create db --size 1MiB; $0 volume list >&2").exits(0, "db");
    for line in [
        "$0 status --data-dir ./holdfast-data",
        "HOLDFAST_DATA_DIR=x $0 status",
        "mkdir holdfast-data; $0 status",
    ] {
        run(line).exits(1, "no node runs");
    }
}

#[test]
fn a_remote_device_is_refused_at_once_if_nbd_is_on_loopback() {
    let cluster = Cluster::temporary(Setup::three());
    let api = cluster.at(0, API_PORT);
    let mut node =
        holdfast(&format!("node --nbd 127.0.0.1:0 --api {api} --wal-segment-mib 2 --data-dir"));
    node.arg(cluster.dir(0));
    let _node = Daemon::spawn_command(node).unwrap();
    soon("the volume", || cluster.ask(0, "volume create db --size 1MiB").code == 0);
    cluster.ask(0, &format!("device attach db --api {api}")).exits(1, "--nbd");
    assert!(cluster.show_at(0, "volume show db")["attached"].is_null());
}

#[test]
fn an_empty_volume_is_healthy_when_it_is_attached_although_one_replica_is_late() {
    let cluster = Cluster::formed(Setup::three());
    cluster.stop(2).unwrap();
    cluster.start_with(2, &["--fault".into(), "slow-write=1/1,hold=150".into()]).unwrap();
    cluster.wait_formed().unwrap();
    for name in ["a", "b", "c"] {
        cluster.run_at(0, &format!("volume create {name} --size 1MiB"));
        let attached = cluster.run_at(0, &format!("volume attach {name}"));
        assert!(!attached.contains("rebuilding"), "{attached}");
    }
}

#[test]
fn an_access_file_that_locks_everyone_out_is_reported_until_it_is_corrected() {
    let cluster = Cluster::formed(Setup { nvme: true, ..Setup::three() });
    let file = cluster.dir(2).with_extension("hosts");
    fs::write(&file, "nqn.host db DHHC-1:00:hush").unwrap();
    soon("the report", || {
        cluster.run_at(0, "status").contains("nodes that refuse NVMe clients: node3")
    });
    let status = cluster.run_at(0, "status -o json");
    assert!(status.contains("line 1") && !status.contains("hush"), "{status}");
    fs::write(&file, "nqn.host db").unwrap();
    soon("its end", || cluster.run_at(0, "status").starts_with("healthy"));
}

#[test]
fn the_refusal_to_remove_a_lost_node_names_a_deleted_volume_as_commands_accept_it() {
    let cluster = Cluster::formed(Setup::three());
    for line in ["volume create web --size 1MiB", "snapshot create web last", "volume delete web"] {
        cluster.run_at(0, line);
    }
    [1, 2, 0].into_iter().for_each(|node| cluster.kill(node).unwrap());
    cluster.run_at(0, "cluster recover --majority-is-lost");
    cluster.start(0).unwrap();
    soon("a leader", || cluster.ask(0, "node tag node1 up").code == 0);
    let remove = || cluster.ask(0, "node remove node2 --force");
    let refusal = remove().exits(1, "(formerly web, kept for its snapshots)").err;
    let name = refusal.split_once("replicas of ").unwrap().1.split(' ').next().unwrap();
    cluster.run_at(0, &format!("volume show {name}"));
    cluster.run_at(0, &format!("volume recover {name} --accept-data-loss --from node1"));
    soon("the removal", || remove().code == 0);
}

#[test]
fn a_drain_names_a_deleted_volume_by_an_id_that_leads_to_its_snapshots() {
    let cluster = Cluster::formed(Setup::three());
    cluster.run_at(0, "volume create web --size 1MiB");
    let web = cluster.show_at(0, "volume show web");
    let id = web["id"].as_str().unwrap();
    cluster.run_at(0, "snapshot create web last");
    cluster.run_at(0, "volume delete web");
    let plan = cluster.run_at(0, "node drain node3 --dry-run");
    assert!(plan.contains(&format!("{id} cannot move")), "{plan}");
    let stuck = || cluster.show_at(0, "node drain node3 --dry-run")["stuck"].take();
    assert_eq!([&stuck()[0]["volume"], &stuck()[0]["deleted_id"]], ["web", id]);
    assert!(cluster.run_at(0, &format!("snapshot list {id}")).contains("web@last"));
    let explained = cluster.ask(0, &format!("explain {id}")).out;
    assert!(!explained.contains("prevents"), "{explained}");
    cluster.ask(0, "snapshot revert web@last").exits(1, "volume was deleted");
    cluster.run_at(0, "volume create web --size 1MiB");
    assert!(stuck().as_array().unwrap().iter().any(|it| it["volume"] == id));
}
