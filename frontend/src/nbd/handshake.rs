//! The server side of the handshake, without I/O. It parses options, encodes replies and finally
//! selects an export ("Fixed newstyle negotiation", "Option types").

use super::{
    constraints::Constraints,
    option::{InfoRequest, MetaRequest, named, text},
    option_replies::{acknowledge, list, refuse, refuse_malformed, send_context, send_info},
    proto::{self, OPTION_HEADER_BYTES, handshake_flag, info, option, option_reply as reply},
    starttls::{self, Tls},
};
use crate::{ClientRefusal, Export, Exports};
use std::io;

/// Message format of the transmission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Compact requests, simple replies.
    Simple,
    /// Compact requests, structured replies.
    Structured,
    /// Extended requests and replies, with 64-bit lengths.
    Extended,
}

/// Metadata contexts that the client selected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contexts {
    /// Whether the client selected `base:allocation`.
    pub allocation: bool,
}

/// Why a handshake ended without transmission.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeEnd {
    /// The client sent `NBD_OPT_ABORT`.
    #[error("the client ended the handshake")]
    Aborted,
    /// The client closed the connection.
    #[error("the client closed the connection during the handshake")]
    Closed,
    /// The handshake exceeded [`HandshakeLimits::handshake_timeout`](super::HandshakeLimits).
    #[error("the handshake timed out")]
    TimedOut,
    /// `NBD_OPT_EXPORT_NAME` with a name that is not served; the option has no error reply.
    #[error("the client asked for the export {0:?}, which is not served here")]
    UnknownExport(String),
    /// `NBD_OPT_EXPORT_NAME` for an export that is denied to the client; the option has no error
    /// reply.
    #[error("the client was refused, and its option has no error reply: {0}")]
    Refused(String),
    /// TLS is required, but the client tried to proceed without it.
    #[error("the client did not use TLS, which is required")]
    TlsRequired,
    /// The TLS handshake failed. For a certificate problem, the error wraps a [`rustls::Error`].
    #[error("the TLS handshake failed: {0}")]
    Tls(io::Error),
    /// The client violated the protocol.
    #[error("protocol violation by the client: {0}")]
    Violation(&'static str),
    /// The connection failed.
    #[error("the connection failed during the handshake")]
    Io(#[from] io::Error),
}

/// The result of a successful handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    /// The export as it was advertised to the client.
    pub export: Export,
    /// Message format.
    pub mode: Mode,
    /// Metadata contexts.
    pub contexts: Contexts,
}

/// The driver's next action.
#[derive(Debug)]
pub enum HandshakeStep {
    /// Send the output and call again, because more buffered input may be ready to parse.
    Again,
    /// Send the output, then read.
    NeedMore,
    /// Send the output, await this query, then call again.
    Undecided(ExportQuery),
    /// Send the output, perform a TLS handshake, and continue over TLS.
    StartTls,
    /// Send the output, then begin the transmission with the unused input.
    Chosen(Chosen),
    /// Send the output, then close.
    End(HandshakeEnd),
}

/// An asynchronous query that must complete before the handshake can continue.
#[derive(Debug)]
pub enum ExportQuery {
    /// Whether an export of this name exists: [`Exports::refresh`].
    Refresh(String),
    /// Whether the client may open this export: [`Exports::decide`].
    Decide(Export),
}

/// A handshake in progress.
#[derive(Debug)]
pub struct Handshake {
    state: HandshakeState,
    options_left: u32,
    tls: Tls,
    padding: bool,
    mode: Mode,
    /// The selected metadata contexts, with the canonical name of their export.
    selected: Option<(String, Contexts)>,
}

#[derive(Debug)]
enum HandshakeState {
    /// The client's flags come next.
    Flags,
    /// An option comes next.
    Option,
    /// Discard the remaining `left` bytes of an oversized option, then reply with `error`.
    Skip { left: u32, option: u32, error: u32 },
}

/// The longest option data that is parsed. Export names and queries are at most 4096 bytes each,
/// and real options are below 1 KiB.
const OPTION_BYTES_MAX: u32 = 64 << 10;
/// The longest option data that is discarded in order to send an error reply. A client that exceeds
/// it is treated as hostile and disconnected.
const SKIP_BYTES_MAX: u32 = 1 << 20;
/// Identifies `base:allocation` in `NBD_OPT_SET_META_CONTEXT` replies and in
/// block status chunks.
pub const ALLOCATION_ID: u32 = 1;

impl Handshake {
    /// A handshake that takes at most `options_max` options.
    #[must_use]
    pub fn new(options_max: u32) -> Self {
        Self::with_tls(options_max, Tls::Absent)
    }

