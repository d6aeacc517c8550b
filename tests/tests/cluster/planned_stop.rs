//! A node that shuts down announces it.

use super::volume::{admitted, wait_healthy, write_block};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::tools::block_on;
use tokio::time::timeout;

/// Without the announcement, the write would wait for ten minutes.
#[test]
fn a_volume_with_two_replicas_does_not_wait_for_a_stopped_follower() {
    block_on(async {
        let cluster = &Cluster::formed(Setup::three().with(["--shrink-after-ms", "600000"]));
        cluster.run_at(0, "node cordon node3");
        cluster.run_at(0, "volume create demo --size 8MiB --replicas 2");
        cluster.attach(0).unwrap();
        wait_healthy(cluster, 0, 2);
        for connected in [Some(admitted(cluster, 0, VOLUME).await), None] {
            cluster.stop(1).unwrap();
            let client = match connected {
                Some(client) => client,
                None => admitted(cluster, 0, VOLUME).await,
            };
            timeout(COME_UP_MAX, write_block(&client, 0, 7))
                .await
                .expect("the write waits")
                .unwrap();
            cluster.start(1).unwrap();
            wait_healthy(cluster, 0, 2);
        }
        assert_eq!(cluster.verify(0).unwrap().1["verdict"], "identical");
        cluster.until_status_is_healthy(0);
    });
}

#[test]
fn a_stopped_node_raises_an_alert_until_it_returns() {
    let cluster = &Cluster::formed(Setup::three());
    cluster.stop(2).unwrap();
    let running = serde_json::json!({"nodes": [{"name": "node1"}, {"name": "node2"}]});
    crate::support::soon("the alert", || {
        let checked = cluster.check_alerts(&running, &[]);
        checked.is_err_and(|it| it.to_string().contains("HoldfastNodeDown"))
    });
    cluster.start(2).unwrap();
    cluster.until_status_is_healthy(0);
}
