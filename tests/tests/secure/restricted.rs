//! A restricted node serves the volumes that are attached to it, and can do nothing else.

use super::rig::{SecureCluster, assert_contains, expect_failure, files_with, run, secure};
use crate::support::{block_on, holdfast, items, nbd, soon};
use holdfast_link::gate::{
    admission::{self, AdmissionReply, AdmissionRequest, Applicant},
    restricted::dial,
};
use holdfast_testkit::Wait;
use holdfast_tests::cluster::{COME_UP_MAX, PEER_PORT, Setup};
use holdfast_tests::daemon::Daemon;
use holdfast_tests::nbd::Connection;
use holdfast_trust::{Fingerprint, RestrictedKey, RestrictedKeys, Token};
use holdfast_types::NodeId;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Starts the storage nodes, and creates the encrypted volumes `demo` and `payroll`.
fn storage(count: usize, others: usize) -> SecureCluster {
    storage_in(secure(count + others), count)
}

fn storage_in(setup: Setup, count: usize) -> SecureCluster {
    let rig = SecureCluster::founded(setup);
    (1..count).for_each(|index| rig.start(index).unwrap());
    (0..count).for_each(|index| rig.wait_for_log(index, "ready node"));
    rig.until_at(0, "node list", |nodes| items(nodes).all(|it| it["role"] != "learner"));
    for name in ["demo", "payroll"] {
        rig.run_ok(&format!("volume create {name} --size 8MiB --encrypted"));
    }
    rig.run_ok("volume attach payroll");
    rig
}

/// Starts a node with a new token, and returns that token.
fn start(rig: &SecureCluster, node: usize, role: &str) -> String {
    let token = match role {
        "restricted" => {
            rig.run_ok(&format!("token create --role {role} --node {}", rig.name(node)))
        }
        _ => rig.run_ok("token create"),
    };
    fs::write(rig.join_token(), &token).unwrap();
    restart(rig, node, role);
    token
}

fn restart(rig: &SecureCluster, node: usize, role: &str) {
    rig.start_as(node, |command| command.args(["--role", role])).unwrap();
    rig.wait_for_log(node, "ready node");
}

/// Attaches `demo`, fills its first block with 7, and returns the export that names the attachment.
fn attach(rig: &SecureCluster, node: usize) -> String {
    rig.run_ok(&format!("volume attach demo --node {}", rig.name(node)));
    let export = format!("demo@{}", rig.run_json("volume show demo")["attachment"]);
    block_on(async { drop(open(rig, node, &export).await) });
    assert_eq!(nbd(rig, node, &export).write(0, &[7; 4096]), 0);
    export
}

async fn open(rig: &SecureCluster, node: usize, export: &str) -> Connection {
    let open = async || Connection::open(&rig.target(node).endpoints[0], export).await;
    Wait::new(COME_UP_MAX, 100).until_ok(export, open).await
}

fn assert_serves(rig: &SecureCluster, node: usize, export: &str) {
    assert_eq!(
        block_on(async { open(rig, node, export).await.read(0, 4096).await.unwrap()[0] }),
        7
    );
}

fn assert_holds_only_its_key(rig: &SecureCluster, node: usize) {
    soon("the stored key", || rig.dir(node).join("restricted").exists());
    assert!(!rig.dir(node).join("keys").exists() && !rig.dir(node).join("meta").exists());
    soon("the certificate", || stored_keys(rig, node)["current"]["certificate"].is_object());
    let keys: RestrictedKeys = serde_json::from_value(stored_keys(rig, node)).unwrap();
    assert_eq!(keys.candidates().count(), 1);
    assert!(!rig.dir(node).join("scrubs").exists());
    assert_eq!(files_with("payroll", rig.dir(node)), "");
}

fn stored_keys(rig: &SecureCluster, node: usize) -> Value {
    let stored = fs::read(rig.dir(node).join("restricted")).unwrap();
    serde_json::from_slice::<Value>(&stored).unwrap()["keys"].take()
}

