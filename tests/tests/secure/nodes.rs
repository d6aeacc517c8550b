//! The admission of nodes, and the errors on both sides when a node is refused.

use super::rig::{
    SecureCluster, assert_contains, expect_failure, expect_success, mistyped, plain, run, secure,
    with_clock_offset,
};
use crate::support::{holdfast, soon};
use holdfast_tests::cluster::{API_PORT, PEER_PORT, Setup};
use holdfast_tests::command;
use std::fs;

fn online(rig: &SecureCluster) -> usize {
    rig.run_json("node list")
        .as_array()
        .unwrap()
        .iter()
        .filter(|node| node["online"] == true)
        .count()
}

/// Starts two nodes. The first is the only voter, so it works without the second.
fn pair() -> SecureCluster {
    let rig = SecureCluster::founded(secure(2).with(["--voters", "1"]));
    rig.start(1).unwrap();
    rig.wait_formed().unwrap();
    rig
}

#[test]
fn only_a_good_token_lets_a_node_join() {
    let rig = SecureCluster::founded(secure(2));
    let brief = rig.run_ok("token create brief --expires 1s");
    let (good, revoked) = (rig.run_ok("token create"), rig.run_ok("token create gone"));
    let admin = rig.run_ok("token create --role admin");
    rig.run_ok("token revoke gone");
    soon("its end", || rig.run_json("token list").to_string().contains(r#""expired":true"#));
    for (token, cause) in [
        (mistyped(&good), "unknown to this cluster"),
        (revoked, "was revoked"),
        (brief, "brief expired"),
        (admin, "does not have the role join"),
    ] {
        fs::write(rig.join_token(), token).unwrap();
        rig.start(1).unwrap();
        rig.wait_for_log(1, cause);
        rig.wait_for_log(0, cause);
        soon("it gives up", || rig.has_ended(1).unwrap());
    }

    let without = SecureCluster::prepare(Setup {
        first_address: 2,
        ..plain(1).with(["--seed", &rig.at(0, PEER_PORT)])
    });
    without.start(0).unwrap();
    without.wait_for_log(0, "needs a token");
    rig.wait_for_log(0, "needs a token");
    assert_eq!(rig.run_json("node list").as_array().unwrap().len(), 1);

    fs::write(rig.join_token(), format!("{good}\r\n")).unwrap();
    rig.start(1).unwrap();
    rig.wait_formed().unwrap();
}

#[test]
fn a_removed_node_is_cut_off_at_once_and_stays_out() {
    let rig = pair();
    // A compromised node would not leave voluntarily, so this one is paused.
    rig.freeze(1).unwrap();
    let stolen = rig.root().join("stolen");
    expect_success(run(&mut command!("cp", "-a", rig.dir(1), &stolen)));
    let connections = || {
        expect_success(run(&mut command!(
            "ss",
            "-Htn",
            "state",
            "established",
            "src",
            rig.at(0, PEER_PORT)
        )))
    };
    rig.run_ok("node remove node2 --force");
    assert_eq!(connections(), "");
    rig.kill(1).unwrap();
    let copy = rig.start_copy(1, &stolen, 1).unwrap();
    soon("its refusal", || copy.log().contains("was removed"));
    rig.wait_for_log(0, "is not listed");
    assert_eq!(online(&rig), 1);
}

#[test]
fn a_node_with_the_keys_of_another_node_or_cluster_is_refused() {
    let rig = SecureCluster::prepare(plain(2).with(["--voters", "1"]));
    rig.bootstrap(|node| rig.start_as(node, |it| it.args(["--form", ["alone", "never"][node]])))
        .unwrap();
    rig.run_ok("cluster secure");
    let other = SecureCluster::founded(Setup { first_address: 2, ..secure(1) });
    for (owner, cause) in [(&rig, "claims to be node"), (&other, "belongs to another cluster")] {
        rig.kill(1).unwrap();
        fs::copy(owner.dir(0).join("keys"), rig.dir(1).join("keys")).unwrap();
        rig.start(1).unwrap();
        rig.wait_for_log(0, cause);
        rig.wait_for_log(1, cause);
        assert_eq!(online(&rig), 1);
    }

    // A node that has lost its keys refuses access from its first response on.
    rig.kill(1).unwrap();
    fs::remove_file(rig.dir(1).join("keys")).unwrap();
    rig.start(1).unwrap();
    let mut asked = holdfast(&format!("volume list --api http://{}", rig.at(1, API_PORT)));
    soon("a refusal", || {
        let output = run(&mut asked);
        assert_ne!(output.code, 0);
        output.err.contains("needs TLS and a token") || rig.has_ended(1).unwrap()
    });
}

#[test]
fn a_join_token_is_refused_for_a_name_in_use_and_by_another_cluster() {
    let rig = pair();
    let id = || rig.run_json("node list")[1]["id"].take();
    let before = id();
    let twin = rig.start_copy(1, &rig.root().join("twin"), 2).unwrap();
    soon("the join to be refused", || twin.log().contains("does not let this node join"));
    assert_contains(&twin.log(), "node2");
    assert_eq!((online(&rig), id()), (2, before));

    let other = SecureCluster::founded(Setup { first_address: 3, ..secure(2) });
    fs::copy(rig.join_token(), other.join_token()).unwrap();
    other.start(1).unwrap();
    (0..2).for_each(|node| other.wait_for_log(node, "belongs to another cluster"));
    expect_failure(
        other.with_token(&rig.run_ok("token create --role admin"), "status"),
        "belongs to another cluster",
    );
}

#[test]
fn a_clock_that_is_off_by_a_day_is_named_and_an_hour_does_no_harm() {
    const CAUSE: &str = "clocks differ by about 24 h";
    let rig = pair();
    let viewer = rig.run_ok("token create --role viewer");
    for by in ["+1d", "-1d"] {
        rig.kill(1).unwrap();
        rig.start_as(1, |node| with_clock_offset(node, by)).unwrap();
        (0..2).for_each(|node| rig.wait_for_log(node, CAUSE));
        assert_eq!(online(&rig), 1);
        expect_failure(
            run(with_clock_offset(rig.remote("status").env("HOLDFAST_TOKEN", &viewer), by)),
            CAUSE,
        );
        expect_success(rig.with_token(&viewer, "volume list"));
    }
    // A member restarts without its token.
    rig.run_ok("token revoke nodes");
    fs::remove_file(rig.join_token()).unwrap();
    rig.kill(1).unwrap();
    rig.start_as(1, |node| with_clock_offset(node, "+1h")).unwrap();
    rig.wait_formed().unwrap();
}
