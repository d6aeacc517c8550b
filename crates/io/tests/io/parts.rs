//! Tests of files that exceed the maximum file size and continue in further parts.
#![allow(unsafe_code, reason = "ignores a signal")]

use crate::common::{BACKENDS, BLOCK, Bench, Mounted, assert_passes, child};
use holdfast_io::{BackendChoice, DiskErrorKind, Op, OpenMode};
use rustix::process::{Resource, Rlimit, setrlimit};
use std::path::Path;
use tempfile::tempdir;

const MIB: u64 = 1 << 20;
const LIMIT: u64 = 4 * MIB;

fn names(dir: &Path) -> Vec<String> {
    let names = std::fs::read_dir(dir).unwrap();
    let mut names: Vec<_> =
        names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn a_file_is_split_into_parts_at_the_process_limit() {
    assert_passes(&mut child("parts::grows_under_a_limit"));
}

fn limited() {
    // SAFETY: no handler is installed, the signal is ignored.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
    let limit = Rlimit { current: Some(LIMIT), maximum: None };
    setrlimit(Resource::Fsize, limit).unwrap();
}

/// Grows a file to 15 MiB in steps of 3 MiB, and writes throughout its parts.
fn grow(dir: &Path, choice: BackendChoice) {
    let mut bench = Bench::open(dir, choice);
    let file = bench.disk.open("data", OpenMode::CreateNew).unwrap();
    for at in (0..15 * MIB).step_by(3 * MIB as usize) {
        bench.disk.run(Op::Allocate { file, offset: at, len: 3 * MIB }).unwrap();
        assert_eq!(bench.disk.len(file).unwrap(), at + 3 * MIB, "{choice}");
    }
    let data = bench.pattern(7, 32);
    for (nth, at) in (0..15 * MIB).step_by(16 * BLOCK).enumerate().step_by(3) {
        let at = at.min(15 * MIB - data.len() as u64);
        bench.write(file, at, &data, nth % 2 == 0);
        assert!(bench.read(file, at, data.len())[..] == data[..], "{choice}: at {at}");
    }
    // This write starts in the last block of one part and crosses into the next.
    bench.write(file, 3 * MIB - BLOCK as u64, &data, true);
    bench.disk.run(Op::Sync { file }).unwrap();
    bench.disk.run(Op::Discard { file, offset: 5 * MIB, len: 2 * MIB }).unwrap();
    // This allocation exceeds the limit even in a new part.
    let error = bench.disk.run(Op::Allocate { file, offset: 15 * MIB, len: 5 * MIB }).unwrap_err();
    assert_eq!(error.kind, DiskErrorKind::NoSpace, "{error}");
}

/// Verifies the file that [`grow`] wrote.
fn check(dir: &Path, choice: BackendChoice) {
    let mut bench = Bench::open(dir, choice);
    for mode in [OpenMode::ReadOnly, OpenMode::Existing] {
        let file = bench.disk.open("data", mode).unwrap();
        assert_eq!(bench.disk.len(file).unwrap(), 15 * MIB, "{choice}");
        let data = bench.pattern(7, 32);
        let at = 3 * MIB - BLOCK as u64;
        assert!(bench.read(file, at, data.len())[..] == data[..], "{choice}");
    }
}

/// With 1 KiB blocks, ext4 limits a file to 4 TiB. The test file is sparse except for its end.
#[test]
fn a_file_is_split_into_parts_at_the_file_system_limit() {
    const END: u64 = (4 << 40) - 2 * MIB;
    let dir = tempdir().unwrap();
    let mounted = Mounted::ext4(&dir, 64 * MIB, &["-b", "1024"]);
    let root = mounted.0.clone();
    for choice in BACKENDS {
        std::fs::File::create(root.join("data")).unwrap().set_len(END).unwrap();
        let mut bench = Bench::open(&root, choice);
        let file = bench.disk.open("data", OpenMode::Existing).unwrap();
        assert_eq!(bench.disk.len(file).unwrap(), END);
        bench.disk.run(Op::Allocate { file, offset: END, len: 4 * MIB }).unwrap();
        assert_eq!(bench.disk.len(file).unwrap(), END + 4 * MIB);
        let data = bench.pattern(3, 16);
        let at = END - 8 * BLOCK as u64;
        bench.write(file, at, &data, true);
        assert!(bench.read(file, at, data.len())[..] == data[..], "{choice}");
        drop(bench);
        for name in names(&root).iter().filter(|name| name.starts_with("data")) {
            std::fs::remove_file(root.join(name)).unwrap();
        }
    }
}

#[test]
#[ignore = "changes its process; started by the test above"]
fn grows_under_a_limit() {
    limited();
    for choice in BACKENDS {
        let dir = tempdir().unwrap();
        grow(dir.path(), choice);
        assert_eq!(names(dir.path()).len(), 6, "{:?}", names(dir.path()));
        assert!(names(dir.path()).contains(&format!("data.{}", 3 * MIB)));
        check(dir.path(), choice);
    }
}

#[test]
fn parts_are_read_without_the_limit() {
    for choice in BACKENDS {
        let dir = tempdir().unwrap();
        let (at, mut command) = (dir.path(), child("parts::grows_once_under_a_limit"));
        assert_passes(command.env("PARTS_DIR", at).env("PARTS_CHOICE", choice.to_string()));
        check(at, choice);
        // Without the limit, the last part grows, not the first.
        let mut bench = Bench::open(at, choice);
        let file = bench.disk.open("data", OpenMode::Existing).unwrap();
        bench.disk.run(Op::Allocate { file, offset: 15 * MIB, len: 20 * MIB }).unwrap();
        assert_eq!(bench.disk.len(file).unwrap(), 35 * MIB);
    }
}

#[test]
#[ignore = "changes its process; started by the test above"]
fn grows_once_under_a_limit() {
    limited();
    let dir = std::env::var_os("PARTS_DIR").unwrap();
    let choice = std::env::var("PARTS_CHOICE").unwrap().parse().unwrap();
    grow(Path::new(&dir), choice);
}
