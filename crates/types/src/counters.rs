//! The counters that order a volume's history.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Declares a newtype of `u64`.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(u64);

        impl $name {
            /// Wraps a raw value.
            #[must_use]
            pub const fn new(value: u64) -> Self {
                Self(value)
            }

            /// The raw value.
            #[must_use]
            pub const fn get(self) -> u64 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}
pub(crate) use number;

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        number! { $(#[$doc])* $name }

        impl $name {
            /// The initial value, which precedes the first one that is assigned.
            pub const ZERO: Self = Self(0);

            /// Returns the next value.
            ///
            /// # Panics
            /// On overflow, which no real history reaches.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }

            /// Returns the previous value, or `None` at zero.
            #[must_use]
            pub const fn prev(self) -> Option<Self> {
                match self.0 {
                    0 => None,
                    n => Some(Self(n - 1)),
                }
            }
        }
    };
}

counter! {
    /// An engine's right to write a volume, like a Raft term. The metadata group grants epochs in
    /// increasing order.
    Epoch
}
counter! {
    /// Log sequence number: a volume's records are numbered 1, 2, 3 … without gaps. Zero precedes
    /// the first record.
    Lsn
}
counter! {
    /// Counts the changes of a volume's replica set.
    Generation
}
counter! {
    /// Counts the attachments of all volumes, so each value identifies one attachment of one
    /// volume. Zero identifies no attachment.
    AttachmentNo
}

/// One entry of an epoch history: the first LSN that was written under `epoch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EpochSpan {
    /// The epoch in which the span's records were created.
    pub epoch: Epoch,
    /// The LSN of the epoch's first record.
    pub first: Lsn,
}
