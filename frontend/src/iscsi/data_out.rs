//! The transfer of a write's data (RFC 7143, §4.2.5.2, §11.7, §11.8). Unsolicited data comes first,
//! followed in order by the bursts that the target solicits with R2Ts.

use super::{
    Parameters,
    pdu::{NO_TAG, PduHeader, SerialNumber, at, flag},
};
use smallvec::SmallVec;

/// The reason why a write's data is unusable, which selects its sense code (§11.4.7.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataOutFault {
    /// The data was neither solicited nor allowed by the negotiated parameters.
    Unexpected,
    /// Some data is missing, out of order or corrupt.
    Damaged,
}

/// The fields of an R2T PDU, which solicits one burst of write data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReadyToTransfer {
    /// The target transfer tag.
    pub(super) tag: u32,
    /// The `R2TSN`, which numbers the R2Ts of one command.
    pub(super) number: u32,
    /// The offset of the burst within the command's data.
    pub(super) offset: u32,
    /// The length in bytes.
    pub(super) len: u32,
}

/// A contiguous range of data that the initiator may send.
#[derive(Clone, Copy, Debug)]
struct Burst {
    /// The target transfer tag, or `NO_TAG` for unsolicited data.
    tag: u32,
    end: u32,
    /// The `DataSN` of the burst's next PDU.
    next: SerialNumber,
}

/// The progress of one write's data transfer.
#[derive(Debug)]
pub(super) struct DataOutState {
    /// The number of bytes that the command needs.
    wanted: u32,
    /// The number of bytes received, including discarded ones.
    received_bytes: u32,
    /// The outstanding bursts, in order.
    bursts: SmallVec<Burst, 2>,
    /// The end offset of the data that was solicited or may arrive unsolicited.
    asked: u32,
    /// The number of R2Ts issued.
    requests: u32,
    fault: Option<DataOutFault>,
}

impl DataOutState {
    /// Starts the transfer for a command that needs `wanted` bytes. `expected` is the initiator's
    /// expected data transfer length.
    #[must_use]
    pub(super) fn new(
        command: &PduHeader,
        wanted: u32,
        expected: u32,
        parameters: &Parameters,
    ) -> Self {
        let has_more = !command.has(flag::FINAL) && !parameters.initial_r2t;
        let unsolicited_max = parameters.first_burst.min(expected);
        let mut transfer = Self {
            wanted,
            received_bytes: 0,
            bursts: SmallVec::new(),
            asked: command.data_bytes() as u32,
            requests: 0,
            fault: None,
        };
        if transfer.asked > 0 && (!parameters.immediate_data || transfer.asked > unsolicited_max) {
            transfer.fault = Some(DataOutFault::Unexpected);
        }
        if has_more {
            transfer.asked = unsolicited_max.max(transfer.asked);
            transfer.bursts.push(Burst { tag: NO_TAG, end: transfer.asked, next: SerialNumber(0) });
        }
        transfer
    }

    /// Records the immediate data that arrived with the command.
    pub(super) fn immediate(&mut self, bytes: usize) {
        self.received_bytes += bytes as u32;
    }

    /// Validates the header of a Data-Out PDU, and returns how many of its bytes to append to the
    /// payload. The caller discards the rest.
    pub(super) fn expect(&mut self, pdu: &PduHeader) -> usize {
        let bytes = pdu.data_bytes() as u32;
        let tag = pdu.u32(at::SECOND_TAG);
        let Some(burst) = self.bursts.first_mut().filter(|burst| burst.tag == tag) else {
            self.fail(DataOutFault::Unexpected);
            return 0;
        };
        let number = SerialNumber(pdu.u32(at::DATA_SN));
        let in_order = number == burst.next && pdu.u32(at::BUFFER_OFFSET) == self.received_bytes;
        burst.next = number.plus(1);
        if !in_order {
            self.fail(DataOutFault::Damaged);
        } else if bytes > burst.end.saturating_sub(self.received_bytes) {
            self.fail(DataOutFault::Unexpected);
        }
        if self.fault.is_some() {
            return 0;
        }
        // The initiator may send more data than the command needs.
        self.wanted.saturating_sub(self.received_bytes).min(bytes) as usize
    }

