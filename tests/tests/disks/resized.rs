//! Raw devices that change their size under a node.

use crate::support::{qemu_io, soon};
use holdfast_tests::daemon::Options;
use holdfast_tests::fixture::Fixture;
use holdfast_tests::loop_device::LoopDevice;
use holdfast_tests::{command, tools};

#[test]
fn a_device_is_used_to_its_new_size_and_fails_when_it_shrinks() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("device");
    let device = LoopDevice::new(&file, 64 << 20).unwrap();
    let resize = |size: &str| {
        tools::succeed(&mut command!("truncate", "--size", size, &file)).unwrap();
        tools::succeed(&mut command!("losetup", "--set-capacity", device.path())).unwrap();
    };
    let mut fixture = Fixture::start_as(|data_dir| {
        let options = Options::new(data_dir).with_small_log().with(["--size", "256MiB"]);
        options.with(["--disk".as_ref(), device.path().as_os_str()])
    })
    .unwrap();
    let disk = |fixture: &Fixture| fixture.status().unwrap()["disks"][0].clone();

    resize("160M");
    soon("the new capacity", || disk(&fixture)["capacity_bytes"] == 160 << 20);
    qemu_io(fixture.unix(), &["write -P 7 0 64M"]);
    fixture.daemon.kill().unwrap();
    resize("320M");
    fixture.start_again().unwrap();
    qemu_io(fixture.unix(), &["write -P 8 64M 96M"]);
    qemu_io(fixture.unix(), &["read -P 7 0 64M"]);
    fixture.daemon.stop().unwrap();
    let mut inspect = vec!["replica", "inspect", "--deep", "--disk"];
    inspect.extend(device.path().to_str());
    fixture.holdfast(&inspect).unwrap().exits(0, "");

    fixture.start_again().unwrap();
    resize("300M");
    soon("a failed disk", || disk(&fixture)["failure"].to_string().contains("shrunk"));
}
