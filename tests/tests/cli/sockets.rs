//! Who may use the unix sockets.

use holdfast_tests::daemon::{Daemon, Options, START_MAX};
use holdfast_tests::fixture::Fixture;
use holdfast_tests::{command, tools};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// The id of the user `nobody`, and two group ids that have no name.
const NOBODY: &str = "65534";
const GROUP: u32 = 47_110;
const OTHER: u32 = 47_111;

/// Returns whether a user whose only group is `group` can use the volume.
fn may_use(fixture: &Fixture, group: u32) -> bool {
    let group = group.to_string();
    let user = ["--reuid", NOBODY, "--regid", &group, "--clear-groups", "nbdinfo", "--size"];
    tools::run(command!("setpriv").args(user).arg(fixture.unix())).unwrap().code == 0
}

#[test]
fn sockets_are_open_to_a_group_after_every_start() {
    let mut fixture = Fixture::start(["--socket-group", &GROUP.to_string()]).unwrap();
    let open = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    open(fixture.data_dir().parent().unwrap());
    open(fixture.data_dir());
    for _ in 0..2 {
        for socket in ["nbd.sock", "api.sock"] {
            let found = fs::metadata(fixture.data_dir().join(socket)).unwrap();
            assert_eq!((found.mode() & 0o777, found.gid()), (0o660, GROUP), "{socket}");
        }
        assert!(may_use(&fixture, GROUP) && !may_use(&fixture, OTHER));
        fixture.restart().unwrap();
    }
}

#[test]
fn a_group_that_does_not_exist_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path().join("data")).with(["--socket-group", "no-such-group"]);
    let mut daemon = Daemon::spawn(&options).unwrap();
    assert!(!daemon.wait(START_MAX).unwrap().success());
    let output = daemon.all_output().unwrap();
    assert!(output.contains("there is no group no-such-group"), "{output}");
}
