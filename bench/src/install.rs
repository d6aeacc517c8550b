//! Finds the external programs that the benchmarks need, and optionally installs them. The report
//! shows why a program is missing.
//!
//! Installation needs root, and Debian or a derivative.

use holdfast_tests::{Error, Result, command, tools};
use rustix::fs::{Access, access};

/// apt-get's timeout for the dpkg lock and for network requests.
const APT_MAX_WAIT_S: u32 = 60;

/// The external programs that one part of the benchmarks needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Prerequisites {
    /// The programs to find in `PATH`.
    pub(crate) programs: &'static [&'static str],
    /// The Debian packages that provide the programs.
    pub(crate) packages: &'static [&'static str],
}

/// The load generator.
pub(crate) const FIO: Prerequisites = Prerequisites { programs: &["fio"], packages: &["fio"] };
/// qemu-nbd, and the drivers in it.
pub(crate) const QEMU: Prerequisites =
    Prerequisites { programs: &["qemu-nbd"], packages: &["qemu-utils"] };
/// QEMU's iSCSI driver. Its package has no program to look for, so a libiscsi tool that is
/// installed with it serves as the marker.
pub(crate) const QEMU_ISCSI: Prerequisites =
    Prerequisites { programs: &["iscsi-inq"], packages: &["qemu-block-extra", "libiscsi-bin"] };
/// An iSCSI target in user space.
pub(crate) const TGT: Prerequisites =
    Prerequisites { programs: &["tgtd", "tgtadm"], packages: &["tgt"] };
/// MariaDB and its load generator.
pub(crate) const MARIADB: Prerequisites = Prerequisites {
    programs: &["mariadbd", "sysbench"],
    packages: &["mariadb-server", "sysbench"],
};
/// The tool that passes packets to a netfilter queue.
pub(crate) const IPTABLES: Prerequisites =
    Prerequisites { programs: &["iptables"], packages: &["iptables"] };
/// The tool that counts system calls.
pub(crate) const PERF: Prerequisites =
    Prerequisites { programs: &["perf"], packages: &["linux-perf"] };
/// Ceph's daemons and tools; fio's engine for it is in fio.
pub(crate) const CEPH: Prerequisites = Prerequisites {
    programs: &["ceph", "ceph-authtool", "ceph-mgr", "ceph-mon", "ceph-osd", "monmaptool", "rbd"],
    packages: &["ceph-common", "ceph-mgr", "ceph-mon", "ceph-osd"],
};

impl Prerequisites {
    /// Checks that the programs are in `PATH`. With `install`, it installs missing ones.
    pub(crate) fn ensure(&self, install: bool) -> Result<()> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let is_missing = |program: &&str| {
            std::env::split_paths(&path)
                .all(|dir| access(dir.join(program), Access::EXEC_OK).is_err())
        };
        let Some(missing) = self.programs.iter().copied().find(is_missing) else { return Ok(()) };
        let packages = self.packages.join(" ");
        if !install || !rustix::process::geteuid().is_root() {
            return Err(Error::Tool(format!("{missing} is missing; install {packages}")));
        }
        eprintln!("apt-get install {packages}");
        apt_get(&["update"])?;
        apt_get(&[&["install", "--yes", "--no-install-recommends"], self.packages].concat())?;
        self.ensure(false)
    }
}

fn apt_get(args: &[&str]) -> Result<()> {
    let mut apt = command!("apt-get", "--quiet");
    for option in ["DPkg::Lock::Timeout", "Acquire::http::Timeout", "Acquire::https::Timeout"] {
        apt.args(["-o", &format!("{option}={APT_MAX_WAIT_S}")]);
    }
    tools::succeed(apt.env("DEBIAN_FRONTEND", "noninteractive").args(args)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_a_missing_program_and_installs_nothing_unasked() {
        let ensure = |programs| Prerequisites { programs, packages: &["nothing"] }.ensure(false);
        ensure(&["sh"]).unwrap();
        let error = ensure(&["sh", "no-such-program"]).unwrap_err().to_string();
        assert!(error.ends_with("no-such-program is missing; install nothing"), "{error}");
    }
}
