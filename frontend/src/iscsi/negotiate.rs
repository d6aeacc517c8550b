//! The login with its buffers, discovery sessions to their end, and both over a stream.

use super::{
    Parameters, Target, Targets,
    chap::CHALLENGE_BYTES,
    login::{Login, LoginIdentity, LoginRefusal, LoginResponse, LoginStep},
    pdu::{BHS_BYTES, NO_TAG, PduHeader, SerialNumber, at, flag, padding, request, response},
    text::TEXT_BYTES_MAX,
    text_exchange::{TextExchange, send_targets},
};
use crate::Export;
use holdfast_block::{ArrivalOrder, Geometry};
use std::{
    io,
    sync::atomic::{AtomicU16, Ordering},
    time::Duration,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Time that an initiator has for its login, and for all that it wants to know in a discovery session.
/// Initiators take milliseconds; the wait for a volume is within.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Requests in a discovery session: one for the list, and one for each further part of it.
const DISCOVERY_REQUESTS_MAX: u32 = 4096;
/// Bytes read at a time.
const READ_BYTES: usize = 4096;
/// What an initiator may say before it has the answer that it waits for.
const AHEAD_BYTES_MAX: usize = 64 << 10;

/// Why no session came of a connection.
#[derive(Debug, thiserror::Error)]
pub enum LoginEnd {
    /// The initiator knows what it wanted to know.
    #[error("a discovery session ended")]
    Discovered,
    /// The initiator closed the connection.
    #[error("the initiator closed the connection during its login")]
    Closed,
    /// The login took too long.
    #[error("the login timed out")]
    TimedOut,
    /// It was told that it may not.
    #[error("initiator {initiator} is refused: {refusal}")]
    Refused {
        /// Its name, if it said one.
        initiator: String,
        /// The reason for the refusal.
        refusal: LoginRefusal,
    },
    /// The initiator broke the protocol.
    #[error("protocol violation by the initiator: {0}")]
    Violation(&'static str),
    /// The connection failed.
    #[error("the connection failed during the login")]
    Io(#[from] io::Error),
}

/// What initiator and target have agreed on. May be sent to another thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NegotiatedSession {
    /// Canonical name of the export.
    pub export: String,
    /// Its geometry as it was.
    pub geometry: Geometry,
    /// The target, with its portals as they were.
    pub target: Target,
    /// The tag of the portal group by which the initiator came.
    pub group: u16,
    /// Who it is.
    pub identity: LoginIdentity,
    /// What holds for the session.
    pub parameters: Parameters,
    /// The number of its first command.
    pub cmd_sn: SerialNumber,
    /// The number of the next response.
    pub stat_sn: SerialNumber,
    /// Whether it comes before or after another.
    pub arrival: ArrivalOrder,
    /// The response that lets the initiator begin: sent when the session has its place.
    pub welcome: Vec<u8>,
    /// Bytes that arrived behind the login.
    pub leftover: Vec<u8>,
}

/// A login without I/O, with what was received and not yet used and what is to be sent:
/// first [`Self::step`], then send [`Self::output`], in any case; and so on.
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

/// How a negotiation goes on when its output has been sent.
#[derive(Debug)]
pub enum LoginProgress {
    /// With more bytes of the initiator.
    NeedMore,
    /// After [`Exports::decide`](crate::Exports::decide) for this.
    Undecided(Export),
    /// With the session.
    Done(Box<NegotiatedSession>),
    /// Not at all.
    End(LoginEnd),
}

impl LoginNegotiation {
    /// A negotiation; `random` is for what is asked of the initiator.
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

    /// The initiator sent these bytes.
    pub fn received(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// What is to be sent.
    #[must_use]
    pub fn output(&self) -> &[u8] {
        &self.output
    }

    /// All of it was sent.
    pub fn sent(&mut self) {
        self.output.clear();
    }

    /// Decides about one request of what was received; `None` if more can be decided when
    /// the output has been sent.
    pub fn step(&mut self, targets: &dyn Targets) -> Option<LoginProgress> {
        if let NegotiationState::Undecided = self.state {
            self.state = NegotiationState::Login;
            let step = self.login.decided(targets);
            return self.follow(step, targets);
        }
        let (header, data) = match unit(&self.input) {
            Ok(Some(unit)) => unit,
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
                self.say(&reply);
                None
            }
            LoginStep::Undecided(export) => {
                self.state = NegotiationState::Undecided;
                Some(LoginProgress::Undecided(export))
            }
            LoginStep::Refused(reply, refusal) => {
                self.say(&reply);
                let initiator = self.login.identity().initiator.clone();
                Some(LoginProgress::End(LoginEnd::Refused { initiator, refusal }))
            }
            LoginStep::Done(reply, None) => {
                self.say(&reply);
                let (cmd_sn, stat_sn) = self.login.numbers();
                let most = self.login.parameters().initiator_receives as usize;
                let talk = TextExchange::default();
                self.state = NegotiationState::Discovery(Discovery {
                    cmd_sn,
                    stat_sn,
                    most,
                    text_exchange: talk,
                    requests: 0,
                });
                None
            }
            LoginStep::Done(reply, Some(export)) => {
                self.say(&reply);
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
                    // It is sent where the session is.
                    welcome: std::mem::take(&mut self.output),
                    leftover: std::mem::take(&mut self.input),
                })))
            }
        }
    }

    fn say(&mut self, reply: &LoginResponse) {
        emit(&mut self.output, &reply.header, reply.text.bytes());
    }
}

