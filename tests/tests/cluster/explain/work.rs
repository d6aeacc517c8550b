//! The faults that keep requested work from finishing.

use super::{cases::Case, scene::Scene};
use holdfast_tests::cluster::{Setup, wrapping_key};
use holdfast_tests::{command, daemon::binary, tools};
use serde_json::Value;
use std::fs;

pub(super) static CASES: &[Case] = &[
    Case::new("node2 is drained, and its replica has nowhere to go", "drain-stuck", || {
        let scene = Scene::new(Scene::setup());
        scene.run("node drain node2 --no-wait");
        scene
    })
    .on("node2"),
    Case::new("the third seed never starts", "seed-missing", || {
        let scene = Scene::unstarted(Scene::setup());
        (0..2).for_each(|node| scene.cluster.start(node).unwrap());
        let two = |disks: &Value| disks[1].is_object();
        scene.cluster.until_at(0, "disk list", two);
        scene
    })
    .about(&[]),
    Case::new("the store of a protected volume goes away", "backup-transfer", || {
        let scene = with_backup();
        scene.run("volume protect demo --keep 1h");
        lose_store(&scene);
        scene.fill();
        until(scene, "volumes whose protection is behind")
    })
    .causing(&["backup-target -"]),
    Case::new("the store of scheduled backups goes away", "backup-transfer", || {
        let scene = with_backup();
        scene.run("backup schedule set demo often --every 1m --keep 2");
        lose_store(&scene);
        until(scene, "volumes whose backups fail")
    })
    .causing(&["backup-target -", "schedule -"]),
    Case::new("a store goes away between two backups", "backup-target", || {
        let scene = with_backup();
        lose_store(&scene);
        scene
    }),
    Case::new("the store of a standby goes away", "backup-transfer", || {
        let scene = with_backup();
        scene.run("standby create demo --as copy");
        lose_store(&scene);
        until(scene, "stalled standbys")
    })
    .about(&["copy"])
    .causing(&["backup-target -"]),
    Case::new("a restore meets a damaged pack", "backup-transfer", || {
        let scene = with_backup();
        let mut find = command!(
            "find",
            scene.cluster.root().join("store"),
            "-size",
            "+1M",
            "-path",
            "*/volumes/*"
        );
        let pack = tools::run(&mut find).unwrap().out.lines().next().unwrap().to_owned();
        let mut bytes = fs::read(&pack).unwrap();
        bytes[1 << 19] ^= 1;
        fs::write(pack, bytes).unwrap();
        scene.run("volume restore demo@one --as copy");
        until(scene, "stalled restores")
    })
    .about(&["copy"]),
    Case::new("the only replica's node is down when a snapshot is deleted", "node-down", || {
        let scene = without_only_replica();
        scene.cluster.ask(0, "snapshot delete demo@one");
        until(scene, "stalled snapshots")
    })
    .causing(&["replica-quorum -", "snapshot -"]),
    Case::new("the only replica's node is down when a snapshot is due", "node-down", || {
        let scene = without_only_replica();
        scene.run("snapshot schedule set demo often --every 1s --keep 2");
        until(scene, "volumes whose schedules fail")
    })
    .causing(&["replica-quorum -", "schedule -", "snapshot -"]),
    Case::new("a share's server cannot mount its volume", "share", || {
        let scene = Scene::empty(single());
        scene.run("volume create unmountable --size 64MiB");
        // The SIGTERM of `timeout` lets the server remove its device.
        let mut share = command!("timeout", "10", binary().unwrap(), "share", "unmountable");
        share.args([
            "--listen",
            "127.0.0.1:0",
            "--allow",
            "127.0.0.1",
            "--mount-options",
            "nonsense",
        ]);
        tools::run(share.arg("--data-dir").arg(scene.cluster.dir(0))).unwrap();
        scene
    })
    .about(&["unmountable"]),
    Case::new("an upgrade stops before the feature level is raised", "upgrade", || {
        let scene = Scene::unstarted(single());
        let release = std::env::var_os("HOLDFAST_0_5_BIN").expect("set HOLDFAST_0_5_BIN");
        scene.cluster.set_program(0, Some(release.into()));
        scene.cluster.bootstrap(|node| scene.cluster.start(node)).unwrap();
        scene.cluster.set_program(0, None);
        scene.restart(0, &["--feature-level", "manual"]);
        until(scene, "an upgrade is unfinished")
    })
    .about(&[]),
];

fn single() -> Setup {
    Setup { nodes: 1, ..Scene::setup() }
}

fn until(scene: Scene, category: &str) -> Scene {
    scene.wait_for_condition(category);
    scene
}

/// One node, whose volume has the backup `one` in a directory.
fn with_backup() -> Scene {
    let scene = Scene::empty(single());
    scene.cluster.create_volume(&["--size", "4MiB"]).unwrap();
    scene.fill();
    let root = scene.cluster.root();
    fs::create_dir(root.join("store")).unwrap();
    fs::write(root.join("key"), wrapping_key()).unwrap();
    scene.run(&format!(
        "backup target add vault file://{0}/store --key-file {0}/key",
        root.display()
    ));
    scene.run("backup create demo --name one");
    scene
}

/// Makes the backup target unreachable, and waits until that is reported. Restarting the node saves
/// a minute, because a new leader reads its targets at once.
fn lose_store(scene: &Scene) {
    let root = scene.cluster.root();
    fs::rename(root.join("store"), root.join("gone")).unwrap();
    scene.restart(0, &[]);
    scene.wait_for_condition("unreachable backup targets");
}

/// A detached volume with the snapshot `one`, whose only replica was on node3.
fn without_only_replica() -> Scene {
    let scene = Scene::empty(Scene::setup());
    scene.run("node cordon node1");
    scene.run("node cordon node2");
    scene.run("volume create demo --size 4MiB --replicas 1");
    scene.run("snapshot create demo one");
    scene.cluster.kill(2).unwrap();
    scene.wait_for_leader_other_than("node3");
    scene
}
