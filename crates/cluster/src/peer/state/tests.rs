use super::*;
use crate::peer::{
    Obstacle, ObstacleKind, PeerQuery, PeerResponse, Symptom, TransferRole,
    encoding::{decode_response, encode_response},
    golden, released,
};
use holdfast_types::{ReplicaId, SnapshotId, VolumeId, codec, waits::Dependency};

const NODE: NodeId = NodeId::from_u128(1);
const DISK: DiskId = DiskId::from_u128(2);
const STRIPE: StripeId = StripeId::from_u128(3);
const REPLICA: ReplicaId = ReplicaId::from_u128(4);

/// A state in which every field has a value that a release before 0.9 can express.
fn sample() -> NodeState {
    let key = Obstacle::new(ObstacleKind::Key, "is waiting for its key: no such file");
    let (dependency, subject) = (Dependency::MetadataStore, "store".to_owned());
    let overdue = vec![OverdueWait { dependency, subject, waited_ms: 1 }];
    let mut faults = Vec::from_iter(Fault::of_waits(&overdue));
    faults.push(Fault::new(FaultKind::Unknown, "full"));
    let (volume, replicas) = (VolumeId::from_u128(3), vec![(REPLICA, 3)]);
    NodeState {
        report: Some(NodeReport { waiting: vec![(STRIPE, key)], ..golden::node_report().into() }),
        spaces: vec![SpaceReport { disk: DISK, used_bytes: u64::MAX, free_bytes: 2, replicas }],
        snapshot_bytes: vec![(DISK, 4)],
        layers: vec![(DISK, vec![(REPLICA, 5, vec![(SnapshotId::from_u128(5), 6)])])],
        exceptions: Some(Exceptions { absent: vec![REPLICA], ..Exceptions::default() }),
        vitals: Some(Vitals {
            reachable: vec![NODE],
            unreachable: vec![(NODE, "a".into())],
            seeds: vec!["b".into()],
            connection_limit: Some((7, "c".into())),
            busy_disks: vec![(DISK.drive(), 8)],
            rebuild_marks: vec![(STRIPE, 9)],
            unusable_files: vec![("d".into(), "e".into())],
            orphans: vec!["f".into()],
            overdue,
            disk_paces: vec![(DISK.drive(), DiskPace::default())],
            ..Vitals::default()
        }),
        faults,
        path_faults: vec![PathFault {
            to: NODE,
            symptom: Symptom::Cut,
            is_lasting: true,
            detour: None,
        }],
        waits: Some(ClientWaits {
            longest_ms: vec![(STRIPE, 10)],
            cut_off_users: vec![(volume, NODE, 11)],
        }),
        portals: Some(PortalAddresses { iscsi: "g".into(), nvme: "h".into() }),
        nbd_plain: None,
        exposure: vec!["i".into()],
        transfers: vec![TransferReport {
            volume,
            role: TransferRole::Job(12),
            done_bytes: 13,
            total_bytes: None,
            lag_ms: None,
            until_ms: 14,
            needs_base: false,
            superseded: false,
            error: None,
        }],
    }
}

#[test]
fn a_state_survives_its_encoding() {
    for state in [sample(), NodeState::default()] {
        let response = PeerResponse::State(Box::new(state));
        assert_eq!(decode_response(&encode_response(&response)), Ok(response));
    }
}

