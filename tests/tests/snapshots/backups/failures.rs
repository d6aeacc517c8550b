//! Damaged objects, refusing stores, and the death of the uploading node.

use super::{LEAF, access, cluster_with_store, empty_cluster, finish, has, is_empty, number};
use crate::snapshots::rig::{BYTES, CliCluster, MIB, WAIT, nodes};
use holdfast_testkit::nbd::{EIO, READ};
use holdfast_tests::cluster::{Setup, wrapping_key};
use holdfast_tests::seaweedfs::ACCESS_KEY_ID;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::{Path, PathBuf};

/// The last file, by name, of one kind in the only repository of a directory.
fn object(target: &Path, kind: &str) -> PathBuf {
    let last =
        |dir: PathBuf| fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()).max().unwrap();
    last(last(target.join("volumes")).join(kind))
}

fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

/// Each way to damage `original`, and what the error says. `None` deletes the object.
fn damages(original: &[u8]) -> [(Option<Vec<u8>>, &'static str); 4] {
    let mut altered = original.to_vec();
    altered[original.len() / 2] ^= 1;
    [
        (None, "is missing"),
        (Some(Vec::new()), "is damaged"),
        (Some(original[..original.len() - 1].to_vec()), "is damaged"),
        (Some(altered), "is damaged"),
    ]
}

#[test]
fn damaged_objects_and_a_wrong_key_are_named_and_never_give_wrong_data() {
    let rig = empty_cluster(nodes(1));
    rig.create_volume(&["--size", &BYTES.to_string()]).unwrap();
    let directory = rig.root().join("backups");
    let url = format!("file://{}", directory.display());
    let access = format!("{url} --key-file key");
    rig.refuses("backup create demo", "backup target add");
    rig.refuses(&format!("backup target add vault {access}"), "mount it");
    fs::create_dir(&directory).unwrap();
    rig.run(&format!("backup target add vault {access}"));
    let model = rig.fill();
    rig.run("backup create demo --name one");

    fs::write(rig.root().join("other"), wrapping_key()).unwrap();
    for command in ["target add other", "list --url", "export demo image --url"] {
        let error = rig.fails(&format!("backup {command} {url} --key-file other"));
        has(&error, &["the key is wrong", "holdfast-target", "give the key file"]);
    }

    let export = format!("backup export demo@one image --url {access}");
    for path in [object(&directory, "roots"), object(&directory, "packs")] {
        let original = fs::read(&path).unwrap();
        // Skip the deletion of a root, which would only revert the repository by one commit.
        let is_root = path.parent().unwrap().ends_with("roots");
        for (damaged, words) in damages(&original).into_iter().skip(is_root.into()) {
            damaged.map_or_else(|| fs::remove_file(&path), |it| fs::write(&path, it)).unwrap();
            for line in ["backup verify demo@one", &export] {
                has(&rig.fails(line), &[name(&path), words, "put it back"]);
            }
            assert!(!rig.root().join("image").exists());
        }
        if !is_root {
            check_damaged_restore(&rig, &path, &model);
        }
        fs::write(&path, original).unwrap();
    }
    rig.until("backup status", is_empty);
    rig.check(0, "new", &model);
    rig.run("backup verify demo@one");

    // An NFS directory that is not mounted looks empty.
    fs::rename(&directory, rig.root().join("unmounted")).unwrap();
    fs::create_dir(&directory).unwrap();
    for line in ["backup create demo", "backup list", "backup collect"] {
        has(&rig.fails(line), &["holdfast-target", "mount"]);
    }
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
}

/// Restores `new` from a backup in which one chunk of `pack` is altered.
fn check_damaged_restore(rig: &CliCluster, pack: &Path, expected: &[u8]) {
    let error = rig.fails("volume restore demo@one --as new --wait");
    has(&error, &[name(pack), "is damaged", "continues in the background"]);
    has(&rig.run("status"), &["NOT HEALTHY: stalled restores: new"]);
    rig.run("volume attach new");
    let (mut client, mut errors) = (rig.connect(0, "new"), 0);
    for (at, expected) in (0..).step_by(MIB / 4).zip(expected.chunks(MIB / 4)) {
        let outcome = client.call(READ, 0, at, expected.len() as u64);
        errors += usize::from(outcome.error == EIO);
        assert!(outcome.error == EIO || outcome.data == expected, "at {at}");
    }
    assert_eq!(errors, 1);
}

#[test]
fn a_restoring_volume_does_not_move_to_a_node_without_the_targets_key() {
    let rig = empty_cluster(Setup { secure: true, ..nodes(3) });
    rig.create_volume(&["--size", &BYTES.to_string()]).unwrap();
    let directory = rig.root().join("backups");
    fs::create_dir(&directory).unwrap();
    rig.run(&format!("backup target add vault file://{} --key-file key", directory.display()));
    rig.fill();
    rig.run("backup create demo --name one");
    // A damaged chunk keeps the restore unfinished.
    let pack = object(&directory, "packs");
    let [.., (altered, _)] = damages(&fs::read(&pack).unwrap());
    fs::write(pack, altered.unwrap()).unwrap();
    rig.run("volume restore demo@one --as new --encrypted=false");
    rig.run("volume attach new");
    fs::write(rig.wrapping_keys(1), wrapping_key()).unwrap();
    rig.refuses("volume move new node2", "which this node lacks");
}

#[test]
fn a_refusing_store_is_reported_and_the_backup_continues_afterwards() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let (mut model, add) = (rig.fill(), format!("backup target add vault {}", access(&store)));
    store.set(|faults| faults.ignores_conditions = true);
    has(&rig.fails(&add), &["ignores conditional writes"]);
    store.set(|faults| faults.ignores_conditions = false);
    let other = holdfast_tests::s3::S3Server::start().unwrap();
    other.set(|faults| faults.rejects_conditions = true);
    let error = rig.fails(&format!("backup target add other {}", access(&other)));
    has(&error, &["does not support conditional writes", "use another store"]);
    assert!(other.objects("").is_empty());
    let elsewhere = add.replace("vault s3://bucket", "other s3://absent");
    has(&rig.fails(&elsewhere), &["s3://absent/holdfast/", "NoSuchBucket"]);

    store.set(|faults| faults.full = true);
    let error = rig.fails("backup create demo --name one");
    has(&error, &["s3://bucket/holdfast/volumes/", "the store is full", "add space"]);
    has(&error, &["in the background", "@one --from vault --if-running`"]);
    rig.until("volume show demo", |volume| volume["backups"]["errors"]["vault"].is_string());
    assert_eq!(rig.metric("holdfast_backup_failing"), 1.0);
    has(&rig.run("status"), &["NOT HEALTHY: volumes whose backups fail: demo", "FAILING"]);
    store.set(|faults| faults.full = false);
    rig.until("backup status", is_empty);
    assert_eq!(rig.metric("holdfast_backup_failing"), 0.0);
    rig.check_export("demo@one", &access(&store), &model);

    // The credentials expire during an upload.
    rig.write("demo", &mut model, 0, MIB);
    store.set(|faults| faults.hold_from_bytes = Some(MIB / 2));
    let waiting = rig.spawn("backup create demo --name two");
    WAIT.until("the upload", || store.counts().held > 0);
    store.set(|it| (it.expired_key, it.hold_from_bytes) = (Some(ACCESS_KEY_ID.into()), None));
    let output = finish(waiting);
    assert_eq!(output.code, 1);
    has(&output.err, &["s3://bucket/holdfast/volumes/", "ExpiredToken", "backup target add"]);
    rig.run(&add.replace(ACCESS_KEY_ID, "renewed"));
    rig.until("backup status", is_empty);
    store.set(|faults| faults.expired_key = None);
    rig.check_export("demo@two", &access(&store), &model);
    has(&rig.run("events"), &["backup demo@two: failed, and is retried", "demo@two: complete"]);
}

