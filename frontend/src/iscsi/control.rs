//! Requests other than SCSI commands (NOP, text, task management and logout), and the target's
//! asynchronous messages.

use super::{
    encoder::StatSnMode,
    pdu::{BHS_BYTES, NO_TAG, PduHeader, SerialNumber, at, flag, request, response},
    session::{IscsiSession, SessionEnd},
    text::{TextPairs, number},
    text_exchange::send_targets,
};
use crate::scsi::{Function, FunctionId, FunctionResponse, Lun};
use std::time::{Duration, Instant};

/// The maximum number of outstanding task management requests per session.
const MANAGING_MAX: usize = 32;
/// Time that an initiator has to log out when the server stops.
pub const LOGOUT_WAIT: Duration = Duration::from_secs(3);
/// The reconnect delay that the target announces when it drops a session.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Reasons for a rejection (§11.17.1).
pub(super) const DATA_DIGEST: u8 = 0x02;
const SNACK: u8 = 0x03;
const PROTOCOL: u8 = 0x04;
const UNSUPPORTED: u8 = 0x05;
const TOO_MANY_IMMEDIATE: u8 = 0x06;

/// Task management functions (§11.5.1).
mod function {
    pub(super) const ABORT_TASK: u8 = 1;
    pub(super) const ABORT_TASK_SET: u8 = 2;
    pub(super) const CLEAR_TASK_SET: u8 = 4;
    pub(super) const LUN_RESET: u8 = 5;
    pub(super) const WARM_RESET: u8 = 6;
    pub(super) const COLD_RESET: u8 = 7;
    pub(super) const REASSIGN: u8 = 8;
}

/// Task management response codes (§11.6.1).
mod outcome {
    pub(super) const COMPLETE: u8 = 0;
    pub(super) const NO_TASK: u8 = 1;
    pub(super) const NO_LUN: u8 = 2;
    pub(super) const NO_REASSIGNMENT: u8 = 4;
    pub(super) const UNSUPPORTED: u8 = 5;
}

/// Asynchronous event codes (§11.9.1).
mod event {
    pub(super) const LOG_OUT: u8 = 1;
    pub(super) const SESSION_DROPPED: u8 = 3;
}

impl IscsiSession {
    /// Executes a request that is immediate or next in `CmdSN` order.
    pub(super) fn execute(
        &mut self,
        header: &PduHeader,
        data: &[u8],
        now: Instant,
    ) -> Result<(), SessionEnd> {
        if header.opcode() == request::COMMAND {
            if self.tasks.is_full() {
                // Only an immediate command can get here while the table is full.
                self.reject(header, TOO_MANY_IMMEDIATE);
                return Ok(());
            }
            let tag = self.begin(header);
            self.resume_with_data(tag, data.to_vec(), now);
            return Ok(());
        }
        if !header.is_immediate() && header.opcode() != request::SNACK {
            // Only SCSI commands occupy the window while they run.
            self.window.answered();
        }
        match header.opcode() {
            request::NOP_OUT => self.answer_ping(header, data),
            request::TASK_MANAGEMENT => self.manage(header),
            request::TEXT => self.answer_text(header, data)?,
            request::LOGOUT => {
                self.membership().writer().mark_clean_disconnect();
                self.pending_logout = Some(*header);
                self.leave(SessionEnd::LoggedOut);
            }
            request::SNACK => self.reject(header, SNACK),
            request::LOGIN => {
                self.reject(header, PROTOCOL);
                return Err(SessionEnd::Violation("a login request in an established session"));
            }
            _ => self.reject(header, UNSUPPORTED),
        }
        Ok(())
    }

    fn answer_ping(&mut self, header: &PduHeader, data: &[u8]) {
        if header.task_tag() == NO_TAG {
            // The NOP-Out answers a ping from the target.
            return;
        }
        let reply = PduHeader::new(response::NOP_IN, flag::FINAL)
            .with(at::LUN, header.array::<8>(at::LUN))
            .with_u32(at::TASK_TAG, header.task_tag())
            .with_u32(at::SECOND_TAG, NO_TAG);
        let data = &data[..data.len().min(self.encoder.receives())];
        self.encoder.queue_pdu(reply, StatSnMode::Own, data, &self.window);
    }

    /// Queues a NOP-In to check that the initiator is alive.
    pub(super) fn ping(&mut self) {
        let header = PduHeader::new(response::NOP_IN, flag::FINAL)
            .with_u32(at::TASK_TAG, NO_TAG)
            .with_u32(at::SECOND_TAG, 1);
        self.encoder.queue_pdu(header, StatSnMode::Next, &[], &self.window);
    }

    fn answer_text(&mut self, header: &PduHeader, data: &[u8]) -> Result<(), SessionEnd> {
        let (target, mut receives) = (&self.target, None);
        let answer = |key: &str, value: &str, reply_text: &mut TextPairs| match key {
            "SendTargets" if value.is_empty() || value == target.name => {
                send_targets(std::iter::once(target), reply_text);
            }
            // Only a discovery session may list other targets.
            "SendTargets" => reply_text.push(key, "Reject"),
            "MaxRecvDataSegmentLength" => {
                receives = number(value).filter(|bytes| (512..1 << 24).contains(bytes));
            }
            _ => reply_text.push(key, "NotUnderstood"),
        };
        let received =
            self.text_exchange.handle_request(header, data, self.encoder.receives(), answer);
        let (reply, reply_text) =
            received.map_err(|malformed| SessionEnd::Violation(malformed.0))?;
        if let Some(bytes) = receives {
            self.encoder.set_receives(bytes);
        }
        self.encoder.queue_pdu(reply, StatSnMode::Own, &reply_text, &self.window);
        Ok(())
    }

