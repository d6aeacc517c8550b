//! A volume permanently loses a majority of its replicas, and is recovered from a survivor. Old
//! replicas that return later must not affect it.

use crate::on_cluster;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::nbd::{Connection, Request, wire};
use holdfast_tests::verify::{Client, Load};
use serde_json::Value;
use std::ffi::OsString;
use std::path::Path;
use tokio::task::LocalSet;

const LEN: usize = 4096;
const SHOW: [&str; 3] = ["volume", "show", VOLUME];
const RECOVER: [&str; 3] = ["volume", "recover", VOLUME];

fn on_runtime<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, work)
}

/// Writes `fill` to these blocks.
pub(crate) fn write(cluster: &Cluster, node: usize, blocks: std::ops::Range<u64>, fill: u8) {
    on_runtime(async {
        let target = cluster.target(node);
        let connection = Connection::open(&target.endpoints[0], VOLUME).await.unwrap();
        for block in blocks {
            let (data, offset) = (vec![fill; LEN], block * LEN as u64);
            let (command, flags, len) = (wire::CMD_WRITE, 0, LEN as u32);
            connection.call(Request { command, flags, offset, len, data: &data }).await.unwrap();
        }
    });
}

/// Returns the fill byte of each of these blocks.
pub(crate) fn read(cluster: &Cluster, node: usize, blocks: std::ops::Range<u64>) -> Vec<u8> {
    on_runtime(async {
        let target = cluster.target(node);
        let connection = Connection::open(&target.endpoints[0], VOLUME).await.unwrap();
        let mut found = Vec::new();
        for block in blocks {
            let data = connection.read(block * LEN as u64, LEN as u32).await.unwrap();
            assert!(data.iter().all(|byte| *byte == data[0]), "a torn block");
            found.push(data[0]);
        }
        found
    })
}

fn replicas(volume: &Value) -> &[Value] {
    volume["replicas"].as_array().map_or(&[], Vec::as_slice)
}

/// Waits until the volume is healthy with `count` voting replicas.
pub(crate) fn wait_healthy(cluster: &Cluster, asked: usize, count: usize) -> Value {
    let healthy = |volume: &Value| {
        let voter = |replica: &Value| replica["voter"] == true;
        volume["health"]["state"] == "healthy"
            && replicas(volume).len() == count
            && replicas(volume).iter().all(voter)
    };
    cluster.wait(asked, &SHOW, COME_UP_MAX, "all replicas", healthy).unwrap()
}

/// Asserts that recovery from `from` is refused with an error that contains `words`.
pub(crate) fn refused(cluster: &Cluster, asked: usize, from: &str, words: &str) {
    let args = [&RECOVER[..], &["--accept-data-loss", "--from", from]].concat();
    let said = cluster.try_cli(asked, &args).unwrap();
    assert!(said.code != 0 && said.err.contains(words), "{}: {} {}", said.code, said.out, said.err);
}