#[test]
fn the_fields_kinds_and_topics_of_a_later_release_are_tolerated() {
    let state = serde_json::json!({
        "temperature": 40,
        "report": { "uptime": 1, "waiting": [[STRIPE, { "kind": "Quota", "text": "a", "by": 1 }]] },
        "faults": [{ "kind": "Overheated", "text": "it is too hot" }],
        "vitals": { "overdue": [
            { "dependency": "Fan", "subject": "b", "waited_ms": 1 },
            { "dependency": "File", "subject": "c", "waited_ms": 2 },
        ] },
        "path_faults": [{ "to": NODE, "symptom": "Jitter", "is_lasting": true }],
    });
    // The variant's number, the tagged fields, and no lists.
    let variant = encode_response(&PeerResponse::State(Box::default()))[0];
    let bytes = codec::encode(&(variant, state.to_string(), None::<()>, [(); 0].as_slice()));
    let Ok(PeerResponse::State(state)) = decode_response(&bytes) else { panic!("{state}") };
    assert_eq!(state.unfit(), Some(&Fault::new(FaultKind::Unknown, "it is too hot")));
    let obstacle = Obstacle::new(ObstacleKind::Unknown, "a");
    assert_eq!(state.report.unwrap().waiting, [(STRIPE, obstacle)]);
    assert_eq!(Vec::from_iter(state.vitals.unwrap().overdue.iter().map(|it| it.waited_ms)), [2]);

    let request = r#"{ "topics": ["Vitals", "Temperature"], "deadline_ms": 1 }"#;
    let request: StateRequest = serde_json::from_str(request).unwrap();
    assert_eq!(Vec::from_iter(request.topics), [Topic::Vitals, Topic::Unknown]);
}

#[test]
fn a_state_survives_the_queries_of_earlier_releases() {
    use Topic as T;
    let topics = [T::Report, T::Spaces, T::SnapshotBytes, T::Layers, T::Exceptions, T::Faults];
    let further = [T::PathFaults, T::Waits, T::Portals, T::Exposure, T::Transfers];
    let mut assembled = NodeState::default();
    for query in released::queries(&StateRequest::of(topics.into_iter().chain(further))) {
        assert!(query.minimum_level() < holdfast_meta::FeatureLevel::V9);
        let answer = |query: &PeerQuery| released::translate(query).unwrap().1(sample()).unwrap();
        for earlier in std::iter::successors(Some(query.clone()), released::predecessor).skip(1) {
            assert!(earlier.minimum_level() < query.minimum_level());
            let mut state = NodeState::default();
            released::absorb(&mut state, answer(&earlier));
            assert_ne!(state, NodeState::default(), "{earlier:?}");
        }
        released::absorb(
            &mut assembled,
            decode_response(&encode_response(&answer(&query))).unwrap(),
        );
    }
    assert_eq!(assembled, sample());
}

/// A renamed field would silently be empty for the nodes of another release.
#[test]
fn the_tags_are_pinned() {
    let state = serde_json::to_value(sample()).unwrap();
    let tags = |value: &serde_json::Value| {
        let tags: BTreeSet<_> = value.as_object().unwrap().keys().cloned().collect();
        Vec::from_iter(tags).join(" ")
    };
    assert_eq!(
        tags(&state),
        "exceptions exposure faults layers path_faults portals report snapshot_bytes transfers \
         vitals waits"
    );
    assert_eq!(
        tags(&state["vitals"]),
        "busy_disks connection_limit disk_paces duplicate_nodes orphans overdue reachable \
         rebuild_marks seeds unreachable unusable_files"
    );
    let request = StateRequest::of([Topic::Report, Topic::PathFaults]);
    let json = r#"{"topics":["Report","PathFaults"],"stripes":[]}"#;
    assert_eq!(codec::encode(&PeerQuery::State(request)), codec::encode(&(31_u8, json)));
    assert_eq!(tags(&state["report"]), "disks version waiting");
    assert_eq!(tags(&state["waits"]), "cut_off_users longest_ms");
    assert_eq!(tags(&state["portals"]), "iscsi nvme");
}

#[test]
fn a_present_outage_is_reported_before_a_risk() {
    use FaultKind::{DataDirectory, StoreFailed, StoreHung};
    for (kinds, unfit, shown) in [
        (vec![DataDirectory, StoreFailed, StoreHung], StoreFailed, StoreFailed),
        (vec![DataDirectory, StoreHung], StoreHung, DataDirectory),
    ] {
        let faults = kinds.into_iter().map(|kind| Fault::new(kind, "")).collect();
        let state = NodeState { faults, ..NodeState::default() };
        assert_eq!(state.unfit().map(|it| it.kind), Some(unfit));
        assert_eq!(state.metadata_fault().map(|it| it.kind), Some(shown));
    }
}