    /// As [`Self::new`], where TLS is offered or required.
    #[must_use]
    pub fn with_tls(options_max: u32, tls: Tls) -> Self {
        Self {
            state: HandshakeState::Flags,
            options_left: options_max,
            tls,
            padding: true,
            mode: Mode::Simple,
            selected: None,
        }
    }

    /// The number of options that the client may still send.
    pub(super) fn options_left(&self) -> u32 {
        self.options_left
    }

    /// Appends the server's greeting to `out`.
    pub fn greet(&self, out: &mut Vec<u8>) {
        out.extend(proto::INIT_MAGIC.to_be_bytes());
        out.extend(proto::OPTION_MAGIC.to_be_bytes());
        out.extend(SERVER_FLAGS.to_be_bytes());
    }

    /// Parses the start of `input`, and returns the number of bytes consumed and the next step. It
    /// never needs more than an option header and `OPTION_BYTES_MAX` bytes at once.
    pub fn advance(
        &mut self,
        input: &[u8],
        exports: &dyn Exports,
        out: &mut Vec<u8>,
    ) -> (usize, HandshakeStep) {
        match self.state {
            HandshakeState::Flags => self.take_flags(input),
            HandshakeState::Option => self.take_option(input, exports, out),
            HandshakeState::Skip { left, option, error } => {
                let used = input.len().min(left as usize);
                let left = left - used as u32;
                if left > 0 {
                    self.state = HandshakeState::Skip { left, option, error };
                    return (used, HandshakeStep::NeedMore);
                }
                self.state = HandshakeState::Option;
                match self.tls {
                    Tls::Required if option != option::STARTTLS => {
                        refuse(out, option, reply::ERR_TLS_REQD, starttls::REQUIRED)
                    }
                    _ => refuse(out, option, error, "the option is too long or unknown"),
                }
                (used, HandshakeStep::Again)
            }
        }
    }

    fn take_flags(&mut self, input: &[u8]) -> (usize, HandshakeStep) {
        let Some((flags, _)) = input.split_first_chunk::<4>() else {
            return (0, HandshakeStep::NeedMore);
        };
        let flags = u32::from_be_bytes(*flags);
        if flags & !u32::from(SERVER_FLAGS) != 0 {
            return (4, HandshakeStep::End(HandshakeEnd::Violation("unknown client flags")));
        }
        // "TLS requires fixed newstyle negotiation".
        if flags & u32::from(handshake_flag::FIXED_NEWSTYLE) == 0 {
            if self.tls == Tls::Required {
                return (4, HandshakeStep::End(HandshakeEnd::TlsRequired));
            }
            self.tls = Tls::Absent;
        }
        self.padding = flags & u32::from(handshake_flag::NO_ZEROES) == 0;
        self.state = HandshakeState::Option;
        (4, HandshakeStep::Again)
    }

    fn take_option(
        &mut self,
        input: &[u8],
        exports: &dyn Exports,
        out: &mut Vec<u8>,
    ) -> (usize, HandshakeStep) {
        let Some((header, rest)) = input.split_first_chunk::<OPTION_HEADER_BYTES>() else {
            return (0, HandshakeStep::NeedMore);
        };
        let [a, b, c, d, e, f, g, h, o0, o1, o2, o3, l0, l1, l2, l3] = *header;
        if u64::from_be_bytes([a, b, c, d, e, f, g, h]) != proto::OPTION_MAGIC {
            return (0, HandshakeStep::End(HandshakeEnd::Violation("bad option magic")));
        }
        let option = u32::from_be_bytes([o0, o1, o2, o3]);
        let len = u32::from_be_bytes([l0, l1, l2, l3]);
        if self.options_left == 0 {
            return (0, HandshakeStep::End(HandshakeEnd::Violation("too many options")));
        }
        if len > OPTION_BYTES_MAX {
            if len > SKIP_BYTES_MAX || option == option::EXPORT_NAME {
                return (0, HandshakeStep::End(HandshakeEnd::Violation("an option is too long")));
            }
            self.options_left -= 1;
            if option == option::SET_META_CONTEXT {
                self.selected = None;
            }
            let error = if is_known(option) { reply::ERR_TOO_BIG } else { reply::ERR_UNSUP };
            self.state = HandshakeState::Skip { left: len, option, error };
            return (OPTION_HEADER_BYTES, HandshakeStep::Again);
        }
        let Some(data) = rest.get(..len as usize) else {
            return (0, HandshakeStep::NeedMore);
        };
        let answered = self.tls.answer(option, data, rest.len() > data.len(), out);
        if matches!(answered, Some(HandshakeStep::StartTls)) {
            // Discard what was negotiated in plaintext, which an on-path attacker could have
            // forged.
            (self.tls, self.mode, self.selected) = (Tls::Begun, Mode::Simple, None);
        }
        match answered.unwrap_or_else(|| self.act(option, data, exports, out)) {
            // Consume nothing, so that the option is parsed again after the query.
            undecided @ HandshakeStep::Undecided(_) => (0, undecided),
            step => {
                self.options_left -= 1;
                (OPTION_HEADER_BYTES + data.len(), step)
            }
        }
    }

