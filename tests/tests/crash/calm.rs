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