#[test]
fn an_interrupted_command_leaves_the_backup_running_and_a_deletion_cancels_it() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    rig.fill();
    store.set(|faults| faults.hold_from_bytes = Some(MIB));
    let interrupted = rig.spawn("backup create demo --name one");
    WAIT.until("the upload", || store.counts().held > 0);
    // The second command waits for the same backup.
    let waiting = rig.spawn("backup create demo --name one");
    kill_process(Pid::from_child(&interrupted), Signal::INT).unwrap();
    let id = rig.show("volume show demo")["id"].take();
    let cancel = format!("backup delete {}@one --from vault --if-running", id.as_str().unwrap());
    finish(interrupted).exits(1, &cancel);
    has(&rig.run("backup show demo@one"), &["uploading"]);
    has(&rig.run("backup status"), &["backup one", "node1", "of 8MiB"]);
    WAIT.until("the second command", || {
        // The command handles SIGINT (bit 1) only while it waits.
        let status = fs::read_to_string(format!("/proc/{}/status", waiting.id())).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        u64::from_str_radix(caught.trim(), 16).unwrap() & 2 != 0
    });

    rig.run("backup delete demo@one");
    finish(waiting).exits(1, "cancelled");
    store.set(|faults| faults.hold_from_bytes = None);
    WAIT.until("the late upload", || !store.objects("/packs/").is_empty());
    rig.run("backup collect --grace 0s");
    assert!(store.objects("/packs/").is_empty());
    assert!(rig.backups().is_empty() && rig.names("snapshot list").is_empty());
}

