//! Tests of a full file system and a file size limit. The error names the cause, written data
//! survives, and writes succeed again once space is freed.
#![allow(unsafe_code, reason = "ignores a signal")]

use crate::common::{BACKENDS, BLOCK, Bench, Mounted, assert_passes, child, succeeds};
use holdfast_io::{BackendChoice, BufPool, DiskErrorKind, Op, OpenMode, crashsafe, open_disk};
use holdfast_testkit::Wait;
use rustix::process::{Resource, Rlimit, setrlimit};
use std::{
    path::{Path, PathBuf},
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};
use tempfile::tempdir;

const WAIT: Wait = Wait::new(Duration::from_secs(30), 5);

#[test]
fn a_full_file_system_reports_no_space_and_keeps_its_data() {
    let dir = tempdir().unwrap();
    let mounted = Mounted::ext4(&dir, 16 << 20, &[]);
    let root = mounted.0.clone();
    for (round, choice) in BACKENDS.into_iter().enumerate() {
        let mut bench = Bench::open(&root, choice);
        let file = bench.disk.open(&format!("data{round}"), OpenMode::CreateNew).unwrap();
        let available = bench.disk.available().unwrap();
        assert!((1 << 20..16 << 20).contains(&available), "{available}");
        let too_much = Op::Allocate { file, offset: 0, len: 32 << 20 };
        assert_eq!(bench.disk.run(too_much).unwrap_err().kind, DiskErrorKind::NoSpace);
        // Allocating all available space still leaves the reserve for replacing small files.
        let len = available / BLOCK as u64 * BLOCK as u64;
        bench.disk.run(Op::Allocate { file, offset: 0, len }).unwrap();
        let more = Op::Allocate { file, offset: len, len: 1 << 20 };
        assert_eq!(bench.disk.run(more).unwrap_err().kind, DiskErrorKind::NoSpace, "{choice}");
        crashsafe::atomic_write(&root.join("small"), &[7; 100_000]).unwrap();
        bench.disk.run(Op::Discard { file, offset: 0, len: 32 << 20 }).unwrap();
        let data = bench.pattern(9, 64);
        let mut written = 0;
        let error = loop {
            let (bufs, durable) = (vec![data.clone()], written % 2 == 0);
            let offset = written * data.len() as u64;
            match bench.disk.run(Op::Write { file, offset, bufs, durable }) {
                Ok(_) => written += 1,
                Err(error) => break error,
            }
            assert!(written < 64, "the writes exceeded the file system's capacity");
        };
        assert_eq!(error.kind, DiskErrorKind::NoSpace, "{error}");
        assert!(written > 4);
        for i in 0..written {
            let back = bench.read(file, i * data.len() as u64, data.len());
            assert!(back[..] == data[..], "{choice}: write {i}");
        }
        bench.disk.run(Op::Discard { file, offset: 0, len: 4 << 20 }).unwrap();
        bench.write(file, 0, &data, true);
        drop(bench);
        std::fs::remove_file(root.join(format!("data{round}"))).unwrap();
    }
}

#[test]
fn a_write_beyond_the_file_size_limit_fails() {
    assert_passes(&mut child("space::under_a_limit_of_file_size"));
}

#[test]
#[ignore = "changes its process; started by the test above"]
fn under_a_limit_of_file_size() {
    // SAFETY: no handler is installed, the signal is ignored.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
    let limit = Rlimit { current: Some(10 * BLOCK as u64), maximum: Some(10 * BLOCK as u64) };
    setrlimit(Resource::Fsize, limit).unwrap();
    for choice in BACKENDS {
        let (_dir, mut bench, file) = Bench::with_file(choice);
        let data = bench.pattern(1, 4);
        bench.write(file, 0, &data, true);
        // Four blocks fit, then two of the next four: a short write, then the error.
        let (offset, bufs) = (8 * BLOCK as u64, vec![data.clone()]);
        let error = bench.disk.run(Op::Write { file, offset, bufs, durable: false }).unwrap_err();
        assert_eq!((error.kind, error.offset), (DiskErrorKind::NoSpace, offset));
        assert!(error.message.contains("too large"), "{error}");
        assert!(bench.read(file, offset, 2 * BLOCK)[..] == data[..2 * BLOCK], "{choice}");
        let bufs = vec![data.clone()];
        bench.disk.run(Op::Write { file, offset: 0, bufs, durable: true }).unwrap();
    }
}

/// Whether a thread of the process sleeps uninterruptibly (state D of proc(5)).
fn sleeps_in_the_kernel(process: u32) -> bool {
    let tasks = std::fs::read_dir(format!("/proc/{process}/task")).unwrap();
    tasks.flatten().any(|task| {
        let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('D'))
    })
}

/// A killed process's file stays locked while its writes are in flight in the kernel. Freezing the
/// file system keeps them in flight.
#[test]
fn unfinished_writes_of_a_killed_process_keep_the_file() {
    let dir = tempdir().unwrap();
    let mounted = Mounted::ext4(&dir, 16 << 20, &[]);
    let root = mounted.0.clone();
    for (round, choice) in BACKENDS.into_iter().enumerate() {
        let ready = dir.path().join(format!("ready{round}"));
        let mut child = child("space::writes_to_a_frozen_file_system")
            .env("FROZEN_ROOT", &root)
            .env("FROZEN_READY", &ready)
            .env("FROZEN_CHOICE", choice.to_string())
            .spawn()
            .unwrap();
        let appears = |path: &Path| WAIT.until(&format!("{choice}: {path:?}"), || path.exists());
        appears(&ready.with_extension("open"));
        let frozen = succeeds(Command::new("fsfreeze").arg("--freeze").arg(&root));
        std::fs::write(&ready, b"").unwrap();
        appears(&ready.with_extension("submitted"));
        WAIT.until("a blocked write", || sleeps_in_the_kernel(child.id()));
        child.kill().unwrap();
        let contender = {
            let root = root.clone();
            std::thread::spawn(move || {
                let pool = BufPool::new(1 << 20);
                let mut disk = open_disk(&root, BackendChoice::Threads, &[pool]).unwrap();
                disk.open("data", OpenMode::Existing).unwrap();
                Instant::now()
            })
        };
        sleep(Duration::from_millis(400));
        let thawing = Instant::now();
        let thawed = succeeds(Command::new("fsfreeze").arg("--unfreeze").arg(&root));
        child.wait().unwrap();
        let opened = contender.join().unwrap();
        assert!(frozen && thawed, "fsfreeze");
        assert!(opened > thawing, "{choice}: the file was opened while a write was in flight");
        std::fs::remove_file(root.join("data")).unwrap();
    }
}

#[test]
#[ignore = "is killed; started by the test above"]
fn writes_to_a_frozen_file_system() {
    let path = |name: &str| PathBuf::from(std::env::var_os(name).unwrap());
    let (root, ready) = (path("FROZEN_ROOT"), path("FROZEN_READY"));
    let choice = std::env::var("FROZEN_CHOICE").unwrap().parse().unwrap();
    let mut bench = Bench::open(&root, choice);
    let file = bench.disk.open("data", OpenMode::CreateNew).unwrap();
    let data = bench.pattern(1, 4);
    bench.write(file, 0, &data, true);
    std::fs::write(ready.with_extension("open"), b"").unwrap();
    WAIT.until("the freeze", || ready.exists());
    bench.submit([Op::Write { file, offset: 0, bufs: vec![data], durable: true }]);
    std::fs::write(ready.with_extension("submitted"), b"").unwrap();
    bench.finish();
}
