//! Tests of three in-process nodes: bootstrap, replication, moving a volume, and node outages.

use crate::common::{Running, cluster, create, eventually, stop_all};
use holdfast_api::types::{
    AttachVolume, CreateVolume, NodeRole, ReplicaState, ResizeVolume, Verdict, VolumeState,
    VolumeStatus,
};
use holdfast_testkit::nbd::{Mode, READ, header};

pub(crate) async fn formed(configs: Vec<holdfast_local::Config>) -> Vec<Running> {
    let mut nodes: Vec<Running> = configs.into_iter().map(Running::start).collect();
    for node in nodes.iter_mut() {
        node.ready().await;
    }
    for node in nodes.iter() {
        eventually("three voters with a disk each", async || {
            let status = node.client.status().await.ok()?;
            let votes = |role| matches!(role, NodeRole::Leader | NodeRole::Voter);
            let all = status.nodes.iter().all(|node| node.online && votes(node.role));
            (status.nodes.len() == 3 && all && status.disks.len() == 3).then_some(())
        })
        .await;
    }
    nodes
}

async fn whole(node: &Running) -> VolumeStatus {
    eventually("all replicas in sync", async || {
        let volume = node.client.volume("demo").await.ok()?;
        let level = |replica: &holdfast_api::types::ReplicaStatus| {
            replica.voter && replica.state == ReplicaState::Streaming && replica.lag == Some(0)
        };
        (volume.state == VolumeState::Serving && volume.replicas.iter().all(level))
            .then_some(volume)
    })
    .await
}

fn on(node: &str) -> AttachVolume {
    AttachVolume { node: Some(node.to_owned()), read_only: false }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_on_three_nodes_survives_a_takeover_an_outage_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let configs = cluster(dir.path(), 3);
    let mut nodes = formed(configs).await;
    let mut ids = Vec::new();
    for node in &nodes {
        ids.push(node.client.status().await.unwrap().cluster.id.unwrap());
    }
    assert!(ids.iter().all(|id| *id == ids[0]), "one cluster: {ids:?}");

    let create = create("demo", 64 << 20);
    let made = nodes[2].client.create_volume(&create).await.unwrap();
    assert_eq!((made.notice, made.volume.replicas.len()), (None, 3));
    nodes[1].client.attach_volume("demo", &on("node1")).await.unwrap();
    let mut first = nodes[0].nbd("demo").0;
    for slot in 0..64u64 {
        assert_eq!(first.write(slot << 16, &[slot as u8 + 1; 8192]), 0);
    }
    let before = whole(&nodes[0]).await;
    let report = nodes[1].client.verify_volume("demo").await.unwrap();
    assert_eq!(report.verdict, Verdict::Identical, "{report:?}");
    assert_eq!((report.blocks_compared, report.replicas.len()), (128, 3));

    // Attaching elsewhere ends the old session. The new engine has a higher epoch and all the data.
    nodes[0].client.attach_volume("demo", &on("node2")).await.unwrap();
    first.send_ignoring_errors(&header(Mode::Simple, READ, 0, 77, 0, 4096));
    assert!(first.is_closed(), "the takeover must close the old session");
    let mut second = nodes[1].nbd("demo").0;
    assert_eq!(second.read(63 << 16, 4096), [64; 4096]);
    let after = whole(&nodes[2]).await;
    assert!(after.epoch > before.epoch);

    // With one node down, the set shrinks, and I/O and metadata changes continue. The replica votes
    // again after its node returns.
    let away = nodes.pop().unwrap().stop().await;
    assert_eq!(second.write(1 << 20, &[9; 4096]), 0);
    eventually("two voters", async || {
        let volume = nodes[0].client.volume("demo").await.ok()?;
        let members = volume.replicas.iter().filter(|replica| replica.voter).count();
        (members == 2).then_some(())
    })
    .await;
    let report = nodes[0].client.verify_volume("demo").await.unwrap();
    assert_eq!(report.verdict, Verdict::Incomplete, "one replica is unreachable: {report:?}");
    nodes.push(Running::up(away).await);
    whole(&nodes[0]).await;
    let report = nodes[0].client.verify_volume("demo").await.unwrap();
    assert_eq!(report.verdict, Verdict::Identical, "{report:?}");

    // After all nodes restart in a different order, the attached volume is served again.
    let mut configs = stop_all(nodes).await;
    configs.rotate_left(1);
    let nodes = formed(configs).await;
    let served = whole(&nodes[2]).await;
    assert_eq!(served.attached.unwrap().node, "node2");
    let mut again = nodes[0].nbd("demo").0;
    assert_eq!(again.read(1 << 20, 4096), [9; 4096]);
    stop_all(nodes).await;
}

