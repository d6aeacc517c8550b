//! A standby proves that it can take over before it lets its predecessor stop (ADR 0104).

use crate::support::{nbd, soon};
use holdfast_tests::{
    cluster::{COME_UP_MAX, Cluster, Setup, wrapping_key},
    command,
    daemon::{Daemon, binary},
    loop_device::LoopDevice,
    tools::{self, ToolOutput},
};
use std::{fs, os::unix::fs::symlink, path::PathBuf};

/// The new pod of a cluster's first node.
pub(super) struct Standby {
    process: Daemon,
    program: PathBuf,
    marker: PathBuf,
}

impl Standby {
    /// Starts `program`, or else this release, with further `flags` for its node.
    pub(super) fn start(cluster: &Cluster, program: Option<PathBuf>, flags: &str) -> Self {
        let program = program.unwrap_or_else(|| binary().unwrap().to_owned());
        let marker = cluster.root().join("marker");
        let _ = fs::remove_file(&marker);
        let mut standby =
            command!(&program, "kubernetes", "standby", "--ip=127.0.0.1", "--api-port=0");
        standby.env_clear().env("HOLDFAST_DATA_DIR", cluster.dir(0));
        standby.arg("--marker").arg(&marker).arg("--").arg(&program);
        standby.args([
            "node",
            "--name=node1",
            "--nbd=none",
            "--api=none",
            "--listen",
            &cluster.at(0, 10818),
        ]);
        standby.args(flags.split_whitespace());
        Self { process: Daemon::spawn_command(standby).unwrap(), program, marker }
    }

    #[track_caller]
    pub(super) fn waits(mut self) -> Self {
        soon("the standby's decision", || {
            self.marker.exists() || self.process.has_ended().unwrap()
        });
        assert!(self.marker.exists(), "{}", self.process.log());
        self
    }

    /// Runs the chart's readiness probe.
    pub(super) fn probe(&self, cluster: &Cluster) -> ToolOutput {
        let mut probe = command!(&self.program, "kubernetes", "check", "others");
        tools::run(probe.env_clear().env("HOLDFAST_DATA_DIR", cluster.dir(0))).unwrap()
    }

    #[track_caller]
    fn gives_up(mut self, cause: &str) {
        assert!(!self.process.wait(COME_UP_MAX).unwrap().success());
        soon(cause, || self.process.log().contains(cause));
        assert!(!self.marker.exists());
    }
}

fn one_node() -> Setup {
    Setup { nodes: 1, ..Setup::three() }
}

#[test]
fn a_standby_needs_every_disk_and_log_of_its_predecessor() {
    let cluster = &Cluster::temporary(Setup { disk_shards: Some(2), ..one_node() });
    let path = |name: &str| cluster.root().join(name).display().to_string();
    let [dir, link, logs, empty] = ["dir", "link", "logs", "empty"].map(path);
    let device = LoopDevice::new(&cluster.root().join("image"), 1 << 30).unwrap();
    symlink(device.path(), &link).unwrap();
    [&logs, &empty].iter().for_each(|it| fs::create_dir(it).unwrap());
    let (disks, log) = (format!("--disk={dir},{link}"), format!("--wal-disk={logs}"));
    cluster.start_with(0, &[(&disks).into(), (&log).into()]).unwrap();
    soon("the node", || cluster.log(0).contains("ready node"));
    cluster.create_volume(&["--size", "8MiB"]).unwrap();
    let standby = |flags: &str| Standby::start(cluster, None, flags);

    standby(&disks).gives_up("--wal-disk");
    standby(&format!("{disks} --wal-disk={empty}")).gives_up(&empty);
    standby(&format!("--disk={dir} {log}")).gives_up(&format!("without the disk {link}"));
    standby(&format!("--disk={link} {log}")).gives_up(&format!("without the disk {dir}"));

    let renamed = standby(&format!("--disk={dir},{} {log}", device.path().display())).waits();
    soon("the standby's readiness", || renamed.probe(cluster).code == 0);
    cluster.stop(0).unwrap();
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_disk_with_a_fault_is_needed_only_while_a_volume_depends_on_it() {
    let cluster = &Cluster::formed(one_node());
    cluster.create_volume(&["--size", "8MiB"]).unwrap();
    let waiting = Standby::start(cluster, None, "").waits();
    fs::rename(cluster.dir(0).join("disk"), cluster.root().join("hidden")).unwrap();
    waiting.gives_up("without the disk");
    cluster.until_at(0, "disk list", |disks| disks[0]["failure"].is_string());
    Standby::start(cluster, None, "").gives_up("without the disk");

    let cluster = &Cluster::formed(Setup { first_address: 3, ..Setup::three() });
    cluster.create_volume(&["--size", "8MiB"]).unwrap();
    cluster.wait_healthy(0).unwrap();
    fs::rename(cluster.dir(0).join("disk"), cluster.root().join("hidden")).unwrap();
    soon("the fault", || cluster.run_at(0, "status").contains("failed disks"));
    Standby::start(cluster, None, "--secure").gives_up("cluster is not secure");
    Standby::start(cluster, None, "").waits();
}

#[test]
fn a_standby_needs_the_wrapping_keys_that_its_predecessor_has() {
    let cluster = &Cluster::formed(Setup { secure: true, ..one_node() });
    let keyless = Standby::start(cluster, None, "").waits();
    cluster.run_at(0, "volume create detached --size 8MiB --encrypted");
    keyless.gives_up("cannot use the wrapping key");
    let key = format!("--wrapping-key=file:{}", cluster.wrapping_keys(0).display());
    Standby::start(cluster, None, &key).waits();
    cluster.give_wrapping_keys(&[&wrapping_key()]).unwrap();
    Standby::start(cluster, None, "").waits();
}

#[test]
fn a_standby_needs_the_listeners_that_clients_may_be_using() {
    let cluster = &Cluster::temporary(Setup { nvme: true, ..one_node() });
    let listener = |flag: &str, port: u16| format!("--{flag}={}", cluster.at(0, port));
    cluster.bootstrap(|node| cluster.start_with(node, &[listener("iscsi", 3260).into()])).unwrap();
    cluster.create_volume(&["--size", "8MiB"]).unwrap();
    let standby = |flags: &str| Standby::start(cluster, None, flags);
    let without_any = standby("").waits();
    let _client = nbd(cluster, 0, "demo");
    without_any.gives_up("the clients of volume demo");

    // The successor has another IP address, as a pod has.
    cluster.move_all(3);
    let (iscsi, nvme) = (listener("iscsi", 3260), listener("nvme", 4420));
    standby(&nvme).gives_up("iSCSI (--iscsi) on port 3260");
    standby(&iscsi).gives_up("NVMe (--nvme) on port 4420");
    standby(&format!("{iscsi} {}", listener("nvme", 4421))).gives_up("on port 4420");
    let socket = cluster.root().join("moved.sock");
    standby(&format!("{iscsi} {nvme} --nbd-socket={}", socket.display())).gives_up("nbd.sock");
    standby(&format!("{iscsi} {nvme}")).waits();
}
