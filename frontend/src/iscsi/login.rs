//! The login state machine, without I/O. It answers each request, and finally admits or refuses the
//! initiator (RFC 7143, §6.3, §11.12, §11.13).

use super::{
    Target, Targets,
    chap::{CHALLENGE_BYTES, Chap},
    parameters::{KeyResponse, Parameters, RECEIVE_BYTES_MAX},
    pdu::{PduHeader, SerialNumber, at, flag, request, response},
    text::{TEXT_BYTES_MAX, TextPairs, pairs},
    window::COMMANDS_MAX,
};
use crate::Export;

/// The maximum number of keys per request. Common initiators send about twenty in total.
const PAIRS_MAX: usize = 64;
/// The maximum number of requests per login. Common initiators need two, or four with CHAP.
const REQUESTS_MAX: u32 = 32;
/// Longest iSCSI name (§4.2.7.1).
const NAME_BYTES_MAX: usize = 223;

/// Why a login fails: the class and detail of its status (§11.13.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginFailure {
    /// The target has moved temporarily, and the response gives its address.
    Moved,
    /// The request is invalid (initiator error).
    Initiator,
    /// The initiator failed to authenticate.
    Authentication,
    /// There is no such target here.
    NotFound,
    /// The initiator requires an unsupported protocol version.
    Version,
    /// The initiator name or the target name is missing.
    Missing,
    /// The session type does not exist.
    SessionType,
    /// The session that a connection is to be added to does not exist.
    NoSession,
    /// The request is invalid during login, or in the current stage.
    OutOfPlace,
    /// The target cannot be used at the moment.
    Unavailable,
}

impl LoginFailure {
    fn status(self) -> [u8; 2] {
        match self {
            Self::Moved => [1, 1],
            Self::Initiator => [2, 0],
            Self::Authentication => [2, 1],
            Self::NotFound => [2, 3],
            Self::Version => [2, 5],
            Self::Missing => [2, 7],
            Self::SessionType => [2, 9],
            Self::NoSession => [2, 0x0a],
            Self::OutOfPlace => [2, 0x0b],
            Self::Unavailable => [3, 1],
        }
    }
}

/// The reason for refusing a login.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct LoginRefusal {
    /// The status that is sent to the initiator.
    pub failure: LoginFailure,
    /// The explanation for the log.
    pub reason: String,
}

impl LoginRefusal {
    fn new(failure: LoginFailure, reason: impl Into<String>) -> Self {
        Self { failure, reason: reason.into() }
    }
}

/// The identity of an initiator that logs in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginIdentity {
    /// The initiator's iSCSI name.
    pub initiator: String,
    /// The initiator session id, which distinguishes the sessions of one initiator.
    pub isid: [u8; 6],
    /// The CHAP name, if the initiator authenticated.
    pub user: Option<String>,
}

/// A Login Response PDU.
#[derive(Debug)]
pub(super) struct LoginResponse {
    pub(super) header: PduHeader,
    pub(super) text: TextPairs,
}