/// The log that the late replica receives starts with the volume's old size, not its current one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_created_after_a_resize_becomes_a_voter() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = formed(cluster(dir.path(), 3)).await;
    let away = nodes.pop().unwrap().stop().await;
    let here = nodes[0].client.clone();
    for name in ["demo", "idle"] {
        let create = CreateVolume {
            settings: holdfast_api::types::VolumePatch { replicas: Some(3), ..Default::default() },
            ..create(name, 4 << 20)
        };
        here.create_volume(&create).await.unwrap();
    }
    // The attached volume's resize is a log record, while the idle one's is only in the catalogue.
    here.attach_volume("demo", &on("node1")).await.unwrap();
    for mib in [8, 12] {
        here.resize_volume("demo", &ResizeVolume { size_bytes: mib << 20 }).await.unwrap();
        here.resize_volume("idle", &ResizeVolume { size_bytes: mib << 20 }).await.unwrap();
        eventually("a write to the last block after the resize", async || {
            let mut nbd = nodes[0].nbd("demo").0;
            let said = nbd.write((mib << 20) - 4096, &[mib as u8; 4096]);
            (said == 0).then_some(())
        })
        .await;
    }
    nodes.push(Running::up(away).await);
    let level = whole(&nodes[0]).await;
    assert_eq!(level.size_bytes, 12 << 20);
    let report = here.verify_volume("demo").await.unwrap();
    assert_eq!((report.verdict, report.blocks_compared), (Verdict::Identical, 2), "{report:?}");

    eventually("all replicas of the idle volume", async || {
        let volume = here.volume("idle").await.ok()?;
        volume.replicas.iter().all(|replica| replica.ready).then_some(())
    })
    .await;
    here.attach_volume("idle", &on("node1")).await.unwrap();
    let mut nbd = nodes[0].nbd("idle").0;
    assert_eq!(nbd.write((12 << 20) - 4096, &[5; 4096]), 0);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_volumes_are_served_and_changes_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = formed(cluster(dir.path(), 3)).await;
    let create = CreateVolume {
        settings: holdfast_api::types::VolumePatch { replicas: Some(1), ..Default::default() },
        ..create("demo", 4 << 20)
    };
    let made = nodes[0].client.create_volume(&create).await.unwrap().volume;
    let home = made.replicas[0].node.clone();
    let index = nodes.iter().position(|node| node.config.name.as_ref() == Some(&home)).unwrap();
    let supervisor = nodes.remove(index);
    supervisor.client.attach_volume("demo", &on(&home)).await.unwrap();
    let mut nbd = supervisor.nbd("demo").0;
    stop_all(nodes).await;
    eventually("a stale status", async || {
        let status = supervisor.client.status().await.unwrap();
        assert_eq!(status.volumes[0].state, VolumeState::Serving);
        status.cluster.stale
    })
    .await;
    assert_eq!(nbd.write(0, &[3; 4096]), 0);
    assert_eq!(nbd.read(0, 4096), [3; 4096]);
    let refused = supervisor.client.detach_volume("demo").await.unwrap_err().to_string();
    assert!(refused.contains("metadata group"), "{refused}");
    assert_eq!(nbd.read(0, 4096), [3; 4096]);
    supervisor.stop().await;
}