#[test]
fn a_restricted_node_that_cannot_join_says_why() {
    let rig = &storage(1, 1);
    let token = rig.run_ok("token create --role restricted --node node2");
    fs::write(rig.join_token(), token).unwrap();
    rig.stop(0).unwrap();
    rig.start_as(1, |command| command.args(["--role", "restricted"])).unwrap();
    let cause = format!("{} does not answer", rig.at(0, PEER_PORT));
    soon(&cause, || rig.ask(1, "status").err.contains(&cause));
    for operation in holdfast_api::operations::all() {
        let (id, route) = (operation.id, operation.route);
        let path = route.path.replace(['{', '}'], "");
        match block_on(rig.request(1, route.method.as_str(), &path, &Value::Null)) {
            Ok(_) => assert!(["healthz", "version"].contains(&id), "{id}"),
            Err(error) if error.status == 403 => {}
            Err(error) => {
                assert!(error.is("starting") && error.to_string().contains(&cause), "{error}");
            }
        }
    }
}

#[test]
fn the_credentials_of_a_restricted_node_reach_only_its_volume() {
    let rig = &storage(1, 1);
    let text = start(rig, 1, "restricted");
    attach(rig, 1);
    assert_holds_only_its_key(rig, 1);
    expect_failure(rig.ask(1, "volume attach payroll"), "restricted node");
    expect_failure(rig.ask(0, "volume move demo --node node2"), "node2");
    expect_failure(rig.with_token(&text, "status"), "unknown");
    let nodes = rig.until_at(0, "node list", |nodes| nodes[1]["online"] == true);
    let id: NodeId = nodes[1]["id"].as_str().unwrap().parse().unwrap();
    let attachment = rig.run_json("volume show payroll")["attachment"].take();

    let token: Token = text.parse().unwrap();
    let keys: RestrictedKeys = serde_json::from_value(stored_keys(rig, 1)).unwrap();
    let send = async |request: AdmissionRequest| {
        let mut stream =
            dial(&rig.at(0, PEER_PORT), keys.current(), token.authority()).await.unwrap();
        admission::send(&mut stream, &request).await.unwrap();
        stream
    };
    let ask = async |request: Value| {
        let mut stream = send(AdmissionRequest::Restricted(request.to_string().into_bytes())).await;
        let reply = admission::restricted_reply(&mut stream).await.unwrap();
        (stream, String::from_utf8(reply).unwrap())
    };
    block_on(async {
        // Every peer message, and every transfer of keys, begins with one of these requests.
        let applicant = Box::new(Applicant {
            token: token.clone(),
            cluster: None,
            node: id,
            name: "node2".to_owned(),
            address: rig.at(1, PEER_PORT),
            is_compute: false,
        });
        for request in [
            AdmissionRequest::Node(id),
            AdmissionRequest::Application(None),
            AdmissionRequest::Application(Some(applicant.clone())),
            AdmissionRequest::ComputeApplication(applicant),
        ] {
            let reply = admission::reply(&mut send(request).await).await.unwrap();
            assert!(matches!(reply, AdmissionReply::No(_) | AdmissionReply::Later(_)), "{reply:?}");
        }
        for request in [
            json!({"Join": {"name": "node3", "token": token}}),
            json!({"Volume": {"volume": "payroll"}}),
            json!({"Tunnel": {"address": rig.at(1, PEER_PORT)}}),
            json!({"RecordReplay": {"volume": "payroll", "attachment": attachment}}),
            json!({"Open": {"volume": "payroll", "attachment": null}}),
            json!({"Open": {"volume": "payroll", "attachment": attachment}}),
        ] {
            assert_contains(&ask(request).await.1, "forbidden");
        }
        let other: Token =
            rig.run_ok("token create --role restricted --node node1").parse().unwrap();
        let join = json!({"Join": {"name": "node1", "token": other}});
        assert_contains(&ask(join).await.1, "a storage node has the name");
        // Only one process of a node is served, so this test takes the node's place for a while.
        rig.kill(1).unwrap();
        for request in [json!("Status"), json!({"Report": {"version": "1"}})] {
            let (_, reply) = ask(request).await;
            assert!(reply.contains("demo") && !reply.contains("payroll"), "{reply}");
        }

        // The client flags, `NBD_OPT_LIST`, `NBD_OPT_GO` for the other volume, and `NBD_OPT_ABORT`.
        let options = b"\0\0\0\x03IHAVEOPT\0\0\0\x03\0\0\0\0\
            IHAVEOPT\0\0\0\x07\0\0\0\x0d\0\0\0\x07payroll\0\0IHAVEOPT\0\0\0\x02\0\0\0\0";
        let (mut stream, _) = ask(json!({"Open": {"volume": "demo", "attachment": null}})).await;
        stream.write_all(options).await.unwrap();
        let mut replies = Vec::new();
        while let Ok(byte) = stream.read_u8().await {
            replies.push(byte);
        }
        let replies = String::from_utf8_lossy(&replies);
        assert!(
            replies.contains("for another volume") && !replies.contains("payroll"),
            "{replies}"
        );

        restart(rig, 1, "restricted");
        // The removal ends the open connection, the key and the token.
        let connection = open(rig, 1, "demo").await;
        rig.run_ok("node remove node2 --force");
        assert!(connection.read(0, 4096).await.is_err());
        assert_contains(&ask(json!("Status")).await.1, "was removed");
        assert_contains(
            &ask(json!({"Join": {"name": "node2", "token": token}})).await.1,
            "revoked",
        );
    });
    assert_eq!(rig.run_json("status")["security"]["generation"], 1);
    soon("the failed probe", || block_on(rig.request(1, "GET", "/readyz", &Value::Null)).is_err());
}

