//! The README's commands work as written and in order.

use holdfast_tests::daemon::{Daemon, Options, binary};
use holdfast_tests::{command, device, tools};
use std::fs;

/// Keeps the README's mount point and device name away from the host, and removes a device that a failure leaves.
const PRIVATE_MOUNTS: &str = "
for dir in /srv /run/holdfast /dev/holdfast; do mkdir -p $dir; mount -t tmpfs none $dir; done
trap 'target/release/holdfast device detach db --force --keep-attached' EXIT
";

/// The lines of the first shell block under a heading.
fn block(heading: &str) -> impl Iterator<Item = &'static str> {
    let lines = include_str!("../../../README.md").lines().skip_while(move |line| *line != heading);
    lines.skip_while(|line| *line != "```sh").skip(1).take_while(|line| *line != "```")
}

/// `set -e` alone would ignore a failure on the left of `&&`.
fn script(lines: impl Iterator<Item = &'static str>) -> String {
    let lines: Vec<_> = lines.map(|line| format!("{{ {line}\n}} || exit\n")).collect();
    assert!(lines.len() > 1, "the README has no such block");
    lines.concat()
}

#[test]
fn use_it_and_look_inside() {
    let dir = tempfile::tempdir().unwrap();
    let bin = dir.path().join("target/release");
    fs::create_dir_all(&bin).unwrap();
    std::os::unix::fs::symlink(binary().unwrap(), bin.join("holdfast")).unwrap();
    let options = Options::three(dir.path().join("holdfast-data")).with_small_log();
    let (mut daemon, _) = Daemon::start(&options).unwrap();
    let is_root = device::is_possible();
    let run = |script: String| {
        let mut shell = command!("timeout", "120");
        if is_root {
            shell.args(["unshare", "--mount"]);
        }
        tools::succeed(shell.args(["bash", "-exc", &script]).current_dir(dir.path())).unwrap();
    };
    let lines = block("## Use it").filter(|line| is_root || !line.contains("# as root"));
    run(if is_root { PRIVATE_MOUNTS } else { "" }.to_owned() + &script(lines));
    daemon.stop().unwrap();
    run(script(block("## Use it").take(1).chain(block("## Look inside"))));
}
