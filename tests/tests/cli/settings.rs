//! The precedence of a node's settings: flags, then the environment, then the file.

use crate::support::{failed_start, holdfast, soon};
use holdfast_testkit::Wait;
use holdfast_tests::cluster::COME_UP_MAX;
use holdfast_tests::daemon::Daemon;
use holdfast_tests::tools;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Returns a `holdfast node` command that inherits no settings from the environment.
fn node() -> Command {
    let mut command = holdfast("node");
    command.env_clear();
    command
}

/// The only node of the cluster on `dir`, once it answers.
fn the_node(dir: &Path) -> Value {
    let (mut list, mut nodes) = (holdfast("node list -o json --data-dir"), Value::Null);
    list.arg(dir);
    soon("the node", || {
        nodes = serde_json::from_str(&tools::run(&mut list).unwrap().out).unwrap_or_default();
        nodes[0]["online"] == true
    });
    nodes[0].take()
}

#[test]
fn a_flag_beats_the_environment_beats_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let (file, data) = (dir.path().join("node.toml"), dir.path().join("data"));
    let text = format!(
        "data_dir = {data:?}\nname = 'of-file'\nzone = 'zone-of-file'\nlisten = '127.0.0.1:0'\n\
         nbd = '127.0.0.1:1'\napi = 'none'\nwal_segment_mib = 2\nwal_segments = 8\nvoters = 1\n"
    );
    fs::write(&file, text).unwrap();
    let mut command = node();
    command.env("HOLDFAST_CONFIG", &file);
    command.env("HOLDFAST_NAME", "of-environment").env("HOLDFAST_NBD", "none");
    command.args(["--name", "of-flag"]);
    let mut daemon = Daemon::spawn_command(command).unwrap();
    let node = the_node(&data);
    assert_eq!(node["name"], "of-flag");
    assert_eq!(node["zone"], "zone-of-file");
    assert_eq!(node["nbd"], "", "the environment must disable NBD: {node}");
    // The `ready` line has the node's name.
    let ready = || daemon.log().contains("ready node of-flag ");
    Wait::new(COME_UP_MAX, 50).until_or(ready, || daemon.log());
    daemon.stop().unwrap();
}

#[test]
fn an_invalid_config_file_is_a_usage_error() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    for (text, word) in [
        ("lease_time = 5\n", "lease_time"),
        ("lease_ms = 5\n", "--lease-ms"),
        ("[network]\nlisten = '127.0.0.1:1'\n", "network"),
        ("listen = \n", "TOML"),
    ] {
        fs::write(&file, text).unwrap();
        let mut command = node();
        let output =
            tools::run(command.arg("--config").arg(&file).current_dir(dir.path())).unwrap();
        assert_eq!(output.code, 2, "{output:?}");
        assert!(output.err.starts_with("holdfast: ") && output.err.contains(word), "{output:?}");
        assert!(output.err.contains("node.toml"), "{output:?}");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing must be created");
}

#[test]
fn contradictions_are_refused_before_anything_is_written() {
    let dir = tempfile::tempdir().unwrap();
    for (words, word) in [
        (&["--listen", "0.0.0.0:0"][..], "--advertise"),
        (&["--election-min-ms", "5000"], "--election-max-ms"),
    ] {
        let mut command = node();
        tools::run(command.args(words).current_dir(dir.path())).unwrap().exits(2, word);
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn a_taken_port_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    for option in ["--listen", "--nbd", "--api"] {
        let mut command = node();
        command.arg("--data-dir").arg(dir.path().join("data"));
        for other in ["--listen", "--nbd", "--api"] {
            command.args([other, if other == option { &address } else { "127.0.0.1:0" }]);
        }
        let output = failed_start(command);
        assert!(output.contains(&address) && output.contains(option), "{option}: {output}");
    }
}