#[test]
fn a_running_backup_continues_when_its_volume_is_recovered_from_the_last_disk() {
    let (rig, store) = cluster_with_store(nodes(3), BYTES);
    let model = rig.fill();
    rig.identical(0).unwrap();
    store.set(|faults| faults.hold_from_bytes = Some(MIB));
    rig.run("backup create demo --name one --no-wait");
    WAIT.until("the upload", || store.counts().held > 0);
    let disks = rig.show("disk list");
    // The first node restarts too, because its upload has already read all the data.
    (0..3).for_each(|node| rig.kill(node).unwrap());
    for node in [1, 2] {
        let empty = rig.root().join(format!("empty{node}"));
        fs::create_dir(&empty).unwrap();
        rig.exchange_disk(node, empty);
    }
    (0..3).for_each(|node| rig.start(node).unwrap());
    rig.until("volume recover demo", |recovery| recovery["needed"] == true);
    WAIT.until("the recovery", || {
        rig.try_run("volume recover demo --accept-data-loss --from node1").code == 0
    });
    store.set(|faults| faults.hold_from_bytes = None);
    for lost in disks.as_array().unwrap().iter().filter(|disk| disk["node"] != "node1") {
        let remove = format!("disk remove {}", lost["id"].as_str().unwrap());
        WAIT.until(&remove, || rig.try_run(&remove).code == 0);
    }
    rig.until("backup status", |transfers| transfers.as_array().unwrap().is_empty());
    rig.check_restore("demo@one", &model);
    rig.until_status_is_healthy(0);
}

#[test]
fn a_limited_backup_resumes_on_another_node_after_its_node_is_killed() {
    const LEAVES: usize = 5;
    const RATE: usize = MIB;
    let (rig, store) = cluster_with_store(Setup::three(), LEAVES * LEAF);
    rig.run(&format!("backup target add vault {} --rate {RATE}", access(&store)));
    let mut model = vec![0; LEAVES * LEAF];
    (0..LEAVES).for_each(|leaf| rig.write("demo", &mut model, leaf * LEAF + MIB, RATE));

    store.take_counts();
    // The first checkpoint uploads the first pack, and commits the second root.
    store.set(|faults| (faults.hold_from_bytes, faults.passes) = (Some(RATE / 2), 1));
    let mut command = rig.command("backup create demo --name one -o json --api");
    let piped = std::process::Stdio::piped;
    let waiting = command.arg(rig.dir(1).join("api.sock")).stdout(piped()).spawn().unwrap();
    WAIT.until("a checkpoint", || store.objects("/roots/").len() >= 2);
    assert_eq!(rig.show("backup status")[0]["node"], "node1");
    rig.kill(0).unwrap();
    let before = store.take_counts().put_bytes as usize;
    store.set(|faults| faults.hold_from_bytes = None);

    let output = finish(waiting);
    assert_eq!(output.code, 0, "{}", rig.logs());
    let after = store.counts().put_bytes as usize;
    assert!(before >= RATE * 3 / 4 && after < LEAVES * RATE - before / 2, "{before} {after}");
    let backup = &serde_json::from_str::<serde_json::Value>(&output.out).unwrap()[0];
    let least_ms = (number(&backup["uploaded_bytes"]) - RATE) * 1000 / RATE;
    assert!(number(&backup["completed_ms"]) - number(&backup["taken_ms"]) >= least_ms, "{backup}");
    rig.check_export("demo@one", &access(&store), &model);
}
