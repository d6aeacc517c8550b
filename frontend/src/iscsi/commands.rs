//! The life cycle of a SCSI command: it begins in `CmdSN` order, is allocated memory, receives its
//! write data, and runs.

use super::{
    data_out::DataOutState,
    encoder::StatSnMode,
    parser::DataDestination,
    pdu::{BHS_BYTES, NO_TAG, PduHeader, at, flag, response},
    session::{IscsiSession, MemoryWaiter},
};
use crate::{
    clients::PartialPayload,
    scsi::{Attribute, Command, ExpectedTransfer, Function, FunctionId, Lun, Tag},
};
use holdfast_block::Payload;
use std::time::Instant;

/// The function id of aborts that the target issues itself.
const OWN_FUNCTION: FunctionId = FunctionId(0);

impl IscsiSession {
    /// Creates the task for a command. The task table must not be full.
    pub(super) fn begin(&mut self, header: &PduHeader) -> Tag {
        let expected = expected(header);
        let attribute = match header.flags() & 0x07 {
            2 => Attribute::Ordered,
            3 => Attribute::HeadOfQueue,
            4 => Attribute::Aca,
            _ => Attribute::Simple,
        };
        let cdb: [u8; BHS_BYTES - at::CDB] = header.array(at::CDB);
        let lun = Lun(header.array(at::LUN));
        let tag = self.tasks.next_tag();
        let begun = self.nexus.begin(tag, &Command { lun, cdb: &cdb, attribute, expected });
        self.tasks.insert(*header, begun)
    }

    /// Allocates a command's memory and write buffers. Returns false if the command must wait.
    fn prepare(&mut self, tag: Tag, header: &PduHeader) -> bool {
        // If another command is already waiting for memory, an immediate command overcommits.
        let overcommit = header.is_immediate() && self.memory_waiter.is_some();
        if !self.tasks.allocate_memory(tag, overcommit) {
            return false;
        }
        let Some(task) = self.tasks.get(tag) else { return false };
        if let Some(wants) = task.begun.wants {
            task.filling = Some(PartialPayload::new(wants.alloc(&self.pool)));
            let expected = expected(header).out_bytes();
            let transfer = DataOutState::new(header, wants.len, expected, &self.parameters);
            self.tasks.set_data_out(tag, Some(transfer));
        }
        true
    }

    /// Returns the destination for the immediate data of a command that has just begun.
    pub(super) fn immediate_destination(
        &mut self,
        tag: Tag,
        header: &PduHeader,
    ) -> DataDestination {
        if self.prepare(tag, header)
            && let Some(task) = self.tasks.get(tag)
            && let Some(wants) = task.begun.wants
            && let Some(mut filling) = task.filling.take()
        {
            filling.expect(header.data_bytes().min(wants.len as usize));
            return DataDestination::Task(tag, filling);
        }
        DataDestination::Aside(Vec::with_capacity(header.data_bytes()))
    }

    /// Continues a command whose immediate data was received into its write buffers.
    pub(super) fn take_immediate(
        &mut self,
        tag: Tag,
        header: &PduHeader,
        filling: PartialPayload,
        now: Instant,
    ) {
        if let Some(task) = self.tasks.get(tag) {
            task.filling = Some(filling);
            if let Some(transfer) = &mut task.data_out {
                transfer.immediate(header.data_bytes());
            }
            self.proceed(tag, now);
        }
    }

    /// Continues a command whose immediate data, if any, is in `data`. The command waits if no
    /// memory is available.
    pub(super) fn resume_with_data(&mut self, tag: Tag, data: Vec<u8>, now: Instant) {
        let Some(task) = self.tasks.get(tag) else { return };
        let header = task.header;
        if task.source.is_none() && !self.prepare(tag, &header) {
            self.memory_waiter = Some(MemoryWaiter { tag, data });
            return;
        }
        if let Some(task) = self.tasks.get(tag)
            && let (Some(wants), Some(filling)) = (task.begun.wants, &mut task.filling)
        {
            filling.expect(data.len().min(wants.len as usize));
            filling.put(&data);
            if let Some(transfer) = &mut task.data_out {
                transfer.immediate(data.len());
            }
        }
        self.proceed(tag, now);
    }

