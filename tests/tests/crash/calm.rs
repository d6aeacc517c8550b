//! The check behind `holdfast-verify --calm` notices a cluster's reactions.

use crate::support::soon;
use holdfast_tests::calm::Watch;
use holdfast_tests::cluster::{Cluster, Setup};

#[test]
fn a_failover_a_condition_and_a_warning_are_noticed() {
    let cluster = &Cluster::formed(Setup::three());
    cluster.create_volume(&["--size", "8MiB"]).unwrap();
    let watch = Watch::begin(cluster).unwrap();
    let notices = |what: &str| {
        soon(what, || watch.check(cluster, 1).is_err_and(|it| it.to_string().contains(what)));
    };
    cluster.attach(1).unwrap();
    notices("change: volume \"demo\"");
    cluster.kill(2).unwrap();
    notices("condition: ");
    notices("warning: node");
}

#[test]
fn deleted_views_and_an_announced_stop_cause_no_warning_about_replicas() {
    let cluster = &Cluster::formed(Setup::three());
    cluster.create_volume(&["--size", "8MiB"]).unwrap();
    for name in ["one", "two", "three", "four"] {
        cluster.cli(0, &["snapshot", "create", "demo", name]).unwrap();
        for step in ["attach", "detach"] {
            cluster.cli(0, &["snapshot", step, &format!("demo@{name}")]).unwrap();
        }
    }
    soon("a view is deleted", || cluster.log(0).contains("replica deleted"));
    cluster.stop(2).unwrap();
    soon("the stop is logged", || cluster.log(0).contains("node has shut down"));
    for node in 0..cluster.len() {
        let log = cluster.log(node);
        let warning = log.lines().find(|it| it.contains(" WARN ") && it.contains(" a replica "));
        assert_eq!(warning, None);
    }
}
