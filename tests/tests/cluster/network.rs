//! Nodes cut off from each other, in network namespaces with packet filters.

use crate::on_cluster;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::verify::client::{Client, Load};
use holdfast_tests::{Error, Result};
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
    on_cluster(setup, |cluster, dir| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let load = Load { moves: true, ..Load::default() };
        let outcome = tokio::task::LocalSet::new().block_on(&runtime, async {
            let client = Client::new(load);
            client.serve(cluster.target(0));
            goes_on(&client, LOAD).await;
            let engine = act(cluster, &client).await?;
            goes_on(&client, LOAD).await;
            client.pause().await;
            let compared = blocking(cluster, move |cluster| cluster.identical(engine)).await?;
            assert!(compared > 0);
            assert!(client.sweep(&cluster.target(engine)).await, "it went away while it was read");
            Ok::<_, Error>(client.report())
        });
        let report = outcome.unwrap_or_else(|error| panic!("{error}\nin {}", dir.display()));
        println!("{report}");
        let verdict = report.verdict(2 * OPERATIONS_MIN);
        assert!(verdict.is_ok(), "{verdict:?}\nin {}\n{}", dir.display(), cluster.logs());
    });
}

async fn blocking<T: Send + 'static>(
    cluster: &Arc<Cluster>,
    act: impl FnOnce(&Cluster) -> Result<T> + Send + 'static,
) -> Result<T> {
    let cluster = cluster.clone();
    let done = tokio::task::spawn_blocking(move || act(&cluster)).await;
    done.map_err(|error| Error::Server(error.to_string()))?
}

fn three() -> Setup {
    Setup::three().in_namespaces()
}

/// Lets the load run for `during`, and asserts that operations are still answered afterwards.
async fn goes_on(client: &Client, during: Duration) {
    tokio::time::sleep(during).await;
    let before = client.report().operations();
    let enough = client.answers(OPERATIONS_MIN, COME_UP_MAX).await;
    let done = client.report().operations() - before;
    assert!(enough, "{done} operations in {COME_UP_MAX:?}, after {during:?}");
}

#[test]
fn an_engine_cut_off_from_the_quorum_writes_nothing_and_is_replaced() {
    under_load(three(), async |cluster, client| {
        let network = cluster.network();
        network.cut(0, 1)?;
        network.cut(0, 2)?;
        // Requests in flight may still complete, but no later one may.
        tokio::time::sleep(LOAD).await;
        let before = client.report().operations();
        tokio::time::sleep(LOAD).await;
        assert_eq!(client.report().operations(), before, "it answers without a quorum");
        blocking(cluster, |cluster| {
            cluster.cli(1, &["volume", "attach", VOLUME, "--node", cluster.name(1)])?;
            cluster.wait_served(1)
        })
        .await?;
        client.serve(cluster.target(1));
        goes_on(client, LOAD).await;
        network.heal()?;
        Ok(1)
    });
}

#[test]
fn a_replica_that_cannot_send_does_not_block_io() {
    under_load(three(), async |cluster, client| {
        cluster.network().cut_one_way(2, 0)?;
        goes_on(client, CUT).await;
        cluster.network().heal()?;
        Ok(0)
    });
}

#[test]
fn a_replica_that_cannot_receive_does_not_block_io() {
    under_load(three(), async |cluster, client| {
        cluster.network().cut_one_way(0, 2)?;
        goes_on(client, CUT).await;
        cluster.network().heal()?;
        Ok(0)
    });
}

#[test]
fn the_metadata_group_is_cut_in_two() {
    under_load(three(), async |cluster, client| {
        let network = cluster.network();
        // First two nodes lose each other but still reach the third. Then one node is isolated.
        network.cut(1, 2)?;
        goes_on(client, CUT).await;
        network.heal()?;
        network.cut(2, 0)?;
        network.cut(2, 1)?;
        goes_on(client, CUT).await;
        network.heal()?;
        Ok(0)
    });
}

#[test]
fn attached_volumes_are_served_without_a_metadata_quorum() {
    let mut setup = Setup::three().with(["--voters", "5"]);
    setup.nodes = 5;
    on_cluster(setup, |cluster, _| {
        let show = cluster.json(0, &["volume", "show", VOLUME]).unwrap();
        let holds = |index: usize| {
            let name = cluster.name(index);
            show["replicas"].as_array().unwrap().iter().any(|replica| replica["node"] == name)
        };
        let (with, without): (Vec<usize>, Vec<usize>) = (0..5).partition(|index| holds(*index));
        let engine = with[0];
        cluster.attach(engine).unwrap();
        // This kills three of five voters, but only one of three replicas.
        let killed = [without[0], without[1], with[1]];
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let client = Client::new(Load { moves: true, ..Load::default() });
            client.serve(cluster.target(engine));
            goes_on(&client, LOAD).await;
            for index in killed {
                cluster.kill(index).unwrap();
            }
            goes_on(&client, CUT).await;
            let said = cluster.try_cli(engine, &["volume", "create", "other", "--size", "64MiB"]);
            assert_ne!(said.unwrap().code, 0, "a change without a metadata group");
            for index in killed {
                cluster.start(index).unwrap();
            }
            goes_on(&client, LOAD).await;
            client.pause().await;
            let whole = blocking(cluster, move |cluster| cluster.identical(engine));
            let compared = tokio::time::timeout(2 * COME_UP_MAX, whole).await;
            assert!(compared.unwrap().unwrap() > 0);
            assert!(client.sweep(&cluster.target(engine)).await);
            let verdict = client.report().verdict(2 * OPERATIONS_MIN);
            assert!(verdict.is_ok(), "{verdict:?}\n{}", cluster.logs());
        });
    });
}
