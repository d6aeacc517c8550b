//! Finds the external programs that the benchmarks need, and optionally installs them. The report
//! shows why a program is missing.
//!
//! Installation needs root, and Debian or a derivative.

use holdfast_tests::{command, tools};
use std::path::Path;
use std::sync::Mutex;

/// apt-get's timeout for the dpkg lock and for network requests.
const APT_MAX_WAIT_S: u32 = 60;

/// Whether `apt-get update` has run. The lock also serialises calls to apt-get.
static LISTS_ARE_FRESH: Mutex<bool> = Mutex::new(false);

/// The external programs that one part of the benchmarks needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prerequisites {
    /// The programs to find in `PATH`.
    pub programs: &'static [&'static str],
    /// The Debian packages that provide the programs.
    pub packages: &'static [&'static str],
}

/// The load generator.
pub const FIO: Prerequisites = Prerequisites { programs: &["fio"], packages: &["fio"] };
/// qemu-nbd, and the drivers in it.
pub const QEMU: Prerequisites =
    Prerequisites { programs: &["qemu-nbd"], packages: &["qemu-utils"] };
/// QEMU's iSCSI driver. Its package has no program to look for, so a libiscsi tool that is
/// installed with it serves as the marker.
pub const QEMU_ISCSI: Prerequisites =
    Prerequisites { programs: &["iscsi-inq"], packages: &["qemu-block-extra", "libiscsi-bin"] };
/// An iSCSI target in user space.
pub const TGT: Prerequisites = Prerequisites { programs: &["tgtd", "tgtadm"], packages: &["tgt"] };
/// The tool that counts system calls.
pub const PERF: Prerequisites = Prerequisites { programs: &["perf"], packages: &["linux-perf"] };
/// Ceph's daemons and tools; fio's engine for it is in fio.
pub const CEPH: Prerequisites = Prerequisites {
    programs: &["ceph", "ceph-authtool", "ceph-mgr", "ceph-mon", "ceph-osd", "monmaptool", "rbd"],
    packages: &["ceph-common", "ceph-mgr", "ceph-mon", "ceph-osd"],
};

impl Prerequisites {
    /// The programs that are not in `PATH`.
    #[must_use]
    pub fn missing(&self) -> Vec<&'static str> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let is_there =
            |program: &&str| std::env::split_paths(&path).any(|dir| is_program(&dir.join(program)));
        self.programs.iter().copied().filter(|program| !is_there(program)).collect()
    }

    /// Checks that the programs exist. With `install`, it installs missing ones and announces each
    /// command through `say`.
    ///
    /// # Errors
    /// A program is still missing. The message gives the reason in one line.
    pub fn ensure(&self, install: bool, say: &mut dyn FnMut(&str)) -> Result<(), String> {
        let missing = self.missing();
        if missing.is_empty() {
            return Ok(());
        }
        let without = |why: &str| {
            let packages = self.packages.join(" ");
            format!("not installed: {} (packages {packages}); {why}", missing.join(", "))
        };
        if !install {
            return Err(without("nothing is installed with --no-install"));
        }
        let apt = Prerequisites { programs: &["apt-get"], packages: &[] };
        if !apt.missing().is_empty() {
            return Err(without("there is no apt-get to install them"));
        }
        if !rustix::process::geteuid().is_root() {
            return Err(without("only root may install them"));
        }
        install_packages(self.packages, say).map_err(|error| without(&error))?;
        match self.missing() {
            still if still.is_empty() => Ok(()),
            still => Err(format!("the packages are installed and lack {}", still.join(", "))),
        }
    }
}

fn is_program(path: &Path) -> bool {
    use rustix::fs::{Access, access};
    path.is_file() && access(path, Access::EXEC_OK).is_ok()
}

fn install_packages(packages: &[&str], say: &mut dyn FnMut(&str)) -> Result<(), String> {
    // The flag remains valid after a panic, so poisoning is ignored.
    let mut fresh = LISTS_ARE_FRESH.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    if !*fresh {
        say("apt-get update");
        apt_get(&["update"])?;
        *fresh = true;
    }
    say(&format!("apt-get install --no-install-recommends {}", packages.join(" ")));
    apt_get(&[&["install", "--yes", "--no-install-recommends"], packages].concat())
}

fn apt_get(args: &[&str]) -> Result<(), String> {
    let mut apt = command!("apt-get", "--quiet");
    for option in ["DPkg::Lock::Timeout", "Acquire::http::Timeout", "Acquire::https::Timeout"] {
        apt.args(["-o", &format!("{option}={APT_MAX_WAIT_S}")]);
    }
    apt.env("DEBIAN_FRONTEND", "noninteractive").args(args);
    let said = tools::run(&mut apt).map_err(|error| error.to_string())?;
    if said.code == 0 {
        return Ok(());
    }
    let last = said.err.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default();
    Err(format!("apt-get {} failed: {last}", args.first().copied().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONSENSE: Prerequisites =
        Prerequisites { programs: &["sh", "no-such-program"], packages: &["nothing"] };

    #[test]
    fn lists_only_missing_programs() {
        assert_eq!(
            Prerequisites { programs: &["sh"], packages: &[] }.missing(),
            Vec::<&str>::new()
        );
        assert_eq!(NONSENSE.missing(), ["no-such-program"]);
    }

    #[test]
    fn installs_nothing_unasked() {
        let mut said = Vec::new();
        let why = NONSENSE.ensure(false, &mut |step| said.push(step.to_owned())).unwrap_err();
        assert_eq!(said, Vec::<String>::new());
        let expected = "not installed: no-such-program (packages nothing); nothing is installed with --no-install";
        assert_eq!(why, expected);
    }
}
