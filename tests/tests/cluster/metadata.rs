//! The metadata group loses voters briefly, for a long time, or permanently.

use crate::on_cluster;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup};
use holdfast_tests::tools::ToolOutput;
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
    let nodes = cluster.wait(0, &["node", "list"], COME_UP_MAX, "three voters", three).unwrap();
    let (voters, spare): (Vec<usize>, Vec<usize>) = (0..cluster.len())
        .partition(|index| role_of(&nodes, cluster.name(*index)).is_some_and(votes));
    (voters, spare[0])
}

#[test]
fn a_voter_that_stays_away_is_replaced_and_does_not_look_healthy() {
    on_cluster(four("2s"), |cluster, _| {
        let (voters, spare) = voters_and_spare(cluster);
        let lost = voters.into_iter().find(|voter| *voter != 0).unwrap();
        let (lost_name, spare_name) = (cluster.name(lost), cluster.name(spare));
        let asked = if spare == 0 { (lost + 1) % 4 } else { 0 };
        cluster.kill(lost).unwrap();
        let table = cluster.cli(asked, &["node", "list"]).unwrap();
        assert!(table.contains("2 of 3 voters") && table.contains("offline"), "{table}");
        let replaced = |nodes: &Value| {
            let role = |name| role_of(nodes, name).unwrap();
            votes(role(spare_name)) && role(lost_name)["role"] == "learner"
        };
        cluster.wait(asked, &["node", "list"], COME_UP_MAX, "another voter", replaced).unwrap();
        let events = cluster.cli(asked, &["events"]).unwrap();
        assert!(events.contains("the voters are now"), "{events}");
        let table = cluster.cli(asked, &["node", "list"]).unwrap();
        assert!(!table.contains("voters of the metadata group"), "{table}");
        cluster.start(lost).unwrap();
        let back = |nodes: &Value| {
            let node = role_of(nodes, lost_name).unwrap();
            node["online"] == true && node["role"] == "learner"
        };
        cluster.wait(lost, &["node", "list"], COME_UP_MAX, "a learner", back).unwrap();
    });
}

fn recover(cluster: &Cluster, index: usize, further: &[&str]) -> ToolOutput {
    let words = ["cluster", "recover"].iter().chain(further);
    cluster.offline(index, &words.map(Into::into).collect::<Vec<_>>()).unwrap()
}

#[test]
fn a_group_that_lost_its_majority_is_recovered_from_one_node() {
    on_cluster(four("10m"), |cluster, dir| {
        let (voters, spare) = voters_and_spare(cluster);
        let [left, second, third] = voters[..] else { panic!("{voters:?}") };
        let before = cluster.json(left, &["status"]).unwrap();
        let file = dir.join("export.json");
        cluster.cli(left, &["cluster", "export", file.to_str().unwrap()]).unwrap();
        let export: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        assert_eq!(export["cluster"], before["cluster"]["id"]);
        assert_eq!(export["volumes"].as_array().unwrap().len(), 1);

        // Recovery is refused while the node or the rest of its group is running.
        let running = recover(cluster, left, &["--majority-is-lost"]);
        assert!(running.code == 1 && running.err.contains("in use"), "{running:?}");
        cluster.stop(left).unwrap();
        let refused = recover(cluster, left, &["--majority-is-lost"]);
        assert!(refused.code == 1 && refused.err.contains("start"), "{refused:?}");

        cluster.kill(second).unwrap();
        cluster.kill(third).unwrap();
        let look = recover(cluster, left, &[]);
        println!("{}", look.out);
        for part in ["Nothing was changed", "unreachable", "this node", "latest.json"] {
            assert!(look.code == 0 && look.out.contains(part), "{part}: {look:?}");
        }
        let older = recover(cluster, left, &["--from", file.to_str().unwrap()]);
        assert!(older.code == 0 && older.out.contains("when the export was written"), "{older:?}");
        let done = recover(cluster, left, &["--majority-is-lost"]);
        assert_eq!(done.code, 0, "{done:?}");

        // The spare node joins the new group automatically, without a restart.
        cluster.start(left).unwrap();
        let name = cluster.name(spare);
        let both = |nodes: &Value| {
            let node = role_of(nodes, name).unwrap();
            node["online"] == true && votes(node)
        };
        cluster.wait(left, &["node", "list"], COME_UP_MAX, "it joins", both).unwrap();
        assert!(!cluster.has_ended(spare).unwrap());

        // The old majority returns, and changes nothing.
        cluster.start(second).unwrap();
        cluster.start(third).unwrap();
        cluster.wait_formed().unwrap();
        let after = cluster.json(third, &["status"]).unwrap();
        assert_eq!(after["cluster"]["id"], before["cluster"]["id"]);
        let epoch = |status: &Value| status["volumes"][0]["epoch"].as_u64().unwrap();
        assert!(epoch(&after) > epoch(&before) + 1_000_000, "{after:#}");
        cluster.wait_served(0).unwrap();
        cluster.wait_healthy(0).unwrap();
        cluster.identical(0).unwrap();
    });
}
