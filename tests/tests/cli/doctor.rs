//! `holdfast doctor` on hosts that really have each problem. Every run has its own mounts and
//! network.

use holdfast_tests::daemon::binary;
use holdfast_tests::loop_device::LoopDevice;
use holdfast_tests::{command, tools};
use serde_json::Value;
use std::{fs, path::Path};

/// Runs its arguments under a seccomp filter that refuses io_uring_setup, as container runtimes do.
const WITHOUT_IO_URING: &str = r#"
import ctypes, os, struct, sys
LOAD, IF_EQUAL, RETURN, EPERM, ALLOW = 0x20, 0x15, 6, 0x50001, 0x7fff0000
steps = [(LOAD, 0, 0, 0), (IF_EQUAL, 0, 1, 425), (RETURN, 0, 0, EPERM), (RETURN, 0, 0, ALLOW)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
assert ctypes.CDLL(None).prctl(22, 2, struct.pack("HP", len(steps), ctypes.addressof(code))) == 0
os.execv(sys.argv[1], sys.argv[1:])
"#;

struct Report {
    code: i32,
    json: Value,
}

impl Report {
    /// Runs a shell script in `dir`. The script calls `$doctor` once.
    fn of(dir: &Path, script: &str) -> Self {
        let mut shell = command!("unshare", "--mount", "--net", "sh", "-ec");
        shell.arg(format!("ip link set lo up; {script}")).current_dir(dir);
        let doctor = format!("{} doctor -o json", binary().unwrap().display());
        let output =
            tools::run(shell.env("doctor", doctor).env("filter", WITHOUT_IO_URING)).unwrap();
        let json: Value =
            serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{output:?}"));
        for finding in json["findings"].as_array().unwrap() {
            assert_eq!(finding["remedy"].is_null(), finding["severity"] == "ok", "{finding}");
        }
        Self { code: output.code, json }
    }

    #[track_caller]
    fn has(&self, severity: &str, check: &str, subject: &str, words: &str) {
        let matches = |it: &Value| {
            (&it["severity"], &it["check"]) == (&severity.into(), &check.into())
                && it["subject"].as_str().unwrap().ends_with(subject)
                && it["message"].as_str().unwrap().contains(words)
        };
        let found = self.json["findings"].as_array().unwrap().iter().any(matches);
        assert!(found, "no {severity} for {check} of {subject} with {words:?}: {:#}", self.json);
    }
}

#[test]
fn file_systems_that_lose_writes_fail_and_nothing_is_left_behind() {
    let dir = tempfile::tempdir().unwrap();
    let report = Report::of(
        dir.path(),
        "mkdir memory good careless full volatile layer foreign
         mount -t tmpfs none memory
         for image in good.img careless.img full.img memory/fake.img; do
             truncate -s 16M $image; mkfs.ext4 -q -m 0 $image
         done
         mount -o loop good.img good
         mount -o loop,nobarrier careless.img careless
         mount -o loop full.img full; cat /dev/zero >full/ballast 2>/dev/null || true
         mkdir fake; mount -o loop memory/fake.img fake
         (cd good; mkdir lower upper work upper2 work2
          mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work,volatile none ../volatile
          mount -t overlay -o lowerdir=lower,upperdir=upper2,workdir=work2 none ../layer)
         echo mine >foreign/letter
         echo \"data_dir = 'good/node'
               disk = ['memory/d', 'careless', 'full/d', 'fake', 'volatile', 'layer', 'foreign']
               wal_disk = 'absent'\" >node.toml
         trap 'find . -name \".holdfast*\" -o -name node -o -name d >left' EXIT
         $doctor --config node.toml",
    );
    assert_eq!((report.code, &report.json["severity"]), (1, &"failure".into()));
    assert_eq!(report.json["config"], "node.toml");
    report.has("ok", "durability", "good/node", "ext4");
    report.has("ok", "direct-io", "good/node", "O_DIRECT works");
    report.has("failure", "durability", "memory/d", "tmpfs is not durable");
    report.has("failure", "durability", "careless", "without barriers");
    report.has("failure", "durability", "volatile", "overlayfs is not durable");
    report.has("warning", "durability", "layer", "overlay");
    report.has("failure", "write-cache", "fake", "is in memory");
    report.has("failure", "path", "full/d", "No space left");
    report.has("failure", "path", "foreign", "foreign");
    report.has("failure", "path", "absent", "does not exist");
    assert_eq!(fs::read_to_string(dir.path().join("left")).unwrap(), "");
}

#[test]
fn raw_devices_are_judged_without_being_written() {
    let dir = tempfile::tempdir().unwrap();
    let images = ["blank", "used"].map(|name| dir.path().join(name));
    let devices = images.each_ref().map(|image| LoopDevice::new(image, 16 << 20).unwrap());
    let [blank, used] = devices.each_ref().map(|device| device.path().to_str().unwrap());
    tools::succeed(&mut command!("mkfs.ext4", "-q", used)).unwrap();
    let contents = || [blank, used].map(|device| fs::read(device).unwrap());
    let before = contents();
    let report = Report::of(dir.path(), &format!("$doctor --data-dir node --disk {blank},{used}"));
    assert_eq!(report.code, 1);
    report.has("ok", "path", blank, "no known signature");
    report.has("note", "flush-latency", blank, "never writes");
    report.has("failure", "path", used, "holds a file system (ext4)");
    assert!(contents() == before, "a device has changed");
}

#[test]
fn missing_privileges_warn_unless_the_settings_need_them() {
    let dir = tempfile::tempdir().unwrap();
    let unlocked = "ulimit -l 256; setpriv --bounding-set -ipc_lock --inh-caps -ipc_lock";
    let filtered = "/usr/bin/python3 -c \"$filter\"";
    for (prefix, check, words) in
        [(unlocked, "memory-lock", "the limit is 256KiB"), (filtered, "io-uring", "not permitted")]
    {
        let report = Report::of(dir.path(), &format!("{prefix} $doctor --data-dir node"));
        report.has("warning", check, "", words);
        // The temporary directory may itself be on a file system that fails.
        assert_eq!(report.code, if report.json["severity"] == "warning" { 3 } else { 1 });
        let script = format!("{prefix} $doctor --data-dir node --backend uring");
        Report::of(dir.path(), &script).has("failure", check, "", words);
    }
}

#[test]
fn seeds_that_refuse_or_have_no_route_are_told_apart() {
    let dir = tempfile::tempdir().unwrap();
    let seeds = "--listen 127.0.0.1:7001 --seed 127.0.0.1:7001,127.0.0.1:7002,192.0.2.1:7003";
    let report = Report::of(dir.path(), &format!("$doctor --data-dir node {seeds}"));
    report.has("warning", "peer", ":7002", "refuses connections");
    report.has("failure", "peer", ":7003", "unreachable");
    report.has("note", "clock", "this host", "no other node's clock");
    assert!(!report.json.to_string().contains(":7001"), "a node is not its own peer");
}
