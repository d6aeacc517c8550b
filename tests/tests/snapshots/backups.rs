//! Backups, restores, continuous protection and standbys. Every `s3://` target has a loopback
//! endpoint and its own access key.

mod advice;
mod aged_buckets;
mod clocks;
mod contents;
mod drills;
mod failures;
mod integrity;
mod lines;
mod newest;
mod outdated_catalogue;
mod promotion;
mod protection;
mod providers;
mod purge;
mod remedies;
mod renames;
mod reports;
mod restores;
mod rollback;
mod schedules;
mod secrets;
mod settings;
mod standby;
mod stepped_schedules;
mod stores;
mod stripes;
mod trash;

use super::rig::{BYTES, CliCluster, MIB, nodes};
use crate::support::assert_same;
use holdfast_testkit::nbd::pattern;
use holdfast_tests::cluster::Setup;
use holdfast_tests::command;
use holdfast_tests::s3::{BUCKET, S3Server};
use holdfast_tests::seaweedfs::{ACCESS_KEY_ID, SECRET_ACCESS_KEY};
use holdfast_tests::tools::{self, ToolOutput};
use jiff::Timestamp;
use serde_json::Value;
use std::fs;
use std::process::{Child, Stdio};
use std::time::Duration;

/// The key of every target.
pub(super) const KEY: &str = "013c25f3d40571ef6c5fefe6044a4d56653cad8d9da096e6a973f43a6bc9f74d";
/// The range that one leaf of a backup's tree covers. Checkpoints and downloads end at its borders.
const LEAF: usize = 64 * MIB;

/// The flags that open the bucket `bucket` at `endpoint`, after its URL.
fn s3_access(endpoint: &str, bucket: &str) -> String {
    format!(
        "s3://{bucket}/holdfast --key-file key --endpoint {endpoint} --access-key-id \
         {ACCESS_KEY_ID} --secret-access-key-file secret"
    )
}

fn access(store: &S3Server) -> String {
    s3_access(&store.endpoint, BUCKET)
}

/// Starts a cluster without volumes. Its directory has the files `key` and `secret`.
fn empty_cluster(setup: Setup) -> CliCluster {
    let rig = CliCluster::prepare(setup);
    fs::write(rig.root().join("key"), format!("{KEY}\n")).unwrap();
    fs::write(rig.root().join("secret"), format!("{SECRET_ACCESS_KEY}\n")).unwrap();
    rig.bootstrap(|node| rig.start_with(node, &[])).unwrap();
    rig.until("status", |status| status["feature_level"]["current"].as_u64() >= Some(5));
    rig
}

/// Starts a store, and a cluster that has it as the target `vault` and serves `demo` on its first node.
fn cluster_with_store(setup: Setup, bytes: usize) -> (CliCluster, S3Server) {
    let (rig, store) = (empty_cluster(setup), S3Server::start().unwrap());
    rig.create_volume(&["--size", &bytes.to_string()]).unwrap();
    rig.run(&format!("backup target add vault {}", access(&store)));
    (rig, store)
}

/// Starts another cluster, of one node, that has `store` as the target `vault`.
fn second_cluster(store: &S3Server) -> CliCluster {
    let rig = empty_cluster(Setup { first_address: 8, ..nodes(1) });
    rig.run(&format!("backup target add vault {}", access(store)));
    rig
}

/// Starts a cluster that serves `demo`, and has a directory as `vault`. Returns the flags that open it.
fn cluster_with_directory() -> (CliCluster, String) {
    let rig = empty_cluster(nodes(1));
    rig.create_volume(&["--size", &BYTES.to_string()]).unwrap();
    fs::create_dir(rig.root().join("vault")).unwrap();
    let access = format!("file://{}/vault --key-file key", rig.root().display());
    rig.run(&format!("backup target add vault {access}"));
    (rig, access)
}

/// Replaces the catalogue of a stopped cluster of one node by the file `export`.
fn recover_from_export(rig: &CliCluster) {
    rig.lose_metadata(0);
    rig.set_program(0, None);
    rig.run("cluster recover --majority-is-lost --from export");
    rig.start_with(0, &[]).unwrap();
    rig.wait_formed().unwrap();
}

