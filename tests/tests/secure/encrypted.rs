//! Encrypted volumes, and the wrapping keys that protect their volume keys.

use super::rig::{
    BLOCKS, PLAINTEXT, SecureCluster, assert_contains, expect_failure, expect_success, files_with,
    plain, run, secure,
};
use crate::support::{items, soon};
use holdfast_tests::cluster::{COME_UP_MAX, wrapping_key};
use holdfast_tests::vault::{TOKEN, Vault};
use std::fs;

const WRAPPED: &str = "hf1:key:";

#[test]
fn nodes_without_the_key_store_rebuild_and_scrub_ciphertext() {
    let rig = SecureCluster::serving(secure(3).with([
        "--replace-after",
        "2s",
        "--shrink-after-ms",
        "1000",
    ]));
    let key = fs::read_to_string(rig.wrapping_keys(0)).unwrap();
    rig.fill(0);
    rig.wait_applied(0, COME_UP_MAX).unwrap();
    rig.give_wrapping_keys(&[&wrapping_key()]).unwrap();
    expect_failure(rig.ask(0, "volume move demo node2"), "which this node lacks");
    assert!(rig.is_filled(0));
    rig.run_ok("volume detach demo");
    expect_failure(rig.ask(0, "volume attach demo"), "which this node lacks");

    let before = rig.run_json("volume show demo").to_string();
    let disks = rig.run_json("disk list");
    let old = items(&disks).find(|disk| disk["node"] == "node3").unwrap();
    rig.stop(2).unwrap();
    rig.exchange_disk(2, rig.dir(2).join("empty"));
    rig.start(2).unwrap();
    soon("a new replica", || {
        let volume = rig.run_json("volume show demo");
        let mut ids = items(&volume["replicas"]).map(|it| it["id"].to_string());
        // Once its maintenance ends, a volume whose key no node has is in danger.
        items(&volume["replicas"]).all(|it| it["voter"] == true && it["ready"] == true)
            && ids.len() == 3
            && ids.any(|id| !before.contains(&id))
    });
    // Until the maintenance attachment ends, another node may run the scrub.
    soon("its engine ends", || {
        rig.run_ok("events").contains("volume demo: maintenance attachment ended")
    });
    rig.run_ok("volume detach demo");
    rig.run_ok("volume scrub demo");
    soon("a scrub", || rig.run_json("volume show demo")["scrub"]["age_s"].is_u64());
    assert_eq!(rig.run_json("volume show demo")["scrub"]["different"], 0);

    fs::write(rig.wrapping_keys(2), key).unwrap();
    rig.attach(2).unwrap();
    assert!(rig.is_filled(2) && rig.identical(2).unwrap() >= BLOCKS as u64);
    assert_eq!(files_with(PLAINTEXT, rig.root()).trim(), rig.path("filling"));
    rig.run_ok(&format!("disk remove {}", old["id"].as_str().unwrap()));
    rig.until_status_is_healthy(0);
}

#[test]
fn the_wrapping_key_changes_under_a_client_once_every_node_has_the_new_one() {
    let rig = SecureCluster::serving(secure(2));
    let (old, new) = (fs::read_to_string(rig.wrapping_keys(0)).unwrap(), wrapping_key());
    rig.under_load(|| {
        fs::write(rig.wrapping_keys(0), format!("{new}\n{old}")).unwrap();
        expect_failure(rig.ask(0, "cluster rewrap"), "node2 cannot unwrap");
        rig.give_wrapping_keys(&[&new, &old]).unwrap();
        rig.run_ok("cluster rewrap");
        rig.give_wrapping_keys(&[&old]).unwrap();
        expect_failure(rig.ask(0, "volume move demo node2"), "which this node lacks");
        rig.give_wrapping_keys(&[&new]).unwrap();
        rig.run_ok("volume move demo node2");
    });
}

/// Forces the engine off the second node with `leave`, while the first node relays for a client.
/// Returns the engine's new node.
fn next_engine_node(relay_has_key: bool, leave: impl Fn(&SecureCluster) + Sync) -> String {
    let rig = SecureCluster::serving(secure(3).with(["--shrink-after-ms", "1000"]));
    let mut home = String::new();
    rig.under_load(|| {
        rig.run_ok("volume move demo node2");
        if !relay_has_key {
            fs::write(rig.wrapping_keys(0), wrapping_key()).unwrap();
        }
        leave(&rig);
        soon("another engine", || {
            let volume = rig.run_json("volume show demo");
            volume["attached"]["node"].as_str().unwrap().clone_into(&mut home);
            volume["state"] == "serving" && home != "node2"
        });
    });
    if rig.has_ended(1).unwrap() {
        rig.start(1).unwrap();
    }
    soon("the end of the drain", || rig.ask(0, "node uncordon node2").code == 0);
    rig.until_status_is_healthy(0);
    home
}