/// Two of three nodes lose their disks, and so the quorum. The third has every write.
#[test]
fn a_volume_is_recovered_from_its_last_disk() {
    on_cluster(Setup::three(), |cluster, dir| {
        on_runtime(async {
            let client = Client::new(Load { seed: 31, moves: true, ..Load::default() });
            client.serve(cluster.target(0));
            assert!(client.answers(2000, COME_UP_MAX).await);
            client.pause().await;
            cluster.identical(0).unwrap();
            refused(cluster, 0, "node1", "the volume is served on node1: nothing is lost");

            lose_disks(cluster, dir);
            let needed = |left: &Value| {
                let known = replicas(left).iter().filter(|replica| replica["error"].is_null());
                left["needed"] == true && known.count() == 1
            };
            let left = cluster.wait(0, &RECOVER, COME_UP_MAX, "a majority lost", needed).unwrap();
            let best = replicas(&left).iter().find(|replica| replica["id"] == left["best"]);
            assert_eq!(best.unwrap()["node"], "node1", "{left:#}");
            refused(cluster, 0, "node2", "the state of the replica on node2 is unknown");
            let args = [&RECOVER[..], &["--accept-data-loss", "--from", "node1"]].concat();
            let said = cluster.try_cli(1, &args).unwrap();
            assert!(said.code == 0, "{} {}\n{}", said.out, said.err, cluster.logs());
            assert!(said.err.contains("continues from the replica on node1"), "{}", said.err);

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
            let ids = |volume: &Value| -> Vec<String> {
                replicas(volume).iter().map(|replica| replica["id"].to_string()).collect()
            };
            let mut after = ids(&cluster.json(0, &SHOW).unwrap());
            let mut before = ids(&now);
            after.sort();
            before.sort();
            assert_eq!(after, before, "the old copy is no replica");
            cluster.attach(1).unwrap();
            assert!(client.sweep(&cluster.target(1)).await);
            let report = client.report();
            let verdict = report.verdict(4000);
            assert!(verdict.is_ok(), "{verdict:?}\n{}", cluster.logs());
        });
        let events = cluster.cli(0, &["events"]).unwrap();
        assert!(
            events.contains("volume demo: recovered with possible data loss; the volume continues"),
            "{events}"
        );
        // The node has deleted the old replica.
        cluster.stop(1).unwrap();
        let said = cluster.offline(1, &["replica".into(), "inspect".into()]).unwrap();
        assert!(said.code == 0 && !said.out.contains("history"), "{} {}", said.out, said.err);
    });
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
    on_cluster(Setup { nodes: 5, ..setup }, |cluster, _| {
        let holders = cluster.holders(0).unwrap();
        let asked = (0..5).find(|node| !holders.contains(node)).unwrap();
        let [kept, lost, other] = holders[..] else { panic!("{holders:?}") };
        cluster.attach(asked).unwrap();
        write(cluster, asked, 0..8, 1);
        cluster.wait_healthy(asked).unwrap();
        cluster.kill(kept).unwrap();
        let counts = |volume: &Value| {
            replicas(volume).iter().filter(|replica| replica["voter"] == true).count()
        };
        cluster.wait(asked, &SHOW, COME_UP_MAX, "a smaller set", |now| counts(now) == 2).unwrap();
        write(cluster, asked, 4..12, 2);
        for node in [lost, other] {
            cluster.kill(node).unwrap();
        }
        cluster.start(kept).unwrap();
        let name = cluster.name(kept);
        let answers = |left: &Value| {
            let here = |replica: &&Value| replica["node"] == name && replica["error"].is_null();
            left["needed"] == true && replicas(left).iter().any(|replica| here(&replica))
        };
        cluster.wait(asked, &RECOVER, COME_UP_MAX, "the replica that is left", answers).unwrap();
        let hint = format!("holdfast volume recover {VOLUME}");
        let health = cluster.json(asked, &SHOW).unwrap()["health"].clone();
        assert!(health["reason"].as_str().unwrap().contains(&hint), "{health}");
        let said = cluster.cli(asked, &RECOVER).unwrap();
        assert!(said.contains(&format!("{hint} --accept-data-loss --from {name}")), "{said}");

        let args = [&RECOVER[..], &["--accept-data-loss", "--from", name]].concat();
        cluster.cli(asked, &args).unwrap();
        cluster.wait_served(asked).unwrap();
        assert_eq!(read(cluster, asked, 0..12), [1, 1, 1, 1, 1, 1, 1, 1, 0, 0, 0, 0]);
        wait_healthy(cluster, asked, 3);
        write(cluster, asked, 6..10, 3);

        // A lost node returns with its data, and a new replica replaces its old one.
        cluster.start(lost).unwrap();
        cluster.cli(asked, &["volume", "replicas", VOLUME, "4"]).unwrap();
        wait_healthy(cluster, asked, 4);
        let (code, report) = cluster.verify(asked).unwrap();
        assert!(code == 0 && report["verdict"] == "identical", "{report:#}");
        cluster.attach(lost).unwrap();
        assert_eq!(read(cluster, lost, 0..12), [1, 1, 1, 1, 1, 1, 3, 3, 3, 3, 0, 0]);
    });
}

/// A volume's only replica has a damaged log. Recovery keeps the intact part.
#[test]
fn the_only_replica_is_recovered_without_the_damaged_part_of_its_log() {
    on_cluster(Setup::three(), |cluster, _| {
        cluster.cli(0, &["volume", "replicas", VOLUME, "1"]).unwrap();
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
        let damaged = |left: &Value| left["replicas"][0]["log_whole"] == false;
        let left = cluster.wait(asked, &RECOVER, COME_UP_MAX, "a damaged log", damaged).unwrap();
        assert_eq!(left["needed"], true, "{left:#}");
        let from = cluster.name(holder);
        let args = [&RECOVER[..], &["--accept-data-loss", "--from", from]].concat();
        cluster.cli(asked, &args).unwrap();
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
    });
}
