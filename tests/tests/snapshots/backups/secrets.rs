//! A target's key and credentials, and encrypted volumes.

use super::{KEY, access, cluster_with_store, has};
use crate::snapshots::rig::{BYTES, nodes};
use holdfast_tests::cluster::{Setup, wrapping_key};
use holdfast_tests::seaweedfs::{ACCESS_KEY_ID, SECRET_ACCESS_KEY};
use holdfast_tests::tools;
use std::fs;

const SESSION_TOKEN: &str = "session-token-that-nobody-may-see";

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[test]
fn secrets_stay_hidden_and_a_target_survives_a_rewrap() {
    let (rig, store) = cluster_with_store(Setup { secure: true, ..nodes(1) }, BYTES);
    let model = rig.history(1).remove(0);
    let add = format!("backup target add vault {}", access(&store));
    let mut add = rig.command(&add.replace("--secret-access-key-file secret", ""));
    add.env("AWS_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY).env("AWS_SESSION_TOKEN", SESSION_TOKEN);
    let added = tools::run(&mut add).unwrap();
    assert!(added.code == 0 && added.err.contains("credentials are temporary"), "{added:?}");
    let mut printed = added.out + &added.err;
    rig.run("backup create demo --name one");
    let sample = &model[4096..][..32];
    assert!(store.objects("").iter().all(|(_, data)| !contains(data, sample)));
    assert!(
        store
            .objects("")
            .iter()
            .all(|(key, data)| !key.contains("demo") && !contains(data, b"\"demo\""))
    );

    // The store's error response echoes the token. A background backup also receives that error.
    store.set(|faults| faults.full = true);
    rig.run("backup create demo --name two --no-wait");
    store.set(|faults| faults.expired_key = Some(ACCESS_KEY_ID.into()));
    rig.until("backup status", |all| all.to_string().contains("ExpiredToken"));
    let refused = tools::run(&mut add).unwrap();
    has(&refused.err, &["ExpiredToken"]);
    printed += &refused.err;
    for line in [
        "backup target list",
        "backup list",
        "backup status",
        "volume show demo",
        "status",
        "events",
        "audit",
    ] {
        for output in [rig.try_run(line), rig.try_run(&format!("{line} -o json"))] {
            printed += &(output.out + &output.err);
        }
    }
    let bundle = rig.run("support-bundle");
    has(&bundle, &["s3://bucket/holdfast", "ExpiredToken"]);
    printed += &(bundle + &rig.run("cluster export") + &rig.log(0));
    let key = (0..64).step_by(2).map(|at| u8::from_str_radix(&KEY[at..at + 2], 16).unwrap());
    let key = serde_json::to_string(&key.collect::<Vec<_>>()).unwrap();
    let printed: String = printed.split_whitespace().collect();
    for secret in [KEY, &key, SECRET_ACCESS_KEY, SESSION_TOKEN] {
        assert!(!printed.contains(secret), "{secret}");
    }
    store.set(|faults| (faults.expired_key, faults.full) = (None, false));
    rig.run("backup delete demo@two");

    let wrapped_by = || rig.show("backup target list")[0]["wrapped_by"].clone();
    let (before, new) = (wrapped_by(), wrapping_key());
    rig.give_wrapping_keys(&[&new, &fs::read_to_string(rig.wrapping_keys(0)).unwrap()]).unwrap();
    has(&rig.run("cluster rewrap"), &["backup target vault"]);
    assert!(before.is_string() && wrapped_by() != before);
    rig.give_wrapping_keys(&[&new]).unwrap();
    rig.kill(0).unwrap();
    rig.start_with(0, &[]).unwrap();
    rig.wait_served(0).unwrap();

    rig.check_restore("demo@one", &model);
    assert!(rig.show("volume restore demo@one --as same")["wrapped_by"].is_string());
    assert!(
        rig.show("volume restore demo@one --as plain --encrypted=false")["wrapped_by"].is_null()
    );
    rig.check_attached("plain", &model);
    rig.check_export("demo@one", &access(&store), &model);
}

#[test]
fn a_restore_runs_on_the_node_that_can_unwrap_the_targets_key() {
    let (rig, _store) = cluster_with_store(Setup { secure: true, ..nodes(3) }, BYTES);
    let model = rig.fill();
    rig.run("backup create demo --name one");
    let lose_key = |node: usize| {
        fs::write(rig.wrapping_keys(node), wrapping_key()).unwrap();
        rig.kill(node).unwrap();
        rig.start(node).unwrap();
        rig.until("node list", |it| it[node]["online"] == true);
    };
    // The engine of this encrypted standby cannot even start after the restart.
    rig.run("standby create demo --as follower --near node3");
    rig.until("standby list", |it| it[0]["node"] == "node3");
    lose_key(2);
    rig.until("standby list", |it| it[0]["node"].is_string() && it[0]["node"] != "node3");

    rig.run("volume restore demo@one --as copy --encrypted=false --near node3");
    rig.until("backup status", |it| !it.to_string().contains("\"copy\""));
    rig.check_attached("copy", &model);
}
