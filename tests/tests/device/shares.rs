//! Who may claim a volume whose engine has left the node that holds its attachment.

use super::{on_nodes, striped_volume, until};
use holdfast_tests::device::{Device, ShareServer};

fn wait_for(server: &ShareServer<'_>, message: &str) {
    until(message, || server.log().contains(message));
}

#[test]
fn a_device_and_a_share_recover_after_their_engine_has_moved() {
    recover_after_a_move(1);
}

#[test]
fn a_striped_share_recovers_after_its_engines_have_moved() {
    recover_after_a_move(3);
}

fn recover_after_a_move(stripes: usize) {
    on_nodes(|cluster| {
        let name = striped_volume(cluster, "moved", "64MiB", stripes);
        let move_engine = || cluster.cli(0, &["volume", "move", &name, cluster.name(1)]).unwrap();
        cluster.run_at(0, &format!("volume attach {name}"));
        move_engine();
        until("the relay's session", || {
            cluster.show_at(0, &format!("volume show {name}"))["sessions"] == 1
        });

        // As after a reboot of the attached machine, only its idle relay has a session. That must
        // not keep a device from attaching.
        let device = Device::attach(cluster, 0, &name, &[]).unwrap();
        move_engine();
        drop(device);
        let first = ShareServer::start(cluster, 0, &name).unwrap();
        wait_for(&first, "serving the share");
        move_engine();
        drop(first);

        let standby = ShareServer::start(cluster, 2, &name).unwrap();
        wait_for(&standby, &format!("the volume is attached to {}", cluster.name(0)));
        cluster.kill(0).unwrap();
        wait_for(&standby, "serving the share");
    });
}
