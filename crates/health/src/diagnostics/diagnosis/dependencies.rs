//! Names what a node has waited for too long outside the data path (ADR 0108).

use super::{Component, Draft, Report, measurements::time};
use holdfast_api::types::{Cause, Severity};
use holdfast_types::waits::Dependency;

pub(super) fn nodes(report: &mut Report<'_>) {
    let evidence = report.evidence;
    for (&id, node) in evidence.concerned_nodes() {
        for wait in node.vitals.iter().flat_map(|it| &it.overdue) {
            // A store also waits while it is full or has failed, which has its own condition.
            if wait.dependency == Dependency::MetadataStore && node.metadata_fault.is_some() {
                continue;
            }
            let (part, remedy) = describe(wait.dependency);
            let state = match wait.dependency {
                Dependency::NameServer => "hangs or is very slow, or answers with errors",
                Dependency::DataDirectory => "hangs or is very slow, or is full or read-only",
                _ => "hangs or is very slow",
            };
            let summary = format!("The {part} of node {} {state}.", node.name);
            let draft =
                Draft::new(Cause::Dependency, Severity::Warning, Component::Node(id), summary)
                    .category(&format!("nodes that wait for their {part}"))
                    .fact("waiting for", &wait.subject)
                    .fact("waited", time(wait.waited_ms.saturating_mul(1000)))
                    .remedy(remedy);
            report.add(draft);
        }
    }
}

/// The dependency's name, and the remedy.
fn describe(dependency: Dependency) -> (&'static str, &'static str) {
    const FILE_SYSTEM: &str = "Check the file system and the device of that path, and the kernel \
        log. The node continues by itself when they answer. Until then, send changes to another node.";
    match dependency {
        Dependency::LogReader => (
            "log reader",
            "Resume or restart the program that reads the node's output, such as journald or the \
             container runtime. The node keeps serving, and drops log lines when its queue is full.",
        ),
        Dependency::NameServer => (
            "name server",
            "Check each DNS server in the node's /etc/resolv.conf. Meanwhile, the node uses the \
             last known addresses.",
        ),
        Dependency::MetadataStore => ("metadata store", FILE_SYSTEM),
        Dependency::DataDirectory => ("data directory", FILE_SYSTEM),
        Dependency::KeyServer => (
            "key server",
            "Check that the key server is running and reachable from the node. Attached volumes \
             keep serving, but attaching an encrypted volume needs the server.",
        ),
        Dependency::DiskSetup => {
            ("disk setup", "Check the device of that path, and the kernel log.")
        }
        Dependency::File => ("key or access file", "Check the file system that holds the file."),
    }
}
