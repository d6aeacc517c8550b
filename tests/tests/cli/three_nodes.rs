//! The quick start with its three nodes: each is a process that may be killed, and so
//! may the parent.

use crate::support::{failed_start, holdfast, qemu_io, refused_start, soon};
use holdfast_tests::daemon::{Daemon, Nodes, Options, STOP_MAX};
use holdfast_tests::fixture::Fixture;
use holdfast_tests::processes::{child, children, kill, runs, wait_gone};
use holdfast_tests::{command, tools};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

/// The timeout for a child's restart, which is immediate unless the host is busy.
const RESPAWN_MAX: Duration = Duration::from_secs(10);
/// The kernel kills the children at once, but their I/O in flight takes a moment to finish.
const DIE_MAX: Duration = Duration::from_secs(10);
/// The timeout for the exit after a second signal, which skips the clean shutdown.
const KILLED_WITHIN: Duration = Duration::from_secs(5);

fn three() -> Fixture {
    Fixture::start_as(|dir| Options::three(dir).with_small_log().with(["--size", "64MiB"])).unwrap()
}

fn is_healthy(fixture: &Fixture) -> bool {
    let output = fixture.ask("volume show demo -o json");
    let Ok(volume) = serde_json::from_str::<Value>(&output.out) else { return false };
    let is_in_sync = |replica: &Value| replica["voter"] == true && replica["state"] == "streaming";
    let replicas = volume["replicas"].as_array().unwrap();
    volume["state"] == "serving" && replicas.len() == 3 && replicas.iter().all(is_in_sync)
}

#[test]
fn three_voters_and_three_replicas() {
    let mut fixture = three();
    println!("{}", fixture.daemon.log());
    assert_eq!(children(fixture.daemon.id()).unwrap().len(), 3);
    soon("three voters", || {
        let nodes = fixture.status().unwrap()["nodes"].as_array().unwrap().clone();
        let votes = |node: &&Value| matches!(node["role"].as_str(), Some("voter" | "leader"));
        nodes.len() == 3 && nodes.iter().filter(votes).count() == 3
    });
    let volume = fixture.show("volume show demo");
    assert_eq!(volume["replicas"].as_array().unwrap().len(), 3);
    assert_eq!(volume["attached"]["node"], "node1");
    // The volume is on the default port of this test's address. The `ready` line names its node.
    let Nodes::Three(address) = fixture.options.nodes else {
        unreachable!("the options select three nodes")
    };
    assert_eq!(fixture.tcp(), format!("nbd://{address}:10809/demo"));
    assert!(fixture.unix().contains("node1/nbd.sock"), "{}", fixture.unix());
    let info = tools::succeed(&mut command!("nbdinfo", "--size", fixture.tcp())).unwrap();
    assert_eq!(info.trim(), (64 << 20).to_string());
    qemu_io(fixture.unix(), &["write -P 7 0 8M", "read -P 7 0 8M"]);
    soon("all replicas", || is_healthy(&fixture));
    let verify = fixture.show("replica verify demo");
    assert_eq!(verify["verdict"], "identical", "{verify:#}");
    assert!(verify["blocks_compared"].as_u64().unwrap() >= 2048, "{verify:#}");
    let output = fixture.ask("replica verify demo");
    assert_eq!(output.code, 0);
    assert!(output.out.contains("identical") && output.out.contains("node3"), "{}", output.out);
    for words in [&["status"][..], &["node", "list"], &["volume", "show", "demo"]] {
        let output = fixture.holdfast(words).unwrap();
        println!("{}", output.out);
        assert!(output.code == 0 && output.out.contains("node2"), "{output:?}");
    }
    let ids: Vec<u32> = children(fixture.daemon.id()).unwrap().iter().map(|c| c.id).collect();
    fixture.daemon.stop().unwrap();
    assert!(!ids.iter().any(|&id| runs(id)), "the nodes must stop before their supervisor");
}

/// Returns the allocated bytes at and below `path`.
fn taken(path: &Path) -> u64 {
    let found = fs::symlink_metadata(path).unwrap();
    let below = if found.is_dir() { fs::read_dir(path).unwrap().collect() } else { Vec::new() };
    found.blocks() * 512 + below.iter().flatten().map(|entry| taken(&entry.path())).sum::<u64>()
}

/// This test uses the program's default settings.
#[test]
fn a_demo_describes_itself_and_uses_less_space_than_its_volume_size() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    for verb in ["creating", "starting"] {
        let (mut daemon, _) = Daemon::start(&Options::three(&data)).unwrap();
        let log = daemon.log();
        let output = log.find(&format!("{verb} 3 nodes in {}", data.display()));
        let did = log.find("disk open").unwrap();
        assert!(output.is_some_and(|output| output < did), "{log}");
        daemon.stop().unwrap();
    }
    let taken = taken(&data);
    assert!(taken < 1 << 30, "{taken} bytes for an empty volume of 1 GiB");
}

#[test]
fn a_killed_node_is_started_again() {
    let fixture = three();
    qemu_io(fixture.unix(), &["write -P 1 0 8M"]);
    for node in ["node2", "node1", "node3"] {
        let first = child(fixture.daemon.id(), node, RESPAWN_MAX).unwrap();
        kill(first).unwrap();
        wait_gone(&[first], DIE_MAX).unwrap();
        let second = child(fixture.daemon.id(), node, RESPAWN_MAX).unwrap();
        assert_ne!(first, second);
        soon("the volume to be whole", || is_healthy(&fixture));
        qemu_io(fixture.unix(), &["read -P 1 0 8M"]);
    }
    assert!(fixture.daemon.log().contains("a node exited"), "{}", fixture.daemon.log());
    assert_eq!(fixture.show("replica verify demo")["verdict"], "identical");
}

