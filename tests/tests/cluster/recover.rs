//! A volume permanently loses a majority of its replicas, and is recovered from a survivor. Old
//! replicas that return later must not affect it.

use super::corrupt::{MARK, find, flip};
use super::volume::{accept_loss, read, replica_ids, replicas, wait_healthy, write};
use crate::support::{block_on, demo_cluster, nbd};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::verify::{Client, Load};
use serde_json::Value;
use std::ffi::OsString;
use std::path::Path;

const LEN: usize = 4096;
const SHOW: [&str; 3] = ["volume", "show", VOLUME];

/// Two of three nodes lose their disks, and so the quorum. The third has every write.
#[test]
fn a_volume_is_recovered_from_its_last_disk() {
    let cluster = &demo_cluster(Setup::three());
    let dir = cluster.root();
    block_on(async {
        let client = Client::new(Load { seed: 31, moves: true, ..Load::default() });
        client.serve(cluster.target(0));
        assert!(client.answers(2000, COME_UP_MAX).await);
        client.pause().await;
        cluster.identical(0).unwrap();
        accept_loss(cluster, 0, "node1").exits(1, "the volume is served on node1: nothing is lost");

        lose_disks(cluster, dir);
        let needed = |recovery: &Value| {
            let known = replicas(recovery).iter().filter(|replica| replica["error"].is_null());
            recovery["needed"] == true && known.count() == 1
        };
        let recovery = cluster.until_at(0, "volume recover demo", needed);
        let best = replicas(&recovery).iter().find(|replica| replica["id"] == recovery["best"]);
        assert_eq!(best.unwrap()["node"], "node1", "{recovery:#}");
        accept_loss(cluster, 0, "node2").exits(1, "the state of the replica on node2 is unknown");
        accept_loss(cluster, 1, "node1").exits(0, "continues from the replica on node1");

        // Every acknowledged write has survived, and the volume is fully usable.
        cluster.wait_served(0).unwrap();
        assert!(client.sweep(&cluster.target(0)).await);
        client.serve(cluster.target(0));
        assert!(client.answers(1000, COME_UP_MAX).await);
        client.pause().await;
        let now = wait_healthy(cluster, 0, 3);

        // A lost disk returns beside its replacement, which has a replica of the same volume by
        // now.
        cluster.stop(1).unwrap();
        let both = [cluster.dir(1).join("disk"), dir.join("empty1")];
        cluster.start_with(1, &disks(&both)).unwrap();
        client.serve(cluster.target(0));
        assert!(client.answers(1000, COME_UP_MAX).await);
        client.pause().await;
        cluster.identical(0).unwrap();
        let after = cluster.show_at(0, "volume show demo");
        assert_eq!(
            replica_ids(&after),
            replica_ids(&now),
            "the old replica must not rejoin the set"
        );
        cluster.attach(1).unwrap();
        assert!(client.sweep(&cluster.target(1)).await);
        let report = client.report();
        let verdict = report.verdict(4000);
        assert!(verdict.is_ok(), "{verdict:?}\n{}", cluster.logs());
    });
    let events = cluster.run_at(0, "events");
    assert!(
        events.contains("volume demo: recovered with possible data loss; the volume continues"),
        "{events}"
    );
    // The node has deleted the old replica.
    cluster.stop(1).unwrap();
    let output = cluster.offline(1, &["replica".into(), "inspect".into()]).unwrap();
    assert!(output.code == 0 && !output.out.contains("history"), "{} {}", output.out, output.err);
}

fn disks(paths: &[std::path::PathBuf]) -> Vec<OsString> {
    paths.iter().flat_map(|path| ["--disk".into(), path.into()]).collect()
}

/// Two nodes die at once, and come back with other, empty disks.
fn lose_disks(cluster: &Cluster, dir: &Path) {
    for node in [1, 2] {
        cluster.kill(node).unwrap();
    }
    for node in [1, 2] {
        let empty = dir.join(format!("empty{node}"));
        std::fs::create_dir(&empty).unwrap();
        cluster.start_with(node, &disks(&[empty])).unwrap();
    }
}