#[test]
fn a_restricted_node_renews_its_key_after_a_rotation_and_resumes_after_a_crash() {
    let rig = &storage(1, 1);
    let token: Token = start(rig, 1, "restricted").parse().unwrap();
    let export = attach(rig, 1);
    assert_holds_only_its_key(rig, 1);
    fs::remove_file(rig.join_token()).unwrap();
    let current = || stored_keys(rig, 1)["current"].take();
    let is_listed = |key: &Value| {
        let key: RestrictedKey = serde_json::from_value(key.clone()).unwrap();
        block_on(async {
            let mut stream = dial(&rig.at(0, PEER_PORT), &key, token.authority()).await.unwrap();
            let request = AdmissionRequest::Restricted(json!("Status").to_string().into_bytes());
            admission::send(&mut stream, &request).await.unwrap();
            admission::restricted_reply(&mut stream).await.unwrap().starts_with(b"{\"Status")
        })
    };
    let old = current();
    block_on(async {
        let connection = open(rig, 1, &export).await;
        rig.run_ok("cluster rotate-keys");
        soon("a new key", || current()["key"] != old["key"]);
        assert_eq!(connection.read(0, 4096).await.unwrap()[0], 7);
    });
    let new = current();
    assert_ne!(new["certificate"]["authority"], old["certificate"]["authority"]);
    assert!(is_listed(&new) && !is_listed(&old));

    let restart_with = |keys: Value| {
        rig.kill(1).unwrap();
        let file = rig.dir(1).join("restricted");
        let mut identity: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        identity["keys"] = keys;
        fs::write(file, identity.to_string()).unwrap();
        restart(rig, 1, "restricted");
        assert_serves(rig, 1, &export);
    };
    // The node has crashed after its new key was listed.
    restart_with(json!({"current": old, "next": {"key": new["key"]}, "earlier": []}));
    soon("the resumed renewal", || current()["key"] == new["key"]);
    // The catalogue lists only a key that the node has replaced.
    restart_with(json!({"current": old, "earlier": [new]}));
    soon("a third key", || current()["key"] != old["key"]);
    assert!(is_listed(&current()) && !is_listed(&new));
}

