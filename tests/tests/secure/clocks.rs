//! Wall clocks jump by years while their nodes run.

use super::rig::{SecureCluster, expect_failure, expect_success, plain};
use holdfast_tests::cluster::Setup;
use serde_json::Value;

const DAY_S: i64 = 86_400;

/// Starts a cluster whose clocks the test can set.
fn with_clocks(nodes: usize) -> SecureCluster {
    let rig = SecureCluster::prepare(Setup { jumping_clocks: true, ..plain(nodes) });
    rig.bootstrap(|node| rig.start_with_clock(node)).unwrap();
    rig
}

#[test]
fn a_clock_that_jumps_deletes_no_token_and_no_client() {
    for nodes in [1, 3] {
        let (rig, wrong) = (with_clocks(nodes), nodes - 1);
        let jump = |by| rig.set_clock(wrong, by).unwrap();
        rig.run_ok("volume create demo --size 16MiB");
        let admin = rig.run_ok("cluster secure");
        rig.client("app", "");
        // This opens the node's connections to its peers, which would refuse new ones after the jump.
        expect_success(rig.ask(wrong, "token create grafana --role viewer"));
        for (by, name) in [(730 * DAY_S, "ahead"), (-730 * DAY_S, "behind")] {
            jump(by);
            expect_success(rig.ask(wrong, &format!("token create {name} --role viewer")));
            expect_failure(rig.ask(wrong, "token create grafana --role viewer"), "revoke it");
        }
        jump(0);
        expect_success(rig.with_token(&admin, "volume list"));
        assert_eq!(rig.run_json("client list")[0]["name"], "app");
        let tokens = rig.run_json("token list");
        let expired = tokens.as_array().unwrap().iter().filter(|token| token["expired"] == true);
        assert_eq!(
            expired.count(),
            usize::from(nodes == 1),
            "only a single node may expire a token by its own clock: {tokens:#}"
        );
    }
}

#[test]
fn a_short_jump_expires_no_token_and_what_it_misdated_is_reported() {
    let rig = with_clocks(1);
    rig.until_at(0, "status", |it| it["feature_level"]["current"] == it["feature_level"]["newest"]);
    rig.run_ok("cluster secure");
    rig.run_ok("token create grafana --role viewer");
    rig.set_clock(0, 730 * DAY_S).unwrap();
    let tokens = rig.run_json("token list");
    assert!(tokens.as_array().unwrap().iter().all(|it| it["expired"] == false), "{tokens:#}");
    rig.run_ok("token create ahead --role viewer");
    rig.set_clock(0, 0).unwrap();
    rig.until_at(0, "status", has_clock_condition);
    rig.run_ok("token revoke ahead");
    rig.until_at(0, "status", |status| !has_clock_condition(status));
    let last = rig.run_json("audit --last 1");
    assert!(last[0]["what"].as_str().unwrap().contains("ahead"), "{last:#}");
    assert!(last[0]["at_ms"].as_i64() <= Some(jiff::Timestamp::now().as_millisecond()), "{last:#}");
}

#[test]
fn a_clock_that_differs_from_the_others_is_a_condition_until_it_is_corrected() {
    let rig = with_clocks(3);
    rig.set_clock(2, -3600).unwrap();
    let status = rig.until_at(0, "status", has_clock_condition);
    let mut conditions = status["conditions"].as_array().unwrap().iter();
    assert_eq!(conditions.find(|it| it["cause"] == "clock").unwrap()["node"], rig.name(2));
    rig.set_clock(2, 0).unwrap();
    rig.until_at(0, "status", |status| !has_clock_condition(status));
}

fn has_clock_condition(status: &Value) -> bool {
    status["conditions"].as_array().unwrap().iter().any(|it| it["cause"] == "clock")
}