#[test]
fn no_child_outlives_its_parent() {
    let mut fixture = three();
    qemu_io(fixture.unix(), &["write -P 2 0 8M"]);
    for _ in 0..2 {
        let ids: Vec<u32> = children(fixture.daemon.id()).unwrap().iter().map(|c| c.id).collect();
        assert_eq!(ids.len(), 3);
        fixture.daemon.kill().unwrap();
        wait_gone(&ids, DIE_MAX).unwrap();
        // The restart is immediate, so the killed nodes may still hold their ports.
        fixture.start_again().unwrap();
        qemu_io(fixture.unix(), &["read -P 2 0 8M"]);
    }
    fixture.restart().unwrap();
    qemu_io(fixture.unix(), &["read -P 2 0 8M", "read -P 0 8M 56M"]);
    assert!(fixture.daemon.log().contains("opened"), "{}", fixture.daemon.log());
}

/// The parent may die before the child has set its parent-death signal.
#[test]
fn an_orphaned_child_exits_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let binary = holdfast_tests::daemon::binary().unwrap();
    let mut node = command!(binary, "node", "--parent", "1", "--data-dir", dir.path().join("x"));
    let output = tools::run(&mut node).unwrap();
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.err.contains("is gone"), "{output:?}");
    assert!(!dir.path().join("x").exists());
}

#[test]
fn a_second_signal_kills_nodes_that_do_not_stop() {
    let mut fixture = three();
    let stuck = child(fixture.daemon.id(), "node3", RESPAWN_MAX).unwrap();
    let ids: Vec<u32> = children(fixture.daemon.id()).unwrap().iter().map(|c| c.id).collect();
    tools::succeed(&mut command!("kill", "-STOP", stuck.to_string())).unwrap();
    fixture.daemon.signal(Signal::TERM).unwrap();
    wait_gone(&ids.iter().copied().filter(|&id| id != stuck).collect::<Vec<_>>(), STOP_MAX)
        .unwrap();
    assert!(runs(stuck));
    fixture.daemon.signal(Signal::INT).unwrap();
    let status = fixture.daemon.wait(KILLED_WITHIN).unwrap();
    assert_eq!(status.code(), Some(130), "{}", fixture.daemon.log());
    wait_gone(&[stuck], DIE_MAX).unwrap();
    fixture.start_again().unwrap();
}

#[test]
fn the_volume_keeps_its_node_across_a_restart() {
    let mut fixture = three();
    fixture.run("volume attach demo --node node3");
    fixture.restart().unwrap();
    assert!(fixture.unix().contains("node3/nbd.sock"), "{}", fixture.unix());
    assert!(fixture.tcp().contains(":10811/"), "{}", fixture.tcp());
    qemu_io(fixture.unix(), &["write -P 3 0 1M", "read -P 3 0 1M"]);
}

#[test]
fn a_taken_port_is_named_before_anything_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::three(dir.path().join("data"));
    let Nodes::Three(address) = options.nodes else {
        unreachable!("the options select three nodes")
    };
    for port in [10809, 10811, 10820, 10831] {
        let _taken = TcpListener::bind((address, port)).unwrap();
        let line = refused_start(&options);
        let (named, remedy) = (format!("{address}:{port}"), "--address");
        assert!(line.contains(&named) && line.contains(remedy), "{line}");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn a_directory_for_another_node_count_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (one, three) = (dir.path().join("one"), dir.path().join("three"));
    let small = ["--size", "16MiB"];
    let as_one = |path| Options::new(path).with_small_log().with(small);
    let as_three = |path| Options::three(path).with_small_log().with(small);
    let (mut daemon, _) = Daemon::start(&as_one(&one)).unwrap();
    daemon.stop().unwrap();
    let line = refused_start(&as_three(&one));
    assert!(line.contains("--nodes 1") && line.contains("--data-dir"), "{line}");
    let (mut daemon, _) = Daemon::start(&as_three(&three)).unwrap();
    let line = refused_start(&as_three(&three));
    assert!(line.contains("in use") && line.contains("--data-dir"), "{line}");
    daemon.stop().unwrap();
    let line = refused_start(&as_one(&three));
    assert!(line.contains("--nodes 3") && line.contains("--data-dir"), "{line}");
    let line = refused_start(&as_three(&three).with(["--block-size", "4096"]));
    assert!(line.contains("--block-size"), "{line}");
    // The offline tools need the directory of a single node.
    for line in ["wal dump --data-dir", "replica inspect --data-dir"] {
        tools::run(holdfast(line).arg(&three)).unwrap().exits(1, "/node1");
        tools::succeed(holdfast(line).arg(three.join("node2"))).unwrap();
    }
    let foreign = dir.path().join("foreign");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("notes.txt"), "mine").unwrap();
    let line = refused_start(&as_three(&foreign));
    assert!(line.contains("other files"), "{line}");
    assert_eq!(fs::read_dir(&foreign).unwrap().count(), 1);
}

/// If its nodes cannot start, the quick start fails and shows their errors.
#[test]
fn the_quick_start_fails_if_its_nodes_cannot_start() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    fs::create_dir(&data).unwrap();
    fs::write(data.join("nodes"), "3\n").unwrap();
    for node in ["node1", "node2"] {
        fs::create_dir(data.join(node)).unwrap();
        fs::write(data.join(node).join("notes.txt"), "mine").unwrap();
    }
    let output = failed_start(Options::three(&data).with_small_log().command().unwrap());
    assert!(output.contains("node1 | holdfast: ") && output.contains("other files"), "{output}");
    assert!(output.contains("node1, node2 cannot start"), "{output}");
}
