//! The commands that the quick start prints must work in a shell, with any directory name and any
//! block size.

use crate::support::holdfast;
use holdfast_tests::daemon::{Daemon, Options, binary};
use holdfast_tests::{command, tools};
use std::path::Path;

/// A directory name with characters that are special in shells and URIs.
const ODD: &str = "it's 100% \"a\" ?b#&c=d+e;f ä";

/// The printed line that begins with `program`.
fn line<'a>(log: &'a str, program: &str) -> &'a str {
    let found = log.lines().map(str::trim).find(|line| line.starts_with(program));
    found.unwrap_or_else(|| panic!("no line for {program}\n{log}"))
}

/// Runs `script` in `dir`, with `holdfast` in the search path.
fn paste(dir: &Path, script: &str) -> String {
    println!("$ {script}");
    let bin = dir.join("bin");
    if !bin.exists() {
        std::fs::create_dir(&bin).unwrap();
        std::os::unix::fs::symlink(binary().unwrap(), bin.join("holdfast")).unwrap();
    }
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    let mut shell = command!("sh", "-c", script);
    tools::succeed(shell.current_dir(dir).env("PATH", path)).unwrap()
}

/// Returns the arguments that nbd-client would get. It is not run, because the kernel may lack NBD.
fn nbd_client(dir: &Path, line: &str) -> Vec<String> {
    let words = line.strip_prefix("nbd-client ").unwrap();
    let output = paste(dir, &format!("printf '%s\\n' {words}"));
    output.lines().map(str::to_owned).collect()
}

fn each_line_works(dir: &Path, log: &str, bytes: u64) {
    assert!(paste(dir, line(log, "nbdinfo ")).contains(&bytes.to_string()));
    assert!(line(log, "fio ").contains("--runtime=10"), "{log}");
    paste(dir, &line(log, "fio ").replace("--runtime=10", "--runtime=1"));
    paste(dir, "rm -f disk.img backup.img; truncate --size 1M disk.img");
    paste(dir, line(log, "qemu-img "));
    paste(dir, line(log, "nbdcopy "));
    assert_eq!(std::fs::metadata(dir.join("backup.img")).unwrap().len(), bytes);
}

#[test]
fn commands_of_one_node_work_in_an_odd_directory() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join(ODD);
    for (block, nbd) in [("512", "none"), ("4096", "127.0.0.1:0")] {
        let data = data.join(block);
        let options = Options::at(&data, nbd).with_small_log();
        let options = options.with(["--size", "32MiB", "--block-size", block]);
        let (mut daemon, serving) = Daemon::start(&options).unwrap();
        let log = daemon.log();
        println!("{log}");
        each_line_works(dir.path(), &log, 32 << 20);
        let words = nbd_client(dir.path(), line(&log, "nbd-client "));
        let socket = data.join("nbd.sock").to_str().unwrap().to_owned();
        let expected: Vec<String> = match serving.port() {
            None => ["-unix", &socket, "/dev/nbd0", "-N", "demo"].map(str::to_owned).into(),
            Some(port) => {
                let port = port.to_string();
                ["127.0.0.1", &port, "/dev/nbd0", "-N", "demo", "-b", "4096"]
                    .map(str::to_owned)
                    .into()
            }
        };
        assert_eq!(words, expected);
        // The URI in the `ready` line is a single word, and leads to the socket.
        let info = tools::succeed(&mut command!("nbdinfo", "--size", &serving.unix)).unwrap();
        assert_eq!(info.trim(), (32 << 20).to_string());
        daemon.stop().unwrap();
    }
}

#[test]
fn commands_of_three_nodes_work_in_an_odd_directory() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::three(dir.path().join(ODD)).with(["--size", "32MiB"]);
    let mut start = options.command().unwrap();
    start.env_remove("HOLDFAST_LOG");
    let mut daemon = Daemon::spawn_command(start).unwrap();
    let serving = daemon.wait_ready().unwrap();
    let log = daemon.log();
    each_line_works(dir.path(), &log, 32 << 20);
    assert!(paste(dir.path(), line(&log, "holdfast status")).contains("node3"));
    assert!(paste(dir.path(), line(&log, "holdfast replica verify")).contains("identical"));
    tools::succeed(&mut command!("nbdinfo", &serving.unix)).unwrap();
    daemon.stop().unwrap();
    // By default, no log lines bury the summary.
    let log = daemon.all_output().unwrap();
    assert!(log.contains("serving at") && !log.contains(" INFO "), "{log}");
}

#[test]
fn prints_lines_that_work_when_pasted() {
    let dir = tempfile::tempdir().unwrap();
    let mut start = holdfast("--nodes 1 --nbd 127.0.0.1:0");
    start.current_dir(dir.path());
    let mut daemon = Daemon::spawn_command(start).unwrap();
    let serving = daemon.wait_ready().unwrap();
    assert!(dir.path().join("holdfast-data").is_dir());
    let log = daemon.log();
    each_line_works(dir.path(), &log, 1 << 30);
    // The kernel may lack NBD, so this only checks that the line is printed.
    assert!(line(&log, "nbd-client ").contains("/dev/nbd0"));
    assert!(serving.tcp.unwrap().starts_with("nbd://127.0.0.1:"), "loopback");
    daemon.stop().unwrap();
    assert!(!daemon.log().contains("WARN"), "unexpected warning\n{}", daemon.log());
}
