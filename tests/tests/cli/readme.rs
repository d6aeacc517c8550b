//! The commands of the README and the guide work on one cluster, in each order in which the pages send a reader.

use holdfast_tests::daemon::{Daemon, Options, binary};
use holdfast_tests::{command, tools};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The README's section for the quick start. On the other pages, all are run but those below.
const FIRST: &str = "A first session";
const AFTER_STOP: &str = "Look inside";
/// These need systemd and further machines (see `tests/vm`), or minutes of load.
const NOT_RUN: [&str; 4] = [
    "Start the nodes",
    "Measure the cluster",
    "Install PostgreSQL",
    "Fail over to another machine",
];

/// What takes the place of the guide's large volume, its bucket and its systemd unit.
const STAND_INS: [(&str, &str); 4] = [
    ("100GiB", "256MiB"),
    ("s3://my-bucket/holdfast --region eu-west-1", "file://$PWD/bucket"),
    ("/etc/holdfast/device/db.conf", "db.conf"),
    (
        "systemctl enable --now holdfast-device@db",
        "holdfast device attach db $(cut -d= -f2 db.conf)",
    ),
];

/// A command with one of these would change the host, or connect to another one.
const FORBIDDEN: [&str; 6] = ["systemctl", "apt ", "dpkg ", "/etc/", "10.0.0.", "s3://"];

/// Keeps the mount point and the device name away from the host, and removes a device that a
/// failure leaves.
const PRIVATE_MOUNTS: &str = "
for dir in /srv /run/holdfast /dev/holdfast; do mkdir -p $dir; mount -t tmpfs none $dir; done
trap 'for it in db-check db; do target/debug/holdfast device detach $it --force --keep-attached; done' EXIT
";

/// The commands in the wanted sections, except for the one that starts the cluster.
fn script(page: &Path, is_wanted: impl Fn(&str) -> bool) -> String {
    let text = fs::read_to_string(page).unwrap();
    let text = STAND_INS.iter().fold(text, |text, &(real, local)| text.replace(real, local));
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
    fs::create_dir(dir.path().join("bucket")).unwrap();
    std::os::unix::fs::symlink(binary().unwrap(), bin.join("holdfast")).unwrap();
    let options = Options::three(dir.path().join("holdfast-data")).with_small_log();
    let (mut daemon, _) = Daemon::start(&options).unwrap();
    let run = |script: String| {
        assert!(
            !FORBIDDEN.iter().any(|&it| script.contains(it)),
            "a stand-in is missing: {script}"
        );
        let mut shell = command!("timeout", "240", "unshare", "--mount", "bash", "-exc", script);
        tools::succeed(shell.current_dir(dir.path())).unwrap();
    };
    run(format!("{PRIVATE_MOUNTS}{while_running}"));
    daemon.stop().unwrap();
    run(format!("PATH=$PWD/target/debug:$PATH\n{after_stop}"));
}

#[test]
fn the_pages_work_in_reading_order() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let orders = reading_orders(&root.join("README.md"));
    let guide = fs::read_dir(root.join("docs/guide")).unwrap().map(|it| it.unwrap().path());
    for page in guide.chain([root.join("docs/tour.md")]) {
        assert!(orders.iter().any(|it| it.contains(&page)), "nothing leads to {}", page.display());
    }
    let mut has_run_after_stop = false;
    for pages in orders {
        println!("{pages:?}");
        let (mut running, mut stopped) = (script(&pages[0], |it| it == FIRST), String::new());
        assert!(running.contains("holdfast "), "the README lacks {FIRST:?}");
        for page in &pages[1..] {
            let commands = script(page, |it| !NOT_RUN.contains(&it) && it != AFTER_STOP);
            let has_blocks = fs::read_to_string(page).unwrap().contains("```");
            assert_eq!(commands.contains("holdfast "), has_blocks, "{}", page.display());
            running += &commands;
            stopped += &script(page, |it| it == AFTER_STOP);
        }
        run(&running, &stopped);
        has_run_after_stop |= stopped.contains("holdfast ");
    }
    assert!(has_run_after_stop, "no page has {AFTER_STOP:?}");
}