/// The handles of sessions: not zero, and not that of another one of the same initiator.
fn next_handle() -> u16 {
    static LAST: AtomicU16 = AtomicU16::new(0);
    // Nothing but the difference of the numbers matters.
    match LAST.fetch_add(1, Ordering::Relaxed).wrapping_add(1) {
        0 => LAST.fetch_add(1, Ordering::Relaxed).wrapping_add(1),
        handle => handle,
    }
}

/// Adds a unit without digests.
fn emit(output: &mut Vec<u8>, header: &PduHeader, data: &[u8]) {
    output.extend_from_slice(header.bytes());
    output.extend_from_slice(data);
    output.resize(output.len() + padding(data.len()), 0);
}

/// The first unit of `input`, without digests, if it is there as a whole: its header, and where its data is.
fn unit(input: &[u8]) -> Result<Option<(PduHeader, std::ops::Range<usize>)>, &'static str> {
    let Some(header) = PduHeader::parse(input) else { return Ok(None) };
    if header.data_bytes() > TEXT_BYTES_MAX {
        return Err("a login request is too long");
    }
    let from = BHS_BYTES + header.additional_bytes();
    let to = from + header.data_bytes();
    let is_whole = input.len() >= to + padding(header.data_bytes());
    Ok(is_whole.then_some((header, from..to)))
}

/// A session in which an initiator asks for targets.
#[derive(Debug)]
struct Discovery {
    cmd_sn: SerialNumber,
    stat_sn: SerialNumber,
    /// Bytes of data that the initiator takes in one unit.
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
                let list = |key: &str, value: &str, said: &mut super::text::TextPairs| {
                    if key != "SendTargets" {
                        return said.push(key, "NotUnderstood");
                    }
                    let all = targets.targets();
                    let named = |target: &&Target| value == "All" || target.name == value;
                    send_targets(all.iter().filter(named), said);
                };
                let (reply, said) = self
                    .text_exchange
                    .handle_request(header, data, self.most, list)
                    .map_err(|malformed| LoginEnd::Violation(malformed.0))?;
                self.say(reply, &said, output);
            }
            request::NOP_OUT if header.task_tag() != NO_TAG => {
                let reply = plain(response::NOP_IN)
                    .with_u32(at::SECOND_TAG, NO_TAG)
                    .with_data_bytes(data.len().min(self.most));
                self.say(reply, &data[..data.len().min(self.most)], output);
            }
            request::NOP_OUT => {}
            request::LOGOUT => {
                self.say(plain(response::LOGOUT), &[], output);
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

    fn say(&mut self, reply: PduHeader, data: &[u8], output: &mut Vec<u8>) {
        let reply = reply
            .with_u32(at::STAT_SN, self.stat_sn.0)
            .with_u32(at::EXP_CMD_SN, self.cmd_sn.0)
            .with_u32(at::MAX_CMD_SN, self.cmd_sn.0);
        self.stat_sn = self.stat_sn.plus(1);
        emit(output, &reply, data);
    }
}

/// Carries out the login. On success the initiator still waits for its last response: hand the
/// stream and the result to [`serve`](super::serve()). On an error drop the stream.
///
/// # Errors
/// No session came of it; the initiator was told why, as far as the protocol can say it.
pub async fn negotiate<S>(
    stream: &mut S,
    targets: &dyn Targets,
) -> Result<Box<NegotiatedSession>, LoginEnd>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    match tokio::time::timeout(LOGIN_TIMEOUT, run_negotiation(stream, targets)).await {
        Ok(result) => result,
        Err(_) => Err(LoginEnd::TimedOut),
    }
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
        // What was decided is said before anything else happens, an end included.
        stream.write_all(negotiation.output()).await?;
        stream.flush().await?;
        negotiation.sent();
        match progress {
            None => {}
            Some(LoginProgress::NeedMore) => receive(stream, &mut negotiation).await?,
            Some(LoginProgress::Undecided(export)) => {
                let mut decided = targets.decide(&export);
                loop {
                    // Who has gone is waited for no longer.
                    let listens = negotiation.input.len() < AHEAD_BYTES_MAX;
                    tokio::select! {
                        biased;
                        () = &mut decided => break,
                        received = receive(stream, &mut negotiation), if listens => received?,
                    }
                }
            }
            Some(LoginProgress::Done(negotiated)) => return Ok(negotiated),
            Some(LoginProgress::End(end)) => return Err(end),
        }
    }
}

async fn receive<S: AsyncRead + Unpin>(
    stream: &mut S,
    negotiation: &mut LoginNegotiation,
) -> Result<(), LoginEnd> {
    let mut chunk = [0; READ_BYTES];
    let read = stream.read(&mut chunk).await?;
    if read == 0 {
        return Err(LoginEnd::Closed);
    }
    negotiation.received(&chunk[..read]);
    Ok(())
}
