//! The encoding of commands in the Raft log and in messages: a tag, and then the fields in order.
//!
//! A command that has a [released form](super::released) is written in that form, so that older
//! nodes can read it. A tag is never reused, and its fields never change.

use super::{Command, released::Released};
use serde::de::{self, EnumAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// Implements `has_tag`, `write` and `read` for an enum from a table of tags. The patterns after
/// `except` match the variants that the caller encodes by other means.
macro_rules! tags {
    (
        $Enum:ident $(except $other:pat)?,
        $($tag:literal => $Variant:ident $({ $($field:ident),+ })? $(($only:ident))?,)+
    ) => {
        impl $Enum {
            fn has_tag(tag: u32) -> bool {
                [$($tag),+].contains(&tag)
            }

            fn write<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                match self {
                    $(Self::$Variant $({ $($field),+ })? $(($only))? => {
                        out.serialize_newtype_variant("", $tag, "", &($($($field,)+)? $($only,)?))
                    })+
                    $($other => unreachable!("this command is not encoded by the table"),)?
                }
            }

            fn read<'de, A: VariantAccess<'de>>(tag: u32, fields: A) -> Result<Self, A::Error> {
                match tag {
                    $($tag => fields.newtype_variant().map(|($($($field,)+)? $($only,)?)| {
                        Self::$Variant $({ $($field),+ })? $(($only))?
                    }),)+
                    _ => unreachable!("the caller has checked the tag"),
                }
            }
        }
    };
}

/// The tag of a [`Command::If`] that has no released form.
const IF: u32 = 52;

tags! {
    Command except  Self::Security(_) | Self::If { .. },
    0 => InitCluster { cluster },
    1 => PutNode(node),
    2 => RemoveNode { node, force },
    3 => PutDisk(disk),
    4 => RemoveDisk { drive },
    6 => DeleteVolume { volume },
    7 => ReplicaReady { stripe, replica },
    8 => ReplicaGone { stripe, replica },
    10 => Detach { volume },
    11 => GrantEpoch { volume, node, expected },
    12 => ChangeSet { stripe, epoch, generation, members },
    13 => Resize { volume, size_bytes },
    14 => AddReplica { stripe, generation, member },
    15 => DropReplica { stripe, generation, replica },
    16 => MaintenanceAttach { volume, epoch, node },
    17 => SetSchedulingState { node, state },
    18 => SetReplicas { volume, replicas, min_replicas },
    19 => MoveEngine { volume, to },
    20 => HandOver { volume, epoch, to },
    21 => Relay { volume, node, relays },
    22 => RecoverVolume { stripe, epoch, generation, replica, history },
    23 => MoveDisk { disk, from },
    24 => Reserve { volume, by, change },
    25 => Enforce { volume, epoch, fence },
    26 => ReportReplicas { disk, replicas },
    27 => Adopt { report, member, floor },
    28 => DeclareTags { owner, tags },
    29 => ChangeTags { owner, add, remove },
    31 => SetPlacementRules { volume, rules },
    32 => MoveReplica { stripe, generation, replica, to },
    33 => SetFillLimits { drive, limits },
    34 => NoteFullness { disk, fullness },
    35 => Rebalance { volume, wanted },
    38 => KeepLocal { volume, local },
    40 => DrainDisk { drive, draining },
    41 => MoveWithinNode { stripe, generation, member },
    42 => RaiseFeatureLevel { level },
    45 => Snapshot(change),
    46 => LabelVolume { volume, changes },
    47 => Backup(change),
    48 => SetQos { volume, qos },
    49 => SetDeletionProtection { volume, enabled },
    50 => ReserveIfUnchanged { volume, by, change, expected },
    51 => Compute(change),
    53 => Attach { volume, node, access },
    54 => Release { volume, node },
    55 => SetReplicasWithDefaultMinimum { volume, replicas },
    56 => SetDefaults { two_copies },
    57 => ForgetNode { node },
    59 => Progress(change),
    67 => Trash(change),
    70 => CreateVolume(new),
    71 => SetCrossZoneReads { volume, allowed },
    80 => Provisioning(change),
    81 => ChangeSettings { volume, patch },
}

tags! {
    Released,
    5 => Create(volume),
    9 => Attach { volume, node, read_only },
    30 => CreateWithPlacement { volume, rules },
    36 => AttachNumbered { volume, node, read_only },
    37 => Change { volume, expected, change },
    39 => Security(change),
    43 => AttachReader { volume, node, attachment },
    44 => CreateDegraded { volume, rules, wrapped_key },
    58 => CreateStriped { volume, further, rules, wrapped_key, inflow },
}