/// The surviving replica was down while the others acknowledged more writes. Those writes are lost,
/// and must not reappear when a node that has them returns.
#[test]
fn writes_lost_in_a_recovery_do_not_return_with_their_nodes() {
    let setup = Setup::three().sharded().with(["--voters", "5", "--shrink-after-ms", "1000"]);
    let cluster = &demo_cluster(Setup { nodes: 5, ..setup });
    let holders = cluster.holders(0).unwrap();
    let asked = (0..5).find(|node| !holders.contains(node)).unwrap();
    let [kept, lost, other] = holders[..] else { panic!("{holders:?}") };
    cluster.attach(asked).unwrap();
    write(cluster, asked, 0..8, 1);
    cluster.wait_healthy(asked).unwrap();
    cluster.kill(kept).unwrap();
    let counts =
        |volume: &Value| replicas(volume).iter().filter(|replica| replica["voter"] == true).count();
    cluster
        .wait(asked, &SHOW, COME_UP_MAX, "the replica set to shrink", |now| counts(now) == 2)
        .unwrap();
    write(cluster, asked, 4..12, 2);
    for node in [lost, other] {
        cluster.kill(node).unwrap();
    }
    cluster.start(kept).unwrap();
    let name = cluster.name(kept);
    cluster.until_at(asked, "volume recover demo", |recovery| {
        let here = |replica: &&Value| replica["node"] == name && replica["error"].is_null();
        recovery["needed"] == true && replicas(recovery).iter().any(|replica| here(&replica))
    });
    let hint = format!("holdfast volume recover {VOLUME}");
    let health = cluster.show_at(asked, "volume show demo")["health"].clone();
    assert!(health["reason"].as_str().unwrap().contains(&hint), "{health}");
    let output = cluster.run_at(asked, "volume recover demo");
    assert!(output.contains(&format!("{hint} --accept-data-loss --from {name}")), "{output}");

    accept_loss(cluster, asked, name).exits(0, "");
    cluster.wait_served(asked).unwrap();
    assert_eq!(read(cluster, asked, 0..12), [1, 1, 1, 1, 1, 1, 1, 1, 0, 0, 0, 0]);
    wait_healthy(cluster, asked, 3);
    write(cluster, asked, 6..10, 3);

    // A lost node returns with its data, and a new replica replaces its old one.
    cluster.start(lost).unwrap();
    cluster.run_at(asked, "volume replicas demo 4");
    wait_healthy(cluster, asked, 4);
    let (code, report) = cluster.verify(asked).unwrap();
    assert!(code == 0 && report["verdict"] == "identical", "{report:#}");
    cluster.attach(lost).unwrap();
    assert_eq!(read(cluster, lost, 0..12), [1, 1, 1, 1, 1, 1, 3, 3, 3, 3, 0, 0]);
}

/// Release 0.6 could reset a replica with blocks that differ from their checksums, and left no mark.
#[test]
fn the_last_replica_is_recovered_from_with_a_report_of_its_damaged_block() {
    let cluster = &demo_cluster(Setup::three().with(["--shrink-after-ms", "1000"]));
    cluster.attach(1).unwrap();
    let mut data = vec![0; LEN];
    data[..MARK.len()].copy_from_slice(&MARK);
    assert_eq!(nbd(cluster, 1, VOLUME).write(9 * LEN as u64, &data), 0);
    cluster.wait_healthy(1).unwrap();
    cluster.wait_applied(1, COME_UP_MAX).unwrap();
    cluster.stop(0).unwrap();
    let has_left = |replica: &Value| replica["node"] == "node1" && replica["voter"] == false;
    cluster.until_volume(1, |volume| replicas(volume).iter().any(has_left));
    lose_disks(cluster, cluster.root());
    cluster.start(0).unwrap();
    cluster.until_at(0, "volume recover demo", |it| it["needed"] == true && it["best"].is_string());

    let file = cluster.dir(0).join("disk/data");
    let [at] = find(&file)[..] else { panic!("expected one copy of the block") };
    flip(&file, at);
    accept_loss(cluster, 0, "node1").exits(0, "its block 9 fails its checksum");
}

/// A volume's only replica has a damaged log. Recovery keeps the intact part.
#[test]
fn the_only_replica_is_recovered_without_the_damaged_part_of_its_log() {
    let cluster = &demo_cluster(Setup::three());
    cluster.run_at(0, "volume replicas demo 1");
    wait_healthy(cluster, 0, 1);
    let holder = cluster.holders(0).unwrap()[0];
    let asked = (holder + 1) % 3;
    cluster.attach(asked).unwrap();
    let written: Vec<u8> = (11..19).collect();
    for (block, fill) in written.iter().enumerate() {
        write(cluster, asked, block as u64..block as u64 + 1, *fill);
    }
    cluster.kill(holder).unwrap();
    let log = cluster.dir(holder).join("disk/wal");
    let mut bytes = std::fs::read(&log).unwrap();
    let at = bytes.chunks_exact(LEN).position(|block| block == [17; LEN]).unwrap();
    bytes[at * LEN] ^= 1;
    std::fs::write(&log, bytes).unwrap();

    cluster.start(holder).unwrap();
    let damaged = |recovery: &Value| recovery["replicas"][0]["log_whole"] == false;
    let recovery = cluster.until_at(asked, "volume recover demo", damaged);
    assert_eq!(recovery["needed"], true, "{recovery:#}");
    let from = cluster.name(holder);
    accept_loss(cluster, asked, from).exits(0, "");
    cluster.wait_served(asked).unwrap();
    let found = read(cluster, asked, 0..8);
    let kept = found.iter().take_while(|fill| **fill != 0).count();
    assert!((1..=6).contains(&kept), "{found:?}");
    assert_eq!(found[..kept], written[..kept]);
    assert!(found[kept..].iter().all(|fill| *fill == 0), "{found:?}");
    write(cluster, asked, 7..8, 20);
    cluster.kill(holder).unwrap();
    cluster.start(holder).unwrap();
    cluster.wait_served(asked).unwrap();
    assert_eq!(read(cluster, asked, 7..8), [20]);
    cluster.until_status_is_healthy(0);
}
