//! Freezes and shares a file system, which only the command line can do.

use super::availability::inject;
use super::failure::{Checked, eventually, require};
use super::layout::MIB;
use super::site::Site;
use super::volume::Volume;
use super::world::World;
use crate::chaos::FaultKind;
use crate::chaos::injector::{FaultEdge, blocking};
use crate::daemon::binary;
use crate::device::{Device, Process, ShareServer, Thaw};
use crate::{Error, command, tools};
use std::fs;
use std::path::Path;

/// The volume of the run with this process id. Devices are named after their volumes, and several
/// runs can share a machine.
pub(crate) fn file_system_volume(run: u32) -> String {
    format!("files-{run}")
}

impl World<'_> {
    /// A file must survive an abandoned freeze and the failover of its share.
    pub(super) async fn use_file_system(&self) -> Checked {
        let (site, dir) = (&self.sites[0], self.dir.join("mounted"));
        let name = file_system_volume(std::process::id());
        let volume = Volume::create(site, &name, 32 * MIB, site.replicas()).await?;
        let args = ["--mount", &dir.display().to_string(), "--fs", "ext4"];
        let mount = async || Ok(Device::attach(&site.injector.cluster, 0, &name, &args)?);
        let device = eventually(mount).await?;
        fs::write(dir.join("file"), &name).map_err(Error::io("write a file"))?;
        abandon_freeze(site, &device, &name, &dir).await?;
        drop(device);
        fail_share_over(site, &name).await?;
        volume.detach().await?;
        let device = eventually(mount).await?;
        let found = fs::read_to_string(dir.join("file"));
        require!(found.as_ref().ok() == Some(&name), Bytes, "a file of {name} holds {found:?}");
        drop(device);
        self.journal.count("file systems frozen and shared");
        volume.delete().await
    }
}

async fn abandon_freeze(site: &Site, device: &Device<'_>, name: &str, dir: &Path) -> Checked {
    let (cluster, _thaw) = (&site.injector.cluster, Thaw(dir));
    let becomes = async |frozen: bool| {
        require!(device.is_frozen()? == frozen, Progress, "{name} never has frozen = {frozen}");
        Ok(())
    };
    site.record(&format!("# a snapshot command is killed with its guard while {name} is frozen"));
    // The hook stops the node that receives the request, so that the freeze lasts.
    let hook = format!("kill -STOP {}", cluster.pids()?[2]);
    let mut create = command!(binary()?, "snapshot", "create", name, "frozen", "--before", &hook);
    create.args(["--freeze-timeout", "10m", "--freeze-dir"]).arg(dir);
    let create = create.arg("--data-dir").arg(cluster.dir(2)).spawn();
    let create = Process(create.map_err(Error::io("start a snapshot command"))?);
    eventually(async || becomes(true).await).await?;
    let guard = tools::succeed(&mut command!("pgrep", "--parent", create.0.id().to_string()))?;
    tools::succeed(&mut command!("kill", "-KILL", "--", format!("-{}", guard.trim())))?;
    drop(create);
    eventually(async || becomes(false).await).await?;
    Ok(cluster.signal(2, rustix::process::Signal::CONT)?)
}

async fn fail_share_over(site: &Site, name: &str) -> Checked {
    let cluster = &site.injector.cluster;
    let serves = async |server: &ShareServer<'_>| {
        let log = server.log();
        require!(log.contains("serving the share"), Progress, "{name} is not shared: {log}");
        Ok(())
    };
    site.record(&format!("# the first node shares {name}, whose engine moves to the second"));
    let first = ShareServer::start(cluster, 0, name)?;
    eventually(async || serves(&first).await).await?;
    let moved = name.to_owned();
    blocking(&site.injector, move |it| {
        it.cluster.cli(0, &["volume", "move", &moved, it.cluster.name(1)])
    })
    .await?;
    drop(first);
    inject(site, FaultKind::Kill(0), FaultEdge::Begins).await?;
    let standby = ShareServer::start(cluster, 2, name)?;
    eventually(async || serves(&standby).await).await?;
    inject(site, FaultKind::Kill(0), FaultEdge::Ends).await
}
