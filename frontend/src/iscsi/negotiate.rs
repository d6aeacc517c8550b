//! Buffering for the login, discovery sessions, and the driver that runs both over a stream.

use super::{
    Parameters, Target, Targets,
    chap::CHALLENGE_BYTES,
    login::{Login, LoginIdentity, LoginRefusal, LoginResponse, LoginStep},
    pdu::{BHS_BYTES, NO_TAG, PduHeader, SerialNumber, at, flag, padding, request, response},
    text::TEXT_BYTES_MAX,
    text_exchange::{TextExchange, send_targets},
};
use crate::{
    Export,
    negotiation::{receive, receive_until},
};
use holdfast_block::{ArrivalOrder, Geometry};
use std::{
    io,
    sync::atomic::{AtomicU16, Ordering},
    time::Duration,
};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

/// The time limit for a login or an entire discovery session. Initiators need only milliseconds,
/// but the limit includes the wait for the volume.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of requests in a discovery session. Each part of the target list takes one.
const DISCOVERY_REQUESTS_MAX: u32 = 4096;

/// The reason why a connection ended without a normal session.
#[derive(Debug, thiserror::Error)]
pub enum LoginEnd {
    /// The initiator logged out of a discovery session.
    #[error("a discovery session ended")]
    Discovered,
    /// The initiator closed the connection.
    #[error("the initiator closed the connection during its login")]
    Closed,
    /// The login took too long.
    #[error("the login timed out")]
    TimedOut,
    /// The target refused the login.
    #[error("initiator {initiator} is refused: {refusal}")]
    Refused {
        /// The initiator's name, or empty if it sent none.
        initiator: String,
        /// The reason for the refusal.
        refusal: LoginRefusal,
    },
    /// The initiator violated the protocol.
    #[error("protocol violation by the initiator: {0}")]
    Violation(&'static str),
    /// The connection failed.
    #[error("the connection failed during the login")]
    Io(#[from] io::Error),
}

/// The result of a successful login. It can be sent to another thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NegotiatedSession {
    /// Canonical name of the export.
    pub export: String,
    /// The export's geometry at the time of the login.
    pub geometry: Geometry,
    /// The target and its portals at the time of the login.
    pub target: Target,
    /// The tag of the portal group through which the initiator connected.
    pub group: u16,
    /// The initiator's name, session id and CHAP name.
    pub identity: LoginIdentity,
    /// The negotiated operational parameters.
    pub parameters: Parameters,
    /// The `CmdSN` of the first command.
    pub cmd_sn: SerialNumber,
    /// The `StatSN` of the next response.
    pub stat_sn: SerialNumber,
    /// The connection's position in arrival order, for fencing late writes.
    pub arrival: ArrivalOrder,
    /// The final login response, which is sent once the session is registered on its shard.
    pub welcome: Vec<u8>,
    /// Bytes that arrived after the last login request.
    pub leftover: Vec<u8>,
}

/// A login with its input and output buffers, without I/O. The driver repeatedly calls
/// [`Self::step`] and then sends [`Self::output`], whatever the step returned.
#[derive(Debug)]
pub struct LoginNegotiation {
    arrival: ArrivalOrder,
    login: Login,
    state: NegotiationState,
    input: Vec<u8>,
    output: Vec<u8>,
}

#[derive(Debug)]
enum NegotiationState {
    Login,
    Undecided,
    Discovery(Discovery),
}

/// The driver's next action after it has sent the output.
#[derive(Debug)]
pub enum LoginProgress {
    /// Read more bytes from the initiator.
    NeedMore,
    /// Await [`Exports::decide`](crate::Exports::decide) for this export.
    Undecided(Export),
    /// Start the session.
    Done(Box<NegotiatedSession>),
    /// Close the connection.
    End(LoginEnd),
}

impl LoginNegotiation {
    /// Starts a negotiation. `random` supplies the CHAP identifier and challenge.
    #[must_use]
    pub fn new(random: [u8; CHALLENGE_BYTES + 1]) -> Self {
        Self {
            arrival: ArrivalOrder::next(),
            login: Login::new(next_handle(), random),
            state: NegotiationState::Login,
            input: Vec::new(),
            output: Vec::new(),
        }
    }

