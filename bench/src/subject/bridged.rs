//! Compares NBD and iSCSI on the same volume. A qemu-nbd bridge fronts each protocol, so that fio's
//! side is identical. `tgt`, an unreplicated iSCSI target, runs behind the same kind of bridge.

use super::holdfast::Nodes;
use super::qemu::Server;
use super::raw::file;
use super::{FioTarget, Layout, Subject};
use crate::sampling::Process;
use holdfast_tests::{Error, Result, command, tools};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How the bridge reaches a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// NBD over TCP.
    Nbd,
    /// iSCSI over TCP.
    Iscsi,
}

/// Nodes with a replica each, and a qemu-nbd for each volume.
#[derive(Debug)]
pub struct Bridged {
    // This field comes first, so that the bridges stop before their backends.
    bridges: Vec<Server>,
    nodes: Arc<Nodes>,
    volumes: Vec<FioTarget>,
}

impl Bridged {
    /// Starts bridges to three nodes, reusing any nodes that already run in the layout's directory.
    ///
    /// # Errors
    /// The nodes or a bridge do not start.
    pub fn start(layout: &Layout, protocol: Protocol) -> Result<Bridged> {
        Bridged::before(Nodes::shared(layout, Nodes::three_with_iscsi)?, layout, protocol)
    }

    /// Starts one node, which is reached by iSCSI.
    ///
    /// # Errors
    /// As [`Bridged::start`].
    pub fn single(layout: &Layout) -> Result<Bridged> {
        Bridged::before(Nodes::one_with_iscsi(layout)?.into(), layout, Protocol::Iscsi)
    }

    fn before(nodes: Arc<Nodes>, layout: &Layout, protocol: Protocol) -> Result<Bridged> {
        let bridge = |(number, at): (usize, (String, String))| {
            let (name, url) = match protocol {
                Protocol::Nbd => ("nbd", at.0),
                Protocol::Iscsi => ("iscsi", at.1),
            };
            let socket = layout.dir.join(format!("{name}{number}.sock"));
            Server::on_url(format!("{name} bridge{number}"), socket, &url)
        };
        let bridges = nodes.addresses()?.into_iter().enumerate().map(bridge);
        let bridges = bridges.collect::<Result<Vec<_>>>()?;
        let volumes = bridges.iter().map(Server::volume).collect();
        Ok(Bridged { bridges, nodes, volumes })
    }
}

impl Subject for Bridged {
    fn volumes(&self) -> &[FioTarget] {
        &self.volumes
    }

    fn processes(&self) -> Result<Vec<Process>> {
        let mut all = self.nodes.processes()?;
        all.extend(self.bridges.iter().map(Server::process));
        Ok(all)
    }

    fn settle(&self) -> Result<()> {
        self.nodes.settle()
    }
}

/// The timeout for tgtd's startup, which is normally immediate.
const LISTEN_WITHIN: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);
/// The name of its target.
const TARGET: &str = "iqn.2025-12.internal.holdfast:bench";

/// The durability and provisioning settings of tgt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TgtGuarantees {
    /// A write is answered from the device's cache.
    None,
    /// A write is answered when it is durable, and the disk is thin.
    AsHoldfast,
}

/// `tgtd` on a raw file for each volume, past the page cache, and a qemu-nbd in front of each.
#[derive(Debug)]
pub struct Tgt {
    bridges: Vec<Server>,
    daemon: Daemon,
    volumes: Vec<FioTarget>,
}

/// A tgtd; killed when dropped.
#[derive(Debug)]
struct Daemon {
    child: Child,
    /// The number that identifies the daemon's control socket.
    control: String,
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // These calls fail only if the process or its files are already gone.
        let _ = self.child.kill();
        let _ = self.child.wait();
        for ending in ["", ".lock"] {
            let _ = std::fs::remove_file(format!("/var/run/tgtd/socket.{}{ending}", self.control));
        }
    }
}

impl Daemon {
    fn start() -> Result<(Daemon, u16)> {
        let free = TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr());
        let port = free.map_err(Error::io("find a free port"))?.port();
        std::fs::create_dir_all("/var/run/tgtd").map_err(Error::io("make tgtd's directory"))?;
        // Deriving the number from the port makes a collision unlikely. tgtadm accepts only 15
        // bits.
        let control = (port / 2).to_string();
        let portal = format!("portal=127.0.0.1:{port}");
        let mut command = command!("tgtd", "-f", "-C", &control, "--iscsi", portal);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().map_err(Error::io("start tgtd"))?;
        Ok((Daemon { child, control }, port))
    }

    fn tell(&self, words: &[&str]) -> Result<()> {
        let mut command = command!("tgtadm", "-C", &self.control, "--lld", "iscsi", "--op");
        tools::succeed(command.args(words)).map(drop)
    }

    fn offer(&self, file: &Path, lun: &str, promises: TgtGuarantees) -> Result<()> {
        let file = file.display().to_string();
        let unit = ["new", "--mode", "logicalunit", "--tid", "1", "--lun", lun, "-b", &file];
        let (flags, thin) = match promises {
            TgtGuarantees::None => ("direct", "thin_provisioning=0"),
            TgtGuarantees::AsHoldfast => ("direct:sync", "thin_provisioning=1"),
        };
        self.tell(&[&unit[..], &["--bstype", "rdwr", "--bsoflags", flags]].concat())?;
        self.tell(&[
            "update",
            "--mode",
            "logicalunit",
            "--tid",
            "1",
            "--lun",
            lun,
            "--params",
            thin,
        ])
    }
}

impl Tgt {
    /// Starts tgtd, and a bridge for each volume.
    ///
    /// # Errors
    /// When the target or a bridge does not listen.
    pub fn start(layout: &Layout, promises: TgtGuarantees) -> Result<Tgt> {
        let (daemon, port) = Daemon::start()?;
        let deadline = Instant::now() + LISTEN_WITHIN;
        while let Err(error) = daemon.tell(&["new", "--mode", "target", "--tid", "1", "-T", TARGET])
        {
            if Instant::now() > deadline {
                return Err(error);
            }
            std::thread::sleep(POLL);
        }
        let mut bridges = Vec::new();
        for number in layout.numbers() {
            let lun = (number + 1).to_string();
            daemon.offer(&file(layout, number)?, &lun, promises)?;
            if number == 0 {
                daemon.tell(&["bind", "--mode", "target", "--tid", "1", "-I", "ALL"])?;
            }
            let socket = layout.dir.join(format!("tgt{number}.sock"));
            let url = format!("iscsi://127.0.0.1:{port}/{TARGET}/{lun}");
            bridges.push(Server::on_url(format!("tgt bridge{number}"), socket, &url)?);
        }
        let volumes = bridges.iter().map(Server::volume).collect();
        Ok(Tgt { bridges, daemon, volumes })
    }
}

impl Subject for Tgt {
    fn volumes(&self) -> &[FioTarget] {
        &self.volumes
    }

    fn processes(&self) -> Result<Vec<Process>> {
        let daemon = Process::new("tgtd", self.daemon.child.id());
        Ok(self.bridges.iter().map(Server::process).chain([daemon]).collect())
    }

    /// tgt has no background work.
    fn settle(&self) -> Result<()> {
        Ok(())
    }
}