#[test]
fn a_removed_restricted_node_returns_with_a_new_key() {
    let rig = &storage(1, 1);
    let token: Token = start(rig, 1, "restricted").parse().unwrap();
    assert_holds_only_its_key(rig, 1);
    let old = stored_keys(rig, 1)["current"].take();
    rig.run_ok("node remove node2 --force");
    fs::write(rig.join_token(), rig.run_ok("token create --role restricted --node node2")).unwrap();
    soon("a new key", || stored_keys(rig, 1)["current"]["key"] != old["key"]);
    assert_holds_only_its_key(rig, 1);
    attach(rig, 1);

    let key: RestrictedKey = serde_json::from_value(old).unwrap();
    block_on(async {
        let mut stream = dial(&rig.at(0, PEER_PORT), &key, token.authority()).await.unwrap();
        let request = AdmissionRequest::Restricted(json!("Status").to_string().into_bytes());
        admission::send(&mut stream, &request).await.unwrap();
        let reply = admission::restricted_reply(&mut stream).await.unwrap();
        assert_contains(&String::from_utf8(reply).unwrap(), "was removed");
    });
}

#[test]
fn a_token_replaces_a_restricted_node_only_when_it_is_down() {
    let rig = &storage(1, 1);
    start(rig, 1, "restricted");
    let export = attach(rig, 1);
    rig.kill(1).unwrap();
    fs::remove_file(rig.dir(1).join("restricted")).unwrap();
    restart(rig, 1, "restricted");
    assert_contains(&rig.log(1), "may still be running");
    assert_serves(rig, 1, &export);
}

#[test]
fn a_restricted_node_recovers_from_a_wrong_token_role_or_name() {
    let rig = &storage(1, 1);
    fs::write(rig.join_token(), Token::generate(Fingerprint([1; 32])).unwrap().reveal()).unwrap();
    rig.start_as(1, |command| command.args(["--role", "restricted"])).unwrap();
    rig.wait_for_log(1, "another cluster");
    fs::write(rig.join_token(), rig.run_ok("token create --role restricted --node node2")).unwrap();
    rig.wait_for_log(1, "ready node");
    let export = attach(rig, 1);
    rig.stop(1).unwrap();

    let (dir, peer) = (rig.dir(1).display().to_string(), rig.at(1, PEER_PORT));
    let node = |more: &str| holdfast(&format!("node --data-dir {dir} --listen {peer} {more}"));
    expect_failure(run(&mut node("--nbd none --api 127.0.0.1:0")), "--role restricted");
    rig.start(1).unwrap();
    rig.wait_for_log(1, "does not let this node join");
    soon("the exit", || fs::File::open(rig.dir(1).join("lock")).unwrap().try_lock().is_ok());

    let seed = rig.at(0, PEER_PORT);
    let named = |name: &str| node(&format!("--role restricted --name {name} --seed {seed}"));
    expect_failure(run(&mut named("other")), "--name node2");
    let original = Daemon::spawn_command(named("node2")).unwrap();
    soon("the start", || original.log().contains("ready node node2"));
    assert_serves(rig, 1, &export);
}

#[test]
fn a_restricted_node_keeps_a_file_that_it_cannot_read() {
    let rig = &storage(1, 1);
    start(rig, 1, "restricted");
    assert_holds_only_its_key(rig, 1);
    rig.stop(1).unwrap();
    let file = rig.dir(1).join("restricted");
    let newer = fs::read_to_string(&file).unwrap().replace("\"version\":1", "\"version\":2");
    let (dir, seed) = (rig.dir(1).display().to_string(), rig.at(0, PEER_PORT));
    let command = format!("node --role restricted --data-dir {dir} --seed {seed}");
    for (text, cause) in [("{", "is damaged"), (newer.as_str(), "format version 2")] {
        fs::write(&file, text).unwrap();
        expect_failure(run(&mut holdfast(&command)), cause);
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }
}