    /// Retries the command that waits for memory, and returns whether it proceeded.
    pub(super) fn retry_memory_wait(&mut self, now: Instant) -> bool {
        let Some(MemoryWaiter { tag, data }) = self.memory_waiter.take() else { return false };
        self.resume_with_data(tag, data, now);
        self.memory_waiter.is_none()
    }

    /// Returns the destination for the data of a Data-Out PDU.
    pub(super) fn data_destination(&mut self, header: &PduHeader) -> DataDestination {
        // Data for a task that has ended is discarded.
        let Some(tag) = self.tasks.receiver(header) else { return DataDestination::Nowhere };
        let Some(task) = self.tasks.get(tag) else { return DataDestination::Nowhere };
        let (Some(transfer), Some(mut filling)) = (&mut task.data_out, task.filling.take()) else {
            return DataDestination::Nowhere;
        };
        filling.expect(transfer.expect(header));
        DataDestination::Task(tag, filling)
    }

    /// Handles a completely received Data-Out PDU.
    pub(super) fn take_data(
        &mut self,
        header: &PduHeader,
        destination: DataDestination,
        is_intact: bool,
        now: Instant,
    ) {
        if !is_intact {
            self.reject(header, super::control::DATA_DIGEST);
        }
        let DataDestination::Task(tag, filling) = destination else { return };
        let Some(task) = self.tasks.get(tag) else { return };
        task.filling = Some(filling);
        if let Some(transfer) = &mut task.data_out {
            if !is_intact {
                transfer.fail(super::data_out::DataOutFault::Damaged);
            }
            transfer.received(header);
        }
        self.proceed(tag, now);
    }

    /// Sends R2Ts for missing data, or runs the command once all data has arrived.
    fn proceed(&mut self, tag: Tag, now: Instant) {
        let Some(task) = self.tasks.get(tag) else { return };
        let Some(transfer) = &mut task.data_out else { return self.run(tag, None, now) };
        let command = task.header;
        let tag_counter = &mut self.tag_counter;
        let name = || {
            *tag_counter = tag_counter.wrapping_add(1) % 0xffff;
            *tag_counter << 16 | u32::from(tag.0)
        };
        let asked = transfer.ask(&self.parameters, name);
        match transfer.end() {
            Some(Ok(())) => {
                let payload = task.filling.take().map(PartialPayload::into_payload);
                self.tasks.set_data_out(tag, None);
                self.run(tag, payload, now);
            }
            Some(Err(fault)) => {
                task.fault = Some(fault);
                self.tasks.set_data_out(tag, None);
                self.nexus.manage(OWN_FUNCTION, Function::AbortTask(tag));
            }
            None => {
                let Some(asked) = asked else { return };
                let header = PduHeader::new(response::READY_TO_TRANSFER, flag::FINAL)
                    .with(at::LUN, command.array::<8>(at::LUN))
                    .with_u32(at::TASK_TAG, command.task_tag())
                    .with_u32(at::SECOND_TAG, asked.tag)
                    .with_u32(at::DATA_SN, asked.number)
                    .with_u32(at::BUFFER_OFFSET, asked.offset)
                    .with_u32(at::DESIRED_BYTES, asked.len);
                self.encoder.queue_task_pdu(header, StatSnMode::Next, &[], &self.window);
                // Send further R2Ts, up to `MaxOutstandingR2T`.
                self.proceed(tag, now);
            }
        }
    }

    /// Passes a command and its write data to the device server, or queues it while paused.
    pub(super) fn run(&mut self, tag: Tag, payload: Option<Payload>, now: Instant) {
        if self.paused {
            return self.ready.push_back((tag, payload));
        }
        if self.tasks.get(tag).is_some_and(|task| task.begun.writes) {
            self.membership().writer().before_write();
        }
        self.tasks.runs(tag);
        self.nexus.run(tag, payload, now);
    }
}

/// Returns the direction and length of the transfer that the initiator expects.
fn expected(header: &PduHeader) -> ExpectedTransfer {
    let bytes = header.u32(at::SECOND_TAG);
    match (header.has(flag::WRITE), header.has(flag::READ)) {
        (true, _) => ExpectedTransfer::Out(bytes),
        (false, true) => ExpectedTransfer::In(bytes),
        (false, false) => ExpectedTransfer::Nothing,
    }
}

const _: () = assert!(NO_TAG >> 16 == 0xffff, "NO_TAG must not be a valid transfer tag");
