//! The plans of clones and restores.

use crate::{
    backups::api::restore::plan::{self as restore, Reservation, Step},
    snapshots::api::clones::plan::{self as clone, Method, Source},
};
use holdfast_api::types::{CreateVolume, RestoreVolume, StoredSettings};
use holdfast_cluster::volume_settings::{describe_all, resolve, to_stored};
use holdfast_meta::{
    Catalogue, Command, Creation, DiskSpec, FeatureLevel, NewVolume, NodeSpec, Rejected,
    ReplicaMember, Volume, VolumeSettings,
};
use holdfast_types::{DriveId, HistoryId, NodeId, ReplicaId, VolumeId};
use holdfast_volumes::creation::Refusal;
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

/// A cluster of three nodes that has the volume `db`, with a replica on each.
fn cluster_with(fields: Value) -> (Catalogue, Volume) {
    let mut catalogue = cluster(3);
    let settings = resolve(&creation(fields).settings, &VolumeSettings::new(3, None)).unwrap();
    let members = catalogue.parts().map(|it| ReplicaMember {
        replica: ReplicaId::random(),
        node: it.drive.node,
        disk: it.id,
        ready: false,
    });
    let new = Creation::from(NewVolume {
        id: VolumeId::random().with_stripes(1),
        name: "db".parse().unwrap(),
        size_bytes: BYTES,
        logical_block_bytes: 512,
        history: HistoryId::random(),
        members: members.collect(),
        replicas: 3,
        min_replicas: 1,
    });
    catalogue.apply(&Command::CreateVolume(Box::new(new.with_settings(&settings)))).unwrap();
    let volume = catalogue.find_volume("db").unwrap().clone();
    (catalogue, volume)
}

#[test]
fn a_clone_shares_its_data_unless_it_has_other_stripes() {
    let (catalogue, volume) = cluster_with(json!({ "min_replicas": 3, "qos": { "weight": 7 } }));
    let (source, name) = (Source { volume, snapshot: None }, "copy".parse().unwrap());
    let plan = |fields| {
        clone::plan(&catalogue, &name, &creation(fields), &source).map(|it| match it.method {
            Method::Share(settings) => ("share", json!(describe_all(&settings))),
            Method::Copy(request) => ("copy", json!(describe_all(&request.inherited.unwrap()))),
        })
    };
    let counts = |count| json!({ "replicas": count, "min_replicas": count });
    assert_eq!(plan(json!({ "size_bytes": 0 })), Ok(("share", counts(3))));
    assert_eq!(plan(json!({ "stripes": 2, "replicas": 2 })), Ok(("copy", counts(2))));
    assert_eq!(plan(json!({ "stripes": 0 })), Err(Refusal::Stripes));
    assert_eq!(plan(json!({ "replicas": 8 })), Err(Refusal::Replicas));
    assert_eq!(plan(json!({ "encrypted": true })), Err(Refusal::CloneEncryption));
    assert_eq!(plan(json!({ "logical_block_bytes": 4096 })), Err(Refusal::CloneBlockSize(512)));
    assert!(matches!(
        plan(json!({ "size_bytes": 4096 })),
        Err(Refusal::Catalogue(Rejected::Snapshot(_)))
    ));
}

#[test]
fn a_restore_takes_the_step_that_suits_its_name() {
    let (existing, held) =
        cluster_with(json!({ "reserve": true, "local": true, "labels": { "a": "b" } }));
    let plan = |catalogue: &Catalogue, fields: Value| {
        let request: RestoreVolume = from_value(fields).unwrap();
        let stored = to_stored(&held.settings, held.min_replicas());
        let facts = restore::Facts {
            catalogue,
            name: request.name.as_deref().unwrap_or("db").parse().unwrap(),
            target: "vault".parse().unwrap(),
            repository: held.id,
            stored: StoredSettings { name: "db".to_owned(), logical_block_bytes: 512, ..stored },
            primary: request.accept_data_loss.then_some(held.id),
            point: String::new(),
            size_bytes: BYTES,
            has_same_data: None,
            schedules: Ok(Vec::new()),
        };
        restore::check(&request, false, 10).and_then(|()| restore::plan(&request, &facts))
    };
    let plain = json!({ "replicas": 3, "local": true });
    let labelled = json!({ "replicas": 3, "local": true, "labels": { "a": "b" } });
    for (fields, expected) in [
        (json!({}), (plain.clone(), Reservation::Afterwards)),
        (json!({ "name": "other" }), (plain, Reservation::None)),
        (json!({ "standby": true, "with_schedules": true }), (labelled, Reservation::Dropped)),
    ] {
        let Ok(Step::Create { request, reservation }) = plan(&cluster(1), fields.clone()) else {
            panic!("{fields} creates no volume")
        };
        assert_eq!((json!(describe_all(&request.inherited.unwrap())), reservation), expected);
    }
    let failback = json!({ "standby": true, "overwrite": true, "local": false });
    let patch =
        Box::new(holdfast_meta::SettingsPatch { keep_local: Some(false), ..<_>::default() });
    let commands = vec![Command::ChangeSettings { volume: held.id, patch }];
    assert_eq!(plan(&existing, failback), Ok(Step::Demote { volume: held.id, commands }));
    let name = || held.name.clone();
    for (fields, refusal) in [
        (json!({}), restore::Refusal::Exists { name: name(), could_overwrite: false }),
        (json!({ "stripes": 2 }), restore::Refusal::OtherStripes(name())),
        (
            json!({ "standby": true, "overwrite": true, "accept_data_loss": true }),
            restore::Refusal::Primary(name()),
        ),
        (json!({ "name": "other", "size_bytes": 4096 }), restore::Refusal::TooSmall(BYTES)),
        (json!({ "at_ms": 11 }), restore::Refusal::Future(11)),
        (json!({ "at_ms": 1, "standby": true }), restore::Refusal::SeveralStates),
        (
            json!({ "standby": true, "overwrite": true, "reserve": true }),
            restore::Refusal::FailbackPlacement,
        ),
        (json!({ "overwrite": true }), restore::Refusal::Overwrite),
    ] {
        assert_eq!(plan(&existing, fields), Err(refusal));
    }
}
