//! A node that has shut down cleanly is still reported.

use holdfast_tests::cluster::{Cluster, Setup};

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