impl Serialize for Command {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match (Released::of(self), self) {
            (Some(released), _) => released.write(out),
            (None, Self::If { volume, expected, command }) => {
                assert!(!matches!(**command, Self::If { .. }), "preconditions do not nest");
                out.serialize_newtype_variant("", IF, "", &(volume, expected, command))
            }
            (None, _) => self.write(out),
        }
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_enum("", &[], Reader { is_nested: false })
    }
}

/// The command inside a [`Command::If`]. It cannot be another one, which bounds the recursion that
/// a peer's message can cause.
struct Nested(Command);

impl<'de> Deserialize<'de> for Nested {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match from.deserialize_enum("", &[], Reader { is_nested: true })? {
            // Some released forms are conditional too.
            Command::If { .. } => Err(de::Error::custom("preconditions do not nest")),
            command => Ok(Self(command)),
        }
    }
}

struct Reader {
    is_nested: bool,
}

impl<'de> Visitor<'de> for Reader {
    type Value = Command;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a catalogue command")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<Command, A::Error> {
        let (tag, fields): (u32, _) = data.variant()?;
        match tag {
            IF if !self.is_nested => {
                let (volume, expected, Nested(command)) = fields.newtype_variant()?;
                Ok(command.only_if(volume, expected))
            }
            _ if Released::has_tag(tag) => Released::read(tag, fields).map(Command::from),
            _ if Command::has_tag(tag) => Command::read(tag, fields),
            _ => Err(de::Error::invalid_value(de::Unexpected::Unsigned(tag.into()), &self)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::tests::random::{RandomCommands, first_catalogue};
    use crate::{Access, Precondition};
    use holdfast_types::{NodeId, VolumeId, codec};

    const VOLUME: VolumeId = VolumeId::from_u128(1);

    fn decode(bytes: &[u8]) -> Result<Command, codec::CodecError> {
        codec::decode::<_, { 1 << 20 }>(bytes)
    }

    #[test]
    fn every_command_is_read_as_it_was_written() {
        let (mut catalogue, mut commands) = (first_catalogue(), RandomCommands::new(1));
        for _ in 0..2000 {
            let command = commands.next(&catalogue);
            let _ = catalogue.apply(&command);
            assert_eq!(decode(&codec::encode(&command)).as_ref(), Ok(&command));
            if !matches!(command, Command::If { .. }) {
                let conditional = command.only_if(VOLUME, Precondition::default());
                assert_eq!(decode(&codec::encode(&conditional)), Ok(conditional));
            }
        }
    }

    #[test]
    fn the_forms_of_level_7_are_pinned() {
        let (volume, node) = (VOLUME, NodeId::from_u128(2));
        let attach = |access| Command::Attach { volume, node, access };
        let local = Command::KeepLocal { volume, local: true };
        let (volume, node) = (codec::encode(&volume), codec::encode(&node));
        let pinned: [(Command, &[&[u8]]); 5] = [
            (attach(Access::Shared { read_only: true }), &[&[53], &volume, &node, &[2, 1]]),
            (attach(Access::Reader), &[&[53], &volume, &node, &[3]]),
            (attach(Access::NvmePath), &[&[53], &volume, &node, &[4]]),
            (
                Command::Release { volume: VOLUME, node: NodeId::from_u128(2) },
                &[&[54], &volume, &node],
            ),
            (
                local.only_if(VOLUME, Precondition { free: true, ..Precondition::default() }),
                &[&[52], &volume, &[1, 0, 0, 0, 38], &volume, &[1]],
            ),
        ];
        for (command, parts) in pinned {
            assert_eq!(codec::encode(&command), parts.concat(), "{command:?}");
            assert_eq!(command.minimum_level(), crate::FeatureLevel::V7, "{command:?}");
        }
    }

    #[test]
    fn nested_preconditions_are_refused_without_recursion() {
        let prefix = codec::encode(&(IF, VOLUME, Precondition::default()));
        let detach = Command::Detach { volume: VOLUME };
        let mut deep = prefix.repeat(40_000);
        deep.extend(codec::encode(&detach));
        assert!(decode(&deep).is_err());
        let released = codec::encode(&detach.only_if(VOLUME, Precondition::default()));
        assert!(decode(&[prefix, released].concat()).is_err());
    }
}
