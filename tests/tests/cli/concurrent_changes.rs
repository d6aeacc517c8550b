//! A change that is sent to all nodes concurrently takes effect once.

use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::tools::ToolOutput;
use std::thread;

const CALLERS: usize = 6;

/// Runs `holdfast volume` concurrently with each caller's `words`, and returns the outputs.
fn at_once(cluster: &Cluster, words: impl Fn(usize) -> String + Sync) -> Vec<ToolOutput> {
    let call =
        &|caller: usize| cluster.ask(caller % cluster.len(), &format!("volume {}", words(caller)));
    thread::scope(|scope| {
        let calls: Vec<_> = (0..CALLERS).map(|caller| scope.spawn(move || call(caller))).collect();
        calls.into_iter().map(|call| call.join().unwrap()).collect()
    })
}

#[test]
fn concurrent_identical_changes_take_effect_once() {
    let cluster = &Cluster::formed(Setup::three());
    let all_succeed = |words: &str| {
        let output = at_once(cluster, |_| words.to_owned());
        assert!(output.iter().all(|output| output.code == 0), "{words}: {output:#?}");
    };
    let shown = || cluster.show_at(0, "volume show db");

    all_succeed("create db --size 64MiB");
    let id = shown()["id"].as_str().unwrap().to_owned();
    let wanted = |caller: usize| cluster.name(caller % 2);
    let output =
        at_once(cluster, |caller| format!("attach db --if-free --node {}", wanted(caller)));
    let volume = shown();
    assert_eq!(volume["attachment"], 1, "{output:#?}");
    for (caller, output) in output.iter().enumerate() {
        assert_eq!(output.code == 0, volume["attached"]["node"] == wanted(caller), "{output:?}");
    }
    all_succeed("resize db --size 128MiB");
    assert_eq!(shown()["size_bytes"], 128 << 20);
    all_succeed("detach db");
    all_succeed(&format!("delete db --if-id {id}"));
    all_succeed("create db --size 64MiB");
    all_succeed(&format!("delete db --if-id {id}"));
    assert_ne!(shown()["id"], id);
}
