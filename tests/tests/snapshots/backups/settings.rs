//! Every setting can be changed, and survives every copy of a volume. The tests take the settings from
//! the OpenAPI document, so they cover a new one too.

use super::{cluster_with_directory, empty_cluster, recover_from_export};
use crate::cluster::top::api;
use crate::snapshots::rig::{BYTES, CliCluster, nodes};
use holdfast_tests::cluster::Setup;
use serde_json::{Value, json};

/// The settings that each kind of copy does not inherit, from the closest copy to the most distant.
const NOT_RESTORED: &[&str] = &["deletion_protection"];
const NOT_RENAMED: &[&str] = &["deletion_protection", "labels", "spread_group", "reserve"];
const NOT_CLONED: &[&str] =
    &["deletion_protection", "labels", "spread_group", "reserve", "local", "qos"];

/// A value other than the default for each field of a schema.
fn samples(schema: &str) -> Value {
    let document: Value = serde_json::from_str(holdfast_api::OPENAPI).unwrap();
    let fields = document["components"]["schemas"][schema]["properties"].as_object().unwrap();
    let sample = |name: &str, field: &Value| match (name, field["type"][0].as_str()) {
        ("replicas", _) => json!(3),
        ("min_replicas", _) => json!(1),
        ("max_bytes_per_s", _) => json!(1 << 30),
        ("tags", _) => json!(["sample"]),
        ("zones", _) => json!("hard"),
        ("labels", _) => json!({ "team": "db" }),
        ("qos", _) => samples("SetQos"),
        (_, Some("boolean")) => json!(true),
        (_, Some("integer")) => json!(1000),
        (_, Some("string")) => json!("sample"),
        _ => panic!("add a sample of the setting {name}"),
    };
    fields.iter().map(|(name, field)| (name.clone(), sample(name, field))).collect()
}

fn without(mut settings: Value, names: &[&str]) -> Value {
    settings.as_object_mut().unwrap().retain(|name, _| !names.contains(&name.as_str()));
    settings
}

fn with(mut settings: Value, further: &Value) -> Value {
    settings.as_object_mut().unwrap().extend(further.as_object().unwrap().clone());
    settings
}

/// Waits for the newest feature level, and tags the node as the samples require.
fn prepare(rig: &CliCluster) {
    rig.until("status", |it| it["feature_level"]["current"] == it["feature_level"]["newest"]);
    post(rig, "nodes/node1/tags", &json!({ "add": ["sample"] }));
}

fn post(rig: &CliCluster, path: &str, body: &Value) {
    api(rig.dir(0), "POST", &format!("/v1/{path}"), &body.to_string());
}

fn patch(rig: &CliCluster, volume: &str, body: &Value) -> Value {
    api(rig.dir(0), "PATCH", &format!("/v1/volumes/{volume}"), &body.to_string())
}

fn settings(rig: &CliCluster, volume: &str) -> Value {
    patch(rig, volume, &json!({ "dry_run": true }))["settings"].take()
}

#[test]
fn every_setting_survives_every_copy() {
    let ((rig, access), all) = (cluster_with_directory(), samples("VolumePatch"));
    prepare(&rig);
    let new = json!({ "name": "db", "size_bytes": BYTES, "allow_degraded": true });
    post(&rig, "volumes", &with(all.clone(), &new));
    assert_eq!(settings(&rig, "db"), all);
    rig.refuses("volume delete db", "volume unlock");

    for (name, stripes) in [("clone", 1), ("restriped", 2)] {
        let clone = json!({ "name": name, "stripes": stripes, "source": { "volume": "db" } });
        post(&rig, "volumes", &with(new.clone(), &clone));
        assert_eq!(settings(&rig, name), without(all.clone(), NOT_CLONED), "{name}");
    }

    rig.run("backup create db");
    let other = empty_cluster(Setup { first_address: 8, ..nodes(1) });
    prepare(&other);
    other.run(&format!("backup target add vault {access}"));
    for (name, standby, lost) in [
        ("renamed", false, NOT_RENAMED),
        ("standby", true, NOT_RENAMED),
        ("db", false, NOT_RESTORED),
    ] {
        let restore = json!({ "source": "db", "name": name, "standby": standby, "with_schedules": name == "db" });
        post(&other, "backup-targets/vault/restore", &restore);
        assert_eq!(settings(&other, name), without(all.clone(), lost), "{name}");
    }

    rig.run("volume unlock db");
    post(&rig, "volumes/db/trash", &json!({ "keep_s": 3600 }));
    rig.run("volume undelete db");
    rig.run("volume lock db");
    assert_eq!(settings(&rig, "db"), all, "undeleted");

    rig.run("cluster export export");
    rig.kill(0).unwrap();
    recover_from_export(&rig);
    rig.run("volume confirm-settings db");
    assert_eq!(settings(&rig, "db"), all, "recovered");
}

#[test]
fn one_request_changes_every_setting_and_its_dry_run_changes_none() {
    let rig = empty_cluster(nodes(1));
    prepare(&rig);
    rig.run("volume create db --size 8MiB --label old=1 --lock");
    let before = settings(&rig, "db");
    assert_eq!(
        before,
        json!({ "replicas": 1, "labels": { "old": "1" }, "deletion_protection": true })
    );

    let labels = json!({ "labels": { "old": null, "team": "db" } });
    let wanted = with(samples("VolumePatch"), &json!({ "replicas": 1 }));
    let change = with(wanted.clone(), &labels);
    let dry = patch(&rig, "db", &with(change.clone(), &json!({ "dry_run": true })));
    assert_eq!(dry["changes"], without(change.clone(), &["deletion_protection"]));
    assert_eq!((&dry["settings"], settings(&rig, "db")), (&wanted, before));

    assert_eq!(patch(&rig, "db", &change)["changes"], dry["changes"]);
    assert_eq!(settings(&rig, "db"), wanted);
    assert_eq!(patch(&rig, "db", &change)["changes"], json!({}));
}

#[test]
fn concurrent_changes_do_not_mix_their_labels() {
    let rig = empty_cluster(nodes(1));
    rig.until("status", |it| it["feature_level"]["current"] == it["feature_level"]["newest"]);
    post(&rig, "volumes", &json!({ "name": "db", "size_bytes": BYTES }));
    let labels = |a: &str, b: &str| json!({ "labels": { "a": a, "b": b } });
    let (wanted, dir) = ([labels("1", "0"), labels("0", "1")], rig.dir(0));
    for _ in 0..10 {
        patch(&rig, "db", &labels("0", "0"));
        std::thread::scope(|threads| {
            for body in &wanted {
                threads.spawn(move || api(dir, "PATCH", "/v1/volumes/db", &body.to_string()));
            }
        });
        let held = settings(&rig, "db")["labels"].take();
        assert!(wanted.iter().any(|it| it["labels"] == held), "{held}");
    }
}