    fn act(
        &mut self,
        option: u32,
        data: &[u8],
        exports: &dyn Exports,
        out: &mut Vec<u8>,
    ) -> HandshakeStep {
        if let Some(name) = named(option, data) {
            if exports.may_be_stale(name) {
                return HandshakeStep::Undecided(ExportQuery::Refresh(name.to_owned()));
            }
            if let Err(ClientRefusal(reason)) = exports.permit(name) {
                match option {
                    option::EXPORT_NAME => {
                        return HandshakeStep::End(HandshakeEnd::Refused(reason));
                    }
                    option::SET_META_CONTEXT => self.selected = None,
                    _ => {}
                }
                refuse(out, option, reply::ERR_POLICY, &reason);
                return HandshakeStep::Again;
            }
        }
        let takes_no_data =
            matches!(option, option::LIST | option::STRUCTURED_REPLY | option::EXTENDED_HEADERS);
        if takes_no_data && !data.is_empty() {
            refuse(out, option, reply::ERR_INVALID, "the option takes no data");
            return HandshakeStep::Again;
        }
        match option {
            option::EXPORT_NAME => return self.export_name(data, exports, out),
            option::ABORT => {
                acknowledge(out, option);
                return HandshakeStep::End(HandshakeEnd::Aborted);
            }
            option::LIST => list(exports, out),
            option::INFO => match self.info(option, data, exports, out) {
                HandshakeStep::Chosen(_) => {}
                step => return step,
            },
            option::GO => return self.info(option, data, exports, out),
            option::STRUCTURED_REPLY => match self.mode {
                Mode::Extended => {
                    let why = "extended headers are already in force";
                    refuse(out, option, reply::ERR_EXT_HEADER_REQD, why);
                }
                Mode::Simple | Mode::Structured => {
                    self.mode = Mode::Structured;
                    acknowledge(out, option);
                }
            },
            option::EXTENDED_HEADERS => {
                self.mode = Mode::Extended;
                acknowledge(out, option);
            }
            option::LIST_META_CONTEXT => self.list_contexts(data, exports, out),
            option::SET_META_CONTEXT => self.set_contexts(data, exports, out),
            _ => refuse(out, option, reply::ERR_UNSUP, "unknown option"),
        }
        HandshakeStep::Again
    }

    /// Handles `NBD_OPT_EXPORT_NAME`, which either succeeds or ends the session.
    fn export_name(&self, data: &[u8], exports: &dyn Exports, out: &mut Vec<u8>) -> HandshakeStep {
        if self.mode == Mode::Extended {
            let why = "NBD_OPT_EXPORT_NAME after NBD_OPT_EXTENDED_HEADERS";
            return HandshakeStep::End(HandshakeEnd::Violation(why));
        }
        let Some(name) = text(data) else {
            return HandshakeStep::End(HandshakeEnd::Violation("the export name is not a string"));
        };
        let Some(export) = exports.find(name) else {
            return HandshakeStep::End(HandshakeEnd::UnknownExport(name.to_owned()));
        };
        let export = match exports.admit(&export) {
            None => return HandshakeStep::Undecided(ExportQuery::Decide(export)),
            Some(Err(ClientRefusal(reason))) => {
                return HandshakeStep::End(HandshakeEnd::Refused(reason));
            }
            Some(Ok(export)) => export,
        };
        out.extend(export.geometry.size_bytes.to_be_bytes());
        out.extend(self.transmission_flags(&export).to_be_bytes());
        if self.padding {
            out.extend([0; proto::EXPORT_NAME_PADDING_BYTES]);
        }
        HandshakeStep::Chosen(self.choose(export))
    }

