//! The commands of the README and of the tour work as written and in order.

use holdfast_tests::daemon::{Daemon, Options, binary};
use holdfast_tests::{command, tools};
use std::fs;

const README: &str = include_str!("../../../README.md");
const TOUR: &str = include_str!("../../../docs/tour.md");

/// Keeps the mount point and the device name away from the host, and removes a device that a
/// failure leaves.
const PRIVATE_MOUNTS: &str = "
for dir in /srv /run/holdfast /dev/holdfast; do mkdir -p $dir; mount -t tmpfs none $dir; done
trap 'target/debug/holdfast device detach db --force --keep-attached' EXIT
";

/// The first shell block under a heading. `set -e` alone would ignore a failure on the left of `&&`.
fn script(page: &str, heading: &str) -> String {
    let lines = page.lines().skip_while(|line| *line != heading);
    let lines = lines.skip_while(|line| *line != "```sh").skip(1).take_while(|line| *line != "```");
    let lines: Vec<_> = lines.map(|line| format!("{{ {line}\n}} || exit\n")).collect();
    assert!(lines.len() > 1, "the page has no block under {heading}");
    lines.concat()
}

/// Runs one script while the quick start runs, and another after it has stopped.
fn run(while_running: &str, after_stop: &str) {
    let dir = tempfile::tempdir().unwrap();
    let bin = dir.path().join("target/debug");
    fs::create_dir_all(&bin).unwrap();
    std::os::unix::fs::symlink(binary().unwrap(), bin.join("holdfast")).unwrap();
    let options = Options::three(dir.path().join("holdfast-data")).with_small_log();
    let (mut daemon, _) = Daemon::start(&options).unwrap();
    let run = |script: String| {
        let mut shell = command!("timeout", "120", "unshare", "--mount", "bash", "-exc", script);
        tools::succeed(shell.current_dir(dir.path())).unwrap();
    };
    run(format!("{PRIVATE_MOUNTS}{while_running}"));
    daemon.stop().unwrap();
    run(format!("PATH=$PWD/target/debug:$PATH\n{after_stop}"));
}

#[test]
fn the_first_session() {
    run(&script(README, "## A first session"), "");
}

#[test]
fn the_tour() {
    run(&script(TOUR, "## Manage a volume"), &script(TOUR, "## Look inside"));
}
