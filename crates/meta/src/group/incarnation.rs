//! Incarnations distinguish the metadata groups of one cluster. After a permanent loss of quorum,
//! [`recover`](crate::recover) builds a new group with the same cluster id and with former voters.
//! Messages from surviving members of the old group must then be rejected.
//!
//! A recovered group prefixes its messages with its incarnation:
//!
//! ```text
//!  0        1             9
//! ┌────────┬─────────────┬──────────────────────┐
//! │ u8 = 2 │ incarnation u64 │ message of version 1 │
//! └────────┴─────────────┴──────────────────────┘
//! ```
//!
//! A group that was never recovered sends no prefix, so that earlier releases understand it. They
//! cannot decode the messages of a recovered group, and it refuses theirs.

use super::message::RefusalReason;
use serde::{Deserialize, Serialize};
use std::fmt;

/// First byte of a message that names its incarnation.
const VERSION: u8 = 2;
/// Bytes before the message itself.
const HEADER_BYTES: usize = 9;

/// The time of a group's last recovery in microseconds since the Unix epoch, or 0 if it had none. A
/// higher incarnation supersedes a lower one. The group's epochs also start at this value, so they
/// exceed all earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Incarnation {
    /// The incarnation of a group that was never recovered.
    pub const FIRST: Self = Self(0);

    /// Prefixes a message with this incarnation, unless it is the first.
    pub(crate) fn prepend_to(self, mut message: Vec<u8>) -> Vec<u8> {
        if self != Self::FIRST {
            message.splice(..0, [VERSION].into_iter().chain(self.0.to_le_bytes()));
        }
        message
    }

    /// Splits received bytes into the sender's incarnation and the message.
    pub(crate) fn strip_from(bytes: &[u8]) -> Result<(Self, &[u8]), RefusalReason> {
        match bytes.split_first_chunk::<HEADER_BYTES>() {
            Some((&[VERSION, ref reported @ ..], message)) => {
                Ok((Self(u64::from_le_bytes(*reported)), message))
            }
            None if bytes.first() == Some(&VERSION) => {
                Err(RefusalReason::Malformed(format!("{} bytes", bytes.len())))
            }
            _ => Ok((Self::FIRST, bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recovered_group_prefixes_its_messages() {
        let message = vec![1, 7, 8];
        assert_eq!(Incarnation::FIRST.prepend_to(message.clone()), message);
        assert_eq!(Incarnation::strip_from(&message).unwrap(), (Incarnation::FIRST, &message[..]));
        let reported = Incarnation(0x0102).prepend_to(message.clone());
        assert_eq!(reported, [2, 2, 1, 0, 0, 0, 0, 0, 0, 1, 7, 8]);
        assert_eq!(
            Incarnation::strip_from(&reported).unwrap(),
            (Incarnation(0x0102), &message[..])
        );
        assert!(Incarnation::strip_from(&reported[..8]).is_err());
        assert_eq!(Incarnation::strip_from(&[]).unwrap(), (Incarnation::FIRST, &[][..]));
    }
}
