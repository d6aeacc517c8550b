//! The minimum number of copies of an acknowledged write, and its default.

use super::volume::{read, replicas, wait_healthy, write, write_mib};
use holdfast_tests::cluster::{Cluster, Setup, VOLUME};
use rustix::process::Signal;
use serde_json::Value;

/// One replica is full, and a second node freezes with a write in flight.
#[test]
fn a_write_in_flight_waits_for_a_second_copy_when_the_set_shrinks_to_one() {
    let cluster = &Cluster::temporary(Setup::three().with(["--shrink-after-ms", "2000"]));
    let start = |node| match node {
        2 => cluster.start_with(node, &["--capacity", "16MiB"].map(Into::into)),
        _ => cluster.start(node),
    };
    cluster.bootstrap(start).unwrap();
    cluster.create_volume(&["--size", "64MiB", "--min-replicas", "2"]).unwrap();
    write_mib(cluster, VOLUME, 40);
    cluster.freeze(1).unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| write(cluster, 0, 0..1, 99));
        let shrunk = cluster.until_volume(0, |volume| {
            replicas(volume).iter().filter(|replica| replica["voter"] == true).count() == 1
        });
        let health = cluster.show_at(0, "volume show demo")["health"].to_string();
        let was_answered = writer.is_finished();
        cluster.signal(1, Signal::CONT).unwrap();
        assert!(!was_answered, "acknowledged on one copy: {shrunk:#}");
        assert!(health.contains("Writes to volume demo wait"), "{health}");
        assert!(!health.contains("No action is needed"), "{health}");
    });
    assert_eq!(read(cluster, 0, 0..1), [99]);
}

#[test]
fn a_volume_at_its_minimum_starts_after_one_of_two_voters_is_lost() {
    let cluster = &Cluster::formed(Setup::three().with(["--replace-after", "3s"]));
    cluster.run_at(0, "node cordon node3");
    cluster.run_at(0, "volume create demo --size 8MiB --replicas 2 --min-replicas 2");
    cluster.attach(0).unwrap();
    wait_healthy(cluster, 0, 2);
    write(cluster, 0, 0..8, 7);
    cluster.run_at(0, "node uncordon node3");
    cluster.kill(0).unwrap();
    cluster.kill(1).unwrap();
    cluster.start(0).unwrap();
    cluster.until_volume(2, |volume| {
        replicas(volume).iter().any(|it| it["node"] == "node3" && it["voter"] == true)
    });
    cluster.wait_served(0).unwrap();
    write(cluster, 0, 0..1, 9);
    assert_eq!(read(cluster, 0, 0..3), [9, 7, 7]);
}

#[test]
fn a_minimum_follows_the_default_until_it_is_set() {
    let cluster = &Cluster::formed(Setup::three());
    let after = |line: &str| cluster.show_at(0, line);
    let minimum = |line: &str| {
        after(line);
        let name = line.split(' ').nth(if line.contains("clone") { 3 } else { 2 }).unwrap();
        after(&format!("volume show {name}"))["min_replicas"].clone()
    };
    assert_eq!(minimum("volume create db --size 8MiB"), 2);
    assert_eq!(minimum("volume clone db copy"), 2);
    assert_eq!(minimum("volume replicas copy 2"), 1);
    assert_eq!(minimum("volume replicas db 1"), 1);
    assert_eq!(minimum("volume create set --size 8MiB --replicas 2 --min-replicas 1"), 1);
    assert_eq!(minimum("volume replicas set 3"), 1);
    assert_eq!(minimum("volume create demo --size 8MiB --replicas 1"), 1);
    after("volume replicas demo 3");
    assert_eq!(wait_healthy(cluster, 0, 3)["min_replicas"], 2);

    // This is the state of an upgraded cluster. Each remedy of `doctor` ends its note.
    after("cluster defaults --min-replicas 1");
    assert_eq!(minimum("volume create old --size 8MiB"), 1);
    let notes = || -> Vec<Value> {
        let report = cluster.offline(0, &["doctor", "-o", "json"].map(Into::into)).unwrap();
        let report: Value = serde_json::from_str(&report.out).unwrap();
        let all = report["findings"].as_array().unwrap().iter();
        all.filter(|finding| finding["check"] == "min-replicas").cloned().collect()
    };
    let found = notes();
    assert_eq!(found.len(), 3, "the cluster, `set` and `old`: {found:#?}");
    for note in found {
        assert_eq!(note["severity"], "note");
        let command = note["remedy"].as_str().unwrap().split('`').nth(1).unwrap();
        after(command.trim_start_matches("holdfast "));
    }
    assert!(notes().is_empty());
    assert_eq!(minimum("volume create new --size 8MiB"), 2);
}
