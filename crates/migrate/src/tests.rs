//! Fails a migration at each of its requests. The model asserts at every step that the application
//! finds all its writes.

mod fields;
mod model;
mod source;

use crate::{
    Options, error::Result, manifests::FLUX_RECONCILE, migration::Migration, source::Source,
};
use clap::Parser as _;
use fields::{CLAIM, FENCE, Fields as _, POD, STATE, VOLUME};
use model::{COPIER, FENCE_NAME, Fault, Link, World};
use serde_json::json;
use std::cell::RefCell;

type Model = RefCell<World>;

/// Returns the outcome and the number of requests.
fn attempt(world: &Model, flags: &str, fault: Option<(Fault, u64)>) -> (Result<()>, u64) {
    let options = Options::parse_from(format!("migrate data {flags}").split_whitespace());
    let link = Link { world, sent: 0.into(), fault };
    let opened = Migration::open(&link, "shop".into(), &options);
    let outcome = opened.and_then(|it| it.map_or(Ok(()), |mut it| it.run(options.abort)));
    world.borrow_mut().settle();
    (outcome, link.sent.get())
}

fn run(world: &Model, flags: &str) -> Result<()> {
    attempt(world, flags, None).0
}

/// Calls `check` after each of the runs from `start` that have this fault at one of their requests.
fn at_every_request(
    start: &Model,
    flags: &str,
    fault: Fault,
    mut check: impl FnMut(Model, Result<()>),
) {
    for at in 0..attempt(&start.clone(), flags, None).1 {
        println!("{flags} {fault:?} at {at}");
        let world = start.clone();
        let (outcome, _) = attempt(&world, flags, Some((fault, at)));
        check(world, outcome);
    }
}

/// Checks that nothing is left over, and returns the reclaim policies of the new and the old volume.
fn policies(world: &Model) -> String {
    let world = world.borrow();
    assert_eq!(world.data[&world.volume_of("data")], world.written);
    assert_eq!(world.get(POD, "app").is_null(), world.is_stopped);
    assert!([POD, CLAIM, STATE].iter().all(|kind| world.get(kind, COPIER).is_null()));
    assert!(FENCE.iter().all(|kind| world.list(kind).is_empty()));
    let volumes = world.list(VOLUME);
    Vec::from_iter(volumes.iter().map(|it| it.text("/spec/persistentVolumeReclaimPolicy")))
        .join(" ")
}

fn is_committed(world: &Model) -> bool {
    world.borrow().volume_of("data") != "old" || world.borrow().get(CLAIM, "data").is_deleted()
}

#[test]
fn a_crash_at_any_step_is_resumed_or_aborted() {
    for flags in ["", "--offline"] {
        at_every_request(&World::new().into(), flags, Fault::Crash, |world, _| {
            let aborted = world.clone();
            let outcome = run(&aborted, "--abort");
            match is_committed(&world) {
                true => assert!(outcome.unwrap_err().to_string().contains("can only be completed")),
                false => assert_eq!(policies(&aborted), "Delete"),
            }
            run(&world, flags).unwrap();
            assert_eq!(policies(&world), "Delete Retain");
        });
    }
}

#[test]
fn after_an_error_or_a_signal_the_application_runs_unless_its_claim_is_deleted() {
    for fault in [Fault::LostRequest, Fault::LostReply, Fault::Signal] {
        at_every_request(&World::new().into(), "", fault, |world, outcome| {
            if world.borrow().get(POD, "app").is_null() {
                assert!(
                    is_committed(&world)
                        && outcome.unwrap_err().to_string().contains("MAY BE STOPPED")
                );
            }
            run(&world, "").unwrap();
            assert_eq!(policies(&world), "Delete Retain");
        });
    }
}

#[test]
fn an_abort_survives_a_crash_at_any_step() {
    let mut latest = Model::default();
    at_every_request(&World::new().into(), "", Fault::Crash, |world, _| {
        if !is_committed(&world) {
            latest = world;
        }
    });
    at_every_request(&latest, "--abort", Fault::Crash, |world, _| {
        for (flags, expected) in [("--abort", "Delete"), ("", "Delete Retain")] {
            let world = world.clone();
            run(&world, flags).unwrap();
            assert_eq!(policies(&world), expected);
        }
    });
}

#[test]
fn writes_while_someone_has_removed_the_fence_are_not_lost() {
    let mut refusals = 0;
    at_every_request(&World::new().into(), "", Fault::Crash, |world, _| {
        world.borrow_mut().delete(FENCE[0], FENCE_NAME);
        world.borrow_mut().settle();
        stop_application(&world);
        refusals += usize::from(run(&world, "--node b").is_err());
        run(&world, "").unwrap();
        assert_eq!(policies(&world), "Delete Retain");
    });
    assert!(refusals > 5, "{refusals}");
}

fn stop_application(world: &Model) {
    let mut world = world.borrow_mut();
    world.is_stopped = true;
    world.delete(POD, "app");
    world.settle();
}