    /// Buffers bytes from the initiator.
    pub fn received(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the bytes to send to the initiator.
    #[must_use]
    pub fn output(&self) -> &[u8] {
        &self.output
    }

    /// Records that the entire output was sent.
    pub fn sent(&mut self) {
        self.output.clear();
    }

    /// Handles one buffered request. `None` means that the driver should send the output and call
    /// again.
    pub fn step(&mut self, targets: &dyn Targets) -> Option<LoginProgress> {
        if let NegotiationState::Undecided = self.state {
            self.state = NegotiationState::Login;
            let step = self.login.decided(targets);
            return self.follow(step, targets);
        }
        let (header, data) = match first_pdu(&self.input) {
            Ok(Some(pdu)) => pdu,
            Ok(None) => return Some(LoginProgress::NeedMore),
            Err(what) => return Some(LoginProgress::End(LoginEnd::Violation(what))),
        };
        let used = data.end + padding(data.len());
        let data: Vec<u8> = self.input[data].to_vec();
        self.input.drain(..used);
        match &mut self.state {
            NegotiationState::Discovery(discovery) => {
                match discovery.answer(&header, &data, targets, &mut self.output) {
                    Ok(()) => None,
                    Err(end) => Some(LoginProgress::End(end)),
                }
            }
            _ => {
                let step = self.login.advance(&header, &data, targets);
                self.follow(step, targets)
            }
        }
    }

    fn follow(&mut self, step: LoginStep, targets: &dyn Targets) -> Option<LoginProgress> {
        match step {
            LoginStep::Respond(reply) => {
                self.send_reply(&reply);
                None
            }
            LoginStep::Undecided(export) => {
                self.state = NegotiationState::Undecided;
                Some(LoginProgress::Undecided(export))
            }
            LoginStep::Refused(reply, refusal) => {
                self.send_reply(&reply);
                let initiator = self.login.identity().initiator.clone();
                Some(LoginProgress::End(LoginEnd::Refused { initiator, refusal }))
            }
            LoginStep::Done(reply, None) => {
                self.send_reply(&reply);
                let (cmd_sn, stat_sn) = self.login.numbers();
                let most = self.login.parameters().initiator_receives as usize;
                let exchange = TextExchange::default();
                self.state = NegotiationState::Discovery(Discovery {
                    cmd_sn,
                    stat_sn,
                    most,
                    text_exchange: exchange,
                    requests: 0,
                });
                None
            }
            LoginStep::Done(reply, Some(export)) => {
                self.send_reply(&reply);
                let (cmd_sn, stat_sn) = self.login.numbers();
                let name = self.login.target().unwrap_or_default().to_owned();
                let known = targets.targets().into_iter().find(|target| target.name == name);
                Some(LoginProgress::Done(Box::new(NegotiatedSession {
                    export: export.name,
                    geometry: export.geometry,
                    target: known.unwrap_or(Target { name, portals: Vec::new() }),
                    group: targets.portal_group(),
                    identity: self.login.identity().clone(),
                    parameters: *self.login.parameters(),
                    cmd_sn,
                    stat_sn,
                    arrival: self.arrival,
                    // The session's shard sends the final response.
                    welcome: std::mem::take(&mut self.output),
                    leftover: std::mem::take(&mut self.input),
                })))
            }
        }
    }

    fn send_reply(&mut self, reply: &LoginResponse) {
        emit(&mut self.output, &reply.header, reply.text.bytes());
    }
}

/// Allocates a session handle (TSIH), which must be non-zero and differ from those of the
/// initiator's other sessions.
fn next_handle() -> u16 {
    static LAST: AtomicU16 = AtomicU16::new(0);
    // Relaxed ordering suffices, because the handles only have to be distinct.
    match LAST.fetch_add(1, Ordering::Relaxed).wrapping_add(1) {
        0 => LAST.fetch_add(1, Ordering::Relaxed).wrapping_add(1),
        handle => handle,
    }
}

/// Appends a PDU without digests.
fn emit(output: &mut Vec<u8>, header: &PduHeader, data: &[u8]) {
    output.extend_from_slice(header.bytes());
    output.extend_from_slice(data);
    output.resize(output.len() + padding(data.len()), 0);
}

/// Returns the header and data range of the first PDU in `input`, or `None` if it is incomplete.
/// The PDU has no digests.
fn first_pdu(input: &[u8]) -> Result<Option<(PduHeader, std::ops::Range<usize>)>, &'static str> {
    let Some(header) = PduHeader::parse(input) else { return Ok(None) };
    if header.data_bytes() > TEXT_BYTES_MAX {
        return Err("a login request is too long");
    }
    let from = BHS_BYTES + header.additional_bytes();
    let to = from + header.data_bytes();
    let is_complete = input.len() >= to + padding(header.data_bytes());
    Ok(is_complete.then_some((header, from..to)))
}

/// A session in which an initiator asks for targets.
#[derive(Debug)]
struct Discovery {
    cmd_sn: SerialNumber,
    stat_sn: SerialNumber,
    /// The initiator's `MaxRecvDataSegmentLength`.
    most: usize,
    text_exchange: TextExchange,
    requests: u32,
}

impl Discovery {
    fn answer(
        &mut self,
        header: &PduHeader,
        data: &[u8],
        targets: &dyn Targets,
        output: &mut Vec<u8>,
    ) -> Result<(), LoginEnd> {
        self.requests += 1;
        if self.requests > DISCOVERY_REQUESTS_MAX {
            return Err(LoginEnd::Violation("too many requests in a discovery session"));
        }
        if !header.is_immediate() {
            self.cmd_sn = self.cmd_sn.plus(1);
        }
        let plain =
            |opcode| PduHeader::new(opcode, flag::FINAL).with_u32(at::TASK_TAG, header.task_tag());
        match header.opcode() {
            request::TEXT => {
                let list = |key: &str, value: &str, reply_text: &mut super::text::TextPairs| {
                    if key != "SendTargets" {
                        return reply_text.push(key, "NotUnderstood");
                    }
                    let all = targets.targets();
                    let named = |target: &&Target| value == "All" || target.name == value;
                    send_targets(all.iter().filter(named), reply_text);
                };
                let (reply, reply_text) = self
                    .text_exchange
                    .handle_request(header, data, self.most, list)
                    .map_err(|malformed| LoginEnd::Violation(malformed.0))?;
                self.send_reply(reply, &reply_text, output);
            }
            request::NOP_OUT if header.task_tag() != NO_TAG => {
                let reply = plain(response::NOP_IN)
                    .with_u32(at::SECOND_TAG, NO_TAG)
                    .with_data_bytes(data.len().min(self.most));
                self.send_reply(reply, &data[..data.len().min(self.most)], output);
            }
            request::NOP_OUT => {}
            request::LOGOUT => {
                self.send_reply(plain(response::LOGOUT), &[], output);
                return Err(LoginEnd::Discovered);
            }
            _ => {
                return Err(LoginEnd::Violation(
                    "a request that is not allowed in a discovery session",
                ));
            }
        }
        Ok(())
    }

