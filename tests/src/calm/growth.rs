//! Samples the resources of the nodes, and finds those that keep growing.
//!
//! A run is divided into quarters, and the first one is left for caches and retentions to fill. A
//! resource keeps growing if its minimum rises by more than a tolerance from the second quarter to
//! the third, and again to the fourth. Neither a burst nor a single step does that.

use crate::cluster::Cluster;
use crate::{Error, Result};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

/// In a shorter run, the first quarter does not cover the longest rest.
const JUDGED_FROM: Duration = Duration::from_secs(20 * 60);

/// A resource's name and its tolerance.
type Resource = (&'static str, u64);
/// The allocator's fragmentation and the bounded lists of events add a little.
const MEMORY: Resource = ("resident memory in KiB", 4096);
/// Connections between nodes are opened on demand.
const DESCRIPTORS: Resource = ("file descriptors", 1);
/// The Raft log grows until it is compacted.
const STORE: Resource = ("metadata store in KiB", 1024);
/// Counters gain digits.
const CATALOGUE: Resource = ("exported catalogue in bytes", 2048);

/// The samples of each resource, by its owner.
#[derive(Default)]
pub(super) struct Growth(BTreeMap<(Resource, String), Vec<u64>>);

impl Growth {
    pub(super) async fn sample(&mut self, cluster: &Cluster) -> Result<()> {
        for (node, pid) in cluster.pids()?.into_iter().enumerate() {
            let name = cluster.name(node);
            let usage =
                usage(pid, cluster.dir(node)).map_err(Error::io(format!("measure {name}")))?;
            for (resource, value) in usage {
                self.add(resource, name, value);
            }
        }
        let export = cluster.request(0, "GET", "/v1/cluster/export", &Value::Null).await;
        let export = export.map_err(|error| Error::Server(error.to_string()))?;
        self.add(CATALOGUE, "cluster", export.to_string().len() as u64);
        Ok(())
    }

    fn add(&mut self, resource: Resource, owner: &str, value: u64) {
        self.0.entry((resource, owner.to_owned())).or_default().push(value);
    }

    /// Returns a table of all resources, which is an error if one of them keeps growing.
    pub(super) fn verdict(&self, duration: Duration) -> Result<String> {
        let is_judged = duration >= JUDGED_FROM;
        let (mut table, mut leaks) =
            ("the minimum in each quarter of the run:\n".to_owned(), false);
        for (((resource, tolerance), owner), samples) in &self.0 {
            let minima = [0_usize, 1, 2, 3].map(|quarter| {
                let range = samples.len() * quarter / 4..samples.len() * (quarter + 1) / 4;
                samples[range].iter().copied().min().unwrap_or(0)
            });
            let grows = is_judged && minima[1..].windows(2).all(|it| it[1] > it[0] + tolerance);
            let mark = if grows { " KEEPS GROWING" } else { "" };
            table += &format!("  {owner}, {resource}: {minima:?}{mark}\n");
            leaks |= grows;
        }
        if !is_judged {
            table += &format!("growth was NOT CHECKED, which needs {JUDGED_FROM:?}\n");
        }
        if leaks { Err(Error::Server(table)) } else { Ok(table) }
    }
}

pub(crate) fn memory_kib(pid: u32) -> io::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    // Unlike `VmRSS`, this leaves out the pages of the program, which the kernel loads and evicts.
    let memory = status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1);
    Ok(memory.and_then(|it| it.parse().ok()).ok_or(io::ErrorKind::InvalidData)?)
}

fn usage(pid: u32, data_dir: &Path) -> io::Result<[(Resource, u64); 3]> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64;
    // The file's length grows in large steps, so its allocated 512-byte blocks are counted.
    let store_kib = fs::metadata(data_dir.join("meta/meta.redb"))?.blocks() / 2;
    Ok([(MEMORY, memory_kib(pid)?), (DESCRIPTORS, descriptors), (STORE, store_kib)])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaks(value_at: fn(u64) -> u64) -> bool {
        let mut growth = Growth::default();
        (0..400).for_each(|time| growth.add(DESCRIPTORS, "node", value_at(time)));
        growth.verdict(JUDGED_FROM).is_err()
    }

    #[test]
    fn only_lasting_growth_is_a_leak() {
        assert!(leaks(|time| time / 50));
        assert!(leaks(|time| time / 50 + time % 10 * 100), "bursts hide no leak");
        assert!(!leaks(|time| time.min(150)), "a cache fills");
        assert!(!leaks(|time| time % 70), "a log is compacted");
        assert!(!leaks(|time| time / 250 * 1000), "a table is resized once");
    }
}
