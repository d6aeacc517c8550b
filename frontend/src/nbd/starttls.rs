//! Which options may come before TLS, and when it begins ("TLS support", "NBD_OPT_STARTTLS").

use super::{
    handshake::{HandshakeEnd, HandshakeStep},
    option_replies::{acknowledge, refuse},
    proto::{option, option_reply as reply},
};

/// For a client that has to begin with TLS and did not.
pub(super) const REQUIRED: &str =
    "TLS is required, with a certificate from `holdfast client create`";

/// How a connection stands to TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tls {
    /// There is none: "NOTLS".
    Absent,
    /// The client chooses: "SELECTIVETLS".
    Offered,
    /// Nothing is told without it: "FORCEDTLS".
    Required,
    /// It is in force.
    Begun,
}

impl Tls {
    /// Answers an option if TLS has a say in it. `has_more`: bytes have come behind the option.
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
            // Anybody on the way may have put them there, to be taken for the client's words.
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
