//! Reads the CPU time, written bytes and memory of a server and its machine from `/proc`.

use crate::busy::CpuTicks;
use holdfast_tests::{Error, Result};
use std::fs;
use std::time::{Duration, Instant};

/// The timeout for any change of state.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// A process of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    /// The process's role, such as `node1`.
    pub(crate) name: String,
    /// The process ID.
    pub(crate) id: u32,
}

impl Process {
    /// Refers to the running process `id`, which reports will show as `name`.
    pub(crate) fn new(name: impl Into<String>, id: u32) -> Process {
        Process { name: name.into(), id }
    }

    fn read(&self, file: &str) -> Result<String> {
        let path = format!("/proc/{}/{file}", self.id);
        fs::read_to_string(&path).map_err(Error::io(format!("{} of {}", path, self.name)))
    }

    /// Reads the process's cumulative resource usage.
    pub(crate) fn sample(&self) -> Result<Sample> {
        Ok(Sample {
            cpu_s: cpu_s(&self.read("stat")?),
            written_bytes: self.written_bytes()? as f64,
            peak_mib: field(&self.read("status")?, "VmHWM:")? as f64 / 1024.0,
        })
    }

    /// The bytes that the process has written to storage, from proc_pid_io(5).
    pub(crate) fn written_bytes(&self) -> Result<u64> {
        field(&self.read("io")?, "write_bytes:")
    }

    /// Resets the peak memory, see proc_pid_clear_refs(5), and takes a sample for [`Self::since`].
    pub(crate) fn begin(&self) -> Result<Sample> {
        // If the kernel refuses, the peak covers the process's lifetime.
        let _ = fs::write(format!("/proc/{}/clear_refs", self.id), "5");
        self.sample()
    }

    pub(crate) fn since(&self, before: Sample) -> Result<Sample> {
        let now = self.sample()?;
        let written_bytes = now.written_bytes - before.written_bytes;
        Ok(Sample { cpu_s: now.cpu_s - before.cpu_s, written_bytes, ..now })
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// User and system time.
    pub(crate) cpu_s: f64,
    pub(crate) written_bytes: f64,
    /// The peak resident memory.
    pub(crate) peak_mib: f64,
}

/// Returns the result of `work`, and what `processes` used meanwhile, which is NaN if there are
/// none.
pub(crate) fn usage<T>(
    processes: &[Process],
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, Sample)> {
    let before = processes.iter().map(Process::begin).collect::<Result<Vec<_>>>()?;
    let result = work()?;
    let used = processes.iter().zip(before).map(|(process, before)| process.since(before));
    let used = used.collect::<Result<Vec<_>>>()?;
    let sum = |of: fn(&Sample) -> f64| used.iter().map(of).reduce(|a, b| a + b).unwrap_or(f64::NAN);
    let (cpu_s, peak_mib) = (sum(|it| it.cpu_s), sum(|it| it.peak_mib));
    Ok((result, Sample { cpu_s, peak_mib, written_bytes: sum(|it| it.written_bytes) }))
}

/// Returns the result of `work`, and the part of all CPU time that a hypervisor withheld meanwhile.
/// A virtual machine that exceeds its quota is paused, which sets the tail of any latency.
pub(crate) fn stolen_percent<T>(work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let (before, result) = (CpuTicks::now(), work()?);
    Ok((result, CpuTicks::now().stolen_percent(before)))
}

/// Waits until `done` returns true. It polls more slowly as time passes, so that it adds about 2%
/// to a timing and takes little CPU.
pub(crate) fn wait(what: &str, mut done: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !done()? {
        if began.elapsed() > WAIT_MAX {
            return Err(Error::Server(format!("timed out waiting for {what}")));
        }
        let pause = began.elapsed() / 30;
        std::thread::sleep(pause.clamp(Duration::from_millis(5), Duration::from_millis(250)));
    }
    Ok(())
}

/// Waits until the processes write less than about 1 MB/s.
pub(crate) fn wait_quiet(processes: &[Process]) -> Result<()> {
    let written = || processes.iter().map(Process::written_bytes).sum::<Result<u64>>();
    wait("idle disks", || {
        let before = written()?;
        std::thread::sleep(Duration::from_millis(300));
        Ok(written()? - before < 256 << 10)
    })
}

/// Adds fields 14 and 15 of proc_pid_stat(5). Field 2 may contain any character but ends in ')'.
fn cpu_s(stat: &str) -> f64 {
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks = fields.skip(14 - 3).take(2).filter_map(|field| field.parse::<f64>().ok());
    ticks.sum::<f64>() / rustix::param::clock_ticks_per_second() as f64
}

fn field(text: &str, name: &str) -> Result<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name));
    let number = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
    number.ok_or_else(|| Error::Tool(format!("no {name} in:\n{text}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_the_current_process() {
        let process = Process::new("test", std::process::id());
        let sample = process.sample().unwrap();
        assert!(sample.peak_mib > 1.0, "{sample:?}");
        assert!(Process::new("none", u32::MAX).sample().is_err());
    }

    #[test]
    fn parses_cpu_times_after_a_name_with_parentheses() {
        let hz = rustix::param::clock_ticks_per_second();
        let stat = format!("7 (a) b) S 1 2 3 4 5 6 7 8 9 10 {hz} {} {} 0 9 9", 2 * hz, 5 * hz);
        assert_eq!(cpu_s(&stat), 3.0);
    }
}
