//! The plans of creations and of changes of settings.

use super::{
    Difference, Refusal, Request,
    plan::{Facts, Need, Survey, Unplanned, plan},
    request::check_completion,
};
use crate::settings;
use holdfast_api::types::CreateVolume;
use holdfast_cluster::volume_settings::describe;
use holdfast_meta::{
    Catalogue, Command, Creation, DiskSpec, FeatureLevel, FillLimits, NodeSpec, SchedulingState,
    Volume,
};
use holdfast_types::{DriveId, HistoryId, NodeId, VolumeId};
use serde_json::{Value, from_value, json};

const BYTES: u64 = 1 << 20;

fn node(n: u128) -> NodeId {
    NodeId::from_u128(n)
}

/// A cluster of the newest level whose nodes, from 1 to `count`, have one disk each.
fn cluster(count: u128) -> Catalogue {
    let mut commands = vec![
        Command::RaiseFeatureLevel { level: FeatureLevel::NEWEST },
        Command::SetDefaults { two_copies: true },
    ];
    for n in 1..=count {
        let (name, peer, (zone, api, nbd)) = (format!("n{n}"), format!("n{n}:1"), <_>::default());
        let (id, path) = (DriveId::from_u128(n << 64).first_part(), "/disk".to_owned());
        commands.push(Command::PutNode(NodeSpec { id: node(n), name, zone, peer, api, nbd }));
        commands.push(Command::PutDisk(DiskSpec {
            id,
            node: node(n),
            path,
            capacity_bytes: 1 << 30,
        }));
    }
    let mut catalogue = Catalogue::default();
    commands.iter().for_each(|it| drop(catalogue.apply(it).unwrap()));
    catalogue
}

fn creation(mut fields: Value) -> CreateVolume {
    fields["name"] = "db".into();
    fields.as_object_mut().unwrap().entry("size_bytes").or_insert(BYTES.into());
    from_value(fields).unwrap()
}

fn request(fields: Value) -> Request {
    Request::empty("db".parse().unwrap(), creation(fields))
}

/// Plans a volume while the nodes in `down` do not answer. Also returns the facts that it has needed.
fn create(
    catalogue: &Catalogue,
    fields: Value,
    down: &[NodeId],
) -> Result<(Creation, Vec<Need>), Refusal> {
    let (request, mut needs) = (request(fields), Vec::new());
    let settings = request.settings(catalogue, 3)?;
    let working = || catalogue.parts().filter(|it| !down.contains(&it.drive.node)).map(|it| it.id);
    let mut facts = Facts {
        catalogue,
        fill_limits: FillLimits::default(),
        near: Some(node(1)),
        ids: (VolumeId::random().with_stripes(request.stripes()), HistoryId::random()),
        working_disks: None,
        survey: Survey { healthy: working().collect(), ..Survey::default() },
        room: None,
        wrapped_key: None,
    };
    loop {
        let need = match plan(&request, &settings, &facts) {
            Ok(new) => return Ok((new, needs)),
            Err(Unplanned::Refused(refusal)) => return Err(refusal),
            Err(Unplanned::Needs(need)) => need,
        };
        match &need {
            Need::WorkingDisks => facts.working_disks = Some(working().collect()),
            Need::Survey(nodes) => facts.survey.asked.extend(nodes),
            Need::Key => facts.wrapped_key = Some("key".to_owned()),
            Need::Room => unreachable!("these clusters have no trash"),
        }
        needs.push(need);
    }
}

/// A cluster of three nodes that has the volume `db`.
fn cluster_with(fields: Value) -> (Catalogue, Volume) {
    let mut catalogue = cluster(3);
    let (new, _) = create(&catalogue, fields, &[]).unwrap();
    catalogue.apply(&Command::CreateVolume(Box::new(new))).unwrap();
    let volume = catalogue.find_volume("db").unwrap().clone();
    (catalogue, volume)
}

#[test]
fn a_new_volume_starts_with_the_replicas_that_its_request_allows() {
    let mut cordoned = cluster(3);
    let cordon = Command::SetSchedulingState { node: node(3), state: SchedulingState::Cordoned };
    cordoned.apply(&cordon).unwrap();
    let degraded = json!({ "replicas": 3, "min_replicas": 2, "allow_degraded": true });
    // The members, the desired count and the minimum.
    for (catalogue, fields, down, expected) in [
        (cluster(3), json!({}), vec![], Some((3, 3, 2))),
        (cluster(3), json!({}), vec![node(3)], Some((3, 3, 2))),
        (cordoned.clone(), json!({}), vec![], Some((2, 3, 2))),
        (cordoned, json!({ "replicas": 3 }), vec![], None),
        (cluster(3), degraded.clone(), vec![node(3)], Some((2, 3, 2))),
        (cluster(1), degraded, vec![], Some((1, 3, 1))),
        (cluster(3), json!({ "replicas": 2, "min_replicas": 3 }), vec![], None),
    ] {
        let new = create(&catalogue, fields.clone(), &down).ok().map(|(new, _)| new.volume);
        let counts = new.map(|it| (it.members.len(), it.replicas, it.min_replicas));
        assert_eq!(counts, expected, "{fields} without {down:?}");
    }
}

