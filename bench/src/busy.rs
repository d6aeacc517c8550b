//! Measures how busy the machine's CPUs were for each figure. A figure from a saturated machine
//! shows the speed of that machine, and not that of the server or its disks.

use std::sync::{Mutex, PoisonError};

/// Above this share of all CPU time, a row is marked.
pub(crate) const BUSY_PERCENT_MAX: f64 = 80.0;
/// A shorter interval lies between two figures of one measurement, and is too short to judge.
const TICKS_MIN: f64 = 50.0;

/// The busiest load that has ended since the last figure. Like the CPUs, it is the same for all threads.
static BUSIEST_LOAD: Mutex<Option<f64>> = Mutex::new(None);

/// The cumulative time of all CPUs, in clock ticks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CpuTicks {
    all: f64,
    idle: f64,
    stolen: f64,
}

impl CpuTicks {
    /// Reads the counters. Without `/proc/stat`, every percentage is NaN.
    pub(crate) fn now() -> Self {
        Self::parse(&std::fs::read_to_string("/proc/stat").unwrap_or_default())
    }

    /// The first line of proc_stat(5) divides all time into these eight fields.
    fn parse(stat: &str) -> Self {
        let fields = stat.split_whitespace().skip(1).take(8).filter_map(|it| it.parse().ok());
        match fields.collect::<Vec<f64>>()[..] {
            ref all @ [_user, _nice, _system, idle, iowait, _irq, _softirq, stolen] => {
                Self { all: all.iter().sum(), idle: idle + iowait, stolen }
            }
            _ => Self::default(),
        }
    }

    /// Time that a hypervisor withheld counts as busy, because the servers could not use it.
    fn busy_percent(self, before: Self) -> f64 {
        100.0 - 100.0 * (self.idle - before.idle) / (self.all - before.all)
    }

    pub(crate) fn stolen_percent(self, before: Self) -> f64 {
        100.0 * (self.stolen - before.stolen) / (self.all - before.all)
    }

    /// Ends a load that began at `self`, and returns how busy the machine was in percent.
    pub(crate) fn end_load(self) -> f64 {
        let percent = Self::now().busy_percent(self);
        let mut busiest = BUSIEST_LOAD.lock().unwrap_or_else(PoisonError::into_inner);
        *busiest = Some(busiest.map_or(percent, |other| other.max(percent)));
        percent
    }
}

/// Attributes the machine's load to the figures that a scenario records.
#[derive(Clone, Debug)]
pub(crate) struct BusyMeter {
    /// The time of the last figure.
    last: CpuTicks,
    percent: f64,
}

impl BusyMeter {
    pub(crate) fn start() -> Self {
        Self { last: CpuTicks::now(), percent: f64::NAN }
    }

    /// Returns the percentage for a figure that is recorded now.
    pub(crate) fn read(&mut self) -> f64 {
        let load = BUSIEST_LOAD.lock().unwrap_or_else(PoisonError::into_inner).take();
        self.advance(CpuTicks::now(), load)
    }

    /// Gives the next figures this `percent`, for a scenario that records them after all its loads.
    pub(crate) fn set(&mut self, percent: f64) {
        self.read();
        self.percent = percent;
    }

    /// The busiest load counts, so that neither pauses nor a lighter baseline hide it. A figure
    /// without a load counts the time since the last one.
    fn advance(&mut self, now: CpuTicks, busiest_load: Option<f64>) -> f64 {
        let last = std::mem::replace(&mut self.last, now);
        let interval = (now.all - last.all >= TICKS_MIN).then(|| now.busy_percent(last));
        self.percent = busiest_load.or(interval).unwrap_or(self.percent);
        self.percent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_a_disk_is_idle_and_stolen_time_is_busy() {
        let before = CpuTicks::parse("cpu  1 1 1 1 1 1 1 1 0 0\ncpu0 9 9");
        let after = CpuTicks::parse("cpu  41 1 21 11 16 1 6 11 30 0\ncpu0 9 9");
        assert_eq!((after.busy_percent(before), after.stolen_percent(before)), (75.0, 10.0));
        assert!(CpuTicks::parse("").busy_percent(CpuTicks::default()).is_nan());
    }

    #[test]
    fn a_figure_has_its_busiest_load_or_else_the_time_since_the_last_figure() {
        let at = |all, idle| CpuTicks { all, idle, stolen: 0.0 };
        let mut meter = BusyMeter { last: at(0.0, 0.0), percent: f64::NAN };
        assert_eq!(meter.advance(at(1000.0, 900.0), Some(95.0)), 95.0);
        assert_eq!(meter.advance(at(1001.0, 901.0), None), 95.0, "a figure of the same load");
        assert_eq!(meter.advance(at(1201.0, 1051.0), None), 25.0);
    }
}
