//! Data of a write on its way here (RFC 7143, §4.2.5.2, §11.7, §11.8): first what comes unasked, then what is
//! asked for, in order, a burst at a time.

use super::{
    Parameters,
    pdu::{NO_TAG, PduHeader, SerialNumber, at, flag},
};
use smallvec::SmallVec;

/// Why a write's data is of no use. Its command ends with this sense (§11.4.7.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataOutFault {
    /// Data that was neither asked for nor agreed on.
    Unexpected,
    /// A part is missing, or changed on its way.
    Damaged,
}

/// A request for data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReadyToTransfer {
    /// The target transfer tag.
    pub(super) tag: u32,
    /// Counts those of a command.
    pub(super) number: u32,
    /// The first byte of the command's data.
    pub(super) offset: u32,
    /// The length in bytes.
    pub(super) len: u32,
}

/// Bytes in a row that may come.
#[derive(Clone, Copy, Debug)]
struct Burst {
    /// `NO_TAG` for what comes unasked.
    tag: u32,
    end: u32,
    /// The number of its next unit.
    next: SerialNumber,
}

/// The data of one write.
#[derive(Debug)]
pub(super) struct DataOutState {
    /// What the command wants.
    wanted: u32,
    /// What has come, or was let go.
    come: u32,
    /// Those that may bring data, the next first.
    bursts: SmallVec<[Burst; 2]>,
    /// What was asked for, or may come unasked, ends there.
    asked: u32,
    /// Requests for data so far.
    requests: u32,
    fault: Option<DataOutFault>,
}

impl DataOutState {
    /// For a command that wants so many bytes; `expected` is what the initiator has for it.
    #[must_use]
    pub(super) fn new(
        command: &PduHeader,
        wanted: u32,
        expected: u32,
        parameters: &Parameters,
    ) -> Self {
        let goes_on = !command.has(flag::FINAL) && !parameters.initial_r2t;
        let unasked = parameters.first_burst.min(expected);
        let mut intake = Self {
            wanted,
            come: 0,
            bursts: SmallVec::new(),
            asked: command.data_bytes() as u32,
            requests: 0,
            fault: None,
        };
        if intake.asked > 0 && (!parameters.immediate_data || intake.asked > unasked) {
            intake.fault = Some(DataOutFault::Unexpected);
        }
        if goes_on {
            intake.asked = unasked.max(intake.asked);
            intake.bursts.push(Burst { tag: NO_TAG, end: intake.asked, next: SerialNumber(0) });
        }
        intake
    }

    /// The command itself brought so many bytes.
    pub(super) fn immediate(&mut self, bytes: usize) {
        self.come += bytes as u32;
    }

    /// A unit with data is about to come: how many of its bytes go behind those that are there. The others are of
    /// no use.
    pub(super) fn expect(&mut self, unit: &PduHeader) -> usize {
        let bytes = unit.data_bytes() as u32;
        let tag = unit.u32(at::SECOND_TAG);
        let Some(burst) = self.bursts.first_mut().filter(|burst| burst.tag == tag) else {
            self.fail(DataOutFault::Unexpected);
            return 0;
        };
        let number = SerialNumber(unit.u32(at::DATA_SN));
        let in_order = number == burst.next && unit.u32(at::BUFFER_OFFSET) == self.come;
        burst.next = number.plus(1);
        if !in_order {
            self.fail(DataOutFault::Damaged);
        } else if bytes > burst.end.saturating_sub(self.come) {
            self.fail(DataOutFault::Unexpected);
        }
        if self.fault.is_some() {
            return 0;
        }
        // An initiator may have more for a command than that wants.
        self.wanted.saturating_sub(self.come).min(bytes) as usize
    }

    /// That unit has come.
    pub(super) fn received(&mut self, unit: &PduHeader) {
        self.come = self.come.saturating_add(unit.data_bytes() as u32);
        if !unit.has(flag::FINAL) {
            return;
        }
        let tag = unit.u32(at::SECOND_TAG);
        let Some(at) = self.bursts.iter().position(|burst| burst.tag == tag) else { return };
        let burst = self.bursts.remove(at);
        if self.fault.is_some() {
            return;
        }
        if burst.tag == NO_TAG {
            // The rest of what might have come unasked has to be asked for.
            self.asked = self.come;
        } else if self.come != burst.end {
            self.fail(DataOutFault::Damaged);
        }
    }

    /// Its data is of no use. The first reason counts.
    pub(super) fn fail(&mut self, fault: DataOutFault) {
        self.fault.get_or_insert(fault);
    }

