//! Causes the incident of each entry in docs/runbook.md, and follows the entry until the application
//! has its data again.

mod access;
mod disks;
mod nodes;

use crate::support::{items, soon};
use holdfast_tests::{
    cluster::{Cluster, Setup},
    daemon::binary,
    tools::{self, ToolOutput},
};
use std::{cell::RefCell, collections::BTreeSet, fs, io::Write as _, path::PathBuf};

const RUNBOOK: &str = include_str!("../../../docs/runbook.md");

/// The `holdfast` commands of an entry, from its text and its shell blocks.
fn commands(heading: &str) -> BTreeSet<String> {
    let entry =
        RUNBOOK.split("\n## ").find(|it| it.lines().next() == Some(heading)).expect(heading);
    let quoted = entry
        .replace("```", "`")
        .split('`')
        .skip(1)
        .step_by(2)
        .map(|code| match code.strip_prefix("sh\n") {
            Some(block) => block.to_owned(),
            None => code.replace('\n', " ") + "\n",
        })
        .collect::<String>();
    let command = |line: &str| {
        let words = line.trim().trim_start_matches("(umask 077; ").strip_prefix("holdfast ")?;
        Some(Vec::from_iter(words.split(['#', '>']).next()?.split_whitespace()).join(" "))
    };
    quoted.lines().filter_map(command).collect()
}

/// A cluster with the volume `db`, and the entry that is being followed.
struct Incident {
    cluster: Cluster,
    /// The entry's commands that have not run yet.
    left: RefCell<BTreeSet<String>>,
}

impl Incident {
    fn new(heading: &str, nodes: usize) -> Self {
        Self::with(heading, Setup { nodes, ..Setup::five_that_heal_soon() })
    }

    fn with(heading: &str, setup: Setup) -> Self {
        let it = Self { cluster: Cluster::formed(setup), left: commands(heading).into() };
        it.run(0, "volume create db --size 32MiB");
        it
    }

    /// Runs a command on a node. `values` replace the entry's placeholders.
    fn ask(&self, node: usize, line: &str, values: &[(&str, &str)]) -> ToolOutput {
        self.left.borrow_mut().retain(|it| !format!("{line} ").starts_with(&format!("{it} ")));
        let (dir, mount) = (self.cluster.dir(node), self.mount());
        let paths =
            [("/var/lib/holdfast", dir.to_str().unwrap()), ("/srv/db", mount.to_str().unwrap())];
        let fill =
            |word| values.iter().chain(&paths).find(|it| it.0 == word).map_or(word, |it| it.1);
        let mut command = std::process::Command::new(binary().unwrap());
        command.args(line.split(' ').map(fill)).env("HOLDFAST_DATA_DIR", dir);
        tools::run(command.current_dir(self.cluster.root())).unwrap()
    }

    #[track_caller]
    fn run(&self, node: usize, line: &str) -> String {
        self.ask(node, line, &[]).exits(0, "").out
    }

    /// Repeats a command until it prints `words`.
    #[track_caller]
    fn shows(&self, node: usize, line: &str, words: &str) {
        let look = || {
            Some(self.ask(node, line, &[]).out)
                .filter(|out| !out.contains(words))
                .map_or(Ok(()), Err)
        };
        if let Err(out) =
            holdfast_testkit::Wait::new(holdfast_tests::cluster::COME_UP_MAX, 300).retry(look)
        {
            panic!("`{line}` does not print {words:?}:\n{out}");
        }
    }

    fn mount(&self) -> PathBuf {
        self.cluster.root().join("srv")
    }

    /// Returns a path for a new disk.
    fn spare(&self, name: &str) -> String {
        self.cluster.root().join(name).display().to_string()
    }

    /// The id of a node's first disk.
    fn disk(&self, node: usize) -> String {
        let disks = self.cluster.show_at(0, "disk list");
        let disk = items(&disks).find(|it| it["node"] == self.cluster.name(node)).unwrap();
        disk["id"].as_str().unwrap().to_owned()
    }

    /// Mounts `db` through a node, and stores a file on all its replicas.
    fn start_application(&self, node: usize) {
        self.cluster.run_at(
            node,
            &format!("device attach db --kind fuse --mount {}", self.mount().display()),
        );
        self.save("before");
        self.cluster.until_at(node, "volume show db", |it| it["health"]["state"] == "healthy");
        soon("equal replicas", || self.cluster.ask(node, "replica verify db").code == 0);
    }

    fn save(&self, name: &str) {
        let mut file = fs::File::create(self.mount().join(name)).unwrap();
        file.write_all(name.as_bytes()).and_then(|()| file.sync_all()).unwrap();
    }

    /// Removes the device as a power failure of its machine would.
    fn lose_application(&self) {
        let _ = self.cluster.here(&["device", "detach", "db", "--force", "--keep-attached"]);
    }

    /// Starts an empty machine in place of a lost one.
    fn reinstall(&self, node: usize) {
        fs::remove_dir_all(self.cluster.dir(node)).unwrap();
        self.cluster.start(node).unwrap();
        soon("the new node", || self.cluster.ask(node, "volume show db").code == 0);
    }

    /// Checks that every command has run, the cluster is healthy, and the application works.
    #[track_caller]
    fn end(self) {
        assert!(self.left.borrow().is_empty(), "the test has not run {:?}", self.left);
        self.shows(0, "status", "healthy: ");
        self.cluster.until_status_is_healthy(0);
        self.save("after");
        // A new device has no cache, so the files come from the volume.
        self.run(0, "device detach db");
        self.run(0, "device attach db --mount /srv/db");
        for name in ["before", "after"] {
            assert_eq!(fs::read_to_string(self.mount().join(name)).unwrap(), name);
        }
    }
}

impl Drop for Incident {
    fn drop(&mut self) {
        self.lose_application();
    }
}

#[test]
fn every_entry_has_a_test() {
    let tests =
        [include_str!("access.rs"), include_str!("disks.rs"), include_str!("nodes.rs")].concat();
    for heading in RUNBOOK.lines().filter_map(|line| line.strip_prefix("## ")) {
        assert!(tests.contains(&format!("\"{heading}\"")), "no test follows {heading:?}");
    }
    assert!(commands("A node is down").contains("volume attach db --node node1"));
}