#[test]
fn a_restricted_node_follows_only_a_token_whose_authority_works() {
    let rig = &storage(1, 1);
    let first = start(rig, 1, "restricted");
    let export = attach(rig, 1);
    rig.stop(1).unwrap();
    fs::write(rig.join_token(), Token::generate(Fingerprint([1; 32])).unwrap().reveal()).unwrap();
    restart(rig, 1, "restricted");
    fs::write(rig.join_token(), first).unwrap();

    rig.freeze(1).unwrap();
    for _ in 0..7 {
        rig.run_ok("cluster rotate-keys");
    }
    // An open connection would tell the node of the new authority.
    rig.stop(0).unwrap();
    restart(rig, 0, "storage");
    rig.signal(1, Signal::CONT).unwrap();
    soon("the refusal", || rig.ask(1, "status").err.contains("unknown authority"));
    fs::write(rig.join_token(), rig.run_ok("token create --role restricted --node node2")).unwrap();
    assert_serves(rig, 1, &export);
}

#[test]
fn a_token_does_not_replace_a_running_compute_node() {
    let rig = &storage(1, 2);
    start(rig, 1, "compute");
    let export = attach(rig, 1);
    let token = rig.run_ok("token create --role restricted --node node2");
    let (dir, seed) = (rig.dir(2).display().to_string(), rig.at(0, PEER_PORT));
    let mut command =
        holdfast(&format!("node --role restricted --name node2 --data-dir {dir} --seed {seed}"));
    command.env("HOLDFAST_JOIN_TOKEN", token.trim());
    let twin = Daemon::spawn_command(command).unwrap();
    soon("the refusal", || twin.log().contains("a compute node named node2 is running"));
    assert_serves(rig, 1, &export);

    drop(twin);
    rig.run_ok("volume detach demo");
    rig.run_ok("node remove node2 --force");
    assert!(!rig.run_ok("token list").contains("node2"));
}

#[test]
fn a_removal_revokes_the_token_of_a_restricted_node_that_is_not_listed() {
    let rig = &storage(1, 0);
    rig.run_ok("token create --role restricted --node app1");
    rig.run_ok("token create --role restricted --node app2");
    rig.run_ok("node remove app1");
    let tokens = rig.run_ok("token list");
    assert!(!tokens.contains("app1") && tokens.contains("app2"), "{tokens}");
}

#[test]
fn the_engine_of_a_restricted_node_fails_over() {
    let rig = &storage(3, 1);
    start(rig, 3, "restricted");
    let export = attach(rig, 3);
    let engine = rig.run_json("volume show demo")["attached"]["node"].take();
    block_on(async {
        let connection = open(rig, 3, &export).await;
        rig.freeze((0..3).find(|index| engine == rig.name(*index)).unwrap()).unwrap();
        // Only the restricted node can end this connection, which a device would then replace.
        let read = tokio::time::timeout(COME_UP_MAX, connection.read(0, 4096)).await;
        assert!(read.unwrap().is_err());
    });
    assert_serves(rig, 3, &export);
}

#[test]
fn a_restricted_node_reaches_its_engine_and_the_leader_through_another_node() {
    let rig = &storage_in(secure(4).in_namespaces(), 3);
    start(rig, 3, "restricted");
    let export = attach(rig, 3);
    let nodes = rig.until_at(0, "node list", |all| items(all).any(|it| it["role"] == "leader"));
    let name = &items(&nodes).find(|it| it["role"] == "leader").unwrap()["name"];
    let leader = (0..3).find(|index| *name == rig.name(*index)).unwrap();
    rig.run_ok(&format!("volume move demo --node {}", rig.name(leader)));
    rig.network().cut(3, leader).unwrap();
    assert_serves(rig, 3, &export);

    let wait_until_online = |online: bool| {
        rig.until_at(0, "node list", |all| {
            items(all).any(|it| it["name"] == "node4" && it["online"] == online)
        });
    };
    rig.kill(3).unwrap();
    wait_until_online(false);
    restart(rig, 3, "restricted");
    wait_until_online(true);
}

#[test]
fn a_restricted_node_serves_despite_a_wrong_mtu() {
    let rig = &storage_in(secure(2).in_namespaces(), 1);
    (0..2).for_each(|node| rig.network().set_mtu(node, 9000, 9000).unwrap());
    start(rig, 1, "restricted");
    let export = attach(rig, 1);
    block_on(async {
        let connection = open(rig, 1, &export).await;
        rig.network().set_mtu(1, 9000, 1500).unwrap();
        rig.wait_for_log(1, "the direct path to a storage node fails");
        let read = tokio::time::timeout(COME_UP_MAX, connection.read(0, 4096)).await;
        assert!(read.unwrap().is_err());
    });
    assert_serves(rig, 1, &export);
}

