//! A node that votes and holds no replicas, and the cluster's default number of replicas.

use crate::support::items;
use holdfast_tests::cluster::{Cluster, Setup};

#[test]
fn new_volumes_get_the_default_number_of_replicas() {
    let cluster = &Cluster::formed(Setup::three());
    for (default, count) in [("1", 1), ("auto", 3)] {
        cluster.run_at(0, &format!("cluster defaults --replicas {default}"));
        cluster.run_at(0, &format!("volume create v{count} --size 8MiB"));
        let volume = cluster.show_at(0, &format!("volume show v{count}"));
        assert_eq!(items(&volume["replicas"]).count(), count);
    }
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_tie_breaker_gets_no_replica_and_no_advice_says_to_uncordon_it() {
    let cluster = &Cluster::temporary(Setup::three());
    (0..2).for_each(|node| cluster.start(node).unwrap());
    cluster.start_with(2, &["--role".into(), "tie-breaker".into()]).unwrap();
    cluster.until_at(0, "node list", |it| {
        items(it).count() == 3 && items(it).any(|it| it["tie_breaker"] == true)
    });
    cluster.until_at(0, "disk list", |it| items(it).count() == 2);
    cluster.run_at(0, "volume create demo --size 8MiB");
    assert_eq!(cluster.show_at(0, "volume show demo")["replicas_wanted"], 2);
    cluster.until_status_is_healthy(0);

    cluster.run_at(0, "volume replicas demo 3");
    let said = cluster.ask(0, "explain demo").out;
    assert!(said.contains("lower the number of replicas") && !said.contains("uncordon"), "{said}");
}
