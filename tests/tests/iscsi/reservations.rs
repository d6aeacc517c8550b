//! Tests persistent reservations through two nodes and across a restart.

use crate::nodes::url;
use holdfast_tests::{
    cluster::{COME_UP_MAX, Cluster, Setup, VOLUME},
    command,
    iscsi::{Verdict, run, tests},
    tools,
};
use std::path::Path;

const BYTES: u64 = 64 << 20;

/// Runs a function of `reserve.py`, which connects one initiator to each URL.
fn reserve(function: &str, urls: &[String]) -> tools::ToolOutput {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/iscsi/reserve.py");
    tools::run(command!("timeout", "120", "python3", file, function).args(urls)).unwrap()
}

#[test]
fn a_reservation_holds_on_every_node_and_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::three().sharded().with(["--iscsi", "127.0.0.1:0"]);
    let cluster = Cluster::with_volume(dir.path(), setup, BYTES).unwrap();
    cluster.cli(0, &["volume", "relay", VOLUME, "node2"]).unwrap();
    let show = ["volume", "show", VOLUME];
    let relays = |volume: &serde_json::Value| volume["relays"][0] == "node2";
    cluster.wait(1, &show, COME_UP_MAX, "a relay", relays).unwrap();
    let urls = [url(&cluster, 0), url(&cluster, 1)];

    // libiscsi's own tests, with the engine's node first, and with the other one first.
    let about = |test: &&String| test.starts_with("Prin") || test.starts_with("Prout");
    for test in tests().unwrap().iter().filter(about) {
        let reversed = [urls[1].clone(), urls[0].clone()];
        for ways in [&urls, &reversed] {
            assert_eq!(run(test, ways).unwrap(), Verdict::Passed, "{test} {ways:?}");
        }
    }

    let succeeds = |function: &str, urls: &[String]| {
        let said = reserve(function, urls);
        assert_eq!(said.code, 0, "{function}: {said:?}\n{}", cluster.logs());
    };
    succeeds("late", &urls);
    succeeds("take", &urls);
    (0..3).for_each(|node| cluster.kill(node).unwrap());
    (0..3).for_each(|node| cluster.start(node).unwrap());
    let serves = |volume: &serde_json::Value| volume["state"] == "serving";
    cluster.wait(0, &show, COME_UP_MAX, "the volume again", serves).unwrap();
    let said = reserve("kept", &[url(&cluster, 0), url(&cluster, 1)]);
    assert_eq!(said.code, 0, "{said:?}\n{}", cluster.logs());
}

#[test]
fn a_reader_can_neither_write_nor_reserve_and_is_no_path_for_the_writer() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::three().with(["--iscsi", "127.0.0.1:0"]);
    let cluster = Cluster::with_volume(dir.path(), setup, BYTES).unwrap();
    cluster.cli(0, &["volume", "attach", VOLUME, "--node", "node2", "--read-only"]).unwrap();
    let urls = [url(&cluster, 0), url(&cluster, 1)];
    let said = reserve("reader", &urls);
    assert_eq!(said.code, 0, "{said:?}");
    for portal in urls.iter().map(|url| url.split('/').nth(2).unwrap()) {
        let list = tools::succeed(&mut command!("iscsi-ls", format!("iscsi://{portal}"))).unwrap();
        assert!(list.lines().count() == 1 && list.contains(portal), "{list}");
    }
}
