//! Derives the limits on client connections and request memory from the process's resource limits.

use holdfast_frontend::nbd::{CONNECTION_BYTES, PAYLOAD_BYTES_MAX};
use holdfast_io::limits::{self, MemoryLimit};
use holdfast_local::memory::MemoryBudget;
use std::fmt;

/// The upper bound of the default budget, far above what any network has in flight.
const MEMORY_MAX: u64 = 4 << 30;
/// The minimum budget, which fits a few requests of the maximum size.
pub const MEMORY_MIN: u64 = 64 << 20;
/// The fraction of the budget that connections may reserve up front. The rest stays available for
/// large requests.
const FOR_CONNECTIONS: (u64, u64) = (3, 4);
/// The connection limit regardless of memory: four for each of a thousand volumes.
const CONNECTIONS_MAX: u64 = 4096;
/// The file descriptors reserved for disks and peers: a fixed count, plus the process's limit
/// divided by the second number.
const FILES_RESERVED: (u64, u64) = (64, 4);
/// Each connection uses a second descriptor to poll for writability.
const FILES_PER_CONNECTION: u64 = 2;

/// The node's limits on client connections and request memory, derived from the process's limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientLimits {
    /// The maximum number of concurrent connections.
    pub(crate) connections: usize,
    bound: LimitingResource,
    /// The memory budget for client requests, including each connection's reservation.
    pub(crate) client_bytes: usize,
    /// The process's total memory limit and its source.
    pub(crate) memory: Option<MemoryLimit>,
}

/// The resource that determines the connection limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LimitingResource {
    Memory,
    OpenFiles(u64),
    Nothing,
}

/// The default memory budget for client requests, a fraction of the process's memory limit.
#[must_use]
pub fn client_bytes_default() -> u64 {
    default_budget(limits::memory().as_ref())
}

fn default_budget(memory: Option<&MemoryLimit>) -> u64 {
    MemoryBudget::within(memory).client_bytes().clamp(MEMORY_MIN, MEMORY_MAX)
}

impl ClientLimits {
    /// Computes the limits for this process. `client_bytes` overrides the default memory budget.
    pub fn of_this_process(client_bytes: Option<u64>) -> Self {
        Self::new(limits::memory(), limits::raise_open_files(), client_bytes)
    }

    fn new(memory: Option<MemoryLimit>, open_files: u64, client_bytes: Option<u64>) -> Self {
        let default_budget = || default_budget(memory.as_ref());
        let client_bytes = client_bytes.unwrap_or_else(default_budget).max(MEMORY_MIN);
        let (part, of) = FOR_CONNECTIONS;
        let for_connections =
            (client_bytes / of * part).min(client_bytes - u64::from(PAYLOAD_BYTES_MAX));
        let by_memory = for_connections / CONNECTION_BYTES as u64;
        let files = open_files - open_files / FILES_RESERVED.1;
        let by_files = (files.saturating_sub(FILES_RESERVED.0) / FILES_PER_CONNECTION).max(1);
        let (connections, bound) = [
            (CONNECTIONS_MAX, LimitingResource::Nothing),
            (by_memory, LimitingResource::Memory),
            (by_files, LimitingResource::OpenFiles(open_files)),
        ]
        .into_iter()
        .min_by_key(|(connections, _)| *connections)
        .unwrap_or((CONNECTIONS_MAX, LimitingResource::Nothing));
        let as_size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let (connections, client_bytes) = (as_size(connections), as_size(client_bytes));
        Self { connections, bound, client_bytes, memory }
    }

    /// The message for a client that is refused because all connections are in use.
    pub(crate) fn limit_reached_reason(&self) -> String {
        let remedy = self.remedy();
        format!("all {} connections that this node allows are in use; {remedy}", self.connections)
    }

    /// How to make more connections available.
    pub(crate) fn remedy(&self) -> String {
        match self.bound {
            LimitingResource::Memory => {
                "disconnect clients, or raise the memory budget for clients (--client-memory-mib)"
                    .to_owned()
            }
            LimitingResource::OpenFiles(files) => format!(
                "disconnect clients, or raise the limit of {files} open files (ulimit -n, LimitNOFILE=)"
            ),
            LimitingResource::Nothing => {
                "disconnect clients, or attach volumes to other nodes".to_owned()
            }
        }
    }
}

impl fmt::Display for ClientLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes >> 20;
        write!(f, "{} MiB for clients' requests", mib(self.client_bytes as u64))?;
        if let Some(limit) = &self.memory {
            write!(f, " of {} MiB ({})", mib(limit.bytes), limit.source)?;
        }
        write!(f, ", {} connections", self.connections)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_io::limits::LimitSource;

    fn capacity(memory: u64, files: u64) -> ClientLimits {
        let memory = MemoryLimit { bytes: memory, source: LimitSource::Machine };
        ClientLimits::new(Some(memory), files, None)
    }

    #[test]
    fn seventy_volumes_have_four_connections_each_also_on_small_machines() {
        for (memory, files) in [(1 << 30, 1 << 20), (64 << 30, 1024), (1 << 30, 1024)] {
            let capacity = capacity(memory, files);
            assert!(capacity.connections >= 280, "{capacity}");
        }
        assert_eq!(capacity(64 << 30, 1 << 20).connections, 4096);
    }

    #[test]
    fn the_largest_request_fits_the_budget_at_the_connection_limit() {
        for shift in 20..40 {
            let capacity = capacity(1 << shift, 1 << 20);
            let taken = capacity.connections * CONNECTION_BYTES;
            assert!(capacity.client_bytes - taken >= PAYLOAD_BYTES_MAX as usize, "{capacity}");
            assert!(capacity.connections > 0);
        }
    }

    #[test]
    fn a_refusal_names_the_limiting_resource() {
        assert!(
            capacity(256 << 20, 1 << 20).limit_reached_reason().contains("--client-memory-mib")
        );
        assert!(capacity(8 << 30, 256).limit_reached_reason().contains("256 open files"));
        assert!(capacity(64 << 30, 1 << 20).limit_reached_reason().contains("other nodes"));
        assert_eq!(capacity(1 << 30, 0).connections, 1);
    }
}