/// The current time, with a margin on both sides in which the caller sends no write.
fn moment() -> Timestamp {
    const MARGIN: Duration = Duration::from_millis(20);
    std::thread::sleep(MARGIN);
    let now = Timestamp::from_millisecond(Timestamp::now().as_millisecond()).unwrap();
    std::thread::sleep(MARGIN);
    now
}

fn number(value: &Value) -> usize {
    value.as_u64().unwrap_or_else(|| panic!("{value} is not a number")) as usize
}

fn is_empty(list: &Value) -> bool {
    list.as_array().unwrap().is_empty()
}

#[track_caller]
fn has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "expected {parts:?} in:\n{text}");
}

fn finish(child: Child) -> ToolOutput {
    child.wait_with_output().unwrap().into()
}

impl CliCluster {
    fn spawn(&self, line: &str) -> Child {
        self.command(line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    /// Runs a command that must exit with 1, and returns its standard error.
    #[track_caller]
    fn fails(&self, line: &str) -> String {
        self.try_run(line).exits(1, "").err
    }

    /// Writes incompressible data through the first node, and to `model`.
    #[track_caller]
    fn write(&self, volume: &str, model: &mut [u8], offset: usize, len: usize) {
        let mut client = self.connect(0, volume);
        let data = pattern(Timestamp::now().as_nanosecond() as u64, len);
        for (at, part) in (offset..).step_by(MIB).zip(data.chunks(MIB)) {
            assert_eq!(client.write(at as u64, part), 0);
        }
        model[offset..][..len].copy_from_slice(&data);
    }

    /// Fills the [`BYTES`] of `demo`, and returns them.
    fn fill(&self) -> Vec<u8> {
        let mut model = vec![0; BYTES];
        self.write("demo", &mut model, 0, BYTES);
        model
    }

    /// Attaches a volume to the first node, and checks it.
    #[track_caller]
    fn check_attached(&self, volume: &str, expected: &[u8]) {
        self.run(&format!("volume attach {volume}"));
        self.check(0, volume, expected);
    }

    /// Restores `source`, checks the result, and deletes it.
    #[track_caller]
    fn check_restore(&self, source: &str, expected: &[u8]) {
        let name = format!("restored-{}", Timestamp::now().as_microsecond());
        let restored = self.show(&format!("volume restore {source} --as {name} --wait"));
        assert_eq!(number(&restored["size_bytes"]), expected.len(), "{source}");
        self.run(&format!("volume attach {name}"));
        assert_same(source, &self.read(0, &name, expected.len()), expected);
        self.run(&format!("volume detach {name}"));
        self.run(&format!("volume delete {name}"));
    }

    /// Exports `source` from the target that `access` opens, and checks the image.
    #[track_caller]
    fn check_export(&self, source: &str, access: &str, expected: &[u8]) {
        self.run(&format!("backup export {source} image --url {access} --overwrite"));
        assert_same(source, &fs::read(self.root().join("image")).unwrap(), expected);
    }

    /// The complete backups of all targets, as `VOLUME@NAME`.
    fn backups(&self) -> Vec<String> {
        let stored = self.show("backup list");
        let all =
            stored.as_array().unwrap().iter().flat_map(|it| it["backups"].as_array().unwrap());
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        all.map(|it| format!("{}@{}", text(&it["volume"]), text(&it["name"]))).collect()
    }

    /// Protects `demo`, and waits until times are restorable.
    fn protect(&self) {
        self.run("volume protect demo --keep 1h");
        self.protection_is("current");
    }

    #[track_caller]
    fn protection_is(&self, state: &str) -> Value {
        self.until("volume protection demo", |status| status["state"] == state)
    }

    /// The value of the first node's metric `name` for `demo` and `vault`.
    #[track_caller]
    fn metric(&self, name: &str) -> f64 {
        let mut curl = command!("curl", "-sS", "http://localhost/metrics", "--unix-socket");
        let page = tools::succeed(curl.arg(self.dir(0).join("api.sock"))).unwrap();
        let series = format!("{name}{{volume=\"demo\",target=\"vault\"}} ");
        let value = page.lines().find_map(|line| line.strip_prefix(&series));
        value.unwrap_or_else(|| panic!("no {series} in:\n{page}")).parse().unwrap()
    }
}
