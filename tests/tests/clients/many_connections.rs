//! Tests many connections to one node, and the refusal of one beyond its limit.

use holdfast_tests::daemon::{Daemon, Options};
use holdfast_tests::fixture::Fixture;
use holdfast_tests::{command, tools};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

fn crowd(function: &str) -> Command {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/crowd.py");
    command!("/usr/bin/python3", "-B", file, function)
}

#[test]
fn seventy_volumes_with_four_connections_each() {
    const VOLUMES: usize = 70;
    let fixture = Fixture::start(["--size", "64MiB"]).unwrap();
    let mut clients = crowd("everyone");
    clients.arg("4");
    for number in 0..VOLUMES {
        let name = format!("db{number}");
        fixture.run(&format!("volume create {name} --size 64MiB"));
        fixture.run(&format!("volume attach {name}"));
        clients.arg(fixture.tcp().replace("/demo", &format!("/{name}")));
    }
    let output = tools::succeed(&mut clients).unwrap();
    assert_eq!(output.trim(), format!("{} connections", 4 * VOLUMES));
}

#[test]
fn one_connection_too_many_is_refused_with_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path().join("data")).with_small_log();
    let own = options.command().unwrap();
    // The daemon replaces the shell and inherits its limit on open files.
    let mut command =
        command!("sh", "-c", "ulimit -n 300 && exec \"$0\" \"$@\"", own.get_program());
    command.args(own.get_args());
    let daemon = Daemon::spawn_command(command).unwrap();
    let uri = daemon.wait_ready().unwrap().tcp.unwrap();
    let mut clients = crowd("until_refused")
        .arg(&uri)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = String::new();
    BufReader::new(clients.stdout.take().unwrap()).read_line(&mut output).unwrap();
    println!("{output}");
    let taken: usize = output.split(' ').next().unwrap().parse().unwrap();
    assert!((20..300).contains(&taken), "{output}");
    // libnbd does not show the server's reason, but QEMU does.
    let one_more = tools::run(&mut command!("qemu-img", "info", &uri)).unwrap();
    println!("{}", one_more.err);
    assert_ne!(one_more.code, 0);
    assert!(one_more.err.contains(&format!("all {taken} connections")), "{one_more:?}");
    assert!(one_more.err.contains("open files"), "the error must name the remedy: {one_more:?}");
    clients.stdin.take().unwrap().write_all(b"\n").unwrap();
    assert!(clients.wait().unwrap().success());
    tools::succeed(&mut command!("nbdinfo", "--size", &uri)).unwrap();
}
