//! The source changes between two runs.

use super::{
    Model, at_every_request,
    fields::{Fields as _, POD, STATE, VOLUME},
    is_committed,
    model::{COPIER, Fault, World},
    policies, run, stop_application,
};
use serde_json::json;

/// Starts a pod of the application on the node that lacks its data.
fn stray(world: &mut World) {
    let owner =
        json!({"controller": true, "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "app"});
    let spec =
        json!({"nodeName": "a", "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
    world.put(POD, "stray", &json!({"metadata": {"ownerReferences": [owner]}, "spec": spec}));
}

/// Leaves only the keys that release 0.7 has stored.
fn unpin(world: &mut World) {
    if !world.get(STATE, COPIER).is_null() {
        let data = json!({"oldUid": null, "sourceNode": null, "nodeUid": null, "origin": null});
        world.put(STATE, COPIER, &json!({"data": data}));
    }
}

fn copied(world: &Model) -> u64 {
    world.borrow().data.iter().filter(|(name, _)| *name != "old").map(|(_, writes)| writes).sum()
}

#[test]
fn no_pass_reads_another_source_and_an_abort_then_keeps_the_copy() {
    let changes: [fn(&mut World); 6] = [
        stray,
        |it| {
            unpin(it);
            stray(it);
        },
        |it| it.other_directory = Some(("first", 0)),
        |it| it.other_directory = Some(("second", 1)),
        |it| _ = it.put("node", "b", &json!({"metadata": {"uid": "reinstalled"}})),
        |it| _ = it.put(VOLUME, "old", &json!({"metadata": {"uid": "recreated"}})),
    ];
    let mut cases = 0;
    at_every_request(&World::new().into(), "", Fault::Crash, |world, _| {
        let is_running =
            world.borrow().get(POD, COPIER).has("/status/containerStatuses/0/state/running");
        let before = copied(&world);
        stop_application(&world);
        for change in changes.iter().filter(|_| is_running && before > 0) {
            let world = world.clone();
            change(&mut world.borrow_mut());
            let error = run(&world, "").unwrap_err().to_string();
            assert!(error.contains("the source is not the one"), "{error}");
            assert!(run(&world, "--node a").is_err());
            run(&world, "--abort").unwrap();
            assert_eq!(copied(&world), before);
            cases += 1;
        }
    });
    assert!(cases > 100, "{cases}");
}

#[test]
fn a_migration_of_the_previous_release_continues_from_any_step() {
    let mut start = World::new();
    start.has_old_image = true;
    at_every_request(&start.into(), "", Fault::Crash, |world, _| {
        unpin(&mut world.borrow_mut());
        for has_old_image in [true, false] {
            let world = world.clone();
            world.borrow_mut().has_old_image = has_old_image;
            run(&world, "").unwrap();
            assert_eq!(policies(&world), "Delete Retain");
        }
    });
}

#[test]
fn an_empty_path_needs_both_a_pod_and_the_word_of_the_user() {
    let world = World::new().into();
    stop_application(&world);
    stray(&mut world.borrow_mut());
    assert!(run(&world, "").unwrap_err().to_string().contains("has no files"));
    run(&world, "--node a").unwrap();
}

#[test]
fn an_image_without_surveys_does_not_copy_on_the_word_of_the_user() {
    let world = World::new().into();
    stop_application(&world);
    world.borrow_mut().has_old_image = true;
    assert!(run(&world, "--node a").unwrap_err().to_string().contains("too old"));
}

#[test]
fn an_abort_keeps_the_copy_unless_it_sees_the_source() {
    let changes: [fn(&mut World); 5] = [
        stray,
        |it| it.other_directory = Some(("first", 0)),
        |it| it.other_directory = Some(("second", 1)),
        |it| it.has_old_image = true,
        |it| _ = it.put("node", "b", &json!({"status": {"conditions": []}})),
    ];
    let mut cases = 0;
    at_every_request(&World::new().into(), "", Fault::Crash, |world, _| {
        let before = copied(&world);
        for change in changes.iter().filter(|_| before > 0 && !is_committed(&world)) {
            let world = world.clone();
            change(&mut world.borrow_mut());
            run(&world, "--abort").unwrap();
            assert_eq!(copied(&world), before);
            assert_eq!(policies(&world), "Retain Delete");
            cases += 1;
        }
    });
    assert!(cases > 100, "{cases}");
}
