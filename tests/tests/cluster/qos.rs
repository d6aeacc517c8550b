//! Limits from the command line to the engine, through a relay and across a move.

use crate::support::{demo_cluster, run_with};
use holdfast_tests::cluster::{Setup, VOLUME};
use holdfast_tests::command;
use serde_json::Value;

#[test]
fn a_throttled_client_survives_a_snapshot_and_a_move_and_the_limit_shows() {
    let cluster = &demo_cluster(Setup::three());
    let cli = |line: &str| cluster.ask(0, line);
    let refused = cli("volume create slow --size 8MiB --max-iops 3");
    assert!(refused.err.contains("at least 10"), "{refused:?}");
    assert_ne!(cli("volume show slow").code, 0);
    let created = cli("volume create slow --size 8MiB --max-bandwidth 2MiB --weight 7").out;
    assert!(created.contains("limits     2MiB/s\nweight     7\n"), "{created}");

    assert!(cli("volume qos demo --max-iops 10").out.contains("limits     10 IOPS"));
    // At 10 IOPS, fio's queue takes 12 s to drain, and the whole job takes 14 minutes.
    let fio = command!("fio", "--name=client", "--ioengine=nbd", "--uri", cluster.unix(0, VOLUME));
    let job = "--rw=randwrite --iodepth=128 --size=16M --verify=crc32c --verify_state_save=0";
    let client = std::thread::spawn(move || run_with(fio, job));
    let wait_until_throttled_on = |node: &str| {
        let is_throttled = |it: &Value| {
            it["attached"]["node"] == node
                && it["qos"]["throttled"]["limit_ms"].as_u64() > Some(200)
        };
        cluster.until_volume(2, is_throttled);
    };
    wait_until_throttled_on("node1");
    assert_eq!(cli("snapshot create demo throttled").code, 0);
    cli("volume move demo node2").exits(0, "");
    wait_until_throttled_on("node2");
    assert!(!cluster.log(0).contains("did not complete in time"), "{}", cluster.log(0));
    let explained = cluster.show_at(0, "explain demo");
    let findings = explained["findings"].as_array().unwrap();
    assert!(findings.iter().any(|it| it["cause"] == "throttled"), "{explained:#}");

    assert!(
        !client.is_finished() && !cli("volume qos demo --max-iops none").out.contains("limits  ")
    );
    client.join().unwrap();
}
