//! The metadata group keeps working while its members and their keys change.

use super::rig::{SecureCluster, expect_success, plain, secure};
use crate::support::soon;
use holdfast_tests::cluster::PEER_PORT;

fn joins(rig: &SecureCluster, node: usize) {
    rig.start(node).unwrap();
    rig.wait_for_log(node, "node is up");
}

#[test]
fn a_node_that_was_away_learns_the_key_of_a_leader_that_joined_meanwhile() {
    let rig = SecureCluster::founded(secure(4).with(["--voters", "1"]));
    let (witness, away, new) = (1, 2, 3);
    joins(&rig, witness);
    joins(&rig, away);
    rig.kill(away).unwrap();
    joins(&rig, new);
    // This change commits only when the witness has all earlier entries.
    rig.run_ok("token create --role viewer");
    rig.kill(witness).unwrap();
    // The only voter stays until the other running node has become a voter.
    expect_success(rig.ask(new, "node remove node1"));
    soon("the new one leads", || rig.ask(new, "status").out.contains("led by node4"));
    soon("the old one ends", || rig.has_ended(0).unwrap());

    rig.start(away).unwrap();
    rig.wait_for_log(away, "is not listed");
    rig.start(witness).unwrap();
    soon("node4 as the leader", || rig.ask(away, "status").out.contains("led by node4"));
    expect_success(rig.ask(away, "cluster rotate-keys"));
    rig.until_status_is_healthy(away);
}

#[test]
fn securing_waits_for_the_started_seeds_and_names_the_other() {
    let rig = SecureCluster::prepare(plain(3));
    (0..2).for_each(|node| rig.start(node).unwrap());
    soon("a group", || {
        rig.dir(0).join("api.sock").exists() && rig.ask(0, "node list").out.contains("node")
    });
    let absent = format!("no node advertises {};", rig.at(2, PEER_PORT));
    rig.ask(0, "cluster secure").exits(0, &absent);
}