#[test]
fn an_engine_that_is_lost_or_stopped_passes_over_a_relay_without_the_key() {
    assert_eq!(next_engine_node(false, |rig| rig.kill(1).unwrap()), "node3");
    assert_eq!(next_engine_node(false, |rig| rig.stop(1).unwrap()), "node3");
}

#[test]
fn explain_names_the_key_that_the_successors_of_a_lost_node_lack() {
    let rig = SecureCluster::serving(secure(3));
    rig.give_wrapping_keys(&[&wrapping_key()]).unwrap();
    rig.kill(0).unwrap();
    soon("the cause", || rig.ask(1, "explain demo -o json").out.contains("key-unavailable"));
}

#[test]
fn status_names_the_key_that_blocks_a_failover() {
    let rig = SecureCluster::serving(secure(3));
    rig.run_ok("volume move demo node2");
    rig.give_wrapping_keys(&[&wrapping_key()]).unwrap();
    rig.kill(1).unwrap();
    soon("the cause", || rig.ask(0, "status -o json").out.contains("key-unavailable"));
}

#[test]
fn a_drain_sends_the_engine_to_a_relay_if_that_has_the_key() {
    let drain = |rig: &SecureCluster| drop(rig.run_ok("node drain node2 --no-wait"));
    assert_eq!(next_engine_node(true, drain), "node1");
    assert_eq!(next_engine_node(false, drain), "node3");
}

#[test]
fn a_key_moves_from_a_variable_to_vault_and_a_node_waits_for_vault() {
    let rig = SecureCluster::prepare(plain(1));
    let (vault, key) = (Vault::start(rig.root()).unwrap(), wrapping_key());
    let start = |sources: &[&str]| {
        rig.start_as(0, |node| {
            node.env("KEY", &key)
                .env("VAULT_TOKEN_FILE", rig.path("token"))
                .env("VAULT_CACERT", &vault.authority);
            node.env("HOLDFAST_LOG", "trace")
                .args(sources.iter().flat_map(|source| ["--wrapping-key", source]))
        })
    };
    rig.bootstrap(|_| start(&["env:KEY"])).unwrap();
    rig.create_volume(&["--size", "1MiB", "--encrypted"]).unwrap();
    rig.fill(0);

    fs::write(rig.path("token"), TOKEN).unwrap();
    rig.kill(0).unwrap();
    rig.bootstrap(|_| start(&[&vault.source(), "env:KEY"])).unwrap();
    assert_contains(&rig.run_ok("cluster rewrap"), "vault:holdfast:v1");
    vault.post("transit/keys/holdfast/rotate", "{}").unwrap();
    rig.run_ok("cluster rewrap");
    assert_contains(&rig.run_ok("volume show demo"), "vault:holdfast:v2");

    fs::write(rig.path("token"), "expired").unwrap();
    rig.kill(0).unwrap();
    rig.bootstrap(|_| start(&[&vault.source()])).unwrap();
    soon("the cause", || rig.run_ok("volume show demo").contains("permission denied"));
    fs::write(rig.path("token"), TOKEN).unwrap();
    soon("the volume", || rig.is_filled(0));

    vault.post("sys/seal", "{}").unwrap();
    expect_failure(rig.ask(0, "volume create late --size 1MiB --replicas 1 --encrypted"), "sealed");
    assert!(rig.is_filled(0));
    rig.keep_log(0).unwrap();
    assert_eq!(files_with(&key, rig.root()), "");
    assert_eq!(files_with(TOKEN, rig.root()).trim(), rig.path("token"));
}

#[test]
fn an_unencrypted_volume_stores_plaintext() {
    let rig = SecureCluster::serving(plain(1));
    expect_failure(
        rig.ask(0, "volume create other --size 1MiB --replicas 1 --encrypted"),
        "--wrapping-key",
    );
    rig.fill(0);
    assert_ne!(files_with(PLAINTEXT, rig.dir(0)), "");
}