    fn manage(&mut self, header: &PduHeader) {
        if self.managing.len() == MANAGING_MAX {
            return self.reject(header, TOO_MANY_IMMEDIATE);
        }
        let lun = Lun(header.array(at::LUN));
        let function = match header.flags() & 0x7f {
            function::ABORT_TASK => {
                let task = header.u32(at::SECOND_TAG);
                match self.tasks.find(task) {
                    Some(tag) => Function::AbortTask(tag),
                    None => {
                        let outcome =
                            self.abort_unseen(task, SerialNumber(header.u32(at::REF_CMD_SN)));
                        return self.send_task_management_response(header, outcome);
                    }
                }
            }
            function::ABORT_TASK_SET => Function::AbortTaskSet(lun),
            function::CLEAR_TASK_SET => Function::ClearTaskSet(lun),
            function::LUN_RESET => Function::LunReset(lun),
            function::WARM_RESET | function::COLD_RESET => Function::TargetReset,
            function::REASSIGN => {
                return self.send_task_management_response(header, outcome::NO_REASSIGNMENT);
            }
            _ => return self.send_task_management_response(header, outcome::UNSUPPORTED),
        };
        if !matches!(function, Function::AbortTask(_)) {
            self.window.abort_all_held();
        }
        self.functions = self.functions.wrapping_add(1).max(1);
        let id = FunctionId(self.functions);
        self.managing.push((id, *header));
        self.nexus.manage(id, function);
    }

    /// Aborts a task that has not begun, and returns the response code (§11.5.5, §11.6.1).
    fn abort_unseen(&mut self, task: u32, number: SerialNumber) -> u8 {
        if self.window.abort_held(number, task).is_some() {
            return outcome::COMPLETE;
        }
        if !self.window.admits(number) {
            return outcome::NO_TASK;
        }
        // The command has not arrived. Treat its `CmdSN` as received.
        self.window.hold(number, None);
        outcome::COMPLETE
    }

    /// Answers a task management request whose function has completed.
    pub(super) fn managed(&mut self, id: FunctionId, response: FunctionResponse) {
        // A function that the target issued itself needs no response.
        let Some(at) = self.managing.iter().position(|(known, _)| *known == id) else { return };
        let (_, header) = self.managing.remove(at);
        let outcome = match response {
            FunctionResponse::Complete => outcome::COMPLETE,
            FunctionResponse::NoTask => outcome::NO_TASK,
            FunctionResponse::NoLun => outcome::NO_LUN,
        };
        self.send_task_management_response(&header, outcome);
    }

    fn send_task_management_response(&mut self, request: &PduHeader, outcome: u8) {
        let header = PduHeader::new(response::TASK_MANAGEMENT, flag::FINAL)
            .with(2, [outcome])
            .with_u32(at::TASK_TAG, request.task_tag());
        self.encoder.queue_pdu(header, StatSnMode::Own, &[], &self.window);
    }

    /// Queues the logout response, which is the last PDU of the session.
    pub(super) fn send_logout_response(&mut self, request: &PduHeader) {
        // Reason 2 (remove the connection for recovery) would need a second connection, so it gets
        // response 2 (recovery is not supported).
        let outcome = if request.flags() & 0x7f == 2 { 2 } else { 0 };
        let header = PduHeader::new(response::LOGOUT, flag::FINAL)
            .with(2, [outcome])
            .with_u32(at::TASK_TAG, request.task_tag());
        self.encoder.queue_pdu(header, StatSnMode::Own, &[], &self.window);
    }

    /// Queues a Reject PDU for `request`.
    pub(super) fn reject(&mut self, request: &PduHeader, reason: u8) {
        let header = PduHeader::new(response::REJECT, flag::FINAL)
            .with(2, [reason])
            .with_u32(at::TASK_TAG, NO_TAG);
        let copy: &[u8; BHS_BYTES] = request.bytes();
        self.encoder.queue_pdu(header, StatSnMode::Own, copy, &self.window);
    }

    /// Asks the initiator to log out within [`LOGOUT_WAIT`] because the server is stopping. Further
    /// calls do nothing.
    pub fn request_logout(&mut self) {
        if !std::mem::replace(&mut self.logout_requested, true) {
            self.send_async_event(event::LOG_OUT, [0, 0, LOGOUT_WAIT.as_secs() as u16]);
        }
    }

    /// Notifies the initiator that the session is dropped, and when it may reconnect.
    pub fn send_session_dropped(&mut self) {
        self.send_async_event(event::SESSION_DROPPED, [0, RECONNECT_DELAY.as_secs() as u16, 0]);
    }

    fn send_async_event(&mut self, event: u8, parameters: [u16; 3]) {
        let mut header = PduHeader::new(response::ASYNC, flag::FINAL)
            .with_u32(at::TASK_TAG, NO_TAG)
            .with(36, [event]);
        for (index, parameter) in parameters.into_iter().enumerate() {
            header = header.with(38 + 2 * index, parameter.to_be_bytes());
        }
        self.encoder.queue_pdu(header, StatSnMode::Own, &[], &self.window);
    }
}
