//! A refused start prints one line with a remedy, exits with code 1, and damages nothing.

use crate::support::{failed_start, qemu_io};
use holdfast_tests::daemon::{Daemon, Options};
use holdfast_tests::fixture::Fixture;
use holdfast_tests::{command, tools};
use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::TcpListener;
use std::path::{Path, PathBuf};

const LOCK_FILE: &str = "lock";

/// Starts a daemon that must refuse; returns its line.
pub(crate) fn refused(options: &Options) -> String {
    let mut command = options.command().unwrap();
    command.env("HOLDFAST_LOG", "error");
    let output = failed_start(command);
    // Log lines may precede the error.
    let lines: Vec<&str> = output.lines().filter(|line| line.starts_with("holdfast: ")).collect();
    assert_eq!(lines.len(), 1);
    // Progress messages go to standard output, and the two streams interleave in any order.
    let mut errors = output.lines().filter(|line| !line.ends_with('…'));
    assert_eq!(errors.next_back(), Some(lines[0]), "the error must be the last line");
    lines[0].to_owned()
}

fn options(data_dir: &Path) -> Options {
    options_at(data_dir, "127.0.0.1:0")
}

fn options_at(data_dir: &Path, nbd: &str) -> Options {
    Options::at(data_dir, nbd).with_small_log().with(["--size", "16MiB"])
}

/// Returns a digest of every file below `dir`, except for lock files, which name their last holder.
fn contents(dir: &Path) -> BTreeMap<PathBuf, u64> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else if path.is_file() && !path.ends_with(LOCK_FILE) {
            let mut digest = DefaultHasher::new();
            fs::read(&path).unwrap().hash(&mut digest);
            found.insert(path, digest.finish());
        }
    }
    found
}

fn stopped() -> Fixture {
    let mut fixture = Fixture::start(["--size", "16MiB"]).unwrap();
    qemu_io(fixture.unix(), &["write -P 9 0 1M"]);
    fixture.daemon.stop().unwrap();
    fixture
}

fn assert_data_intact(mut fixture: Fixture) {
    fixture.start_again().unwrap();
    qemu_io(fixture.unix(), &["read -P 9 0 1M", "read -P 0 1M 15M"]);
}

#[test]
fn a_stopped_node_refuses_queries_another_block_size_and_a_taken_port() {
    let fixture = stopped();
    assert_eq!(fixture.ask("status").exits(1, "").err.lines().count(), 1);
    let line = refused(&fixture.options.clone().with(["--block-size", "4096"]));
    assert!(line.contains("--block-size"), "{line}");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let before = contents(fixture.data_dir());
    let line = refused(&options_at(fixture.data_dir(), &address));
    assert!(line.contains(&address) && line.contains("--nbd"), "{line}");
    assert_eq!(contents(fixture.data_dir()), before);
    assert_data_intact(fixture);
}

#[test]
fn a_directory_in_use_is_refused() {
    let mut fixture = stopped();
    fixture.start_again().unwrap();
    let line = refused(&fixture.options);
    assert!(line.contains("in use") && line.contains("--data-dir"), "{line}");
    tools::succeed(&mut command!("nbdinfo", fixture.unix())).unwrap();
    // The offline tools refuse the files of a running node.
    for words in [["wal", "dump"], ["replica", "inspect"]] {
        fixture.holdfast(&words).unwrap().exits(1, "in use");
    }
    fixture.daemon.stop().unwrap();
    assert_data_intact(fixture);
}

#[test]
fn a_disk_in_use_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("disk");
    fs::create_dir(&disk).unwrap();
    let on_disk =
        |name: &str| options(&dir.path().join(name)).with(["--disk".as_ref(), disk.as_os_str()]);
    let (mut first, _) = Daemon::start(&on_disk("one")).unwrap();
    let line = refused(&on_disk("two"));
    assert!(line.contains(disk.to_str().unwrap()), "{line}");
    first.stop().unwrap();
    // The disk is unlocked now, but still belongs to the first node, which finds it unchanged.
    let line = refused(&on_disk("three"));
    assert!(line.contains(disk.to_str().unwrap()) && line.contains("--disk"), "{line}");
    let (mut first, _) = Daemon::start(&on_disk("one")).unwrap();
    first.stop().unwrap();
}

#[test]
fn an_unwritable_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "mine").unwrap();
    // One path is below a file, and the other is on a file system that even root cannot write.
    for path in [file.join("data"), "/sys/holdfast-data".into()] {
        let line = refused(&options(&path));
        assert!(line.contains("--data-dir"), "{line}");
    }
    assert_eq!(fs::read(&file).unwrap(), b"mine");
}

#[test]
fn a_foreign_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("notes.txt"), "mine").unwrap();
    fs::create_dir(dir.path().join("disk")).unwrap();
    let before = contents(dir.path());
    let line = refused(&options(dir.path()));
    assert!(line.contains("--data-dir"), "{line}");
    assert_eq!(contents(dir.path()), before);
}

#[test]
fn a_foreign_disk_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("photos");
    fs::create_dir(&disk).unwrap();
    fs::write(disk.join("photo.jpg"), "mine").unwrap();
    let before = contents(&disk);
    let data_dir = dir.path().join("data");
    let line = refused(&options(&data_dir).with(["--disk".as_ref(), disk.as_os_str()]));
    assert!(line.contains("photos"), "{line}");
    assert_eq!(contents(&disk), before);
}

#[test]
fn a_directory_of_a_newer_format_is_refused() {
    let fixture = stopped();
    let marker = fixture.data_dir().join("holdfast");
    let ours = fs::read_to_string(&marker).unwrap();
    let (first, rest) = ours.split_once('\n').unwrap();
    let (words, version) = first.rsplit_once(' ').unwrap();
    let version = version.parse::<u32>().unwrap() + 1;
    let newer = format!("{words} {version}\n{rest}");
    fs::write(&marker, &newer).unwrap();
    let before = contents(fixture.data_dir());
    let line = refused(&fixture.options);
    assert!(line.contains(&format!("format {version}")) && line.contains("newer"), "{line}");
    assert_eq!(contents(fixture.data_dir()), before);
    fs::write(&marker, ours).unwrap();
    assert_data_intact(fixture);
}

#[test]
fn offline_tools_refuse_a_missing_directory() {
    let dir = tempfile::tempdir().unwrap();
    for words in [["wal", "dump"], ["replica", "inspect"]] {
        let mut command = std::process::Command::new(holdfast_tests::daemon::binary().unwrap());
        command.args(words).arg("--data-dir").arg(dir.path().join("none"));
        let output = tools::run(&mut command).unwrap();
        assert_eq!((output.code, output.err.lines().count()), (1, 1), "{output:?}");
    }
    assert!(contents(dir.path()).is_empty());
}
