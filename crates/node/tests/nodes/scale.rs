//! The work for one volume does not grow with the number of other volumes.

use crate::{
    common::{Running, cluster, eventually},
    three::formed,
};
use holdfast_api::types::{AttachVolume, CreateVolume, NodeRole};

/// The volumes that exist already. Any work that visits them all exceeds the limits below.
const OTHERS: u64 = 60;

async fn create_and_attach(node: &Running, name: &str) {
    let create = serde_json::json!({ "name": name, "size_bytes": 1 << 20 });
    let create: CreateVolume = serde_json::from_value(create).unwrap();
    node.client.create_volume(&create).await.unwrap();
    node.client.attach_volume(name, &AttachVolume { node: None, read_only: false }).await.unwrap();
}

/// The volumes that the node has examined for the reconciler, for attachments and in reports.
async fn examined(node: &Running) -> [u64; 3] {
    let page = node.client.metrics().await.unwrap();
    ["reconcile", "attach", "report"].map(|work| {
        let series = format!("holdfast_control_volumes_examined_total{{work=\"{work}\"}} ");
        page.lines().find_map(|line| line.strip_prefix(&series)).unwrap().parse().unwrap()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_attach_and_get_examine_no_other_volume() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Running> = cluster(dir.path(), 3).into_iter().map(Running::start).collect();
    formed(&mut nodes).await;
    // The leader also requests full reports, for the repair controller.
    let follower = async || {
        let all = nodes[0].client.nodes().await.ok()?;
        all.iter().position(|node| node.role == NodeRole::Voter)
    };
    let node = &nodes[eventually("a follower", follower).await];
    for number in 0..OTHERS {
        create_and_attach(node, &format!("other{number}")).await;
    }

    let before = examined(node).await;
    create_and_attach(node, "new").await;
    let attached = examined(node).await;
    for (before, after) in before.into_iter().zip(attached) {
        assert!((1..OTHERS).contains(&(after - before)), "{before} and then {attached:?}");
    }

    let volume = node.client.volume("new").await.unwrap();
    assert_eq!(volume.state, "serving");
    assert!(volume.replicas.iter().all(|it| it.last_lsn.is_some() && it.used_bytes.is_some()));
    let [_, _, reported] = examined(node).await;
    assert_eq!(reported - attached[2], 4, "one engine and three replicas");
    for node in nodes {
        node.stop().await;
    }
}