#[test]
fn a_volume_is_not_healthy_while_its_restricted_node_is_cut_off() {
    let rig = &storage_in(secure(2).in_namespaces(), 1);
    start(rig, 1, "restricted");
    attach(rig, 1);
    let is_reported = |it: &Value| it["conditions"].to_string().contains("reached from node2");
    rig.network().cut_one_way(0, 1).unwrap();
    let volume = rig.until_at(0, "volume show demo", is_reported);
    assert_ne!(volume["health"]["state"], "healthy");
    rig.network().heal().unwrap();
    rig.until_at(0, "volume show demo", |it| !is_reported(it));
}

#[test]
fn a_restricted_node_restarts_and_serves_without_the_metadata_quorum() {
    let rig = &storage(3, 1);
    start(rig, 3, "restricted");
    rig.run_ok("volume create single --size 8MiB --replicas 1");
    rig.run_ok("volume attach single --node node4");
    let engine = rig.run_json("volume show single")["attached"]["node"].take();
    assert_holds_only_its_key(rig, 3);
    (0..4).filter(|index| engine != rig.name(*index)).for_each(|index| rig.kill(index).unwrap());
    fs::remove_file(rig.join_token()).unwrap();
    restart(rig, 3, "restricted");
    assert_eq!(nbd(rig, 3, "single").write(0, &[7; 4096]), 0);
    assert_serves(rig, 3, "single");
    soon("the advice", || rig.ask(3, "status").out.contains("on a storage node"));
}

#[test]
fn a_restricted_node_with_a_volume_is_reported_while_it_is_down() {
    let rig = &storage(1, 1);
    start(rig, 1, "restricted");
    attach(rig, 1);
    let is_reported = |it: &Value| it["conditions"].to_string().contains("Node node2 is down");
    rig.kill(1).unwrap();
    rig.until_at(0, "status", is_reported);
    restart(rig, 1, "restricted");
    rig.until_at(0, "status", |it| !is_reported(it));
}

#[test]
fn commands_name_the_restricted_node_that_has_a_volume() {
    let rig = &storage(1, 1);
    start(rig, 1, "restricted");
    assert!(!rig.run_ok("volume list").contains("USED BY"));
    attach(rig, 1);
    assert_contains(&rig.run_ok("volume list"), "node2");
    assert_contains(&rig.run_ok("volume show demo"), "by node2");
    expect_failure(rig.ask(0, "volume delete demo"), "attached to node node2");
    rig.run_ok("snapshot create demo first");
    rig.run_ok("snapshot attach demo@first --node node2");
    assert_contains(&rig.run_ok("snapshot list"), "attached to node2");
}

#[test]
fn a_restricted_node_is_not_told_that_another_user_is_cut_off() {
    let rig = &storage(1, 2);
    rig.run_ok("volume replicas demo 1");
    start(rig, 1, "restricted");
    start(rig, 2, "restricted");
    block_on(async {
        let client = holdfast_api::client::Client::of_dir(rig.dir(0));
        for node in ["node2", "node3"] {
            let to =
                holdfast_api::types::AttachVolume { node: Some(node.into()), read_only: false };
            client.share_volume("demo", &to).await.unwrap();
        }
    });
    rig.kill(2).unwrap();
    rig.until_at(0, "volume show demo", |it| it["health"].to_string().contains("from node3"));
    let volume = rig.until_at(1, "volume show demo", |it| it["health"]["state"] == "healthy");
    assert!(!volume["health"].to_string().contains("node3"), "{volume}");
}

