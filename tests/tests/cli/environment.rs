//! Commands that run in a node's environment, as another user, or with a closed output pipe.

use crate::support::qemu_io;
use holdfast_testkit::Wait;
use holdfast_tests::daemon::{Daemon, Options, START_MAX, STOP_MAX, binary};
use holdfast_tests::fixture::Fixture;
use holdfast_tests::{command, tools};
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

/// Client commands in the same shell also see a node's variables.
#[test]
fn client_commands_ignore_a_nodes_environment_variables() {
    let fixture = Fixture::start(["--size", "1MiB"]).unwrap();
    let data = fixture.data_dir().to_str().unwrap().to_owned();
    let node_variables = [
        ("HOLDFAST_NAME", "n1"),
        ("HOLDFAST_ZONE", ""),
        ("HOLDFAST_LISTEN", "10.0.0.1:10819"),
        ("HOLDFAST_SEED", "10.0.0.1:10819,10.0.0.2:10819"),
        ("HOLDFAST_NBD", "none"),
        ("HOLDFAST_DISK", "/dev/a,/dev/b"),
        ("HOLDFAST_CAPACITY", ""),
        ("HOLDFAST_LEASE_MS", "5 s"),
        ("HOLDFAST_SIZE", "much"),
    ];
    for further in [
        &[("HOLDFAST_DATA_DIR", data.as_str())][..],
        &[("HOLDFAST_DATA_DIR", &data), ("HOLDFAST_API", "none")],
        &[("HOLDFAST_DATA_DIR", &data), ("HOLDFAST_API", "")],
    ] {
        for words in [&["status"][..], &["volume", "list"], &["node", "list"], &["version"]] {
            let mut ask = command!(binary().unwrap());
            ask.args(words).envs(node_variables).envs(further.iter().copied()).current_dir("/");
            let output = tools::run(&mut ask).unwrap();
            assert_eq!((output.code, &*output.err), (0, ""), "{further:?} {words:?}");
        }
    }
}

#[test]
fn an_invalid_value_names_its_variable() {
    let dir = tempfile::tempdir().unwrap();
    let ask = |name: &str, value: &str, words: &[&str]| {
        let mut ask = command!(binary().unwrap());
        ask.args(words).env(name, value).current_dir(dir.path());
        tools::run(&mut ask).unwrap()
    };
    ask("HOLDFAST_API", "ftp://x", &["status"]).exits(2, "variable HOLDFAST_API");
    let typed = ask("HOLDFAST_API", "none", &["status", "--api", "ftp://x"]);
    assert!(typed.code == 2 && !typed.err.contains("variable"), "{typed:?}");
    ask("HOLDFAST_NBD", "127.0.0.1:10809", &[]).exits(1, "variable HOLDFAST_NBD");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "nothing must be created");
}

#[test]
fn a_user_without_access_gets_a_remedy() {
    let fixture = Fixture::start(["--size", "1MiB"]).unwrap();
    // The program is copied to a directory that every user can access.
    let open = tempfile::tempdir().unwrap();
    fs::set_permissions(open.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let program = open.path().join("holdfast");
    fs::copy(binary().unwrap(), &program).unwrap();
    let data = fixture.data_dir();
    let ask = || {
        let mut ask = command!("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups");
        tools::run(ask.arg(&program).args(["status", "--data-dir"]).arg(data).current_dir("/"))
            .unwrap()
    };
    // First the socket's directories are inaccessible, and then only the socket is.
    for mode in [0o700, 0o755] {
        fs::set_permissions(data.parent().unwrap(), fs::Permissions::from_mode(mode)).unwrap();
        fs::set_permissions(data, fs::Permissions::from_mode(mode)).unwrap();
        let output = ask();
        println!("{mode:o}: {}", output.err);
        assert_eq!((output.code, output.err.lines().count()), (1, 1), "{output:?}");
        assert!(output.err.contains("may not use") && output.err.contains("sudo"), "{output:?}");
    }
}

/// As in `holdfast … | head`, the command exits silently.
#[test]
fn a_closed_output_pipe_is_not_an_error() {
    let mut fixture = Fixture::start(["--size", "16MiB"]).unwrap();
    qemu_io(fixture.unix(), &["write 0 8M"]);
    // `true` exits before anything is written to either stream.
    let script = "exec 4> >(true); sleep 0.1; \"$@\" >&4 2>&4; echo $?";
    let code = |fixture: &Fixture, words: &str| {
        let mut shell = command!("bash", "-c", script, "bash", binary().unwrap());
        shell.args(words.split(' ')).env("HOLDFAST_DATA_DIR", fixture.data_dir());
        tools::succeed(&mut shell).unwrap().trim().to_owned()
    };
    for words in ["status", "status -o json", "volume list", "volume show demo", "--help"] {
        assert_eq!(code(&fixture, words), "0", "{words}");
    }
    for streaming in ["volume show demo --watch", "events --follow"] {
        assert_eq!(code(&fixture, streaming), "0", "{streaming}");
    }
    assert_eq!(code(&fixture, "volume show no"), "1");
    assert_eq!(code(&fixture, "volume show NO"), "2");
    fixture.daemon.stop().unwrap();
    for words in ["wal dump", "wal dump -o json", "replica inspect", "completions bash"] {
        assert_eq!(code(&fixture, words), "0", "{words}");
    }
    assert_eq!(code(&fixture, "status"), "1");
}

#[test]
fn a_node_survives_the_loss_of_its_log_reader() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path()).with_small_log().with(["--size", "1MiB"]);
    let daemon = options.command().unwrap();
    let mut shell = command!("bash", "-c", "exec \"$@\" > >(true) 2>&1", "bash");
    shell.arg(daemon.get_program()).args(daemon.get_args()).env("HOLDFAST_LOG", "info");
    let mut daemon = Daemon::spawn_command(shell).unwrap();
    let uri = format!("nbd+unix:///demo?socket={}/nbd.sock", dir.path().display());
    Wait::new(START_MAX, 50).until("the export", || {
        let served = tools::run(&mut command!("nbdinfo", "--size", &uri)).unwrap().code == 0;
        assert!(served || !daemon.has_ended().unwrap());
        served
    });
    daemon.signal(Signal::TERM).unwrap();
    assert_eq!(daemon.wait(STOP_MAX).unwrap().code(), Some(0));
}
