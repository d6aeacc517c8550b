//! The commands of the first pages work on one cluster, in each order in which the pages send a reader.

use holdfast_tests::daemon::{Daemon, Options, binary};
use holdfast_tests::{command, tools};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The README's section for the quick start. On the other pages, all sections are run but these two.
const FIRST: &str = "A first session";
const ON_OTHER_MACHINES: &str = "Run on three machines";
const AFTER_STOP: &str = "Look inside";

/// Keeps the mount point and the device name away from the host, and removes a device that a
/// failure leaves.
const PRIVATE_MOUNTS: &str = "
for dir in /srv /run/holdfast /dev/holdfast; do mkdir -p $dir; mount -t tmpfs none $dir; done
trap 'target/debug/holdfast device detach db --force --keep-attached' EXIT
";

/// The commands in the wanted sections, except for the one that starts the cluster.
fn script(page: &Path, is_wanted: impl Fn(&str) -> bool) -> String {
    let text = fs::read_to_string(page).unwrap();
    let sections = text.split("\n## ").filter(|it| is_wanted(it.lines().next().unwrap()));
    let blocks = sections.flat_map(|it| it.split("```sh\n").skip(1));
    let lines = blocks.flat_map(|it| it.lines().take_while(|line| line.trim() != "```"));
    // `set -e` alone would ignore a failure on the left of `&&`.
    lines.filter(|it| *it != "cargo run").flat_map(|it| ["{ ", it, "\n} || exit\n"]).collect()
}

/// Every sequence of pages from `page` on, by the links in its sentence with "continue with".
fn reading_orders(page: &Path) -> Vec<Vec<PathBuf>> {
    let text = fs::read_to_string(page).unwrap().replace('\n', " ");
    let Some((_, rest)) = text.split_once("continue with [") else {
        return vec![vec![page.to_owned()]];
    };
    let links = rest.split(". ").next().unwrap().split("](").skip(1);
    let next = links.map(|it| page.parent().unwrap().join(it.split([')', '#']).next().unwrap()));
    next.flat_map(|it| reading_orders(&it)).map(|it| [vec![page.to_owned()], it].concat()).collect()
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
        let mut shell = command!("timeout", "240", "unshare", "--mount", "bash", "-exc", script);
        tools::succeed(shell.current_dir(dir.path())).unwrap();
    };
    run(format!("{PRIVATE_MOUNTS}{while_running}"));
    daemon.stop().unwrap();
    run(format!("PATH=$PWD/target/debug:$PATH\n{after_stop}"));
}

#[test]
fn the_pages_work_in_reading_order() {
    let orders = reading_orders(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../README.md"));
    assert!(orders.iter().any(|pages| pages.len() >= 3), "{orders:?}");
    for pages in orders {
        println!("{pages:?}");
        let (mut running, mut stopped) = (vec![script(&pages[0], |it| it == FIRST)], String::new());
        for page in &pages[1..] {
            running.push(script(page, |it| it != ON_OTHER_MACHINES && it != AFTER_STOP));
            stopped += &script(page, |it| it == AFTER_STOP);
        }
        assert!(running.iter().chain([&stopped]).all(|it| it.contains("holdfast ")), "{running:?}");
        run(&running.concat(), &stopped);
    }
}