#[test]
fn the_key_of_a_deleted_volume_leaves_every_file_also_of_a_node_that_was_away() {
    let rig = SecureCluster::serving(secure(2).with(["--voters", "1"]));
    let in_hex: String = WRAPPED.bytes().map(|byte| format!("{byte:02x}")).collect();
    let day = |node| rig.dir(node).join("catalogue/2026-01-01.json");
    let keeps = |node, folder, key: &str| {
        let folder = rig.dir(node).join(folder);
        folder.exists() && !files_with(key, folder).is_empty()
    };
    for node in 0..2 {
        soon("a copy with the key", || keeps(node, "catalogue/latest.json", &in_hex));
        fs::copy(rig.dir(node).join("catalogue/latest.json"), day(node)).unwrap();
        assert!(keeps(node, "meta", WRAPPED));
    }
    rig.run_ok("volume detach demo");
    rig.stop(1).unwrap();
    rig.run_ok("volume delete demo");
    soon("no key in the store", || !keeps(0, "meta", WRAPPED));
    rig.start(1).unwrap();
    for node in 0..2 {
        soon("no key", || !keeps(node, "meta", WRAPPED) && !keeps(node, "catalogue", &in_hex));
        assert!(!keeps(node, ".", WRAPPED) && !keeps(node, ".", &in_hex));
    }

    rig.run_ok("volume create next --size 1MiB --replicas 1");
    rig.kill(0).unwrap();
    rig.start(0).unwrap();
    soon("what went into the new store", || rig.ask(0, "volume show next").code == 0);
    (0..2).for_each(|node| rig.kill(node).unwrap());
    let copy = day(0).display().to_string();
    assert_contains(
        &rig.ask(0, &format!("cluster recover --from {copy}")).out,
        &format!("->  {copy}"),
    );
}

#[test]
fn a_cluster_that_is_recovered_stays_secure_and_reads_its_volume() {
    let rig = SecureCluster::serving(secure(3));
    let viewer = rig.run_ok("token create --role viewer");
    rig.fill(0);
    (0..3).for_each(|node| rig.kill(node).unwrap());
    rig.run_ok("cluster recover --majority-is-lost");
    rig.start(0).unwrap();
    soon("an answer", || rig.with_token(&viewer, "volume list").code == 0);
    expect_failure(run(&mut rig.remote("status")), "needs TLS and a token");
    (1..3).for_each(|node| rig.start(node).unwrap());
    rig.wait_formed().unwrap();
    soon("the volume", || rig.is_filled(0));
    expect_success(rig.ask(2, "cluster rotate-keys"));
    rig.until_status_is_healthy(0);
}

#[test]
fn an_encrypted_volume_is_recovered_from_an_export_a_disk_and_the_wrapping_key() {
    let rig = SecureCluster::prepare(secure(1));
    let (disk, export) = (rig.path("disk"), rig.path("export"));
    rig.exchange_disk(0, disk.clone().into());
    rig.bootstrap(|node| rig.start(node)).unwrap();
    rig.create_volume(&["--size", "1MiB"]).unwrap();
    rig.fill(0);
    rig.run_ok(&format!("cluster export {export}"));
    rig.kill(0).unwrap();
    fs::remove_dir_all(rig.dir(0)).unwrap();
    rig.run_ok(&format!("cluster recover --majority-is-lost --from {export} --disk {disk}"));
    rig.start(0).unwrap();
    rig.wait_for_log(0, "node is up");
    rig.run_ok(&format!("disk add {disk} --take-over"));
    rig.attach(0).unwrap();
    soon("the volume", || rig.is_filled(0));
    expect_success(rig.with_token(&rig.run_ok("token create --role viewer"), "status"));
}

#[test]
fn a_restored_sole_voter_gets_the_key_of_a_newer_volume_from_an_export() {
    let rig = SecureCluster::prepare(secure(1));
    let export = rig.path("export");
    rig.exchange_disk(0, rig.path("disk").into());
    rig.bootstrap(|node| rig.start(node)).unwrap();
    rig.stop(0).unwrap();
    let image = holdfast_tests::cluster::image::Image::of([rig.dir(0).to_owned()]).unwrap();
    rig.start(0).unwrap();
    rig.wait_formed().unwrap();
    rig.create_volume(&["--size", "1MiB"]).unwrap();
    rig.fill(0);
    rig.run_ok(&format!("cluster export {export}"));
    rig.stop(0).unwrap();
    image.restore().unwrap();
    rig.ask(0, "cluster recover --majority-is-lost").exits(1, "is a majority");
    let said = rig.run_ok(&format!("cluster recover --majority-is-lost --from {export}"));
    assert_contains(&said, "replaces this node's working catalogue");
    rig.start(0).unwrap();
    rig.wait_served(0).unwrap();
    soon("the volume", || rig.is_filled(0));
    rig.until_status_is_healthy(0);
}