    /// Handles `NBD_OPT_INFO` and `NBD_OPT_GO`. The size constraints are always sent, because they
    /// never equal the defaults. Refusals use `NBD_REP_ERR_POLICY`: it is the only error whose text
    /// nbd-client and QEMU both show, and that libnbd does not misreport, such as a missing export.
    fn info(
        &self,
        option: u32,
        data: &[u8],
        exports: &dyn Exports,
        out: &mut Vec<u8>,
    ) -> HandshakeStep {
        let request = match InfoRequest::parse(data) {
            Ok(request) => request,
            Err(malformed) => {
                refuse_malformed(out, option, malformed);
                return HandshakeStep::Again;
            }
        };
        let Some(export) = exports.find(request.name) else {
            refuse(out, option, reply::ERR_UNKNOWN, &exports.not_found_reason(request.name));
            return HandshakeStep::Again;
        };
        // `NBD_OPT_INFO` skips admission, because an unavailable export can still be described.
        let admitted =
            if option == option::GO { exports.admit(&export) } else { Some(Ok(export.clone())) };
        let export = match admitted {
            None => return HandshakeStep::Undecided(ExportQuery::Decide(export)),
            Some(Err(ClientRefusal(reason))) => {
                refuse(out, option, reply::ERR_POLICY, &reason);
                return HandshakeStep::Again;
            }
            Some(Ok(export)) => export,
        };
        let size = export.geometry.size_bytes.to_be_bytes();
        let flags = self.transmission_flags(&export).to_be_bytes();
        send_info(out, option, info::EXPORT, &[&size, &flags]);
        let constraints = Constraints::of(&export.geometry);
        let (min, preferred, max) =
            (constraints.min_block, constraints.preferred_block, constraints.max_payload);
        let sizes = [&min.to_be_bytes()[..], &preferred.to_be_bytes(), &max.to_be_bytes()];
        send_info(out, option, info::BLOCK_SIZE, &sizes);
        if request.wants_name {
            send_info(out, option, info::NAME, &[export.name.as_bytes()]);
        }
        if request.wants_description {
            send_info(out, option, info::DESCRIPTION, &[export.description.as_bytes()]);
        }
        acknowledge(out, option);
        HandshakeStep::Chosen(self.choose(export))
    }

    fn list_contexts(&self, data: &[u8], exports: &dyn Exports, out: &mut Vec<u8>) {
        let option = option::LIST_META_CONTEXT;
        if let Some((request, _)) = self.meta(option, data, exports, out) {
            if request.no_queries || request.allocation || request.wildcard {
                // "The metadata context ID in these replies [...] SHOULD be set to zero".
                send_context(out, option, 0);
            }
            acknowledge(out, option);
        }
    }

    fn set_contexts(&mut self, data: &[u8], exports: &dyn Exports, out: &mut Vec<u8>) {
        let option = option::SET_META_CONTEXT;
        // Even a failed request clears the previous selection.
        self.selected = None;
        if let Some((request, export)) = self.meta(option, data, exports, out) {
            if request.allocation {
                send_context(out, option, ALLOCATION_ID);
            }
            acknowledge(out, option);
            self.selected = Some((export.name, Contexts { allocation: request.allocation }));
        }
    }

    /// Validates either metadata context option. On failure, it writes the error reply.
    fn meta<'a>(
        &self,
        option: u32,
        data: &'a [u8],
        exports: &dyn Exports,
        out: &mut Vec<u8>,
    ) -> Option<(MetaRequest<'a>, Export)> {
        if self.mode == Mode::Simple {
            let why = "metadata contexts need structured replies or extended headers";
            refuse(out, option, reply::ERR_INVALID, why);
            return None;
        }
        let request = match MetaRequest::parse(data) {
            Ok(request) => request,
            Err(malformed) => {
                refuse_malformed(out, option, malformed);
                return None;
            }
        };
        let Some(export) = exports.find(request.name) else {
            refuse(out, option, reply::ERR_UNKNOWN, &exports.not_found_reason(request.name));
            return None;
        };
        Some((request, export))
    }

    fn choose(&self, export: Export) -> Chosen {
        let contexts = match &self.selected {
            Some((name, contexts)) if *name == export.name => *contexts,
            _ => Contexts::default(),
        };
        Chosen { export, mode: self.mode, contexts }
    }

    /// "Transmission flags". Acknowledged writes are durable and seen by every
    /// connection, so several connections are always fine.
    fn transmission_flags(&self, export: &Export) -> u16 {
        use super::proto::transmission_flag::*;
        let mut flags = HAS_FLAGS | SEND_FLUSH | SEND_FUA | CAN_MULTI_CONN | SEND_CACHE;
        if export.geometry.read_only {
            flags |= READ_ONLY;
        } else {
            flags |= SEND_TRIM | SEND_WRITE_ZEROES | SEND_FAST_ZERO;
        }
        if self.mode != Mode::Simple {
            flags |= SEND_DF;
        }
        flags
    }
}

const SERVER_FLAGS: u16 = handshake_flag::FIXED_NEWSTYLE | handshake_flag::NO_ZEROES;

fn is_known(option: u32) -> bool {
    matches!(option, option::EXPORT_NAME..=option::LIST)
        || matches!(option, option::STARTTLS..=option::EXTENDED_HEADERS)
}

#[cfg(test)]
#[path = "handshake_tests.rs"]
mod tests;
