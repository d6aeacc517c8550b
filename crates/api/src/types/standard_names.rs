//! Standard names for released response fields whose own names are obscure.
//!
//! A response carries both names. Rust code reads and writes only the released one, which nodes and
//! clients of every release know, and the standard one is derived from it during serialization. So
//! `-o json` has both names even when the node runs an earlier release.

use super::{
    ClientStatus, DiskFullness, DiskStatus, FillStatus, NodeDuty, NodeStatus, RemainingReplica,
    ReplicaStatus, ScrubStatus,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Adds fields to the JSON of types that derive their released form with `serde(remote = "Self")`.
macro_rules! standard_names {
    ($($Type:ident, $Names:ident {
        $($(#[$about:meta])+ $name:ident: $Field:ty = $value:expr,)+
    })+) => {
        $(
            #[derive(Serialize)]
            #[cfg_attr(test, derive(utoipa::ToSchema))]
            struct $Names {$($(#[$about])+ $name: $Field,)+}

            impl Serialize for $Type {
                fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                    #[derive(Serialize)]
                    struct Both<'a> {
                        #[serde(flatten, serialize_with = "released")]
                        released: &'a $Type,
                        #[serde(flatten)]
                        standard: $Names,
                    }
                    fn released<S: Serializer>(value: &$Type, to: S) -> Result<S::Ok, S::Error> {
                        $Type::serialize(value, to)
                    }
                    let standard = $Names {$($name: {
                        let value: fn(&Self) -> $Field = $value;
                        value(self)
                    },)+};
                    Both { released: self, standard }.serialize(serializer)
                }
            }

            impl<'de> Deserialize<'de> for $Type {
                fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                    $Type::deserialize(deserializer)
                }
            }
        )+

        /// Adds the standard names to the OpenAPI schemas.
        #[cfg(test)]
        pub(crate) fn describe(schemas: &mut serde_json::Value) {$(
            crate::document::extend_schema::<$Names>(schemas, stringify!($Type));
        )+}
    };
}

standard_names! {
    NodeStatus, NodeNames {
        /// Its scheduling state. The same as `duty`.
        scheduling_state: SchedulingState = |node| match node.duty {
            NodeDuty::Full => SchedulingState::Schedulable,
            NodeDuty::Cordoned => SchedulingState::Cordoned,
            NodeDuty::Draining => SchedulingState::Draining,
        },
        /// Why the node does not participate in the metadata group. The same as `ailing`.
        metadata_fault: Option<String> = |node| node.metadata_fault.clone(),
    }
    DiskStatus, DiskNames {
        /// Which usage threshold it has reached. The same as `fullness`.
        usage_level: UsageLevel = |disk| match disk.fullness {
            DiskFullness::Room => UsageLevel::Normal,
            DiskFullness::NearlyFull => UsageLevel::NearlyFull,
            DiskFullness::Full => UsageLevel::Full,
        },
    }
    ScrubStatus, ScrubNames {
        /// The number of repaired blocks. The same as `mended`.
        repaired: u64 = |scrub| scrub.mended,
    }
    ReplicaStatus, ReplicaNames {
        /// The progress of its rebuild. The same as `fill`.
        rebuild: Option<FillStatus> = |replica| replica.fill,
    }
    RemainingReplica, RemainingNames {
        /// Whether its log holds every write that it acknowledged. The same as `log_whole`.
        log_intact: Option<bool> = |replica| replica.log_whole,
    }
    ClientStatus, ClientNames {
        /// For how many seconds the machine has been connected. The same as `present_s`.
        connected_s: u64 = |client| client.present_s,
    }
}

/// Whether a node accepts new replicas, only keeps its replicas, or has them moved elsewhere.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
enum SchedulingState {
    Schedulable,
    Cordoned,
    Draining,
}

/// Whether a disk accepts new replicas, only keeps its replicas, or has them moved elsewhere.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
enum UsageLevel {
    Normal,
    NearlyFull,
    Full,
}
