//! What the members' drives report about themselves (ADR 0136). Hedges, overflow, the limits on
//! writes and demotion all rely on these reports, so that a busy drive is not taken for a sick one.

use super::{MemberId, Members, Time};
use holdfast_wire::DriveReport;

/// A report counts for this long on the awake clock. A waiting engine asks at least once a tick.
const FRESH_MS: u64 = 250;
/// Saturation explains a member's lag for this long after a report, which outlasts a new fence.
const SATURATED_MS: u64 = 2000;

/// The reads that wait at a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadQueue {
    /// The time that a new read would wait.
    pub(super) delay_us: u64,
    /// The time that the oldest reads may have had to wait.
    pub(super) longest_ms: u64,
    /// The time for a unit of work.
    pub(super) service_us: u64,
}

/// The engine's knowledge of one member's drive.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DriveView {
    /// The last report, and its time on the awake clock.
    report: Option<(DriveReport, u64)>,
    /// The longest read delay whose reads may still wait, and the time of its report.
    longest: (u64, u64),
    /// The boot clock time until which saturation explains the member's lag.
    saturated_until_ms: u64,
}

impl DriveView {
    #[inline]
    pub(super) fn fresh(&self, time: &Time) -> Option<&DriveReport> {
        let report = self.report.as_ref().filter(|(_, at_ms)| time.awake_ms < at_ms + FRESH_MS);
        report.map(|(report, _)| report)
    }

    pub(super) fn reported_queue(&self, time: &Time) -> Option<ReadQueue> {
        self.fresh(time).map(|report| ReadQueue {
            delay_us: report.read_delay_us.into(),
            longest_ms: self.longest.0,
            service_us: report.service_us.into(),
        })
    }

    /// Returns whether the member lags because of the load on its drive, which is as fast as
    /// the others. Repairing or replacing that drive would not help.
    pub(super) fn is_saturated(&self, time: &Time) -> bool {
        time.boot_ms < self.saturated_until_ms
    }
}

impl Members {
    pub(super) fn take_drive_report(&mut self, id: MemberId, report: DriveReport, time: &Time) {
        let others = self.iter().filter(|other| other.id != id);
        let is_saturated = report.is_saturated(others.filter_map(|it| Some(it.drive.report?.0)));
        let Some(view) = self.get_mut(id).map(|member| &mut member.drive) else { return };
        view.report = Some((report, time.awake_ms));
        let (delay_ms, (longest_ms, at_ms)) =
            (u64::from(report.read_delay_us) / 1000, view.longest);
        if delay_ms >= longest_ms || time.awake_ms >= at_ms + 2 * longest_ms {
            view.longest = (delay_ms, time.awake_ms);
        }
        if is_saturated {
            view.saturated_until_ms = time.boot_ms + SATURATED_MS;
        }
    }
}
