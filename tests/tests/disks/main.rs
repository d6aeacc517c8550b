//! Nodes on file systems that are full or small, or that limit the file size.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod availability;
mod btrfs;
mod client;
mod limit;
mod resized;
mod space_reclaim;

use holdfast_testkit::Wait;
use holdfast_tests::{cluster::COME_UP_MAX, command, fixture::Fixture, tools};
use std::path::Path;

fn eventually(what: &str, done: impl Fn() -> bool) {
    Wait::new(COME_UP_MAX, 200).until(what, done);
}

fn qemu_io(fixture: &Fixture, command: &str) {
    let said = tools::succeed(&mut command!("qemu-io", "-f", "raw", "-c", command, fixture.unix()));
    let said = said.unwrap();
    assert!(!said.contains("failed"), "{said}");
}

/// Runs `test` in a temporary directory, which is kept if the test fails.
fn in_scratch<T>(test: impl FnOnce(&Path) -> T) -> T {
    let dir = tempfile::Builder::new().prefix("holdfast-disks-").tempdir().unwrap().keep();
    let result = test(&dir);
    std::fs::remove_dir_all(&dir).unwrap();
    result
}