#[test]
fn other_nodes_are_surveyed_only_if_the_first_choice_fails() {
    let plan = |down: &[NodeId]| {
        let (new, needs) = create(&cluster(2), json!({ "replicas": 1 }), down).unwrap();
        (new.volume.members[0].node, needs)
    };
    let survey = |n| Need::Survey(vec![node(n)]);
    assert_eq!(plan(&[]), (node(1), vec![survey(1)]));
    assert_eq!(plan(&[node(1)]), (node(2), vec![survey(1), survey(2)]));
    assert_eq!(plan(&[node(1), node(2)]).0, node(1));
}

#[test]
fn a_repeated_creation_must_match_except_for_what_it_can_complete() {
    let given = json!({ "labels": { "a": "b" }, "deletion_protection": true, "reserve": true });
    let (_, held) = cluster_with(given.clone());
    for (fields, expected) in [
        (given, Ok(json!({}))),
        (json!({ "reserve": false }), Ok(json!({}))),
        (
            json!({ "qos": { "cross_zone_reads": true } }),
            Ok(json!({ "qos": { "cross_zone_reads": true } })),
        ),
        (json!({ "replicas": 4, "allow_degraded": true }), Ok(json!({ "replicas": 4 }))),
        (
            json!({ "labels": { "c": "d" }, "local": true }),
            Ok(json!({ "labels": { "c": "d" }, "local": true })),
        ),
        (json!({ "labels": { "a": "other" } }), Err(Difference::Settings)),
        (json!({ "replicas": 4 }), Err(Difference::Replicas(3))),
        (json!({ "min_replicas": 1 }), Err(Difference::Minimum(2))),
        (json!({ "size_bytes": 4096 }), Err(Difference::Size(BYTES))),
        (json!({ "encrypted": true }), Err(Difference::Unencrypted)),
        (json!({ "zones": "hard" }), Err(Difference::Rules)),
        (json!({ "spread_group": "pg" }), Err(Difference::SpreadGroup)),
        (json!({ "deletion_protection": false }), Err(Difference::Settings)),
    ] {
        let lacking = request(fields.clone()).repeat(&held).map(|it| json!(describe(it)));
        assert_eq!(
            lacking,
            expected.map_err(|it| Refusal::Exists(held.name.clone(), it)),
            "{fields}"
        );
    }
}

#[test]
fn from_level_9_on_a_repeated_creation_adds_no_label_and_no_lock() {
    let (_, held) = cluster_with(json!({ "labels": { "a": "b" } }));
    for (fields, is_same_volume) in [
        (json!({ "labels": { "a": "b" } }), true),
        (json!({ "local": true, "qos": { "max_iops": 1000 } }), true),
        (json!({ "labels": { "c": "d" } }), false),
        (json!({ "deletion_protection": true }), false),
    ] {
        let lacking = request(fields.clone()).repeat(&held).unwrap();
        let accepts = |level| check_completion(&held, &lacking, level).is_ok();
        assert!(accepts(FeatureLevel::V8), "{fields}");
        assert_eq!(accepts(FeatureLevel::V9), is_same_volume, "{fields}");
    }
}

#[test]
fn a_change_has_only_the_settings_that_differ() {
    let (catalogue, held) = cluster_with(json!({ "min_replicas": 3, "labels": { "a": "b" } }));
    let plan = |fields| {
        let planned = settings::plan::plan(&catalogue, &held, &from_value(fields).unwrap());
        planned.map(|it| json!(describe(it.patch)))
    };
    assert_eq!(
        plan(json!({ "replicas": 3, "local": false, "labels": { "a": "b" } })),
        Ok(json!({}))
    );
    assert_eq!(plan(json!({ "replicas": 2 })), Ok(json!({ "replicas": 2, "min_replicas": 2 })));
    let several = json!({ "labels": { "a": null }, "local": true, "deletion_protection": true });
    assert_eq!(plan(several.clone()), Ok(several));
    let labels = json!({ "labels": { "a": "b", "c": "d" } });
    let whole = settings::plan::plan(&catalogue, &held, &from_value(labels.clone()).unwrap());
    assert_eq!(json!(describe(whole.unwrap().entry)), labels);
    for invalid in [
        json!({ "tags": ["ssd"] }),
        json!({ "qos": { "weight": 0 } }),
        json!({ "min_replicas": 4 }),
    ] {
        assert!(matches!(plan(invalid.clone()), Err(Refusal::Catalogue(_))), "{invalid}");
    }
}
