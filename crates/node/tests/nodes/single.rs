//! One node: the volume of a quick start, and everything that the API changes.

use crate::common::{Running, config, create, with_volume};
use holdfast_api::{
    client::ClientError,
    types::{
        AttachVolume, ErrorCode, Expect, NodeRole, Reason, ResizeVolume, SetPlacement, SetReplicas,
        Verdict, VolumeFilter, VolumePhase, VolumeState,
    },
};
use holdfast_local::NodeError;

fn refused<T: std::fmt::Debug>(result: Result<T, ClientError>) -> (ErrorCode, String) {
    match result {
        Err(ClientError::Refused(error)) => (error.code, error.to_string()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quick_start_serves_the_same_bytes_again() {
    let dir = tempfile::tempdir().unwrap();
    let config = with_volume(config(dir.path()), 16 << 20);
    let mut node = Running::start(config.clone());
    let ready = node.ready().await;
    let volume = ready.volume.unwrap();
    assert!(volume.created && volume.size_bytes == 16 << 20);
    let (mut nbd, size_bytes, _) = node.nbd("demo");
    assert_eq!(size_bytes, 16 << 20);
    assert_eq!(nbd.write(8192, &[7; 4096]), 0);
    let status = node.client.status().await.unwrap();
    assert_eq!(status.cluster.stale, None);
    assert_eq!((status.nodes.len(), status.nodes[0].role), (1, NodeRole::Leader));
    assert_eq!(status.disks.len(), 1);
    assert!(status.disks[0].recovery.is_some() && status.disks[0].failure.is_none());
    let demo = &status.volumes[0];
    assert_eq!((&*demo.name, &demo.state, demo.sessions), ("demo", &VolumeState::Serving, 1));
    assert_eq!(demo.attached.as_ref().unwrap().node, "node1");
    assert_eq!(demo.replicas.len(), 1);
    assert!(demo.replicas[0].voter && demo.replicas[0].ready);
    node.client.ready().await.unwrap();
    let epoch = demo.epoch;
    node.stop().await;

    let mut node = Running::start(config.clone());
    let again = node.ready().await;
    assert_eq!(again.node, ready.node, "the node id is stored in the data directory");
    assert!(!again.volume.unwrap().created);
    let mut nbd = node.nbd("demo").0;
    assert_eq!(nbd.read(8192, 8192), [vec![7; 4096], vec![0; 4096]].concat());
    let demo = node.client.volume("demo").await.unwrap();
    assert!(demo.epoch > epoch, "a new epoch for every start");
    let report = node.client.verify_volume("demo").await.unwrap();
    assert_eq!((report.verdict, report.blocks_compared), (Verdict::Identical, 1), "{report:?}");
    node.stop().await;

    let mut other = config;
    other.volume.as_mut().unwrap().size_bytes = Some(32 << 20);
    let error = Running::start(other).ended().await.unwrap_err();
    assert!(matches!(error, NodeError::Geometry { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_api_manages_a_volume_from_creation_to_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Running::start(config(dir.path()));
    assert_eq!(node.ready().await.volume, None);
    let client = node.client.clone();
    let made = client.create_volume(&create("pg", 4 << 20)).await.unwrap();
    assert_eq!((made.notice, &made.volume.state), (None, &VolumeState::Detached));
    assert!(made.volume.replicas[0].ready);
    let again = client.create_volume(&create("pg", 4 << 20)).await.unwrap();
    assert_eq!(again.volume.id, made.volume.id, "creation is idempotent");
    let taken = refused(client.create_volume(&create("pg", 8 << 20)).await);
    assert_eq!(taken.0, ErrorCode::Conflict, "{}", taken.1);
    let odd = refused(client.create_volume(&create("odd", 4097)).await);
    assert_eq!(odd.0, ErrorCode::Invalid, "{}", odd.1);
    let bad = refused(client.create_volume(&create("Bad!", 4096)).await);
    assert_eq!(bad.0, ErrorCode::Invalid, "{}", bad.1);
    let mut three = create("three", 4096);
    three.settings.replicas = Some(3);
    let few = refused(client.create_volume(&three).await);
    assert!(few.0 == ErrorCode::Conflict && few.1.contains("3 replicas need 3 nodes"), "{}", few.1);

    let attached = client.attach_volume("pg", &AttachVolume::default()).await.unwrap().volume;
    assert_eq!(
        (&attached.state, attached.attached.unwrap().read_only),
        (&VolumeState::Serving, false)
    );
    let mut nbd = node.nbd("pg").0;
    assert_eq!(nbd.write(0, &[5; 4096]), 0);
    let held = refused(client.delete_volume("pg").await);
    assert!(held.0 == ErrorCode::Conflict && held.1.contains("node1"), "{}", held.1);

    client.resize_volume("pg", &ResizeVolume { size_bytes: 8 << 20 }).await.unwrap();
    let smaller = refused(client.resize_volume("pg", &ResizeVolume { size_bytes: 4096 }).await);
    assert_eq!(smaller.0, ErrorCode::Conflict, "{}", smaller.1);
    let (mut larger, size_bytes, _) = node.nbd("pg");
    assert_eq!(size_bytes, 8 << 20, "a new connection sees the new size");
    assert_eq!(larger.write((8 << 20) - 4096, &[6; 4096]), 0);
    assert_eq!(larger.read(0, 4096), [5; 4096]);

    let read_only = AttachVolume { node: Some("node1".to_owned()), read_only: true };
    assert_eq!(refused(client.attach_volume("pg", &read_only).await).0, ErrorCode::Conflict);
    assert_eq!(larger.write(0, &[5; 4096]), 0, "the writer continues");
    drop((nbd, larger));
    client.attach_volume("pg", &read_only).await.unwrap();
    let (mut reader, _, flags) = node.nbd("pg");
    assert_eq!(flags & 2, 2, "NBD_FLAG_READ_ONLY");
    assert_eq!(reader.read(0, 4096), [5; 4096]);
    assert_ne!(reader.write(0, &[1; 4096]), 0);

    let report = client.verify_volume("pg").await.unwrap();
    assert_eq!((report.verdict, report.blocks_compared), (Verdict::Identical, 2), "{report:?}");
    let gone = client.detach_volume("pg").await.unwrap();
    assert_eq!((&gone.volume.state, gone.notice), (&VolumeState::Detached, None));
    let report = client.verify_volume("pg").await.unwrap();
    assert_eq!((report.verdict, report.blocks_compared), (Verdict::Identical, 2), "{report:?}");
    let elsewhere = AttachVolume { node: Some("node9".to_owned()), read_only: false };
    assert_eq!(refused(client.attach_volume("pg", &elsewhere).await).0, ErrorCode::NotFound);

    client.delete_volume("pg").await.unwrap();
    assert_eq!(refused(client.volume("pg").await).0, ErrorCode::NotFound);
    crate::common::eventually("the replica to be gone", async || {
        let volumes = client.volumes().await.unwrap();
        assert!(volumes.iter().all(|volume| volume.phase == VolumePhase::Deleting));
        volumes.is_empty().then_some(())
    })
    .await;
    let again = client.create_volume(&create("pg", 4096)).await.unwrap();
    assert_eq!(again.volume.size_bytes, 4096, "the name of a deleted volume can be reused");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_of_another_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("disk");
    let on_disk = |name: &str| {
        let mut config = with_volume(config(&dir.path().join(name)), 1 << 20);
        config.disks =
            vec![holdfast_local::DiskConfig { path: disk.clone(), capacity_bytes: None }];
        config
    };
    let first = Running::up(on_disk("one")).await;
    first.stop().await;
    let error = Running::start(on_disk("two")).ended().await.unwrap_err();
    assert!(matches!(error, NodeError::OthersDisk { .. }), "{error}");
    let first = Running::up(on_disk("one")).await;
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_can_be_added_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::up(config(&dir.path().join("data"))).await;
    let add = holdfast_api::types::AddDisk {
        node: None,
        path: dir.path().join("more").display().to_string(),
        capacity_bytes: Some(64 << 20),
        overwrite: None,
        take_over: false,
    };
    let added = node.client.add_disk(&add).await.unwrap();
    assert_eq!((added.capacity_bytes, &*added.node), (64 << 20, "node1"));
    assert_eq!(node.client.disks().await.unwrap().len(), 2);
    let twice = refused(node.client.add_disk(&add).await);
    assert_eq!(twice.0, ErrorCode::Conflict, "{}", twice.1);
    node.stop().await;
    let node = Running::up(config(&dir.path().join("data"))).await;
    let found = node.client.disks().await.unwrap();
    let found: Vec<_> = found.iter().map(|disk| (&disk.id, &disk.failure)).collect();
    assert!(found.len() == 2 && found.contains(&(&added.id, &None)), "{found:?}");
    node.client.remove_disk(&added.id).await.unwrap();
    let left = node.client.disks().await.unwrap();
    assert_eq!(left.len(), 1);
    node.client.create_volume(&create("pg", 4096)).await.unwrap();
    let held = refused(node.client.remove_disk(&left[0].id).await);
    assert!(held.0 == ErrorCode::Conflict && held.1.contains("pg"), "{}", held.1);
    assert_eq!(refused(node.client.remove_disk("nonsense").await).0, ErrorCode::NotFound);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preconditions_apply_to_volumes_that_are_named_outside_the_path() {
    fn body<T: serde::de::DeserializeOwned>(text: &str) -> T {
        serde_json::from_str(text).unwrap()
    }
    let [dir, bucket] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let node = Running::up(config(dir.path())).await;
    let id = node.client.create_volume(&create("pg", 4 << 20)).await.unwrap().volume.id;
    let path = bucket.path().display();
    let key = "5f1c9ae274b0d8366e42c7f9013dab8592e6407bd1c8fa3527b94e60ac1d73f8";
    let target = format!(r#"{{"name":"t","url":"file://{path}","key":"{key}"}}"#);
    node.client.add_backup_target(&body(&target)).await.unwrap();
    let [right, wrong] = [id, "another".to_owned()]
        .map(|id| node.client.expecting(Expect { if_id: Some(id), ..Expect::default() }));

    let put = body(r#"{"name":"s","volume":"pg","interval_s":3600,"keep":1}"#);
    assert_eq!(reason(wrong.put_schedule("snapshot", &put).await), Reason::NoVolume);
    right.put_schedule("snapshot", &put).await.unwrap();
    let pg = || VolumeFilter { volume: Some("pg".to_owned()) };
    assert_eq!(reason(wrong.remove_schedule("snapshot", "s", pg()).await), Reason::NoVolume);
    right.remove_schedule("snapshot", "s", pg()).await.unwrap();
    let of_selector = right.remove_schedule("snapshot", "s", VolumeFilter::default()).await;
    assert_eq!(refused(of_selector).0, ErrorCode::Invalid);

    let group = body(r#"{"name":"g","volumes":["pg"]}"#);
    assert_eq!(reason(wrong.create_snapshot_group(&group).await), Reason::NoVolume);
    right.create_snapshot_group(&group).await.unwrap();
    let backup = body(r#"{"sources":["pg"]}"#);
    assert_eq!(reason(wrong.create_backup("t", &backup).await), Reason::NoVolume);
    right.create_backup("t", &backup).await.unwrap();
    node.stop().await;
}

/// Models a controller whose duplicate requests arrive late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preconditions_make_late_duplicate_requests_harmless() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::up(config(dir.path())).await;
    let (client, here) = (node.client.clone(), AttachVolume::default());
    let by = |number| client.expecting(Expect { if_attachment: Some(number), ..Expect::default() });
    let free = client.expecting(Expect { if_free: true, ..Expect::default() });
    let old = client.create_volume(&create("pg", 4 << 20)).await.unwrap().volume.id;
    let old = client.expecting(Expect { if_id: Some(old), ..Expect::default() });

    let first = free.attach_volume("pg", &here).await.unwrap().volume;
    let again = free.attach_volume("pg", &here).await.unwrap().volume;
    assert_eq!((again.attachment, again.epoch), (first.attachment, first.epoch));
    let other = AttachVolume { read_only: true, ..here.clone() };
    assert_eq!(reason(free.attach_volume("pg", &other).await), Reason::Attached);
    by(first.attachment).detach_volume("pg").await.unwrap();
    let second = free.attach_volume("pg", &here).await.unwrap().volume.attachment;
    assert!(second > first.attachment);

    let late = by(first.attachment).detach_volume("pg").await.unwrap();
    assert!(late.notice.unwrap().contains("is over already"));
    assert_eq!(late.volume.attachment, second, "a late detach does not end a newer attachment");
    assert!(late.volume.attached.is_some());
    assert_eq!(reason(by(second + 1).detach_volume("pg").await), Reason::OtherAttachment);
    let local = SetPlacement { local: Some(true), ..SetPlacement::default() };
    let late = by(first.attachment);
    assert_eq!(reason(late.set_placement("pg", &local).await), Reason::OtherAttachment);
    by(second).set_placement("pg", &local).await.unwrap();
    late.set_placement("pg", &local).await.expect("the change is already in effect");
    let two = SetReplicas { replicas: 2, min_replicas: None };
    assert_eq!(reason(late.set_replicas("pg", &two).await), Reason::OtherAttachment);
    by(second).detach_volume("pg").await.unwrap();

    old.delete_volume("pg").await.unwrap();
    let new = client.create_volume(&create("pg", 4 << 20)).await.unwrap().volume;
    old.delete_volume("pg").await.unwrap();
    assert_eq!(
        client.volume("pg").await.unwrap().id,
        new.id,
        "a late delete does not remove a newer volume of the same name"
    );
    assert_eq!(reason(old.attach_volume("pg", &here).await), Reason::NoVolume);
    assert_eq!(reason(old.set_replicas("pg", &two).await), Reason::NoVolume);
    assert_eq!(reason(client.detach_volume("nothing").await), Reason::NoVolume);
    node.stop().await;
}

fn reason<T>(result: Result<T, ClientError>) -> Reason {
    match result {
        Err(ClientError::Refused(error)) => error.reason,
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("the request succeeded, but a refusal was expected"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_api_reads_typed_text() {
    use serde_json::{from_value, json};
    let dir = tempfile::tempdir().unwrap();
    let node = Running::up(config(dir.path())).await;
    for (kind, text, field, value) in [
        ("size", "1 mb", "size_bytes", json!(245 * 4096)),
        ("rate", "1MB/s", "rate_bytes", json!(1_000_000)),
        ("duration", "1H 30m", "duration_s", json!(5400)),
        ("tags", "a b,c,", "tags", json!(["a", "b", "c"])),
        ("scope", " db ", "volume", json!("db")),
        ("scope", "a = b c d=e", "selector", json!({ "a": "b c", "d": "e" })),
    ] {
        let parsed = node.client.parse_values(from_value(json!({ kind: text })).unwrap()).await;
        assert_eq!(json!(parsed.unwrap())[field], value, "{text}");
    }
    for (kind, text, cause) in [("rate", "100", "no unit"), ("scope", "a=b,c", "not KEY=VALUE")] {
        let parsed = node.client.parse_values(from_value(json!({ kind: text })).unwrap()).await;
        assert!(refused(parsed).1.contains(cause), "{text}");
    }
    let put = json!({ "name": "s", "selector": { "a": "b" }, "cron": "25 6\t* * *\n", "keep": 1 });
    let saved = node.client.put_schedule("snapshot", &from_value(put).unwrap()).await.unwrap();
    assert_eq!(saved.options.cron.unwrap(), "25 6 * * *");
    assert!(saved.notice.unwrap().contains("selects no volume"));
    let put = json!({ "name": "t", "selector": { "a": "b a=c" }, "interval_s": 3600, "keep": 1 });
    let saved = node.client.put_schedule("snapshot", &from_value(put).unwrap()).await.unwrap();
    assert!(saved.notice.unwrap().contains("each key once"));
    node.stop().await;
}
