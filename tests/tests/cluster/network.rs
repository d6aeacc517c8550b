//! Nodes cut off from each other, in network namespaces with packet filters.

use crate::support::{block_on, demo_cluster};
use holdfast_tests::Result;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::tools::blocking;
use holdfast_tests::verify::client::{Client, Load};
use std::sync::Arc;
use std::time::Duration;

/// The duration of the load before, during and after a partition.
const LOAD: Duration = Duration::from_secs(2);
/// The duration of a partition, which outlasts leases, failure detection and elections.
const CUT: Duration = Duration::from_secs(8);
/// The minimum number of operations for a meaningful load. A slow machine gets more time.
const OPERATIONS_MIN: u64 = 250;

/// Runs the load while `act` disturbs the network, and then checks the volume and its replicas.
/// `act` returns the node that serves the volume at the end.
fn under_load(setup: Setup, act: impl AsyncFn(&Arc<Cluster>, &Client) -> Result<usize>) {
    let cluster = &demo_cluster(setup);
    let load = Load { moves: true, ..Load::default() };
    let report = block_on(async {
        let client = Client::new(load);
        client.serve(cluster.target(0));
        assert_progress(&client, LOAD).await;
        let engine = act(cluster, &client).await.unwrap();
        assert_progress(&client, LOAD).await;
        client.pause().await;
        assert!(cluster.identical(engine).unwrap() > 0);
        assert!(
            client.sweep(&cluster.target(engine)).await,
            "the server disconnected during the sweep"
        );
        client.report()
    });
    println!("{report}");
    report.verdict(2 * OPERATIONS_MIN).unwrap();
}

/// Lets the load run for `during`, and asserts that operations are still answered afterwards.
async fn assert_progress(client: &Client, during: Duration) {
    tokio::time::sleep(during).await;
    let before = client.report().operations();
    let enough = client.answers(OPERATIONS_MIN, COME_UP_MAX).await;
    let done = client.report().operations() - before;
    assert!(enough, "{done} operations in {COME_UP_MAX:?}, after {during:?}");
}

#[test]
fn an_engine_cut_off_from_the_quorum_writes_nothing_and_is_replaced() {
    under_load(Setup::three().in_namespaces(), async |cluster, client| {
        let network = cluster.network();
        network.cut(0, 1)?;
        network.cut(0, 2)?;
        // Requests in flight may still complete, but no later one may.
        tokio::time::sleep(LOAD).await;
        let before = client.report().operations();
        tokio::time::sleep(LOAD).await;
        assert_eq!(client.report().operations(), before, "the engine answered without a quorum");
        blocking(cluster, |cluster| {
            cluster.cli(1, &["volume", "attach", VOLUME, "--node", cluster.name(1)])?;
            cluster.wait_served(1)
        })
        .await?;
        client.serve(cluster.target(1));
        assert_progress(client, LOAD).await;
        network.heal()?;
        Ok(1)
    });
}

#[test]
fn attached_volumes_are_served_without_a_metadata_quorum() {
    let setup = Setup { nodes: 5, ..Setup::three().with(["--voters", "5"]) };
    under_load(setup, async |cluster, client| {
        let holders = cluster.holders(0)?;
        let (with, without): (Vec<usize>, Vec<usize>) = (0..5).partition(|it| holders.contains(it));
        let engine = with[0];
        blocking(cluster, move |cluster| cluster.attach(engine)).await?;
        client.serve(cluster.target(engine));
        // This kills three of five voters, but only one of three replicas.
        let killed = [without[0], without[1], with[1]];
        assert_progress(client, Duration::ZERO).await;
        killed.iter().try_for_each(|node| cluster.kill(*node))?;
        assert_progress(client, CUT).await;
        assert_ne!(cluster.ask(engine, "volume create other --size 64MiB").code, 0);
        killed.iter().try_for_each(|node| cluster.start(*node))?;
        Ok(engine)
    });
}