#[test]
fn an_idle_path_is_read_only_on_the_node_that_has_its_data() {
    for source in [json!({}), json!({"hostPath": null, "local": {"path": "/srv"}})] {
        let world = World::new().into();
        stop_application(&world);
        world.borrow_mut().put(VOLUME, "old", &json!({"spec": source}));
        assert!(run(&world, "").unwrap_err().to_string().contains("may be on any node"));
        assert!(run(&world, "--node a").unwrap_err().to_string().contains("has no files"));
        run(&world, "--node b").unwrap();
        assert_eq!(policies(&world), "Delete Retain");
    }
}

#[test]
fn a_claim_that_flux_declares_cannot_take_the_new_volume_with_it() {
    let world = Model::from(World::new());
    let labels = json!({"kustomize.toolkit.fluxcd.io/name": "shop"});
    let metadata = json!({"labels": labels, "managedFields": [{"operation": "Apply"}]});
    world.borrow_mut().put(CLAIM, "data", &json!({"metadata": metadata}));
    run(&world, "").unwrap();
    assert_eq!(policies(&world), "Retain Retain");
    assert_eq!(
        world.borrow().get(CLAIM, "data")["metadata"]["annotations"][FLUX_RECONCILE],
        "disabled"
    );
}

fn open<'a>(link: &'a Link<'a>) -> Migration<&'a Link<'a>> {
    Migration::open(link, "shop".into(), &Options::parse_from(["migrate", "data"]))
        .unwrap()
        .unwrap()
}

#[test]
fn a_run_that_was_taken_over_stops_no_pod() {
    let world = World::new().into();
    let link = Link { world: &world, sent: 0.into(), fault: None };
    let (mut first, _second) = (open(&link), open(&link));
    assert!(first.run(false).unwrap_err().to_string().contains("taken over"));
    assert!(world.borrow().list(FENCE[0]).is_empty());
}

#[test]
fn the_pod_can_pull_its_image_and_avoids_dead_nodes() {
    let link = Link { world: &World::new().into(), sent: 0.into(), fault: None };
    let mut migration = open(&link);
    let source = Source { node: None, ..migration.source().unwrap() };
    let pod = json!(migration.copy_pod(&source).unwrap());
    assert_eq!(pod["spec"]["tolerations"], json!([{"key": "storage"}]));
    assert_eq!(pod["spec"]["imagePullSecrets"], json!([{"name": "registry"}]));
}

#[test]
fn a_state_cannot_smuggle_options_into_kubectl() {
    for key in ["old", "new", "node", "seenOn", "sourceNode", "owners"] {
        let world = Model::from(World::new());
        world.borrow_mut().put(STATE, COPIER, &json!({"data": {key: "--server=elsewhere/x"}}));
        assert!(run(&world, "").unwrap_err().to_string().contains("is not valid"), "{key}");
    }
}

#[test]
fn a_claim_of_terraform_or_an_unknown_tool_cannot_take_the_new_volume_with_it() {
    for (creator, policy) in
        [("HashiCorp", "Retain"), ("operator", "Retain"), ("kubectl-create", "Delete")]
    {
        let world = Model::from(World::new());
        world.borrow_mut().set_creator(creator);
        run(&world, "").unwrap();
        assert_eq!(policies(&world), format!("{policy} Retain"));
    }
}

#[test]
fn the_pod_reads_with_the_label_of_the_application_and_relabels_nothing() {
    let link = Link { world: &World::new().into(), sent: 0.into(), fault: None };
    let context = |level| json!({"seLinuxOptions": {"level": level}});
    let container = json!({"securityContext": context("s0:c2"), "volumeMounts": [{"name": ""}]});
    let spec = json!({"securityContext": context("s0:c1"), "containers": [container]});
    link.world.borrow_mut().put(POD, "app", &json!({"spec": spec}));
    let mut migration = open(&link);
    let source = migration.source().unwrap();
    let pod = json!(migration.copy_pod(&source).unwrap());
    assert_eq!(pod.at("/spec/securityContext/seLinuxOptions/level"), "s0:c2");
    assert_eq!(pod.at("/spec/volumes/0/persistentVolumeClaim/readOnly"), true);
}

#[test]
fn a_migration_from_holdfast_awaits_the_backup_targets_or_warns() {
    for (steps, is_stored) in [(5, true), (u32::MAX, false)] {
        let world = Model::from(World::new());
        let spec = json!({"hostPath": null, "csi": {"driver": crate::objects::DRIVER}});
        world.borrow_mut().put(VOLUME, "old", &json!({"spec": spec}));
        world.borrow_mut().succession_steps = steps;
        run(&world, "").unwrap();
        assert_eq!(policies(&world), "Delete Retain");
        let World { succession_steps, output, .. } = world.into_inner();
        assert_eq!(succession_steps == 0, is_stored);
        assert_eq!(output.contains("patch persistentvolume old"), is_stored, "{output}");
        assert_eq!(output.contains("WARNING"), !is_stored, "{output}");
    }
}