    fn send_reply(&mut self, reply: PduHeader, data: &[u8], output: &mut Vec<u8>) {
        let reply = reply
            .with_u32(at::STAT_SN, self.stat_sn.0)
            .with_u32(at::EXP_CMD_SN, self.cmd_sn.0)
            .with_u32(at::MAX_CMD_SN, self.cmd_sn.0);
        self.stat_sn = self.stat_sn.plus(1);
        emit(output, &reply, data);
    }
}

/// Performs the login. On success, the initiator still waits for the final response, so pass the
/// stream and the result to [`serve`](super::serve()). On an error, drop the stream.
///
/// # Errors
/// No session was established. The initiator has been told why, as far as the protocol allows.
pub async fn negotiate<S>(
    stream: &mut S,
    targets: &dyn Targets,
) -> Result<Box<NegotiatedSession>, LoginEnd>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let ended = tokio::time::timeout(LOGIN_TIMEOUT, run_negotiation(stream, targets)).await;
    ended.unwrap_or(Err(LoginEnd::TimedOut))
}

async fn run_negotiation<S>(
    stream: &mut S,
    targets: &dyn Targets,
) -> Result<Box<NegotiatedSession>, LoginEnd>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let mut random = [0; CHALLENGE_BYTES + 1];
    getrandom::fill(&mut random).map_err(|error| LoginEnd::Io(error.into()))?;
    let mut negotiation = LoginNegotiation::new(random);
    loop {
        let progress = negotiation.step(targets);
        // Always send the response first, even if the login has failed.
        stream.write_all(negotiation.output()).await?;
        stream.flush().await?;
        negotiation.sent();
        let (input, closed) = (&mut negotiation.input, || LoginEnd::Closed);
        match progress {
            None => {}
            Some(LoginProgress::NeedMore) => receive(stream, input, closed).await?,
            Some(LoginProgress::Undecided(export)) => {
                receive_until(targets.decide(&export), stream, input, closed).await?;
            }
            Some(LoginProgress::Done(negotiated)) => return Ok(negotiated),
            Some(LoginProgress::End(end)) => return Err(end),
        }
    }
}
