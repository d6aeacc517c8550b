//! Decides which options are allowed before TLS, and when TLS starts ("TLS support",
//! "NBD_OPT_STARTTLS").

use super::{
    handshake::{HandshakeEnd, HandshakeStep},
    option_replies::{acknowledge, refuse},
    proto::{option, option_reply as reply},
};

/// The error message for a client that skips mandatory TLS.
pub(super) const REQUIRED: &str =
    "TLS is required, with a certificate from `holdfast client create`";

/// The TLS policy and state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tls {
    /// TLS is not offered ("NOTLS").
    Absent,
    /// The client chooses: "SELECTIVETLS".
    Offered,
    /// The server reveals nothing without TLS ("FORCEDTLS").
    Required,
    /// TLS is established.
    Begun,
}

impl Tls {
    /// Answers an option if the TLS state determines the reply. `has_more` is true if further input
    /// is buffered after the option.
    pub(super) fn answer(
        self,
        option: u32,
        data: &[u8],
        has_more: bool,
        out: &mut Vec<u8>,
    ) -> Option<HandshakeStep> {
        let (error, why) = match (self, option) {
            (Self::Absent, option::STARTTLS) => (reply::ERR_UNSUP, "TLS is not offered here"),
            (Self::Begun, option::STARTTLS) => (reply::ERR_INVALID, "TLS is already in force"),
            (_, option::STARTTLS) if !data.is_empty() => {
                (reply::ERR_INVALID, "the option takes no data")
            }
            // Reject pipelined plaintext, which an on-path attacker could have injected to pass for
            // TLS data.
            (_, option::STARTTLS) if has_more => {
                return Some(HandshakeStep::End(HandshakeEnd::Violation(
                    "plaintext data after NBD_OPT_STARTTLS",
                )));
            }
            (_, option::STARTTLS) => {
                acknowledge(out, option);
                return Some(HandshakeStep::StartTls);
            }
            (Self::Required, option::EXPORT_NAME) => {
                return Some(HandshakeStep::End(HandshakeEnd::TlsRequired));
            }
            (Self::Required, _) if option != option::ABORT => (reply::ERR_TLS_REQD, REQUIRED),
            _ => return None,
        };
        refuse(out, option, error, why);
        Some(HandshakeStep::Again)
    }
}
