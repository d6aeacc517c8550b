//! A cluster becomes secure, and gets new keys, while it is in use.

use super::rig::{
    PLAINTEXT, SecureCluster, assert_contains, expect_failure, expect_success, files_with, plain,
    run,
};
use crate::support::soon;
use holdfast_tests::cluster::{API_PORT, NBD_PORT, PEER_PORT};
use holdfast_tests::command;
use holdfast_tests::daemon::Daemon;
use serde_json::json;

#[test]
fn a_client_notices_neither_securing_nor_rotating() {
    let rig = SecureCluster::serving(plain(3));
    assert_eq!(
        rig.run_json("status")["security"]["warnings"],
        json!([]),
        "a cluster on loopback must not warn"
    );
    expect_failure(rig.ask(0, "token create"), "holdfast cluster secure");
    expect_success(run(&mut rig.remote("status")));
    // The engine moves, so that the client's requests also pass between nodes.
    rig.run_ok("volume move demo node2");
    rig.under_load(|| {
        let admin = rig.run_ok("cluster secure");
        expect_failure(run(&mut rig.remote("status")), "needs TLS and a token");
        assert_eq!(rig.run_ok("cluster secure"), "", "the token is printed only once");
        let (client, before) = (rig.client("old", ""), rig.run_json("status")["security"].take());
        expect_success(rig.with_token(&admin, "cluster rotate-keys"));
        let after = rig.run_json("status")["security"].take();
        assert!(after["generation"] == 2 && after["authority"] != before["authority"], "{after}");
        expect_success(rig.with_token(&admin, "status"));
        expect_success(run(&mut command!("nbdinfo", rig.uri(&client, "demo"))));
    });
    rig.identical(0).unwrap();
    rig.until_status_is_healthy(0);
}

#[test]
fn a_change_of_keys_waits_for_a_node_that_is_down() {
    let rig = SecureCluster::serving(plain(3));
    rig.under_load(|| {
        rig.kill(2).unwrap();
        expect_failure(rig.ask(0, "cluster secure"), "node3");
        rig.start(2).unwrap();
        for (generation, line) in [(1, "cluster secure"), (2, "cluster rotate-keys")] {
            rig.wait_formed().unwrap();
            let keys = || std::fs::read(rig.dir(2).join("keys")).ok();
            let before = keys();
            std::thread::scope(|threads| {
                threads.spawn(|| rig.run_ok(line));
                soon("node3's new key file", || keys() != before);
                rig.kill(2).unwrap();
                soon("the key change on the other nodes", || {
                    let now = &rig.run_json("status")["security"];
                    now["waits_for"] == json!(["node3"]) || now["generation"] == generation
                });
                rig.start(2).unwrap();
            });
            assert_eq!(rig.run_json("status")["security"]["generation"], generation);
        }
    });
    rig.identical(0).unwrap();
    rig.until_status_is_healthy(0);
}

/// Captures the second node's traffic. Returns whether it reveals a client's data, and whether it
/// reveals the name of a new volume.
fn visible_on_wire(rig: &SecureCluster, name: &str) -> [bool; 2] {
    const END: &str = "the-end-of-the-recording";
    let file = rig.path(name);
    let mut tcpdump = rig.network().command(1, "tcpdump");
    tcpdump.args("-i eth0 -Z root --immediate-mode -U -s 2000 -B 32768 -w".split(' ')).arg(&file);
    let tcpdump = Daemon::spawn_command(tcpdump).unwrap();
    soon("tcpdump", || tcpdump.log().contains("listening on"));
    rig.fill(0);
    rig.run_ok(&format!("volume create {name} --size 1MiB"));
    rig.identical(0).unwrap();
    soon("all packets", || {
        let last = format!("http://{}/{END}", rig.at(1, API_PORT));
        run(rig.network().command(0, "curl").args(["--noproxy", "*", &last]));
        !files_with(END, &file).is_empty()
    });
    [PLAINTEXT, name].map(|words| !files_with(words, &file).is_empty())
}

#[test]
fn an_insecure_cluster_warns_and_a_secured_one_sends_no_plaintext() {
    let rig = SecureCluster::serving(plain(2).in_namespaces());
    let plain_nbd = || {
        run(rig.network().command(1, "nbdinfo").arg(format!("nbd://{}/demo", rig.at(0, NBD_PORT))))
    };
    let warning = |port| format!("anyone who can reach {}", rig.at(0, port));
    for port in [PEER_PORT, API_PORT, NBD_PORT] {
        assert!(
            rig.log(0).lines().any(|line| line.contains("WARN") && line.contains(&warning(port)))
        );
        assert_contains(&expect_success(rig.ask(1, "status")), &warning(port));
    }
    assert_eq!(visible_on_wire(&rig, "made-in-the-open"), [true; 2]);
    expect_success(plain_nbd());

    rig.run_ok("cluster secure");
    assert_eq!(rig.run_json("status")["security"]["warnings"], json!([]));
    assert_eq!(visible_on_wire(&rig, "made-in-secret"), [false; 2]);
    expect_failure(plain_nbd(), "TLS");
    let nbds = format!("nbds://{}", rig.at(0, NBD_PORT));
    for line in ["volume show demo", "volume show demo -o json", "status"] {
        let shown = rig.run_ok(line);
        assert!(shown.contains(&nbds) && !shown.contains("nbd://"), "{shown}");
    }
    expect_success(run(rig
        .network()
        .command(1, "nbdinfo")
        .arg(rig.uri(&rig.client("far", ""), "demo"))));

    rig.stop(0).unwrap();
    rig.start_with(0, &["--nbd-plain".into()]).unwrap();
    soon("plain NBD that was asked for", || plain_nbd().code == 0);
    assert_contains(&rig.run_ok("status"), &warning(NBD_PORT));
    soon("its URI on the other node", || rig.ask(1, "volume show demo").out.contains("at nbd://"));
}