#[test]
fn a_release_fences_one_of_two_restricted_nodes() {
    let rig = &storage(1, 2);
    let client = holdfast_api::client::Client::of_dir(rig.dir(0));
    start(rig, 1, "restricted");
    start(rig, 2, "restricted");
    block_on(async {
        let share = async |node: &str| {
            let to =
                holdfast_api::types::AttachVolume { node: Some(node.into()), read_only: false };
            client.share_volume("demo", &to).await.unwrap().volume.attached.unwrap().users[node]
        };
        let (number, _) = (share("node2").await, share("node3").await);
        assert_eq!(share("node2").await, number);
        let export = format!("demo@{number}");
        let (released, kept) = (open(rig, 1, &export).await, open(rig, 2, "demo").await);
        client.release_volume("demo", "node2").await.unwrap();
        assert!(released.read(0, 4096).await.is_err() && kept.read(0, 4096).await.is_ok());
        assert!(Connection::open(&rig.target(1).endpoints[0], &export).await.is_err());
    });
}

#[test]
fn a_compute_node_becomes_restricted_and_returns_under_one_attachment() {
    let rig = &storage(1, 1);
    start(rig, 1, "compute");
    let export = attach(rig, 1);
    rig.stop(1).unwrap();
    start(rig, 1, "restricted");
    assert_serves(rig, 1, &export);
    assert_holds_only_its_key(rig, 1);
    // A rotation would wait for a node that the trust store still lists.
    rig.run_ok("cluster rotate-keys");
    assert_serves(rig, 1, &export);
    rig.stop(1).unwrap();
    start(rig, 1, "compute");
    assert_serves(rig, 1, &export);
}

/// Starts a copy of the data directory of `node` in that of `node + 1`, under the original's name.
fn boot_copy(rig: &SecureCluster, node: usize) -> Daemon {
    fs::create_dir_all(rig.dir(node + 1)).unwrap();
    let mut copy = std::process::Command::new("cp");
    assert!(copy.arg("-aT").arg(rig.dir(node)).arg(rig.dir(node + 1)).status().unwrap().success());
    let (dir, name, seed) = (rig.dir(node + 1).display(), rig.name(node), rig.at(0, PEER_PORT));
    let line = format!("node --role restricted --name {name} --data-dir {dir} --seed {seed}");
    Daemon::spawn_command(holdfast(&line)).unwrap()
}

fn can_open(rig: &SecureCluster, node: usize, export: &str) -> bool {
    block_on(Connection::open(&rig.target(node).endpoints[0], export)).is_ok()
}

fn has_duplicate(status: &Value) -> bool {
    status["conditions"].to_string().contains("duplicate-node")
}

#[test]
fn a_copy_of_a_running_restricted_node_is_reported_and_never_served() {
    let rig = &storage(3, 2);
    start(rig, 3, "restricted");
    let export = attach(rig, 3);
    assert_holds_only_its_key(rig, 3);
    let copy = boot_copy(rig, 3);
    soon("the report", || {
        assert!(!can_open(rig, 4, &export) && can_open(rig, 3, &export));
        has_duplicate(&rig.run_json("status"))
    });
    assert_contains(&rig.run_ok("status"), "a second machine has copied: node4");
    soon("the copy's error", || rig.ask(4, "status").err.contains("another machine runs as node"));

    // The copy does not use the gap of a restart.
    rig.kill(3).unwrap();
    assert!(!can_open(rig, 4, &export));
    restart(rig, 3, "restricted");
    assert_serves(rig, 3, &export);
    assert!(!can_open(rig, 4, &export) && has_duplicate(&rig.run_json("status")));
    drop(copy);
    rig.until_at(0, "status", |it| !has_duplicate(it));
}

#[test]
fn a_copy_succeeds_a_silent_restricted_node_which_is_then_refused() {
    let rig = &storage(1, 2);
    start(rig, 1, "restricted");
    let export = attach(rig, 1);
    assert_holds_only_its_key(rig, 1);
    rig.freeze(1).unwrap();
    let _copy = boot_copy(rig, 1);
    assert_serves(rig, 2, &export);
    assert!(!has_duplicate(&rig.run_json("status")));
    rig.signal(1, Signal::CONT).unwrap();
    rig.until_at(0, "status", has_duplicate);
    assert!(!can_open(rig, 1, &export));
    assert_serves(rig, 2, &export);
}
