//! Uses and misuses known secrets, and then searches all visible output for them.

use super::rig::{
    PLAINTEXT, SecureCluster, assert_contains, expect_success, mistyped, run, secure,
};
use crate::support::{holdfast, soon};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use holdfast_keys::Keyring;
use holdfast_tests::command;
use holdfast_tests::vault::TOKEN;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use std::fs;
use std::path::Path;

/// The encodings of the secrets to search for, one on each line.
#[derive(Default)]
struct Planted(Vec<u8>);

impl Planted {
    fn text(&mut self, secret: impl AsRef<[u8]>) {
        let longest = secret.as_ref().split(|byte| *byte == b'\n').max_by_key(|part| part.len());
        self.0.extend(longest.unwrap().iter().chain(b"\n"));
    }

    fn bytes(&mut self, secret: &[u8]) {
        let listed = format!("{secret:?}").replace(['[', ']'], "");
        self.text(secret);
        self.text(secret.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
        self.text(listed.replace(' ', ""));
        self.text(listed);
        // The three alignments find the secret at any offset within longer Base64 text.
        (0..3).for_each(|from| self.text(BASE64_STANDARD.encode(&secret[from..from + 24])));
    }

    fn token(&mut self, token: &str) {
        self.text(&token[48..68]);
        self.bytes(&BASE64_URL_SAFE_NO_PAD.decode(&token.trim()[4..]).unwrap()[32..]);
    }

    /// Adds the secret of every `ECPrivateKey` in `der` (RFC 5915).
    fn private_keys(&mut self, der: &[u8]) {
        let keys: Vec<_> =
            der.windows(37).filter_map(|at| at.strip_prefix(&[2, 1, 1, 4])?.get(1..)).collect();
        assert!(!keys.is_empty());
        keys.into_iter().for_each(|key| self.bytes(key));
    }

    /// Returns the names of the files below `dir` that contain any secret.
    fn found(&self, dir: &Path) -> Vec<String> {
        let list = tempfile::NamedTempFile::new().unwrap();
        fs::write(&list, &self.0).unwrap();
        let output =
            run(command!("grep", "-rlaF", "-f", list.path()).current_dir(dir).env("LC_ALL", "C"));
        let mut names: Vec<_> = output.out.lines().map(str::to_owned).collect();
        names.sort();
        names
    }
}

/// Unwraps the volume's key, as anyone with the catalogue and the wrapping key could.
async fn volume_key(rig: &SecureCluster) -> [u8; 32] {
    let wrapped = expect_success(run(&mut command!("grep", "-rahoE", "hf1:key:.{97}", rig.dir(0))));
    let id = rig.run_json("volume show demo")["id"].as_str().unwrap().replace('-', "");
    let source = format!("file:{}", rig.wrapping_keys(0).display());
    let keys = Keyring::new(vec![source.parse().unwrap()]);
    *keys
        .unwrap(u128::from_str_radix(&id, 16).unwrap(), wrapped.lines().next().unwrap())
        .await
        .unwrap()
}

#[tokio::test]
async fn no_secret_is_in_a_log_an_error_a_listing_an_export_a_bundle_or_a_core_file() {
    let rig = start_with_tracing();
    let read = |path| fs::read_to_string(path).unwrap().trim().to_owned();
    let (join, key) = (read(rig.join_token()), read(rig.wrapping_keys(0)));
    let (admin, client) = (rig.run_ok("token create --role admin"), rig.client("app", ""));
    let pem = read(rig.root().join("app/client-key.pem"));
    let mut planted = Planted::default();
    planted.text(PLAINTEXT);
    planted.text(TOKEN);
    planted.token(&join);
    planted.token(&admin);
    planted.bytes(
        &(0..32).map(|at| u8::from_str_radix(&key[2 * at..][..2], 16).unwrap()).collect::<Vec<_>>(),
    );
    planted.bytes(&volume_key(&rig).await);
    planted.text(pem.lines().nth(2).unwrap());
    (0..2).for_each(|node| planted.private_keys(&fs::read(rig.dir(node).join("keys")).unwrap()));

    rig.fill(0);
    expect_success(run(&mut command!("nbdcopy", rig.uri(&client, "demo"), "null:")));
    let mut number = 0;
    let mut keep = |command: &mut std::process::Command| {
        let output = run(command.env("HOLDFAST_LOG", "trace").current_dir(rig.root()));
        number += 1;
        println!("said-{number}: {command:?}");
        fs::write(rig.path(&format!("said-{number}")), [&*output.out, &output.err].concat())
            .unwrap();
        output
    };
    fs::write(rig.path("misspelt.toml"), format!("join_token = {join}\n")).unwrap();
    // This succeeds, because there is no such node, and its remark names the node.
    keep(rig.remote(&format!("node remove {admin}")).env("HOLDFAST_TOKEN", &admin));
    for mistake in [
        format!("token revoke {admin}"),
        format!("token create {admin}"),
        format!("volume show {admin}"),
        format!("node cordon {admin}"),
        format!("status --token-file {admin}"),
        format!("status --token={admin}"),
        format!("status {admin}"),
    ] {
        assert_ne!(keep(rig.remote(&mistake).env("HOLDFAST_TOKEN", &admin)).code, 0);
    }
    for mistake in [
        format!("--wrapping-key {key}"),
        format!("--wrapping-key env:{key}"),
        format!("--join-token-file {join}"),
        "--config misspelt.toml".to_owned(),
    ] {
        let node = format!("node --listen 127.0.0.1:0 --api none --nbd none {mistake}");
        assert_ne!(keep(&mut holdfast(&node)).code, 0);
    }
    for bad in [&mistyped(&admin), &admin[1..], &join] {
        assert_ne!(keep(rig.remote("status").env("HOLDFAST_TOKEN", bad)).code, 0);
    }
    for help in ["--help", "node --help", "status --help", "device attach --help", "csi --help"] {
        expect_success(keep(
            holdfast(help).env("HOLDFAST_TOKEN", &admin).env("HOLDFAST_JOIN_TOKEN", &join),
        ));
    }
    let listings = [
        "status",
        "events",
        "audit",
        "token list",
        "client list",
        "node list",
        "volume show demo",
        "cluster rewrap",
    ];
    let listings =
        listings.into_iter().flat_map(|line| [line.to_owned(), format!("{line} -o json")]);
    for line in
        listings.chain(["cluster export export".to_owned(), "support-bundle bundle".to_owned()])
    {
        expect_success(keep(
            rig.remote(&line).env("HOLDFAST_TOKEN", &admin).env("VAULT_TOKEN", TOKEN),
        ));
    }
    assert_contains(&read(rig.root().join("bundle")), "node2");

    abort(&rig);
    let expected_files = [
        "app/client-key.pem",
        "filling",
        "join-token",
        "misspelt.toml",
        "node1.wrapping",
        "node1/keys",
        "node2.wrapping",
        "node2/keys",
    ];
    assert_eq!(planted.found(rig.root()), expected_files);
}

/// Starts two nodes with trace logging, whose core dumps would go to the cluster's directory.
fn start_with_tracing() -> SecureCluster {
    let maximum = getrlimit(Resource::Core).maximum;
    setrlimit(Resource::Core, Rlimit { current: maximum, maximum }).unwrap();
    let rig = SecureCluster::prepare(secure(2));
    let start = |node| {
        rig.start_as(node, |it| {
            it.current_dir(rig.root()).envs([("HOLDFAST_LOG", "trace"), ("VAULT_TOKEN", TOKEN)])
        })
    };
    rig.bootstrap(start).unwrap();
    rig.create_volume(&["--size", "1MiB"]).unwrap();
    rig
}

fn abort(rig: &SecureCluster) {
    for (node, pid) in rig.pids().unwrap().into_iter().enumerate() {
        // This check covers machines that store core dumps elsewhere.
        assert_contains(
            &fs::read_to_string(format!("/proc/{pid}/coredump_filter")).unwrap(),
            "00000000",
        );
        rig.signal(node, Signal::ABORT).unwrap();
        soon("its end", || rig.has_ended(node).unwrap());
        rig.keep_log(node).unwrap();
    }
}
