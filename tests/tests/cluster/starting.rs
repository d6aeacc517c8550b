//! Sends every API operation to a node that is held at each stage of its start (ADR 0117).

use crate::support::{block_on, holdfast, soon};
use futures_util::future::join_all;
use holdfast_api::operation::{Needs, Operation};
use holdfast_tests::{
    cluster::{Cluster, Setup},
    tools,
};
use serde_json::Value;
use std::{fs, time::Duration};

const WITHOUT_CATALOGUE: &[Needs] = &[Needs::Catalogue, Needs::Cluster];

/// Checks that the node refuses exactly the operations with these needs, and gives `reason`.
fn refuses(cluster: &Cluster, node: usize, refused: &[Needs], reason: &str) {
    soon(reason, || {
        let answer = block_on(cluster.request(node, "POST", "/v1/volumes", &Value::Null));
        format!("{answer:?}").contains(reason)
    });
    let check = |(index, operation): (u32, &'static Operation)| async move {
        // A burst would exceed the limit on connections that have sent no request yet.
        tokio::time::sleep(Duration::from_millis(20) * index).await;
        let (id, route) = (operation.id, operation.route);
        let path = route.path.replace(['{', '}'], "");
        let error = cluster.request(node, route.method.as_str(), &path, &Value::Null).await.err();
        let is_starting = error.as_ref().is_some_and(|it| it.status == 503 && it.is("starting"));
        let is_refused = refused.contains(&route.needs);
        assert_eq!(is_starting, is_refused || id == "readyz", "{id}: {error:?}");
        if is_starting {
            // The readiness probe needs no token, so it must not reveal the reason.
            assert_eq!(format!("{error:?}").contains(reason), is_refused, "{id}: {error:?}");
        }
        assert!(route.needs != Needs::OwnState || is_refused || error.is_none(), "{error:?}");
    };
    let checked = block_on(join_all((0..).zip(holdfast_api::operations::all()).map(check)));
    assert!(checked.len() > 80, "{}", checked.len());
    println!("{} operations", checked.len());
}

fn stopped_cluster() -> Cluster {
    let cluster = Cluster::formed(Setup::three());
    (0..3).for_each(|node| cluster.stop(node).unwrap());
    cluster
}

fn finishes_with(cluster: &Cluster, others: [usize; 2], node: usize) {
    others.into_iter().for_each(|other| cluster.start(other).unwrap());
    soon("the end of the start", || cluster.ask(node, "node tag node1 up").code == 0);
}

#[test]
fn a_node_with_a_damaged_store_says_so_to_every_operation() {
    let cluster = &stopped_cluster();
    fs::write(cluster.dir(0).join("meta/meta.redb"), "").unwrap();
    cluster.start(0).unwrap();
    let all = [Needs::Nothing, Needs::OwnState, Needs::Catalogue, Needs::Cluster];
    refuses(cluster, 0, &all, "has to fetch the metadata again");
    finishes_with(cluster, [1, 2], 0);
}

#[test]
fn a_joining_node_counts_its_seeds() {
    let cluster = &Cluster::temporary(Setup::three());
    cluster.start(0).unwrap();
    refuses(cluster, 0, WITHOUT_CATALOGUE, "1 of 3 seeds agree");
    assert!(cluster.run_at(0, "support-bundle").contains("1 of 3 seeds agree"));
    assert!(cluster.ask(0, "explain -o json").out.contains("1 of 3 seeds agree"));
    let doctor = tools::run(holdfast("doctor --data-dir").arg(cluster.dir(0))).unwrap();
    assert!(doctor.out.contains("1 of 3 seeds agree"), "{doctor:?}");
    soon("the reason in the log", || cluster.log(0).contains("still starting: 1 of 3 seeds"));
    finishes_with(cluster, [1, 2], 0);
}

#[test]
fn a_member_that_cannot_register_serves_only_reads() {
    let cluster = &stopped_cluster();
    cluster.start_as(0, |it| it.args(["--zone", "new"])).unwrap();
    refuses(cluster, 0, &[Needs::Cluster], "a majority of the voters must be running");
    finishes_with(cluster, [1, 2], 0);
}

#[test]
fn a_node_that_starts_secure_never_calls_its_cluster_insecure() {
    let cluster = &Cluster::temporary(Setup { nodes: 1, ..Setup::three() }.with(["--secure"]));
    cluster.start(0).unwrap();
    let body = serde_json::json!({"role": "admin"});
    soon("a token", || {
        let error = block_on(cluster.request(0, "POST", "/v1/tokens", &body)).err();
        assert!(error.as_ref().is_none_or(|it| it.status == 0 || it.is("starting")), "{error:?}");
        error.is_none()
    });
}
