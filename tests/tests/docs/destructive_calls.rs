//! Finds every call that can destroy data in the product and the chart, and compares them with the
//! reviewed list in `destructive_calls.txt` (ADR 0101).

use super::root;
use std::{collections::BTreeSet, fs, path::Path};

const SOURCES: &str =
    "crates engine/src frontend/src replica/src deploy/chart/templates dist/debian";
/// The files and directories whose code never runs in the product.
const TEST_ONLY: &str = "tests tests.rs examples benches build.rs proto proto.rs sim fuzz";

const RUST_CALLS: &str = "remove_file remove_dir_all fs::unlink unlinkat crashsafe::remove fs::rename set_len \
    ftruncate truncate(true) File::create fs::write fallocate DiskStore::format Drive::format \
    SlotStore::format format_over blank_check::clear Fingerprint::of_id overwrite_disk delete_replica \
    discard_replica reset_replica abandon_replica begin_history release_origin delete_volume \
    delete_volume_for_good TrashChange::Purge TrashChange::GiveWay TrashChange::WriteOff \
    Command::DeleteVolume SnapshotChange::Delete mkfs::make wipefs blkdiscard";
/// The calls that destroy stored data only in one part of the code.
const LOCAL_CALLS: [(&str, &str); 5] = [
    ("replica/", "Op::Discard"),
    ("crates/wal/", "Op::Discard"),
    ("crates/io/src/disk/extents", "Op::Discard"),
    ("crates/backup/", "target.delete"),
    ("crates/backup/", "store.delete"),
];
const SHELL_CALLS: &str =
    "rm mv dd shred truncate mkfs wipefs blkdiscard sgdisk --overwrite --overwrite-disk";

/// Counts the uses of `call` as a whole word, outside comments and the tests at the end of a file.
fn count(source: &str, call: &str) -> usize {
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '-';
    let uses = |line: &str| {
        let is_use = |(at, _): &(usize, &str)| {
            let (before, after) = (&line[..*at], &line[at + call.len()..]);
            !before.ends_with(is_word) && !before.ends_with("fn ") && !after.starts_with(is_word)
        };
        line.match_indices(call).filter(is_use).count()
    };
    code.lines()
        .map(str::trim)
        .filter(|it| !it.starts_with("//") && !it.starts_with('#'))
        .map(uses)
        .sum()
}

fn scan(path: &Path, found: &mut BTreeSet<String>) {
    let name = path.file_name().unwrap().to_str().unwrap();
    if TEST_ONLY.split(' ').any(|it| it == name) || name.ends_with("_tests.rs") {
        return;
    }
    if path.is_dir() {
        return fs::read_dir(path).unwrap().for_each(|entry| scan(&entry.unwrap().path(), found));
    }
    let file = path.strip_prefix(root()).unwrap().to_str().unwrap();
    let calls = match file {
        _ if file.ends_with(".rs") => RUST_CALLS,
        _ if file.starts_with("deploy/") || file.starts_with("dist/") => SHELL_CALLS,
        _ => return,
    };
    let source = fs::read_to_string(path).unwrap();
    let local = LOCAL_CALLS.iter().filter(|(under, _)| file.starts_with(under)).map(|it| it.1);
    let counts = calls.split_whitespace().chain(local).map(|call| (call, count(&source, call)));
    found
        .extend(counts.filter(|it| it.1 > 0).map(|(call, count)| format!("{file} {call} {count}")));
}

fn calls() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    SOURCES.split(' ').for_each(|top| scan(&root().join(top), &mut found));
    found
}

#[test]
fn every_destructive_call_is_reviewed() {
    let list = fs::read_to_string(root().join("tests/tests/docs/destructive_calls.txt")).unwrap();
    let entries = list.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (listed, found) = (entries.map(str::to_owned).collect::<BTreeSet<_>>(), calls());
    assert!(
        listed == found,
        "Route a new call through the gate. If it cannot destroy stored data, or a client asks for it, \
         add it to destructive_calls.txt.\nnew: {:#?}\ngone: {:#?}",
        &found - &listed,
        &listed - &found
    );
}

#[test]
fn above_the_data_plane_only_the_gate_destroys_a_replica() {
    let calls = calls();
    let of_replicas =
        calls.iter().filter(|it| it.contains("_replica ") && !it.starts_with("engine/"));
    let files: BTreeSet<_> = of_replicas.filter_map(|it| it.split(' ').next()).collect();
    assert_eq!(files, ["crates/volumes/src/reconcile/gate.rs"].into());
}

#[test]
fn imports_and_function_values_count_as_calls() {
    let source =
        "use fs::remove_file as f;\n// remove_file\nall.map(fs::remove_file);\nmy_remove_file();";
    assert_eq!(count(source, "remove_file"), 2);
}
