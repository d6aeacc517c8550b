//! Version 12, and round trips through every version that is written.

use super::*;
use crate::catalogue::tests::random::{RandomCommands, first_catalogue};
use crate::{Catalogue, Incarnation, SchedulingState, record};
use holdfast_types::reservations::{InitiatorNexus, ReservationChange};

fn level_3_commands() -> Vec<Command> {
    let (volume, node) = (VolumeId::from_u128(0x11), NodeId::from_u128(0x47));
    vec![
        Command::RaiseFeatureLevel { level: FeatureLevel::V3 },
        Command::Attach { volume, node, access: Access::Reader }
            .only_if(volume, Precondition::attachment(AttachmentNo::new(1))),
    ]
}

/// A state in which every record and every optional field occurs.
fn complete() -> ReplicatedState {
    let mut state = decode(&unhex(include_str!("../../../../golden/catalogue-v10.hex"))).unwrap();
    let (volume, sealed) = (VolumeId::from_u128(0x11), VolumeId::from_u128(0x13));
    let (home, node) = (NodeId::from_u128(0x44), NodeId::from_u128(0x47));
    let (disk, replica) = (DiskId::from_u128(0x58), ReplicaId::from_u128(0x71));
    let tags = || ["ssd".parse().unwrap()].into();
    let change = |command: Command| command.only_if(volume, Precondition::default());
    let by = InitiatorNexus { initiator: "iqn.a".to_owned(), isid: [1; 6], port: 2 };
    let register = ReservationChange::Register { key: None, new: 1, ports: vec![], persists: true };
    let (member, generation) =
        (ReplicaMember { replica, node, disk, ready: false }, Generation::new);
    let mut commands = vec![
        Command::PutDisk(DiskSpec { id: disk, node, path: "/e".to_owned(), capacity_bytes: 9 }),
        Command::SetSchedulingState { node, state: SchedulingState::Cordoned },
        Command::SetFillLimits { drive: disk.drive(), limits: Some(FillLimits::default()) },
        Command::NoteFullness { disk, fullness: Fullness::Nearly },
        Command::DrainDisk { drive: disk.drive(), draining: true },
        Command::AddReplica { stripe: volume.first_stripe(), generation: generation(2), member },
        Command::DropReplica { stripe: volume.first_stripe(), generation: generation(3), replica },
        Command::MoveReplica {
            stripe: volume.first_stripe(),
            generation: generation(4),
            replica: ReplicaId::from_u128(0x33),
            to: disk,
        },
        Command::MaintenanceAttach { volume: sealed, epoch: Epoch::ZERO, node: Some(node) },
        Command::SetPlacementRules {
            volume,
            rules: PlacementRules { tags: tags(), zones: ZonePolicy::Hard },
        },
        Command::Rebalance { volume: Some(volume), wanted: true },
        Command::KeepLocal { volume, local: true },
        Command::Reserve { volume, by, change: register },
        change(Command::Detach { volume }),
        change(Command::Attach { volume, node: home, access: Access::Shared { read_only: false } }),
        Command::MoveEngine { volume, to: node },
    ];
    for owner in [TagOwner::Node(node), TagOwner::Disk(disk.drive())] {
        commands.push(Command::DeclareTags { owner, tags: tags() });
        commands.push(Command::ChangeTags { owner, add: tags(), remove: BTreeSet::new() });
    }
    let catalogue = Arc::make_mut(&mut state.catalogue);
    for command in commands.iter().chain(&level_3_commands()) {
        catalogue.apply(command).unwrap_or_else(|rejected| panic!("{command:?}: {rejected}"));
    }
    catalogue.mark_all_unconfirmed(Incarnation(7));
    state
}

#[test]
fn version_12_is_pinned() {
    let bytes = encode(&complete());
    assert_eq!(bytes[8], 12);
    check_golden("snapshot", include_str!("../../../../golden/catalogue-v12.hex"), &bytes);
    let (back, state) = (decode(&bytes).unwrap(), complete());
    assert_eq!((back.last, back.membership), (state.last, state.membership));
    assert_eq!((back.catalogue, back.answers), (state.catalogue, state.answers));
}

#[test]
fn the_commands_of_level_3_are_pinned() {
    let commands = codec::encode(&level_3_commands());
    check_golden("commands", include_str!("../../../../golden/level-3-v1.hex"), &commands);
}

/// Decodes the body of [`complete`] with more bytes at its end.
fn decode_with(extend: impl FnOnce(&mut Vec<u8>)) -> Result<Arc<Catalogue>, DecodeError> {
    let mut body = encode(&complete()).split_off(HEADER_BYTES);
    extend(&mut body);
    super::super::tagged::decode(&body).map(|state| state.catalogue)
}

#[test]
fn an_unknown_tag_is_refused_unless_it_is_skippable() {
    let catalogue = complete().catalogue;
    let as_record = |tag| decode_with(|body| record::write_value(body, tag, &"later"));
    let as_field = |tag| {
        decode_with(|body| {
            record::write(body, 8, |fields| {
                catalogue.volumes().next().unwrap().write_lowest(fields);
                record::write_value(fields, tag, &"later");
            });
        })
    };
    assert_eq!(as_record(0x8000).unwrap(), catalogue);
    assert_eq!(as_field(0x8000).unwrap(), catalogue);
    let unknown = |within| Err(DecodeError::UnknownTag { within, tag: 0x7fff });
    assert_eq!(as_record(0x7fff), unknown("snapshot"));
    assert_eq!(as_field(0x7fff), unknown("Volume"));
    assert!(matches!(as_field(2), Err(DecodeError::Damaged(_))), "a field occurs twice");
}

#[test]
fn truncated_records_and_missing_fields_are_damage() {
    let truncated: [&[u8]; 3] = [&[8], &[8, 0, 1, 0, 0, 0], &[8, 0, 255, 255, 255, 255, 0]];
    for tail in truncated.into_iter().chain([&[8, 0, 0, 0, 0, 0][..]]) {
        let decoded = decode_with(|body| body.extend(tail));
        assert!(matches!(decoded, Err(DecodeError::Damaged(_))), "{tail:?}");
    }
}

#[test]
fn random_catalogues_survive_a_round_trip_at_every_level() {
    let mut versions = BTreeSet::new();
    for seed in 0..8 {
        let level = if seed % 2 == 0 { FeatureLevel::V2 } else { FeatureLevel::V3 };
        let mut commands = RandomCommands::new(seed);
        let mut state = ReplicatedState { catalogue: Arc::new(first_catalogue()), ..sample() };
        for step in 0..600 {
            let catalogue = Arc::make_mut(&mut state.catalogue);
            let command = commands.next(catalogue);
            if command.minimum_level() > level || catalogue.apply(&command).is_err() {
                continue;
            }
            if step < 20 || step % 5 == 0 {
                let bytes = encode(&state);
                assert_eq!(decode(&bytes).unwrap().catalogue, state.catalogue, "seed {seed}");
                // Release 0.1 reads version 2, and release 0.2 reads up to version 10.
                let readable = match state.catalogue.feature_level() {
                    FeatureLevel::V1 => 2..=2,
                    FeatureLevel::V2 => 3..=10,
                    _ => 12..=12,
                };
                assert!(readable.contains(&bytes[8]), "seed {seed}: version {}", bytes[8]);
                versions.insert(bytes[8]);
            }
        }
    }
    assert!(versions.is_superset(&[10, 12].into()), "{versions:?}");
}
