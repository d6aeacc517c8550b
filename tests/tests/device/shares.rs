//! Who may claim a volume whose engine has left the node that holds its attachment.

use crate::client::Process;
use crate::{on_nodes, until, volume};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::command;
use holdfast_tests::daemon::binary;
use holdfast_tests::device::Device;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// A `holdfast share`. When it is dropped, it releases nothing, as in a power cut.
struct Server<'a> {
    cluster: &'a Cluster,
    volume: &'a str,
    process: Option<Process>,
    log: PathBuf,
}

impl<'a> Server<'a> {
    fn start(cluster: &'a Cluster, node: usize, volume: &'a str) -> Self {
        let log = cluster.root().join(format!("share{node}.log"));
        let mut share = command!(binary().unwrap(), "share", volume, "--listen", "127.0.0.1:0");
        share.args(["--allow", "127.0.0.1", "--data-dir"]).arg(cluster.dir(node));
        share.env("HOLDFAST_LOG", "info").stderr(File::create(&log).unwrap());
        Self { cluster, volume, process: Some(Process(share.spawn().unwrap())), log }
    }

    fn wait_for(&self, message: &str) {
        until(message, || fs::read_to_string(&self.log).unwrap().contains(message));
    }
}

impl Drop for Server<'_> {
    fn drop(&mut self) {
        drop(self.process.take());
        let _ = self.cluster.here(&["device", "detach", self.volume, "--force", "--keep-attached"]);
        let _ = fs::remove_dir_all(Path::new("/run/holdfast/share").join(self.volume));
    }
}

#[test]
fn a_device_and_a_share_recover_after_their_engine_has_moved() {
    on_nodes(|cluster| {
        let name = volume(cluster, "moved", "64MiB");
        let move_engine = || cluster.cli(0, &["volume", "move", &name, cluster.name(1)]).unwrap();
        cluster.cli(0, &["volume", "attach", &name]).unwrap();
        move_engine();
        until("the relay's session", || {
            cluster.json(0, &["volume", "show", &name]).unwrap()["sessions"] == 1
        });

        // The holder's machine has restarted, and its idle relay is no user of the volume.
        let device = Device::attach(cluster, 0, &name, &[]).unwrap();
        move_engine();
        drop(device);
        let first = Server::start(cluster, 0, &name);
        first.wait_for("serving the share");
        move_engine();
        drop(first);

        let standby = Server::start(cluster, 2, &name);
        standby.wait_for(&format!("the volume is attached to {}", cluster.name(0)));
        cluster.kill(0).unwrap();
        standby.wait_for("serving the share");
    });
}
