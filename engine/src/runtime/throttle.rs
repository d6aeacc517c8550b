//! Throttles the rebuild of a local replica while clients are using the disks on either side.

use holdfast_types::Lsn;
use holdfast_wire::catchup::{CatchUpRequest, CatchUpResponse};
use std::{
    cell::Cell,
    time::{Duration, Instant},
};

/// The pause after each answer, as a multiple of the time the answer took. It leaves the disks to
/// clients most of the time.
const PAUSES: u32 = 3;
/// The maximum pause. An answer can be slow for reasons other than load, such as the source having
/// to apply its log first.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// The maximum data per answer from a source that has clients.
const SMALL_BYTES: usize = holdfast_replica::SLOTS_BYTES_BESIDE_CLIENTS;

/// The throttle of one catch-up connection.
#[derive(Debug, Default)]
pub(super) struct RebuildThrottle {
    asked: Cell<Option<Instant>>,
    pause: Cell<Duration>,
}

impl RebuildThrottle {
    /// Computes the next pause from an answer. `has_clients` says whether this shard has clients,
    /// and `pulls` is the number of concurrent catch-ups.
    pub(super) fn answered(&self, answer: &CatchUpResponse, has_clients: bool, pulls: usize) {
        let took = self.asked.take().map_or(Duration::ZERO, |asked| asked.elapsed());
        let yields = has_clients || is_small(answer);
        let pause = took * PAUSES * pulls as u32;
        self.pause.set(if yields { pause.min(PAUSE_MAX) } else { Duration::ZERO });
    }

    /// Returns the delay before sending `question`.
    pub(super) fn before(&self, question: &CatchUpRequest) -> Duration {
        let pause = match question {
            // Throttle only the first pass. Later passes must copy changes faster than clients
            // write.
            CatchUpRequest::Slots { above: Lsn::ZERO, .. } => self.pause.take(),
            _ => Duration::ZERO,
        };
        self.asked.set(Some(Instant::now() + pause));
        pause
    }
}

/// Returns whether the source limited its answer, which indicates that it has clients.
fn is_small(answer: &CatchUpResponse) -> bool {
    let CatchUpResponse::Slots { slots, next: Some(_), .. } = answer else { return false };
    let bytes = |piece: &holdfast_io::Buf| piece.len();
    let all: usize = slots.iter().flat_map(|slot| &slot.data).map(bytes).sum();
    all <= SMALL_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::SlotNo;

    const SLOTS: CatchUpRequest = CatchUpRequest::Slots { from: SlotNo::new(0), above: Lsn::ZERO };

    fn last() -> CatchUpResponse {
        CatchUpResponse::Slots { slots: Vec::new(), next: None, applied: Lsn::ZERO }
    }

    #[test]
    fn pauses_are_made_for_clients_alone_and_longer_than_the_work() {
        let yielding = RebuildThrottle::default();
        assert_eq!(yielding.before(&SLOTS), Duration::ZERO);
        let took = Duration::from_millis(3);
        std::thread::sleep(took);
        yielding.answered(&last(), true, 1);
        let pause = yielding.before(&SLOTS);
        assert!(pause >= 3 * took && pause <= PAUSE_MAX, "{pause:?}");
        yielding.answered(&last(), false, 1);
        assert_eq!(yielding.before(&SLOTS), Duration::ZERO, "nobody is disturbed");
        yielding.answered(&last(), true, 1);
        assert_eq!(yielding.before(&CatchUpRequest::Records { from: Lsn::ZERO }), Duration::ZERO);
    }

    #[test]
    fn what_was_written_meanwhile_is_copied_without_pauses() {
        let yielding = RebuildThrottle::default();
        yielding.before(&SLOTS);
        std::thread::sleep(Duration::from_millis(1));
        yielding.answered(&last(), true, 1);
        let later = CatchUpRequest::Slots { from: SlotNo::new(0), above: Lsn::new(7) };
        assert_eq!(yielding.before(&later), Duration::ZERO);
    }

    #[test]
    fn a_source_with_clients_is_known_by_its_small_answers() {
        let yielding = RebuildThrottle::default();
        yielding.before(&SLOTS);
        std::thread::sleep(Duration::from_millis(1));
        let next = Some(SlotNo::new(9));
        yielding.answered(
            &CatchUpResponse::Slots { slots: Vec::new(), next, applied: Lsn::ZERO },
            false,
            1,
        );
        assert!(yielding.before(&SLOTS) > Duration::ZERO);
    }
}
