//! Identifiers: 128 random bits each, written as UUIDs.

use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};
use uuid::Uuid;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(Uuid);

        /// A derived implementation would also hash the id's length.
        impl std::hash::Hash for $name {
            #[inline]
            fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
                state.write(self.0.as_bytes());
            }
        }

        impl $name {
            /// A fresh random id (UUID version 4, RFC 9562 §5.4).
            #[must_use]
            pub fn random() -> Self {
                Self(Uuid::new_v4())
            }

            /// Wraps a raw value.
            #[must_use]
            pub const fn from_u128(value: u128) -> Self {
                Self(Uuid::from_u128(value))
            }

            /// The id whose stored form is `bytes`.
            #[must_use]
            pub const fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(Uuid::from_bytes(bytes))
            }

            /// Returns the 16 bytes that represent the id on disk and on the wire.
            #[must_use]
            pub const fn to_bytes(self) -> [u8; 16] {
                self.0.into_bytes()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.hyphenated().fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0.hyphenated())
            }
        }

        impl FromStr for $name {
            type Err = uuid::Error;

            fn from_str(s: &str) -> Result<Self, Self::Err> {
                Uuid::from_str(s).map(Self)
            }
        }
    };
}

id! {
    /// Identifies a volume independently of its name.
    VolumeId
}
id! {
    /// Identifies a stripe: one log with its replicas and its engine. An unstriped volume has one.
    StripeId
}
id! {
    /// Identifies one replica of a volume on one disk. A blank or restored store never takes over
    /// the id of the replica that it replaces.
    ReplicaId
}
id! {
    /// Identifies a volume's history. It changes only when data is declared lost.
    HistoryId
}
id! {
    /// A snapshot. Its id is logged at most once, so it names the same content on every disk.
    SnapshotId
}
id! {
    /// Identifies a node. The id is stored with the node's data.
    NodeId
}
id! {
    /// Identifies a directory or raw block device given to Holdfast, which users call a disk.
    DriveId
}
id! {
    /// Identifies one part of a drive: a disk store with its log. An undivided drive has one.
    DiskId
}
id! {
    /// Identifies a cluster. The id is chosen once, when the first nodes form the cluster.
    ClusterId
}