    /// The next request for data, if one is to go out now; `tag` gives it a name.
    pub(super) fn ask(
        &mut self,
        parameters: &Parameters,
        tag: impl FnOnce() -> u32,
    ) -> Option<ReadyToTransfer> {
        let open = self.bursts.len() as u32;
        let comes_unasked = self.bursts.iter().any(|burst| burst.tag == NO_TAG);
        if self.fault.is_some()
            || comes_unasked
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

    /// Whether the initiator has still something to send.
    #[must_use]
    pub(super) fn is_open(&self) -> bool {
        !self.bursts.is_empty()
    }

    /// The end, if it has come: all is there, or why not.
    #[must_use]
    pub(super) fn end(&self) -> Option<Result<(), DataOutFault>> {
        match self.fault {
            _ if self.is_open() => None,
            Some(fault) => Some(Err(fault)),
            None => (self.come >= self.wanted).then_some(Ok(())),
        }
    }

    /// Whether nothing was asked for with this tag, or it has come.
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

    fn take(intake: &mut DataOutState, unit: &PduHeader) -> usize {
        let placed = intake.expect(unit);
        intake.received(unit);
        placed
    }

    #[test]
    fn all_may_come_with_the_command() {
        let mut intake = DataOutState::new(&command(flag::FINAL, 1024), 1024, 1024, &parameters());
        intake.immediate(1024);
        assert_eq!(intake.ask(&parameters(), || 1), None);
        assert_eq!(intake.end(), Some(Ok(())));
    }

    #[test]
    fn the_rest_is_asked_for_in_bursts_and_some_at_a_time() {
        let parameters = parameters();
        let mut intake = DataOutState::new(&command(flag::FINAL, 512), 9000, 9000, &parameters);
        intake.immediate(512);
        let mut tags = 1..;
        let asked: Vec<_> =
            std::iter::from_fn(|| intake.ask(&parameters, || tags.next().unwrap())).collect();
        let spans: Vec<_> = asked.iter().map(|one| (one.number, one.offset, one.len)).collect();
        assert_eq!(spans, [(0, 512, 4096), (1, 4608, 4096)]);
        assert_eq!(take(&mut intake, &data(1, 0, 512, 4000, false)), 4000);
        assert_eq!(intake.end(), None);
        assert_eq!(take(&mut intake, &data(1, 1, 4512, 96, true)), 96);
        let last = intake.ask(&parameters, || 3).unwrap();
        assert_eq!((last.offset, last.len), (8704, 296));
        assert_eq!(take(&mut intake, &data(2, 0, 4608, 4096, true)), 4096);
        assert_eq!(take(&mut intake, &data(3, 0, 8704, 296, true)), 296);
        assert_eq!(intake.end(), Some(Ok(())));
    }

    #[test]
    fn what_comes_unasked_is_waited_for_before_more_is_asked_for() {
        let parameters = Parameters { initial_r2t: false, ..parameters() };
        let mut intake = DataOutState::new(&command(0, 512), 4096, 4096, &parameters);
        intake.immediate(512);
        assert_eq!(intake.ask(&parameters, || 1), None);
        assert_eq!(take(&mut intake, &data(NO_TAG, 0, 512, 1000, false)), 1000);
        assert_eq!(take(&mut intake, &data(NO_TAG, 1, 1512, 24, true)), 24);
        let asked = intake.ask(&parameters, || 1).unwrap();
        assert_eq!((asked.offset, asked.len), (1536, 2560), "it sent less than it might have");
    }

    #[test]
    fn data_out_of_order_ends_the_write_when_all_has_come() {
        for second in
            [data(1, 0, 512, 512, true), data(1, 27, 512, 512, true), data(1, 1, 0, 512, true)]
        {
            let mut intake = DataOutState::new(&command(flag::FINAL, 0), 1024, 1024, &parameters());
            intake.ask(&parameters(), || 1).unwrap();
            assert_eq!(take(&mut intake, &data(1, 0, 0, 512, false)), 512);
            assert_eq!(intake.end(), None);
            assert_eq!(take(&mut intake, &second), 0, "{second:?}");
            assert_eq!(intake.end(), Some(Err(DataOutFault::Damaged)));
        }
    }

    #[test]
    fn nothing_comes_that_was_not_agreed_on() {
        let parameters = Parameters { immediate_data: false, ..parameters() };
        let unexpected = Some(Err(DataOutFault::Unexpected));
        let immediate = DataOutState::new(&command(flag::FINAL, 512), 512, 512, &parameters);
        assert_eq!(immediate.end(), unexpected);
        let mut unasked = DataOutState::new(&command(0, 0), 512, 512, &parameters);
        assert_eq!(take(&mut unasked, &data(NO_TAG, 0, 0, 512, true)), 0);
        assert_eq!(unasked.end(), unexpected);
        let mut more = DataOutState::new(&command(flag::FINAL, 0), 512, 512, &parameters);
        more.ask(&parameters, || 1).unwrap();
        assert_eq!(take(&mut more, &data(1, 0, 0, 513, true)), 0);
        assert_eq!(more.end(), unexpected);
    }

    #[test]
    fn what_follows_too_much_data_is_no_use_either() {
        let mut intake = DataOutState::new(&command(flag::FINAL, 0), 512, 512, &parameters());
        intake.ask(&parameters(), || 1).unwrap();
        assert_eq!(take(&mut intake, &data(1, 0, 0, 1024, false)), 0);
        assert_eq!(take(&mut intake, &data(1, 1, 1024, 1, true)), 0);
        assert_eq!(intake.end(), Some(Err(DataOutFault::Unexpected)));
    }

    #[test]
    fn an_initiator_may_have_more_than_the_command_wants() {
        let mut intake = DataOutState::new(&command(flag::FINAL, 0), 512, 4096, &parameters());
        assert_eq!(intake.ask(&parameters(), || 1).unwrap().len, 512);
        let parameters = Parameters { initial_r2t: false, ..parameters() };
        let mut intake = DataOutState::new(&command(0, 0), 512, 4096, &parameters);
        assert_eq!(take(&mut intake, &data(NO_TAG, 0, 0, 1024, true)), 512);
        assert_eq!(intake.end(), Some(Ok(())));
    }
}
