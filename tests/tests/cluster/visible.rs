//! Commands that watch a volume or follow events print changes as they happen.

use crate::on_cluster;
use crate::recover::{wait_healthy, write};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::daemon::binary;
use serde_json::Value;
use std::path::PathBuf;
use std::process::{Child, Command};

const SHOW: [&str; 3] = ["volume", "show", VOLUME];

/// A running command whose output goes to a file.
struct Watcher {
    child: Child,
    out: PathBuf,
}

impl Watcher {
    fn start(cluster: &Cluster, args: &[&str]) -> Self {
        let out = cluster.root().join(args[0]);
        let mut command = Command::new(binary().unwrap());
        command.args(args).arg("--data-dir").arg(cluster.dir(0));
        Self { child: command.stdout(std::fs::File::create(&out).unwrap()).spawn().unwrap(), out }
    }

    fn wait_for(&self, cluster: &Cluster, words: &str) {
        let said = |_: &Value| std::fs::read_to_string(&self.out).unwrap().contains(words);
        cluster.wait(0, &SHOW, COME_UP_MAX, words, said).unwrap();
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn watching_commands_show_changes_and_failures() {
    on_cluster(Setup::three(), |cluster, _| {
        let volume = Watcher::start(cluster, &["volume", "show", VOLUME, "--watch"]);
        let events = Watcher::start(cluster, &["events", "--follow"]);
        volume.wait_for(cluster, "healthy");
        for (count, least, event) in
            [(2, 1, "is no longer needed"), (3, 2, "building a new replica")]
        {
            let (all, min) = (count.to_string(), least.to_string());
            cluster.cli(0, &["volume", "replicas", VOLUME, &all, "--min-replicas", &min]).unwrap();
            events.wait_for(cluster, event);
            assert_eq!(wait_healthy(cluster, 0, count)["min_replicas"], least);
            write(cluster, 0, 0..1, 1);
        }
        cluster.kill(2).unwrap();
        volume.wait_for(cluster, "the replica on node3 is unavailable");

        let status = cluster.cli(0, &["status"]).unwrap();
        let verdict = status.lines().next().unwrap();
        assert!(verdict.starts_with("NOT HEALTHY: "), "{status}");
        assert!(verdict.contains("offline nodes: node3"), "{status}");
    });
}