/// The next action after a login request.
#[derive(Debug)]
pub(super) enum LoginStep {
    /// Send this response and wait for another request.
    Respond(LoginResponse),
    /// Await [`Exports::decide`](crate::Exports::decide) for this export, then call
    /// [`Login::decided`].
    Undecided(Export),
    /// Send this response and start the session. A discovery session has no export.
    Done(LoginResponse, Option<Export>),
    /// Send this response and close the connection.
    Refused(LoginResponse, LoginRefusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoginStage {
    Security = 0,
    Operational = 1,
    Full = 3,
}

impl LoginStage {
    fn of(bits: u8) -> Option<Self> {
        match bits & 3 {
            0 => Some(Self::Security),
            1 => Some(Self::Operational),
            3 => Some(Self::Full),
            _ => None,
        }
    }
}

/// A login in progress.
#[derive(Debug)]
pub(super) struct Login {
    /// The handle that the session gets if the login succeeds.
    tsih: u16,
    random: [u8; CHALLENGE_BYTES + 1],
    chap: Option<Chap>,
    stage: Option<LoginStage>,
    requests: u32,
    identity: LoginIdentity,
    target: Option<String>,
    discovery: bool,
    parameters: Parameters,
    stat_sn: SerialNumber,
    cmd_sn: SerialNumber,
    /// Request text that continues in a later PDU.
    partial: Vec<u8>,
    /// The keys for the next response.
    response_text: TextPairs,
    declared: bool,
    /// The keys negotiated so far. Each may be negotiated only once.
    seen: Vec<String>,
    /// The final request, while its admission is pending.
    held: Option<(PduHeader, Export)>,
}

impl Login {
    /// Starts a login for the non-zero session handle `tsih`. `random` supplies the CHAP identifier
    /// and challenge.
    #[must_use]
    pub(super) fn new(tsih: u16, random: [u8; CHALLENGE_BYTES + 1]) -> Self {
        Self {
            tsih,
            random,
            chap: None,
            stage: None,
            requests: 0,
            identity: LoginIdentity { initiator: String::new(), isid: [0; 6], user: None },
            target: None,
            discovery: false,
            parameters: Parameters::default(),
            stat_sn: SerialNumber(0),
            cmd_sn: SerialNumber(0),
            partial: Vec::new(),
            response_text: TextPairs::default(),
            declared: false,
            seen: Vec::new(),
            held: None,
        }
    }

    #[must_use]
    pub(super) fn identity(&self) -> &LoginIdentity {
        &self.identity
    }

    /// Returns the name of the requested target.
    #[must_use]
    pub(super) fn target(&self) -> Option<&str> {
        self.target.as_deref()
    }

    /// Returns the parameters negotiated so far.
    #[must_use]
    pub(super) fn parameters(&self) -> &Parameters {
        &self.parameters
    }

    /// Returns the `CmdSN` of the first command and the `StatSN` of the next response.
    #[must_use]
    pub(super) fn numbers(&self) -> (SerialNumber, SerialNumber) {
        (self.cmd_sn, self.stat_sn)
    }

    /// Handles one login request.
    pub(super) fn advance(
        &mut self,
        header: &PduHeader,
        data: &[u8],
        targets: &dyn Targets,
    ) -> LoginStep {
        match self.take(header, data, targets) {
            Ok(step) => step,
            Err(refusal) => self.refuse(header, refusal),
        }
    }

    /// Answers the pending request once [`Exports::admit`](crate::Exports::admit) has a result.
    pub(super) fn decided(&mut self, targets: &dyn Targets) -> LoginStep {
        let Some((header, export)) = self.held.take() else {
            unreachable!("no login is waiting for a decision")
        };
        match self.admit(&header, export, targets) {
            Ok(step) => step,
            Err(refusal) => self.refuse(&header, refusal),
        }
    }

    fn take(
        &mut self,
        header: &PduHeader,
        data: &[u8],
        targets: &dyn Targets,
    ) -> Result<LoginStep, LoginRefusal> {
        let stage = self.check(header, targets)?;
        self.partial.extend_from_slice(data);
        if self.partial.len() > TEXT_BYTES_MAX {
            return Err(LoginRefusal::new(LoginFailure::Initiator, "the login text is too long"));
        }
        if header.has(flag::CONTINUE) {
            if header.has(flag::FINAL) {
                return Err(LoginRefusal::new(
                    LoginFailure::Initiator,
                    "the continue and transit flags are both set",
                ));
            }
            return Ok(LoginStep::Respond(self.reply(header, stage, None)));
        }
        let text = std::mem::take(&mut self.partial);
        self.handle_keys(&text, stage, targets)?;
        if !header.has(flag::FINAL) || self.chap.as_ref().is_some_and(|chap| !chap.is_done()) {
            return Ok(LoginStep::Respond(self.reply(header, stage, None)));
        }
        let next = LoginStage::of(header.flags());
        let Some(next) = next.filter(|next| *next as u8 > stage as u8) else {
            return Err(LoginRefusal::new(
                LoginFailure::Initiator,
                "invalid login stage transition",
            ));
        };
        if next != LoginStage::Full {
            self.stage = Some(next);
            return Ok(LoginStep::Respond(self.reply(header, stage, Some(next))));
        }
        self.parameters.settle();
        if self.discovery {
            let reply = self.reply(header, stage, Some(next)).with_handle(self.tsih);
            return Ok(LoginStep::Done(reply, None));
        }
        let target = self.target.as_deref().unwrap_or_default();
        let Some(export) = targets.served(target) else {
            return Err(self.redirect_or_refuse(targets));
        };
        self.admit(header, export, targets)
    }

    /// Checks that the request is valid at this point of the login, and returns its stage.
    fn check(
        &mut self,
        header: &PduHeader,
        targets: &dyn Targets,
    ) -> Result<LoginStage, LoginRefusal> {
        self.requests += 1;
        if header.opcode() != request::LOGIN || self.requests > REQUESTS_MAX {
            let reason = "it sent a non-login request during login, or too many login requests";
            return Err(LoginRefusal::new(LoginFailure::OutOfPlace, reason));
        }
        let Some(stage) =
            LoginStage::of(header.flags() >> 2).filter(|stage| *stage != LoginStage::Full)
        else {
            return Err(LoginRefusal::new(LoginFailure::Initiator, "invalid login stage"));
        };
        match self.stage {
            None => self.begin(header, targets)?,
            Some(_) if header.array(at::ISID) != self.identity.isid => {
                return Err(LoginRefusal::new(
                    LoginFailure::Initiator,
                    "the ISID changed during login",
                ));
            }
            Some(now) if now != stage => {
                return Err(LoginRefusal::new(
                    LoginFailure::OutOfPlace,
                    "the request is not for the current login stage",
                ));
            }
            Some(_) => {}
        }
        self.stage = Some(stage);
        if stage == LoginStage::Operational
            && self.chap.as_ref().is_some_and(|chap| !chap.is_done())
        {
            let reason = "it did not authenticate itself";
            return Err(LoginRefusal::new(LoginFailure::Authentication, reason));
        }
        Ok(stage)
    }

    /// Initialises the login from its first request.
    fn begin(&mut self, header: &PduHeader, targets: &dyn Targets) -> Result<(), LoginRefusal> {
        self.identity.isid = header.array(at::ISID);
        self.cmd_sn = header.cmd_sn();
        self.stat_sn = SerialNumber(header.u32(at::EXP_STAT_SN));
        let lowest_version = header.u8(3);
        if lowest_version > 0 {
            return Err(LoginRefusal::new(
                LoginFailure::Version,
                "it supports only later versions of iSCSI",
            ));
        }
        if header.u16(at::TSIH) != 0 {
            let reason = "it tried to join an existing session, but MaxConnections is 1";
            return Err(LoginRefusal::new(LoginFailure::NoSession, reason));
        }
        let credentials = targets.credentials();
        let credentials = credentials
            .map_err(|refusal| LoginRefusal::new(LoginFailure::Unavailable, refusal.0))?;
        if let Some(credentials) = credentials {
            let [id, challenge @ ..] = self.random;
            self.chap = Some(Chap::new(credentials, id, challenge));
        }
        Ok(())
    }

    /// Handles the keys of one complete request.
    fn handle_keys(
        &mut self,
        text: &[u8],
        stage: LoginStage,
        targets: &dyn Targets,
    ) -> Result<(), LoginRefusal> {
        let bad = |reason: &'static str| LoginRefusal::new(LoginFailure::Initiator, reason);
        let pairs = pairs(text).map_err(|malformed| bad(malformed.0))?;
        if pairs.len() > PAIRS_MAX {
            return Err(bad("it sent too many login keys"));
        }
        let is_first = self.identity.initiator.is_empty();
        if is_first {
            self.read_identity(&pairs)?;
        }
        match (&mut self.chap, stage) {
            (Some(chap), LoginStage::Security) => {
                let find = |key: &str| {
                    pairs.iter().find(|(name, _)| *name == key).map(|(_, value)| *value)
                };
                let chap_name = chap.advance(find, &mut self.response_text);
                let chap_name = chap_name.map_err(|refused| {
                    LoginRefusal::new(LoginFailure::Authentication, refused.0)
                })?;
                self.identity.user = chap_name.or(self.identity.user.take());
            }
            _ => {
                if let Some((_, offered)) = pairs.iter().find(|(key, _)| *key == "AuthMethod") {
                    if !offered.split(',').any(|method| method == "None") {
                        let reason =
                            "it requires authentication, but no CHAP secrets are configured";
                        return Err(LoginRefusal::new(LoginFailure::Authentication, reason));
                    }
                    self.response_text.push("AuthMethod", "None");
                }
            }
        }
        if is_first && !self.discovery {
            self.response_text.push("TargetPortalGroupTag", &targets.portal_group().to_string());
        }
        for (key, value) in pairs {
            self.negotiate(key, value)?;
        }
        if stage == LoginStage::Operational && !self.declared {
            self.declared = true;
            self.response_text.push("MaxRecvDataSegmentLength", &RECEIVE_BYTES_MAX.to_string());
        }
        Ok(())
    }

    /// Reads the initiator name, session type and target name from the first request.
    fn read_identity(&mut self, pairs: &[(&str, &str)]) -> Result<(), LoginRefusal> {
        let find = |key: &str| pairs.iter().find(|(name, _)| *name == key).map(|(_, value)| *value);
        let fits = |name: &&str| !name.is_empty() && name.len() <= NAME_BYTES_MAX;
        let Some(initiator) = find("InitiatorName").filter(fits) else {
            return Err(LoginRefusal::new(LoginFailure::Missing, "InitiatorName is missing"));
        };
        // iSCSI names are case-insensitive (§4.2.7.2).
        self.identity.initiator = initiator.to_lowercase();
        self.discovery = match find("SessionType") {
            None | Some("Normal") => false,
            Some("Discovery") => true,
            Some(_) => {
                return Err(LoginRefusal::new(LoginFailure::SessionType, "invalid SessionType"));
            }
        };
        self.target = find("TargetName").filter(fits).map(str::to_lowercase);
        if self.target.is_none() && !self.discovery {
            return Err(LoginRefusal::new(LoginFailure::Missing, "TargetName is missing"));
        }
        Ok(())
    }

    fn negotiate(&mut self, key: &str, value: &str) -> Result<(), LoginRefusal> {
        match key {
            "InitiatorName" | "InitiatorAlias" | "SessionType" | "TargetName" | "AuthMethod"
            | "CHAP_A" | "CHAP_I" | "CHAP_C" | "CHAP_N" | "CHAP_R" => return Ok(()),
            // These values answer a key from the target, and need no response.
            _ if matches!(value, "NotUnderstood" | "Irrelevant" | "Reject") => return Ok(()),
            _ => {}
        }
        if self.seen.iter().any(|seen| seen == key) {
            return Err(LoginRefusal::new(LoginFailure::Initiator, "a key was negotiated twice"));
        }
        self.seen.push(key.to_owned());
        match self.parameters.propose(key, value, self.discovery) {
            Ok(Some(KeyResponse::Nothing)) => {}
            Ok(Some(KeyResponse::Value(answer))) => self.response_text.push(key, &answer),
            Ok(None) => self.response_text.push(key, "NotUnderstood"),
            Err(bad) => {
                return Err(LoginRefusal::new(LoginFailure::Initiator, format!("{key}: {bad}")));
            }
        }
        Ok(())
    }

    fn admit(
        &mut self,
        header: &PduHeader,
        export: Export,
        targets: &dyn Targets,
    ) -> Result<LoginStep, LoginRefusal> {
        match targets.admit(&export) {
            None => {
                self.held = Some((*header, export.clone()));
                Ok(LoginStep::Undecided(export))
            }
            Some(Err(refusal)) => Err(LoginRefusal::new(LoginFailure::Unavailable, refusal.0)),
            Some(Ok(export)) => {
                let stage = self.stage.unwrap_or(LoginStage::Operational);
                let reply = self.reply(header, stage, Some(LoginStage::Full));
                Ok(LoginStep::Done(reply.with_handle(self.tsih), Some(export)))
            }
        }
    }

    /// Builds the refusal for a target that this node does not serve: a redirect if another does.
    fn redirect_or_refuse(&mut self, targets: &dyn Targets) -> LoginRefusal {
        let name = self.target.as_deref().unwrap_or_default();
        let all = targets.targets();
        let portal = all.iter().find(|target| target.name == name).map(Target::first_portal);
        match portal {
            None => {
                LoginRefusal::new(LoginFailure::NotFound, format!("there is no target {name:?}"))
            }
            Some(None) => LoginRefusal::new(
                LoginFailure::Unavailable,
                format!("no node serves the target {name} now"),
            ),
            Some(Some(portal)) => {
                self.response_text = TextPairs::default();
                self.response_text.push("TargetAddress", &portal.address);
                let reason =
                    format!("it was redirected to {}, where {name} is served", portal.address);
                LoginRefusal::new(LoginFailure::Moved, reason)
            }
        }
    }

    fn refuse(&mut self, header: &PduHeader, refusal: LoginRefusal) -> LoginStep {
        if refusal.failure != LoginFailure::Moved {
            self.response_text = TextPairs::default();
        }
        let stage = LoginStage::of(header.flags() >> 2).unwrap_or(LoginStage::Security);
        let mut reply = self.reply(header, stage, None);
        reply.header = reply.header.with(at::STATUS_CLASS, refusal.failure.status());
        LoginStep::Refused(reply, refusal)
    }

    fn reply(
        &mut self,
        header: &PduHeader,
        stage: LoginStage,
        next: Option<LoginStage>,
    ) -> LoginResponse {
        let transit = next.map_or(0, |next| flag::FINAL | next as u8);
        let text = std::mem::take(&mut self.response_text);
        let header = PduHeader::new(response::LOGIN, transit | (stage as u8) << 2)
            .with(at::ISID, header.array::<6>(at::ISID))
            .with_u32(at::TASK_TAG, header.task_tag())
            .with_u32(at::STAT_SN, self.stat_sn.0)
            .with_u32(at::EXP_CMD_SN, self.cmd_sn.0)
            .with_u32(at::MAX_CMD_SN, self.cmd_sn.plus(COMMANDS_MAX as u32 - 1).0)
            .with_data_bytes(text.bytes().len());
        self.stat_sn = self.stat_sn.plus(1);
        LoginResponse { header, text }
    }
}

impl Target {
    fn first_portal(&self) -> Option<&super::Portal> {
        self.portals.first()
    }
}

impl LoginResponse {
    fn with_handle(mut self, tsih: u16) -> Self {
        self.header = self.header.with(at::TSIH, tsih.to_be_bytes());
        self
    }
}