    /// Records that a Data-Out PDU has been received completely.
    pub(super) fn received(&mut self, pdu: &PduHeader) {
        self.received_bytes = self.received_bytes.saturating_add(pdu.data_bytes() as u32);
        if !pdu.has(flag::FINAL) {
            return;
        }
        let tag = pdu.u32(at::SECOND_TAG);
        let Some(at) = self.bursts.iter().position(|burst| burst.tag == tag) else { return };
        let burst = self.bursts.remove(at);
        if self.fault.is_some() {
            return;
        }
        if burst.tag == NO_TAG {
            // The unsolicited burst may have ended early, so solicit from where it ended.
            self.asked = self.received_bytes;
        } else if self.received_bytes != burst.end {
            self.fail(DataOutFault::Damaged);
        }
    }

    /// Marks the transfer as failed. Only the first fault is kept.
    pub(super) fn fail(&mut self, fault: DataOutFault) {
        self.fault.get_or_insert(fault);
    }

    /// Returns the next R2T, if one may be sent now. `tag` allocates its target transfer tag.
    pub(super) fn ask(
        &mut self,
        parameters: &Parameters,
        tag: impl FnOnce() -> u32,
    ) -> Option<ReadyToTransfer> {
        let open = self.bursts.len() as u32;
        let awaits_unsolicited = self.bursts.iter().any(|burst| burst.tag == NO_TAG);
        if self.fault.is_some()
            || awaits_unsolicited
            || open >= parameters.max_outstanding_r2t
            || self.asked >= self.wanted
        {
            return None;
        }
        let (offset, number) = (self.asked, self.requests);
        let len = (self.wanted - offset).min(parameters.max_burst);
        let tag = tag();
        self.asked += len;
        self.requests += 1;
        self.bursts.push(Burst { tag, end: self.asked, next: SerialNumber(0) });
        Some(ReadyToTransfer { tag, number, offset, len })
    }

    /// Returns whether a burst is outstanding.
    #[must_use]
    pub(super) fn is_open(&self) -> bool {
        !self.bursts.is_empty()
    }

    /// Returns the result of the transfer, or `None` while it is in progress.
    #[must_use]
    pub(super) fn end(&self) -> Option<Result<(), DataOutFault>> {
        match self.fault {
            _ if self.is_open() => None,
            Some(fault) => Some(Err(fault)),
            None => (self.received_bytes >= self.wanted).then_some(Ok(())),
        }
    }

