//! What a campaign needs from the machine. A missing program would otherwise fail it many minutes in.

use super::{Event, Scenario};
use crate::{Error, Result};
use std::ffi::OsStr;
use std::path::Path;

/// The programs that build the nodes' networks and disks, each with its Debian package.
const OF_ALL: [(&str, &str); 6] = [
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("nsenter", "util-linux"),
    ("mount", "mount"),
    ("losetup", "mount"),
    ("mkfs.ext4", "e2fsprogs"),
];
/// The programs that evaluate the alerts in each audit.
const OF_AUDITS: [(&str, &str); 2] = [("python3", "python3"), ("promtool", "prometheus")];
const OF_FILE_SYSTEMS: [(&str, &str); 4] = [
    ("ganesha.nfsd", "nfs-ganesha-vfs"),
    ("dumpe2fs", "e2fsprogs"),
    ("fsfreeze", "util-linux"),
    ("pgrep", "procps"),
];

/// Checks that this process can run `scenarios`.
///
/// # Errors
/// It is not root, or a program is missing. The error names all that are.
pub fn check(scenarios: &[Scenario]) -> Result<()> {
    if crate::simulation::is_simulated() {
        return Ok(());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut missing: Vec<_> = scenarios.iter().flat_map(|it| missing(it, &path)).collect();
    missing.sort();
    missing.dedup();
    if !rustix::process::geteuid().is_root() {
        missing.insert(0, "root".to_owned());
    }
    if missing.is_empty() {
        return Ok(());
    }
    Err(Error::Tool(format!("a campaign needs {}; see tests/setup", missing.join(", "))))
}

fn missing(scenario: &Scenario, path: &OsStr) -> Vec<String> {
    let mut needed = OF_ALL.to_vec();
    if !scenario.tenants.is_empty() {
        needed.extend(OF_AUDITS);
    }
    if scenario.events.contains(&Event::FileSystems) {
        needed.extend(OF_FILE_SYSTEMS);
    }
    needed.extend(
        scenario.sicknesses.iter().any(|it| it.freezes_files()).then_some(OF_FILE_SYSTEMS[2]),
    );
    needed.extend(scenario.machine.map(|_| ("cc", "gcc")));
    needed.retain(|(program, _)| !std::env::split_paths(path).any(|it| it.join(program).is_file()));
    if scenario.events.contains(&Event::ClockJumps) && !has_faketime() {
        needed.push(("libfaketimeMT.so.1", "libfaketime"));
    }
    needed.iter().map(|(file, package)| format!("{file} (package {package})")).collect()
}

fn has_faketime() -> bool {
    let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    [&multiarch, "/usr/lib64", "/usr/lib"]
        .iter()
        .any(|dir| Path::new(dir).join("faketime/libfaketimeMT.so.1").exists())
}
