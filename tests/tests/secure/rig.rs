//! A cluster in its own directory, and the operations that these tests share.

use crate::support::{block_on, holdfast, soon};
use holdfast_tests::cluster::{API_PORT, COME_UP_MAX, Cluster, NBD_PORT, Setup};
use holdfast_tests::command;
use holdfast_tests::tools::{self, ToolOutput};
use holdfast_tests::verify::{Client, Load};
use serde_json::Value;
use std::ops::Deref;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// What [`SecureCluster::fill`] writes over and over.
pub(crate) const PLAINTEXT: &str = "what only the client may read...";
/// The number of 4 KiB blocks of plaintext, which cover several whole slots and part of another.
pub(crate) const BLOCKS: usize = 67;

pub(crate) fn plain(nodes: usize) -> Setup {
    let small = ["--wal-segment-mib", "2", "--wal-segments", "8", "--unapplied-mib", "8"];
    Setup { nodes, ..Setup::with_defaults().with(small) }
}

pub(crate) fn secure(nodes: usize) -> Setup {
    Setup { secure: true, ..plain(nodes) }
}

/// A test cluster. Its commands are given as space-separated words, without quoting.
pub(crate) struct SecureCluster(Cluster);

impl SecureCluster {
    /// Prepares a cluster without starting any node.
    pub(crate) fn prepare(setup: Setup) -> SecureCluster {
        SecureCluster(Cluster::temporary(setup))
    }

    /// Starts the first node of a secure cluster, without a volume.
    pub(crate) fn founded(setup: Setup) -> SecureCluster {
        let rig = SecureCluster::prepare(setup);
        rig.found(|node| rig.start(node)).unwrap();
        rig
    }

    /// Starts all nodes, and serves the volume `demo` on the first.
    pub(crate) fn serving(setup: Setup) -> SecureCluster {
        let rig = SecureCluster(Cluster::formed(setup));
        rig.create_volume(&["--size", "16MiB"]).unwrap();
        rig
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.root().join(name).display().to_string()
    }

    /// Runs a command that must succeed on the first node, and returns its output.
    #[track_caller]
    pub(crate) fn run_ok(&self, line: &str) -> String {
        expect_success(self.ask(0, line))
    }

    #[track_caller]
    pub(crate) fn run_json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run_ok(&format!("{line} -o json"))).unwrap()
    }

    /// A command for the first node's TCP port.
    pub(crate) fn remote(&self, line: &str) -> Command {
        holdfast(&format!("{line} --api http://{}", self.at(0, API_PORT)))
    }

    pub(crate) fn with_token(&self, token: &str, line: &str) -> ToolOutput {
        run(self.remote(line).env("HOLDFAST_TOKEN", token))
    }

    /// The file with the certificate of the cluster's authority.
    pub(crate) fn authority(&self) -> String {
        let path = self.path("authority.pem");
        std::fs::write(&path, self.run_json("status")["security"]["authority"].as_str().unwrap())
            .unwrap();
        path
    }

    /// Creates a client certificate for `demo`, and returns its directory.
    pub(crate) fn client(&self, name: &str, further: &str) -> String {
        self.run_ok(&format!(
            "client create {name} --volume demo --out {} {further}",
            self.path(name)
        ));
        self.path(name)
    }

    /// Returns the libnbd URI of a volume on the first node, with TLS.
    pub(crate) fn uri(&self, certificates: &str, volume: &str) -> String {
        format!("nbds://{}/{volume}?tls-certificates={certificates}", self.at(0, NBD_PORT))
    }

    pub(crate) fn fill(&self, node: usize) {
        std::fs::write(self.path("filling"), filling()).unwrap();
        expect_success(run(&mut command!(
            "nbdcopy",
            self.path("filling"),
            self.unix(node, "demo")
        )));
    }

    /// Whether a node serves what [`SecureCluster::fill`] wrote.
    pub(crate) fn is_filled(&self, node: usize) -> bool {
        run(&mut command!("nbdcopy", self.unix(node, "demo"), "-")).out.starts_with(&filling())
    }

    #[track_caller]
    pub(crate) fn wait_for_log(&self, node: usize, words: &str) {
        soon(&format!("{words:?} from {}", self.name(node)), || self.log(node).contains(words));
    }

    /// Runs `work` while a verifying client uses the first node. The client must see no error and
    /// keep its connections.
    pub(crate) fn under_load(&self, work: impl FnOnce() + Send) {
        let report = std::thread::scope(|threads| {
            block_on(async {
                let client = Client::new(Load {
                    depth: 2,
                    rest: Duration::from_millis(10),
                    ..Load::default()
                });
                client.serve(self.target(0));
                assert!(client.answers(50, COME_UP_MAX).await);
                let working = threads.spawn(work);
                let mut is_last = false;
                while !is_last {
                    is_last = working.is_finished();
                    assert!(client.answers(50, COME_UP_MAX).await, "{}", client.report());
                }
                client.pause().await;
                assert!(client.sweep(&self.target(0)).await);
                client.report()
            })
        });
        println!("{report}");
        assert_eq!((report.verdict(100), report.unanswered), (Ok(()), 0));
    }
}

impl Deref for SecureCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

fn filling() -> String {
    PLAINTEXT.repeat(BLOCKS * 4096 / PLAINTEXT.len())
}

/// Offsets the command's wall clock by an amount such as `+1d`.
pub(crate) fn with_clock_offset<'a>(command: &'a mut Command, by: &str) -> &'a mut Command {
    command.env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1");
    command.envs([("FAKETIME", by), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")])
}

/// Returns the token with one character of its secret changed.
pub(crate) fn mistyped(token: &str) -> String {
    let (front, back) = token.split_at(70);
    format!("{front}{}{}", if back.starts_with('A') { 'B' } else { 'A' }, &back[1..])
}

/// The files at or below `path` that contain `words`, one per line.
pub(crate) fn files_with(words: &str, path: impl AsRef<Path>) -> String {
    let output = run(command!("grep", "-rlaF", "-e", words, path.as_ref()).env("LC_ALL", "C"));
    assert!(path.as_ref().exists(), "{output:?}");
    output.out
}

pub(crate) fn run(command: &mut Command) -> ToolOutput {
    tools::run(command).unwrap()
}

#[track_caller]
pub(crate) fn expect_success(output: ToolOutput) -> String {
    assert_eq!(output.code, 0, "{}\n{}", output.out, output.err);
    output.out.trim().to_owned()
}

#[track_caller]
pub(crate) fn expect_failure(output: ToolOutput, words: &str) {
    assert_ne!(output.code, 0, "{output:?}");
    assert_contains(&(output.out + &output.err), words);
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, words: &str) {
    assert!(text.contains(words), "no {words:?} in:\n{text}");
}