    /// Returns whether an outstanding burst has this target transfer tag.
    #[must_use]
    pub(super) fn knows(&self, tag: u32) -> bool {
        self.bursts.iter().any(|burst| burst.tag == tag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::iscsi::pdu::request;

    fn command(flags: u8, immediate: usize) -> PduHeader {
        PduHeader::new(request::COMMAND, flags | flag::WRITE).with_data_bytes(immediate)
    }

    fn data(tag: u32, number: u32, offset: u32, len: usize, last: bool) -> PduHeader {
        PduHeader::new(request::DATA_OUT, if last { flag::FINAL } else { 0 })
            .with_u32(at::SECOND_TAG, tag)
            .with_u32(at::DATA_SN, number)
            .with_u32(at::BUFFER_OFFSET, offset)
            .with_data_bytes(len)
    }

    fn parameters() -> Parameters {
        let max_outstanding_r2t = 2;
        Parameters { max_burst: 4096, first_burst: 2048, max_outstanding_r2t, ..Default::default() }
    }

    fn take(transfer: &mut DataOutState, pdu: &PduHeader) -> usize {
        let placed = transfer.expect(pdu);
        transfer.received(pdu);
        placed
    }

    #[test]
    fn immediate_data_can_complete_a_write() {
        let mut transfer =
            DataOutState::new(&command(flag::FINAL, 1024), 1024, 1024, &parameters());
        transfer.immediate(1024);
        assert_eq!(transfer.ask(&parameters(), || 1), None);
        assert_eq!(transfer.end(), Some(Ok(())));
    }

    #[test]
    fn r2ts_respect_the_burst_length_and_the_outstanding_limit() {
        let parameters = parameters();
        let mut transfer = DataOutState::new(&command(flag::FINAL, 512), 9000, 9000, &parameters);
        transfer.immediate(512);
        let mut tags = 1..;
        let asked: Vec<_> =
            std::iter::from_fn(|| transfer.ask(&parameters, || tags.next().unwrap())).collect();
        let spans: Vec<_> = asked.iter().map(|one| (one.number, one.offset, one.len)).collect();
        assert_eq!(spans, [(0, 512, 4096), (1, 4608, 4096)]);
        assert_eq!(take(&mut transfer, &data(1, 0, 512, 4000, false)), 4000);
        assert_eq!(transfer.end(), None);
        assert_eq!(take(&mut transfer, &data(1, 1, 4512, 96, true)), 96);
        let last = transfer.ask(&parameters, || 3).unwrap();
        assert_eq!((last.offset, last.len), (8704, 296));
        assert_eq!(take(&mut transfer, &data(2, 0, 4608, 4096, true)), 4096);
        assert_eq!(take(&mut transfer, &data(3, 0, 8704, 296, true)), 296);
        assert_eq!(transfer.end(), Some(Ok(())));
    }

    #[test]
    fn no_r2t_is_sent_before_the_unsolicited_burst_ends() {
        let parameters = Parameters { initial_r2t: false, ..parameters() };
        let mut transfer = DataOutState::new(&command(0, 512), 4096, 4096, &parameters);
        transfer.immediate(512);
        assert_eq!(transfer.ask(&parameters, || 1), None);
        assert_eq!(take(&mut transfer, &data(NO_TAG, 0, 512, 1000, false)), 1000);
        assert_eq!(take(&mut transfer, &data(NO_TAG, 1, 1512, 24, true)), 24);
        let asked = transfer.ask(&parameters, || 1).unwrap();
        assert_eq!(
            (asked.offset, asked.len),
            (1536, 2560),
            "the R2T must ask for the unsolicited data that was not sent"
        );
    }

    #[test]
    fn out_of_order_data_fails_the_write_at_the_end_of_the_burst() {
        for second in
            [data(1, 0, 512, 512, true), data(1, 27, 512, 512, true), data(1, 1, 0, 512, true)]
        {
            let mut transfer =
                DataOutState::new(&command(flag::FINAL, 0), 1024, 1024, &parameters());
            transfer.ask(&parameters(), || 1).unwrap();
            assert_eq!(take(&mut transfer, &data(1, 0, 0, 512, false)), 512);
            assert_eq!(transfer.end(), None);
            assert_eq!(take(&mut transfer, &second), 0, "{second:?}");
            assert_eq!(transfer.end(), Some(Err(DataOutFault::Damaged)));
        }
    }

    #[test]
    fn unexpected_data_fails_the_write() {
        let parameters = Parameters { immediate_data: false, ..parameters() };
        let unexpected = Some(Err(DataOutFault::Unexpected));
        let immediate = DataOutState::new(&command(flag::FINAL, 512), 512, 512, &parameters);
        assert_eq!(immediate.end(), unexpected);
        let mut unsolicited = DataOutState::new(&command(0, 0), 512, 512, &parameters);
        assert_eq!(take(&mut unsolicited, &data(NO_TAG, 0, 0, 512, true)), 0);
        assert_eq!(unsolicited.end(), unexpected);
        let mut more = DataOutState::new(&command(flag::FINAL, 0), 512, 512, &parameters);
        more.ask(&parameters, || 1).unwrap();
        assert_eq!(take(&mut more, &data(1, 0, 0, 513, true)), 0);
        assert_eq!(more.end(), unexpected);
    }

    #[test]
    fn data_after_an_overrun_is_discarded() {
        let mut transfer = DataOutState::new(&command(flag::FINAL, 0), 512, 512, &parameters());
        transfer.ask(&parameters(), || 1).unwrap();
        assert_eq!(take(&mut transfer, &data(1, 0, 0, 1024, false)), 0);
        assert_eq!(take(&mut transfer, &data(1, 1, 1024, 1, true)), 0);
        assert_eq!(transfer.end(), Some(Err(DataOutFault::Unexpected)));
    }

    #[test]
    fn the_expected_length_may_exceed_the_length_of_the_command() {
        let mut transfer = DataOutState::new(&command(flag::FINAL, 0), 512, 4096, &parameters());
        assert_eq!(transfer.ask(&parameters(), || 1).unwrap().len, 512);
        let parameters = Parameters { initial_r2t: false, ..parameters() };
        let mut transfer = DataOutState::new(&command(0, 0), 512, 4096, &parameters);
        assert_eq!(take(&mut transfer, &data(NO_TAG, 0, 0, 1024, true)), 512);
        assert_eq!(transfer.end(), Some(Ok(())));
    }
}
