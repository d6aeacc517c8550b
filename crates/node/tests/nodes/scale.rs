//! The work for one volume does not grow with the number of other volumes, and a report of the
//! cluster needs one query for each node.

use crate::{
    common::{Running, cluster, eventually, stop_all},
    three::formed,
};
use holdfast_api::types::{AttachVolume, CreateVolume, NodeRole, VolumeState};
use parking_lot::Mutex;
use std::{fmt::Debug, sync::Arc};
use tracing::{
    Event, Id, Metadata, Subscriber,
    field::Field,
    span::{Attributes, Record},
};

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
    let nodes = formed(cluster(dir.path(), 3)).await;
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
        assert!(
            (1..OTHERS).contains(&(after - before)),
            "examined volumes: {before} before, {attached:?} after"
        );
    }

    let volume = node.client.volume("new").await.unwrap();
    assert_eq!(volume.state, VolumeState::Serving);
    assert!(volume.replicas.iter().all(|it| it.last_lsn.is_some() && it.used_bytes.is_some()));
    let [_, _, reported] = examined(node).await;
    assert_eq!(reported - attached[2], 4, "one engine and three replicas");
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_idle_volumes_would_fit_a_scrape_of_500_kib() {
    // This is one more than a node lists completely.
    const VOLUMES: usize = 33;
    let dir = tempfile::tempdir().unwrap();
    let nodes = formed(cluster(dir.path(), 3)).await;
    // The leader has the largest metrics page.
    let leader = async || {
        let all = nodes[0].client.nodes().await.ok()?;
        all.iter().position(|node| node.role == NodeRole::Leader)
    };
    let node = &nodes[eventually("a leader", leader).await];
    for number in 0..VOLUMES {
        // Kubernetes gives volumes names of this length.
        create_and_attach(node, &format!("pvc-{number:036}")).await;
    }
    let settled = async || {
        let page = node.client.metrics().await.ok()?;
        let has = |series: &str| page.contains(&format!("\n{series} {VOLUMES}\n"));
        let is_surveyed = has("holdfast_cluster_volumes{health=\"healthy\"}");
        (is_surveyed && has("holdfast_idle_volumes_omitted")).then_some(page)
    };
    let page = eventually("idle and healthy volumes", settled).await;
    let lines = page.split_inclusive('\n').filter(|line| line.contains("volume=\"pvc-"));
    let of_volumes: usize = lines.map(str::len).sum();
    // Allow 20 more digits per volume for realistic sizes and space usage.
    let projected = page.len() - of_volumes + 1000 * (of_volumes / VOLUMES + 20);
    assert!(projected < 500 << 10, "{projected} bytes:\n{page}");

    let full = node.client.full_metrics().await.unwrap();
    let count = |page: &str, name: &str| page.matches(&format!("\nholdfast_{name}{{")).count();
    for (name, default, all) in [
        ("volume_serving", 1, 1),
        ("volume_health", 1, 1),
        ("volume_request_duration_seconds_count", 0, 3),
        ("volume_errors_total", 0, 1),
        ("replica_streaming", 0, 3),
    ] {
        assert_eq!([count(&page, name), count(&full, name)], [default * VOLUMES, all * VOLUMES]);
    }
    stop_all(nodes).await;
}

/// Records the sender and the receiver of each query in this process.
#[derive(Clone, Default)]
struct Queries(Arc<Mutex<Vec<Vec<String>>>>);

impl Subscriber for Queries {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
            && metadata.fields().iter().map(|it| it.name()).eq(["message", "from", "to"])
            && metadata.target().ends_with("member::queries")
    }

    fn event(&self, event: &Event<'_>) {
        let mut values = Vec::new();
        event.record(&mut |_: &Field, value: &dyn Debug| values.push(format!("{value:?}")));
        self.0.lock().push(values.split_off(1));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_sends_one_query_to_each_node() {
    const ROUNDS: usize = 21;
    let queries = Queries::default();
    tracing::subscriber::set_global_default(queries.clone()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let nodes = formed(cluster(dir.path(), 3)).await;
    // The leader also sends queries for the repair controller and the survey.
    let follower = async || {
        let all = nodes[0].client.nodes().await.ok()?;
        all.iter().position(|node| node.role == NodeRole::Voter)
    };
    let node = &nodes[eventually("a follower", follower).await];
    create_and_attach(node, "db").await;
    let mut counts = Vec::new();
    for _ in 0..ROUNDS {
        queries.0.lock().clear();
        let status = node.client.status().await.unwrap();
        assert!(status.disks.iter().all(|it| it.used_bytes.is_some()), "{status:?}");
        let sent = queries.0.lock();
        let count = |to: &str| sent.iter().filter(|it| it[..] == [&*status.node, to]).count();
        counts.push(Vec::from_iter(status.nodes.iter().map(|it| count(&it.id))));
    }
    // A periodic query of a controller can fall into a few rounds.
    counts.sort_by_key(|it| it.iter().sum::<usize>());
    assert_eq!(counts[ROUNDS / 2], [1, 1, 1], "{counts:?}");
    stop_all(nodes).await;
}
