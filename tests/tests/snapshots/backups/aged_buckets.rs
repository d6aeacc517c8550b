//! A bucket archives objects, accumulates delete markers, or gets a retention policy.

use super::{access, cluster_with_store, has};
use crate::snapshots::rig::{BYTES, nodes};
use std::time::Duration;

#[test]
fn an_unreadable_pack_is_replaced_but_not_given_up() {
    for (status, code, message) in [
        (403, "InvalidObjectState", "The operation is not valid for the object's storage class"),
        (403, "AccessDenied", "The user is not authorized to perform kms:Decrypt"),
        (409, "BlobArchived", "This operation is not permitted on an archived blob"),
        (503, "SlowDownRead", "Resource requested is unreadable, please reduce your request rate"),
    ] {
        let (rig, store) = cluster_with_store(nodes(1), BYTES);
        let model = rig.fill();
        rig.run("backup create demo --name one");
        let pack = store.objects("/packs/").remove(0).0;
        store.set(|faults| faults.refusal = Some(("GET", pack, status, code, message)));
        has(&rig.fails("backup verify demo --accept-data-loss"), &["cannot read the object", code]);
        has(&rig.run("backup list"), &["DAMAGED"]);
        rig.run("backup create demo --name two");
        rig.check_export("demo@two", &access(&store), &model);
        rig.until("volume show demo", |it| it["backups"]["damage"]["vault"].is_string());

        store.set(|faults| faults.refusal = None);
        rig.run("backup verify demo --quick");
        rig.check_export("demo@one", &access(&store), &model);
    }
}

#[test]
fn a_listing_may_take_longer_than_one_request() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    rig.run("backup create demo --name one");
    rig.stop(0).unwrap();
    store.set(|faults| (faults.empty_pages, faults.delay) = (320, Duration::from_millis(100)));
    has(&rig.run(&format!("backup list --url {}", access(&store))), &["one"]);
    store.set(|faults| assert_eq!(faults.empty_pages, 0));
}

#[test]
fn a_retention_policy_is_not_taken_for_a_missing_permission() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    for (status, code) in [(403, "RetentionPolicyNotMet"), (409, "BlobImmutableDueToPolicy")] {
        store.set(|faults| faults.refusal = Some(("POST", String::new(), status, code, "No")));
        rig.refuses(&format!("backup target add vault {}", access(&store)), "a retention policy");
    }
}

#[test]
fn a_collection_may_take_longer_than_one_request() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    rig.fill();
    rig.run("backup create demo --name one");
    let pack = store.objects("/packs/").remove(0).0;
    let garbage = format!("{}/0000000000000001-", pack.rsplit_once('/').unwrap().0);
    (0..1000).for_each(|number| store.plant(format!("{garbage}{number:08x}")));
    store.set(|faults| faults.delay_per_delete = Duration::from_millis(32));
    rig.run("backup collect --grace 0s");
    assert!(store.objects(&garbage).is_empty());
}
