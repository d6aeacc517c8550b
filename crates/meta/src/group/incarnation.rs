//! Which group it is that speaks. A group that lost its majority for good is built anew by
//! [`recover`](crate::recover), under the same cluster id and with nodes that voted before; what those
//! who were thought lost still say is of another time, and must not count.
//!
//! Messages of a group that was recovered say so in front:
//!
//! ```text
//!  0        1             9
//! ┌────────┬─────────────┬──────────────────────┐
//! │ u8 = 2 │ incarnation u64 │ message of version 1 │
//! └────────┴─────────────┴──────────────────────┘
//! ```
//!
//! A group that never was speaks as ever, so that earlier releases understand it. They do not
//! understand one that was, and are refused by it.

use super::message::RefusalReason;
use serde::{Deserialize, Serialize};
use std::fmt;

/// First byte of a message that names its incarnation.
const VERSION: u8 = 2;
/// Bytes before the message itself.
const HEADER_BYTES: usize = 9;

/// When a group was recovered last, in microseconds since 1970; 0 if never. Of two the later one
/// counts. The epochs that it grants begin there too, and so are above all of before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Incarnation {
    /// That of a group that was never recovered.
    pub const FIRST: Self = Self(0);

    /// Puts it before a message.
    pub(crate) fn prepend_to(self, mut message: Vec<u8>) -> Vec<u8> {
        if self != Self::FIRST {
            message.splice(..0, [VERSION].into_iter().chain(self.0.to_le_bytes()));
        }
        message
    }

    /// Takes it off a message.
    pub(crate) fn strip_from(bytes: &[u8]) -> Result<(Self, &[u8]), RefusalReason> {
        match bytes.split_first_chunk::<HEADER_BYTES>() {
            Some((&[VERSION, ref said @ ..], message)) => {
                Ok((Self(u64::from_le_bytes(*said)), message))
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
    fn a_message_says_whose_it_is_only_if_the_group_was_recovered() {
        let message = vec![1, 7, 8];
        assert_eq!(Incarnation::FIRST.prepend_to(message.clone()), message);
        assert_eq!(Incarnation::strip_from(&message).unwrap(), (Incarnation::FIRST, &message[..]));
        let said = Incarnation(0x0102).prepend_to(message.clone());
        assert_eq!(said, [2, 2, 1, 0, 0, 0, 0, 0, 0, 1, 7, 8]);
        assert_eq!(Incarnation::strip_from(&said).unwrap(), (Incarnation(0x0102), &message[..]));
        assert!(Incarnation::strip_from(&said[..8]).is_err());
        assert_eq!(Incarnation::strip_from(&[]).unwrap(), (Incarnation::FIRST, &[][..]));
    }
}
