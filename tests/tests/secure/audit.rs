//! The audit log, which records the caller, the time and the origin of each action.

use super::api::{curl, status};
use super::rig::{SecureCluster, expect_failure, expect_success, run, secure};
use crate::support::soon;
use holdfast_tests::command;
use serde_json::Value;
use std::time::UNIX_EPOCH;

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

#[test]
fn audit_events_and_refusals_of_all_nodes_survive_a_kill() {
    let began_ms = now_ms();
    let rig = SecureCluster::serving(secure(2));
    let anna = expect_success(rig.ask(1, "token create anna --role operator"));
    expect_success(rig.with_token(&anna, "volume create hers --size 1MiB --replicas 1"));
    expect_failure(rig.with_token(&anna, "token revoke nodes"), "may not");
    expect_failure(run(&mut rig.remote("token revoke anna")), "a token");
    let mut padded = curl(&rig, &rig.authority(), &anna, &format!("/v1/volumes?{:x<2000}", ""));
    status(padded.args(["-d", r#"{"name":"hidden","size_bytes":4096,"replicas":1}"#]));
    expect_success(run(&mut command!("nbdinfo", rig.uri(&rig.client("app", ""), "demo"))));
    soon("the last entry", || rig.run_ok("audit").contains("client app"));
    let span = began_ms..=now_ms();

    (0..2).for_each(|node| rig.kill(node).unwrap());
    (0..2).for_each(|node| rig.start(node).unwrap());
    rig.wait_formed().unwrap();
    let audit = rig.run_json("audit");
    for wanted in [
        ["node1", "token nodes", "127.", "join as node node2", "done"],
        ["node2", "uid ", "unix socket", "anna", "done"],
        ["node1", "token anna", "127.", "hers", "done"],
        ["node1", "token anna", "127.", "hidden", ""],
        ["node1", "token anna", "127.", "DELETE /v1/tokens/nodes", "refused"],
        ["node1", "anybody", "127.", "DELETE /v1/tokens/anna", "refused"],
        ["node1", "client app", "127.", "demo", "done"],
    ] {
        let fits = |entry: &Value| {
            let mut fields = ["node", "who", "from", "what", "outcome"].into_iter().zip(wanted);
            span.contains(&entry["at_ms"].as_u64().unwrap())
                && fields.all(|(field, words)| entry[field].as_str().unwrap().contains(words))
        };
        assert!(audit.as_array().unwrap().iter().any(fits), "no {wanted:?} in {audit:#}");
    }
}
