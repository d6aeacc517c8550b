//! Reads the CPU time, written bytes and memory of a server's processes from `/proc`.

use holdfast_tests::{Error, Result};
use std::fs;
use std::time::Duration;

/// A process of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The process's role, such as `node1`.
    pub name: String,
    /// The process ID.
    pub id: u32,
}

impl Process {
    /// Refers to the running process `id`, which reports will show as `name`.
    #[must_use]
    pub fn new(name: impl Into<String>, id: u32) -> Process {
        Process { name: name.into(), id }
    }

    fn read(&self, file: &str) -> Result<String> {
        let path = format!("/proc/{}/{file}", self.id);
        fs::read_to_string(&path).map_err(Error::io(format!("{} of {}", path, self.name)))
    }

    /// Reads the process's cumulative resource usage.
    ///
    /// # Errors
    /// The process has exited, or `/proc` lacks a field.
    pub fn sample(&self) -> Result<Sample> {
        Ok(Sample {
            cpu: cpu(&self.read("stat")?, OWN),
            written_bytes: self.written_bytes()?,
            // In KiB, proc_pid_status(5).
            peak_rss_bytes: field(&self.read("status")?, "VmHWM:")? << 10,
        })
    }

    /// The bytes that the process has written to storage, from proc_pid_io(5).
    ///
    /// # Errors
    /// The process has exited, or `/proc` lacks the field.
    pub fn written_bytes(&self) -> Result<u64> {
        field(&self.read("io")?, "write_bytes:")
    }

    /// Resets the peak resident memory to the current value. If the kernel refuses, the peak
    /// continues to cover the process's lifetime.
    pub fn forget_peak(&self) {
        /// The value that resets the peak resident set size, see proc_pid_clear_refs(5).
        const RESET_PEAK: &str = "5";
        let _ = fs::write(format!("/proc/{}/clear_refs", self.id), RESET_PEAK);
    }
}

/// A process's cumulative resource usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// User and system time.
    pub cpu: Duration,
    /// Bytes that went to disks.
    pub written_bytes: u64,
    /// The peak resident memory since the last `forget_peak`.
    pub peak_rss_bytes: u64,
}

/// The user and system CPU time of all descendants that have exited and been waited for.
///
/// # Errors
/// `/proc/self/stat` cannot be read.
pub fn cpu_of_ended_children() -> Result<Duration> {
    let stat = fs::read_to_string("/proc/self/stat").map_err(Error::io("/proc/self/stat"))?;
    Ok(cpu(&stat, CHILDREN))
}

/// The index of `utime`, field 14 of proc_pid_stat(5). Indices start after the command name, which
/// may contain any character but ends in ')'.
const OWN: usize = 14 - 3;
/// The index of `cutime`, which is field 16.
const CHILDREN: usize = 16 - 3;

fn cpu(stat: &str, first: usize) -> Duration {
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks = fields.skip(first).take(2).filter_map(|field| field.parse::<u64>().ok());
    let ticks: u64 = ticks.sum();
    Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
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
        assert!(sample.peak_rss_bytes > 1 << 20, "{sample:?}");
        assert!(Process::new("none", u32::MAX).sample().is_err());
    }

    #[test]
    fn parses_cpu_times_after_a_name_with_parentheses() {
        let hz = rustix::param::clock_ticks_per_second();
        let stat = format!("7 (a) b) S 1 2 3 4 5 6 7 8 9 10 {hz} {} {} 0 9 9", 2 * hz, 5 * hz);
        assert_eq!(cpu(&stat, OWN), Duration::from_secs(3));
        assert_eq!(cpu(&stat, CHILDREN), Duration::from_secs(5));
    }
}
