//! Limits from the command line to the engine, through a relay and across a move.

use crate::on_cluster;
use holdfast_tests::cluster::{COME_UP_MAX, Setup, VOLUME};
use holdfast_tests::{command, tools};
use serde_json::Value;

#[test]
fn a_throttled_client_survives_a_snapshot_and_a_move_and_the_limit_shows() {
    on_cluster(Setup::three(), |cluster, _| {
        let cli = |line: &str| cluster.try_cli(0, &line.split(' ').collect::<Vec<_>>()).unwrap();
        let refused = cli("volume create slow --size 8MiB --max-iops 3");
        assert!(refused.err.contains("at least 10"), "{refused:?}");
        assert_ne!(cli("volume show slow").code, 0);
        let created = cli("volume create slow --size 8MiB --max-bandwidth 2MiB --weight 7").out;
        assert!(created.contains("limits     2MiB/s\nweight     7\n"), "{created}");

        assert!(cli("volume qos demo --max-iops 10").out.contains("limits     10 IOPS"));
        // At that limit, its queue takes 12 s and the whole job 14 minutes.
        let uri =
            format!("--uri=nbd+unix:///{VOLUME}?socket={}/nbd.sock", cluster.dir(0).display());
        let client = std::thread::spawn(move || {
            let mut fio = command!("fio", "--name=client", "--ioengine=nbd", uri, "--rw=randwrite");
            tools::succeed(fio.args([
                "--iodepth=128",
                "--size=16M",
                "--verify=crc32c",
                "--verify_state_save=0",
            ]))
        });
        let wait_until_throttled_on = |node: &str| {
            let is_throttled = |it: &Value| {
                it["attached"]["node"] == node
                    && it["qos"]["throttled"]["limit_ms"].as_u64() > Some(200)
            };
            cluster
                .wait(2, &["volume", "show", VOLUME], COME_UP_MAX, "throttling", is_throttled)
                .unwrap();
        };
        wait_until_throttled_on("node1");
        assert_eq!(cli("snapshot create demo throttled").code, 0);
        let moved = cli("volume move demo node2");
        assert_eq!(moved.code, 0, "{moved:?}");
        wait_until_throttled_on("node2");
        assert!(!cluster.log(0).contains("did not complete in time"), "{}", cluster.log(0));
        let explained = cluster.json(0, &["explain", VOLUME]).unwrap();
        let findings = explained["findings"].as_array().unwrap();
        assert!(findings.iter().any(|it| it["cause"] == "throttled"), "{explained:#}");

        assert!(
            !client.is_finished()
                && !cli("volume qos demo --max-iops none").out.contains("limits  ")
        );
        client.join().unwrap().unwrap();
    });
}
