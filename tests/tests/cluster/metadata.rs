//! The metadata group loses voters briefly, for a long time, or permanently.

use crate::support::demo_cluster;
use holdfast_tests::cluster::{Cluster, Setup};
use serde_json::Value;

fn four(replace_after: &str) -> Setup {
    Setup { nodes: 4, ..Setup::three().with(["--replace-after", replace_after]) }
}

fn votes(node: &Value) -> bool {
    matches!(node["role"].as_str(), Some("voter" | "leader"))
}

fn role_of<'a>(nodes: &'a Value, name: &str) -> Option<&'a Value> {
    nodes.as_array()?.iter().find(|node| node["name"] == name)
}

/// Returns the three voters, and the node that does not vote.
fn voters_and_spare(cluster: &Cluster) -> (Vec<usize>, usize) {
    let three = |nodes: &Value| {
        nodes.as_array().is_some_and(|nodes| nodes.iter().filter(|node| votes(node)).count() == 3)
    };
    let nodes = cluster.until_at(0, "node list", three);
    let (voters, spare): (Vec<usize>, Vec<usize>) = (0..cluster.len())
        .partition(|index| role_of(&nodes, cluster.name(*index)).is_some_and(votes));
    (voters, spare[0])
}

#[test]
fn a_voter_that_stays_away_is_replaced_and_does_not_look_healthy() {
    let cluster = &demo_cluster(four("2s"));
    let (voters, spare) = voters_and_spare(cluster);
    let lost = voters.into_iter().find(|voter| *voter != 0).unwrap();
    let (lost_name, spare_name) = (cluster.name(lost), cluster.name(spare));
    let asked = if spare == 0 { (lost + 1) % 4 } else { 0 };
    cluster.kill(lost).unwrap();
    let table = cluster.run_at(asked, "node list");
    assert!(table.contains("2 of 3 voters") && table.contains("offline"), "{table}");
    cluster.until_at(asked, "node list", |nodes| {
        let role = |name| role_of(nodes, name).unwrap();
        votes(role(spare_name)) && role(lost_name)["role"] == "learner"
    });
    let events = cluster.run_at(asked, "events");
    assert!(events.contains("the voters are now"), "{events}");
    let table = cluster.run_at(asked, "node list");
    assert!(!table.contains("voters of the metadata group"), "{table}");
    cluster.start(lost).unwrap();
    cluster.until_at(lost, "node list", |nodes| {
        let node = role_of(nodes, lost_name).unwrap();
        node["online"] == true && node["role"] == "learner"
    });
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_group_that_lost_its_majority_is_recovered_from_one_node() {
    let cluster = &demo_cluster(four("10m"));
    let dir = cluster.root();
    let (voters, spare) = voters_and_spare(cluster);
    let [survivor, second, third] = voters[..] else { panic!("{voters:?}") };
    let before = cluster.show_at(survivor, "status");
    let file = dir.join("export.json");
    cluster.cli(survivor, &["cluster", "export", file.to_str().unwrap()]).unwrap();
    let export: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    assert_eq!(export["cluster"], before["cluster"]["id"]);
    assert_eq!(export["volumes"].as_array().unwrap().len(), 1);

    // Recovery is refused while the node or the rest of its group is running.
    cluster.ask(survivor, "cluster recover --majority-is-lost").exits(1, "in use");
    cluster.stop(survivor).unwrap();
    cluster.ask(survivor, "cluster recover --majority-is-lost").exits(1, "start");

    cluster.kill(second).unwrap();
    cluster.kill(third).unwrap();
    let preview = cluster.ask(survivor, "cluster recover");
    println!("{}", preview.out);
    for part in ["Nothing was changed", "unreachable", "this node", "latest.json"] {
        assert!(preview.code == 0 && preview.out.contains(part), "{part}: {preview:?}");
    }
    let mistyped = cluster.ask(survivor, &format!("cluster recover --from {}x", file.display()));
    assert!(mistyped.code != 0 && mistyped.err.contains("cannot use the export"), "{mistyped:?}");
    let older = cluster.ask(survivor, &format!("cluster recover --from {}", file.display()));
    assert!(older.code == 0 && older.out.contains("when the export was written"), "{older:?}");
    cluster.run_at(survivor, "cluster recover --majority-is-lost");

    // The spare node joins the new group automatically, without a restart.
    cluster.start(survivor).unwrap();
    let name = cluster.name(spare);
    cluster.until_at(survivor, "node list", |nodes| {
        let node = role_of(nodes, name).unwrap();
        node["online"] == true && votes(node)
    });
    assert!(!cluster.has_ended(spare).unwrap());

    // The old majority returns, and changes nothing.
    cluster.start(second).unwrap();
    cluster.start(third).unwrap();
    cluster.wait_formed().unwrap();
    let after = cluster.show_at(third, "status");
    assert_eq!(after["cluster"]["id"], before["cluster"]["id"]);
    let epoch = |status: &Value| status["volumes"][0]["epoch"].as_u64().unwrap();
    assert!(epoch(&after) > epoch(&before) + 1_000_000, "{after:#}");
    cluster.wait_served(0).unwrap();
    cluster.wait_healthy(0).unwrap();
    cluster.identical(0).unwrap();
    cluster.until_status_is_healthy(0);
}
