//! Tests persistent reservations through two nodes and across a restart.

use super::nodes::url;
use crate::support::demo_cluster;
use holdfast_tests::{
    cluster::Setup,
    command,
    iscsi::{Verdict, run, tests},
    tools,
};
use std::path::Path;

/// Runs a function of `reserve.py`, which connects one initiator to each URL.
fn reserve(function: &str, urls: &[String]) -> tools::ToolOutput {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/iscsi/reserve.py");
    tools::run(command!("timeout", "120", "python3", file, function).args(urls)).unwrap()
}

#[test]
fn a_reservation_holds_on_every_node_and_after_a_restart() {
    reserve_and_restart(Setup::three().sharded());
}

#[test]
fn a_reservation_holds_on_every_shard() {
    reserve_and_restart(Setup::three().striped(3));
}

fn reserve_and_restart(setup: Setup) {
    let setup = setup.with(["--iscsi", "127.0.0.1:0"]);
    let cluster = demo_cluster(setup);
    cluster.run_at(0, "volume relay demo node2");
    cluster.until_volume(1, |volume| volume["relays"][0] == "node2");
    let urls = [url(&cluster, 0), url(&cluster, 1)];

    // libiscsi's own tests, with the engine's node first, and with the other one first.
    let is_reservation_test =
        |test: &&String| test.starts_with("Prin") || test.starts_with("Prout");
    for test in tests().unwrap().iter().filter(is_reservation_test) {
        let reversed = [urls[1].clone(), urls[0].clone()];
        for paths in [&urls, &reversed] {
            assert_eq!(run(test, paths).unwrap(), Verdict::Passed, "{test} {paths:?}");
        }
    }

    let succeeds = |function: &str, urls: &[String]| {
        reserve(function, urls).exits(0, "");
    };
    succeeds("late", &urls);
    succeeds("take", &urls);
    (0..3).for_each(|node| cluster.kill(node).unwrap());
    (0..3).for_each(|node| cluster.start(node).unwrap());
    cluster.until_volume(0, |volume| volume["state"] == "serving");
    reserve("kept", &[url(&cluster, 0), url(&cluster, 1)]).exits(0, "");
}

#[test]
fn a_reader_can_neither_write_nor_reserve_and_is_no_path_for_the_writer() {
    let setup = Setup::three().with(["--iscsi", "127.0.0.1:0"]);
    let cluster = demo_cluster(setup);
    cluster.run_at(0, "volume attach demo --node node2 --read-only");
    let urls = [url(&cluster, 0), url(&cluster, 1)];
    reserve("reader", &urls).exits(0, "");
    for portal in urls.iter().map(|url| url.split('/').nth(2).unwrap()) {
        let list = tools::succeed(&mut command!("iscsi-ls", format!("iscsi://{portal}"))).unwrap();
        assert!(list.lines().count() == 1 && list.contains(portal), "{list}");
    }
}
