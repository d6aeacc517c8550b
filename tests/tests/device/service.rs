//! `device attach --supervise`, with this test as its service manager. Under systemd: `tests/vm/prove-systemd.sh`.

use super::client::Process;
use super::{on_nodes, until, volume};
use holdfast_tests::cluster::COME_UP_MAX;
use holdfast_tests::daemon::binary;
use holdfast_tests::device::Device;
use holdfast_tests::{command, processes};
use rustix::process::{Pid, Signal, kill_process};
use std::os::unix::net::UnixDatagram;

fn exit_code(mut service: Process) -> Option<i32> {
    until("the service to exit", || service.0.try_wait().unwrap().is_some());
    service.0.wait().unwrap().code()
}

#[test]
fn a_service_waits_for_its_node_and_does_not_reclaim_a_volume_after_a_takeover() {
    on_nodes(|cluster| {
        let name = volume(cluster, "service", "64MiB");
        let socket = cluster.root().join("notify");
        let manager = UnixDatagram::bind(&socket).unwrap();
        manager.set_read_timeout(Some(COME_UP_MAX)).unwrap();
        let await_notification = |what: &str| {
            until(what, || {
                let mut output = [0; 1024];
                manager.recv(&mut output).unwrap();
                output.starts_with(what.as_bytes())
            });
        };
        let start = || {
            let mut start = command!(binary().unwrap(), "device", "attach", &name, "--supervise");
            start.args(["--kind", "fuse", "--data-dir"]).arg(cluster.dir(0));
            Process(start.env("NOTIFY_SOCKET", &socket).spawn().unwrap())
        };
        let holder =
            || cluster.show_at(0, &format!("volume show {name}"))["attached"]["node"].take();

        // At boot, the service and its node start concurrently.
        cluster.stop(0).unwrap();
        let service = start();
        await_notification("STATUS=waiting: no node runs");
        cluster.start(0).unwrap();
        await_notification("READY=1");
        let device = Device::attach(cluster, 0, &name, &[]).unwrap();
        processes::kill(device.helper().unwrap()).unwrap();
        assert_eq!(exit_code(service), Some(75), "the service must request a restart");

        let service = start();
        await_notification("READY=1");
        assert_eq!(device.listed().unwrap()["helper_lives"], true);
        kill_process(Pid::from_child(&service.0), Signal::TERM).unwrap();
        assert_eq!(exit_code(service), Some(0));
        assert!(!device.path().exists() && holder().is_null());

        let service = start();
        await_notification("READY=1");
        cluster.run_at(1, &format!("volume attach {name}"));
        assert_eq!(exit_code(service), Some(1));
        assert_eq!(exit_code(start()), Some(1));
        assert_eq!(holder(), "node2");
    });
}
