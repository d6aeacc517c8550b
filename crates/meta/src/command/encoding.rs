//! The encoding of commands in the Raft log and in messages: a tag, and then the fields in order.
//!
//! A command that has a [released form](super::released) is written in that form, so that older
//! nodes can read it. A tag is never reused, and its fields never change.

use super::{Command, released::Released};
use crate::FeatureLevel;
use serde::de::{self, EnumAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// Implements `has_tag`, `tag_level`, `write` and `read` for an enum from a table of tags. The
/// patterns after `except` match the variants that the caller encodes by other means.
macro_rules! tags {
    (
        $Enum:ident $(except $other:pat)?,
        $($tag:literal => $Variant:ident $({ $($field:ident),+ })? $(($only:ident))? since $level:ident,)+
    ) => {
        impl $Enum {
            fn has_tag(tag: u32) -> bool {
                [$($tag),+].contains(&tag)
            }

            /// The feature level that introduced this variant's tag.
            pub(crate) fn tag_level(&self) -> FeatureLevel {
                match self {
                    $(Self::$Variant { .. } => FeatureLevel::$level,)+
                    $($other => unreachable!("this command is not encoded by the table"),)?
                }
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
    0 => InitCluster { cluster } since V1,
    1 => PutNode(node) since V1,
    2 => RemoveNode { node, force } since V1,
    3 => PutDisk(disk) since V1,
    4 => RemoveDisk { drive } since V1,
    6 => DeleteVolume { volume } since V1,
    7 => ReplicaReady { stripe, replica } since V1,
    8 => ReplicaGone { stripe, replica } since V1,
    10 => Detach { volume } since V1,
    11 => GrantEpoch { volume, node, expected } since V1,
    12 => ChangeSet { stripe, epoch, generation, members } since V1,
    13 => Resize { volume, size_bytes } since V1,
    14 => AddReplica { stripe, generation, member } since V2,
    15 => DropReplica { stripe, generation, replica } since V2,
    16 => MaintenanceAttach { volume, epoch, node } since V2,
    17 => SetSchedulingState { node, state } since V2,
    18 => SetReplicas { volume, replicas, min_replicas } since V2,
    19 => MoveEngine { volume, to } since V2,
    20 => HandOver { volume, epoch, to } since V2,
    21 => Relay { volume, node, relays } since V2,
    22 => RecoverVolume { stripe, epoch, generation, replica, history } since V2,
    23 => MoveDisk { disk, from } since V2,
    24 => Reserve { volume, by, change } since V2,
    25 => Enforce { volume, epoch, fence } since V2,
    26 => ReportReplicas { disk, replicas } since V2,
    27 => Adopt { report, member, floor } since V2,
    28 => DeclareTags { owner, tags } since V2,
    29 => ChangeTags { owner, add, remove } since V2,
    31 => SetPlacementRules { volume, rules } since V2,
    32 => MoveReplica { stripe, generation, replica, to } since V2,
    33 => SetFillLimits { drive, limits } since V2,
    34 => NoteFullness { disk, fullness } since V2,
    35 => Rebalance { volume, wanted } since V2,
    38 => KeepLocal { volume, local } since V2,
    40 => DrainDisk { drive, draining } since V3,
    41 => MoveWithinNode { stripe, generation, member } since V3,
    42 => RaiseFeatureLevel { level } since V3,
    45 => Snapshot(change) since V4,
    46 => LabelVolume { volume, changes } since V5,
    47 => Backup(change) since V5,
    48 => SetQos { volume, qos } since V5,
    49 => SetDeletionProtection { volume, enabled } since V6,
    50 => ReserveIfUnchanged { volume, by, change, expected } since V6,
    51 => Compute(change) since V6,
    53 => Attach { volume, node, access } since V7,
    54 => Release { volume, node } since V7,
    55 => SetReplicasWithDefaultMinimum { volume, replicas } since V7,
    56 => SetDefaults { two_copies } since V7,
    57 => ForgetNode { node } since V7,
    59 => Progress(change) since V8,
    67 => Trash(change) since V8,
    70 => CreateVolume(new) since V8,
    71 => SetCrossZoneReads { volume, allowed } since V8,
    80 => Provisioning(change) since V8,
    81 => ChangeSettings { volume, patch } since V9,
}

tags! {
    Released,
    5 => Create(volume) since V1,
    9 => Attach { volume, node, read_only } since V1,
    30 => CreateWithPlacement { volume, rules } since V2,
    36 => AttachNumbered { volume, node, read_only } since V2,
    37 => Change { volume, expected, change } since V2,
    39 => Security(change) since V2,
    43 => AttachReader { volume, node, attachment } since V3,
    44 => CreateDegraded { volume, rules, wrapped_key } since V3,
    58 => CreateStriped { volume, further, rules, wrapped_key, inflow } since V7,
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
