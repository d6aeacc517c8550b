//! fio workloads.

use holdfast_tests::{Error, Result};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Job {
    pub(crate) rw: &'static str,
    pub(crate) block_kib: u64,
    /// The requests in flight on each connection.
    pub(crate) depth: u32,
    /// The connections to each volume, each of which uses its own part of it.
    pub(crate) connections: u64,
    /// The number of volumes among which the working set is divided.
    pub(crate) volumes: u32,
    /// Further arguments for fio.
    pub(crate) extra: &'static [&'static str],
    /// Whether to record per-second rates, which needs a single connection.
    pub(crate) by_second: bool,
    /// Whether `compare` replaces the volume's snapshot before each round.
    pub(crate) after_snapshot: bool,
}

impl Job {
    /// A job with requests of 4 KiB.
    pub(crate) const fn small(rw: &'static str, depth: u32) -> Self {
        Self {
            rw,
            block_kib: 4,
            depth,
            connections: 1,
            volumes: 1,
            extra: &[],
            by_second: false,
            after_snapshot: false,
        }
    }

    /// A job with requests of 1 MiB.
    pub(crate) const fn large(rw: &'static str) -> Self {
        Self { block_kib: 1024, ..Self::small(rw, 8) }
    }

    pub(crate) fn writes(&self) -> bool {
        !self.rw.ends_with("read")
    }
}

/// The jobs that `--jobs` selects from, ordered by their number of volumes.
const STANDARD: [(&str, Job); 14] = [
    ("4k-randwrite-qd1", Job::small("randwrite", 1)),
    ("4k-randwrite-qd32", Job::small("randwrite", 32)),
    ("4k-randwrite-qd128", Job::small("randwrite", 128)),
    ("4k-randwrite-qd1-fsync", Job { extra: &["--fsync=1"], ..Job::small("randwrite", 1) }),
    ("4k-randread-qd1", Job::small("randread", 1)),
    ("4k-randread-qd32", Job::small("randread", 32)),
    ("4k-randrw70-qd32", Job { extra: &["--rwmixread=70"], ..Job::small("randrw", 32) }),
    ("16k-randwrite-qd32", Job { block_kib: 16, ..Job::small("randwrite", 32) }),
    ("64k-randwrite-qd16", Job { block_kib: 64, ..Job::small("randwrite", 16) }),
    ("1m-write-qd8", Job::large("write")),
    ("1m-read-qd8", Job::large("read")),
    ("4k-randwrite-qd32-4conn", Job { connections: 4, ..Job::small("randwrite", 8) }),
    ("snapshot-4k-randwrite-qd32", Job { after_snapshot: true, ..Job::small("randwrite", 32) }),
    ("4k-randwrite-qd8-8vol", Job { volumes: 8, ..Job::small("randwrite", 8) }),
];

/// Selects standard jobs by name or prefix. Without names, it returns all jobs, or for a smoke run
/// one for each of their options. Few servers have snapshots, so a job that needs one must be named.
pub(crate) fn select(wanted: &[String], smoke: bool) -> Result<Vec<(&'static str, Job)>> {
    let names = STANDARD.map(|(name, _)| name);
    // An exact name selects only that job, even if it is a prefix of others.
    let selects =
        |word: &str, name: &str| name == word || !names.contains(&word) && name.starts_with(word);
    if let Some(word) = wanted.iter().find(|word| !names.iter().any(|name| selects(word, name))) {
        return Err(Error::Tool(format!("no job begins with {word:?}; choose from {names:?}")));
    }
    let is_wanted = |(name, job): &(&str, Job)| match wanted {
        [] if smoke => {
            !job.extra.is_empty() || job.connections > 1 || job.volumes > 1 || job.rw == "read"
        }
        [] => !job.after_snapshot,
        _ => wanted.iter().any(|word| selects(word, name)),
    };
    Ok(STANDARD.into_iter().filter(is_wanted).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_selects_one_job_and_a_prefix_several() {
        let count = |word: &str| select(&[word.to_owned()], false).ok().map(|jobs| jobs.len());
        assert!(STANDARD.iter().all(|(name, _)| count(name) == Some(1)));
        assert!(STANDARD.is_sorted_by_key(|(_, job)| job.volumes));
        assert_eq!(["1m", "2m"].map(count), [Some(2), None]);
    }
}
