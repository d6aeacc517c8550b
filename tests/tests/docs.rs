//! Checks that the paths, links, crates and dependencies in the documentation match the repository.

#![allow(clippy::unwrap_used, clippy::expect_used)]

#[path = "docs/destructive_calls.rs"]
mod destructive_calls;
#[path = "docs/manual.rs"]
mod manual;
#[path = "docs/waits.rs"]
mod waits;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap()
}

/// All Markdown files of the project, outside of build output.
fn documents() -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut directories = vec![root()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let entry = entry.unwrap();
            let name = entry.file_name().into_string().unwrap();
            let path = entry.path();
            if path.is_dir() {
                if !["target", "holdfast-data", "node_modules"].contains(&&*name)
                    && !name.starts_with('.')
                {
                    directories.push(path);
                }
            } else if name.ends_with(".md") {
                found.push(path);
            }
        }
    }
    found
}

/// Returns the texts in backticks that look like paths in this repository.
fn paths_in(text: &str) -> Vec<String> {
    let mut in_fence = false;
    let prose = text.lines().filter(|line| {
        let fence = line.trim_start().starts_with("```");
        in_fence ^= fence;
        !in_fence && !fence
    });
    let prose: String = prose.flat_map(|line| [line, "\n"]).collect();
    let quoted = prose.split('`').skip(1).step_by(2);
    let tops = [
        "crates/",
        "replica/",
        "engine/",
        "frontend/",
        "bench/",
        "tests/",
        "docs/",
        ".ci/",
        "console/",
    ];
    quoted
        .filter(|word| tops.iter().any(|top| word.starts_with(top)))
        .filter(|word| !word.contains([' ', '*', '<', '{', '…']))
        .map(str::to_owned)
        .collect()
}

#[test]
fn every_path_of_the_architecture_page_exists() {
    let text = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let paths = paths_in(&text);
    assert!(paths.len() > 15, "the code map was not found: {paths:?}");
    let missing: Vec<_> = paths.iter().filter(|path| !root().join(path).exists()).collect();
    assert!(missing.is_empty(), "ARCHITECTURE.md names items that do not exist: {missing:?}");
}

#[test]
fn every_crate_is_on_the_code_map() {
    let text = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let members = manifest.split("members = [").nth(1).unwrap().split(']').next().unwrap();
    let members: Vec<&str> = members.split('"').skip(1).step_by(2).collect();
    assert!(members.len() > 10, "{members:?}");
    let missing: Vec<_> =
        members.iter().filter(|member| !text.contains(&format!("`{member}/"))).collect();
    assert!(missing.is_empty(), "ARCHITECTURE.md does not name {missing:?}");
}

#[test]
fn every_link_leads_somewhere() {
    let mut dead = Vec::new();
    let mut checked = 0;
    for document in documents() {
        let text = fs::read_to_string(&document).unwrap();
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let target = link.split('#').next().unwrap();
            if target.is_empty() || target.contains("://") || target.starts_with("mailto:") {
                continue;
            }
            checked += 1;
            if !document.parent().unwrap().join(target).exists() {
                dead.push(format!("{}: {link}", document.display()));
            }
        }
    }
    assert!(checked > 5, "no links were found");
    assert!(dead.is_empty(), "{dead:#?}");
}

/// The Markdown files directly in a directory below `docs/`, except for its index.
fn pages(dir: &str) -> Vec<PathBuf> {
    let mut pages = documents();
    pages.retain(|page| page.parent() == Some(&root().join(dir)) && !page.ends_with("README.md"));
    assert!(!pages.is_empty(), "{dir} has no pages");
    pages
}

#[test]
fn the_indexes_list_every_page() {
    let manual = ["docs", "docs/guide", "docs/development"].map(|dir| ("docs", dir));
    for (index, dir) in manual.into_iter().chain([("docs/adr", "docs/adr")]) {
        let index = root().join(index);
        let text = fs::read_to_string(index.join("README.md")).unwrap();
        for page in pages(dir) {
            let cell = format!("]({}) |", page.strip_prefix(&index).unwrap().display());
            assert!(text.contains(&cell), "the index lacks {}", page.display());
        }
    }
}

#[test]
fn every_decision_record_has_a_status() {
    for record in pages("docs/adr") {
        let text = fs::read_to_string(&record).unwrap();
        let status = text.lines().nth(2).and_then(|line| line.strip_prefix("**Status.** "));
        let is_known =
            |status: &str| status.starts_with("Accepted") || status.starts_with("Superseded by");
        assert!(status.is_some_and(is_known), "{} has no status below its title", record.display());
    }
}

/// nextest does not notice a name that matches nothing, so a renamed test would leave the default run.
#[test]
fn every_process_test_of_the_default_run_exists() {
    let config = fs::read_to_string(root().join(".config/nextest.toml")).unwrap();
    let list = config.split_once("+ binary(system) & (\n").unwrap().1.split_once("\n)").unwrap().0;
    assert!(list.lines().count() > 20, "{list}");
    for line in list.lines() {
        let path = line.split_once("test(#").and_then(|it| it.1.strip_suffix(')')).expect(line);
        let (module, name) = path.rsplit_once("::").expect(line);
        let module = root().join("tests/tests").join(module.replace("::", "/"));
        let source = fs::read_to_string(module.with_extension("rs"));
        let source = source.or_else(|_| fs::read_to_string(module.join("mod.rs"))).expect(line);
        assert!(name == "*" || source.contains(&format!("fn {name}(")), "{path} does not exist");
    }
}

#[test]
fn every_dependency_has_its_reason() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let reasons = fs::read_to_string(root().join("docs/development/dependencies.md")).unwrap();
    let section = manifest.split("[workspace.dependencies]").nth(1).unwrap();
    let section = section.split("\n[").next().unwrap();
    let names = section.lines().filter_map(|line| line.split_once(" = ")).map(|(name, _)| name);
    let used: BTreeSet<&str> = names.filter(|name| !name.starts_with("holdfast-")).collect();
    assert!(used.len() > 10, "{used:?}");
    let rows = reasons.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
    let named: BTreeSet<&str> = rows
        .flat_map(|row| row.split('`').step_by(2))
        .filter(|name| name.starts_with(|first: char| first.is_ascii_lowercase()))
        .collect();
    assert_eq!(
        named, used,
        "docs/development/dependencies.md (left) differs from Cargo.toml (right)"
    );
}

/// For each format: how its rows in `docs/format.md` begin, and the file and the name of the
/// constant with its newest version. A new version of a format needs only a row in that table.
const FORMATS: &[(&str, &str, &str)] = &[
    ("Data directory", "crates/local/src/config.rs", "FORMAT_VERSION"),
    ("Superblock", "replica/src/store/superblock.rs", "FORMAT_VERSION"),
    ("Map page", "replica/src/store/page.rs", "VERSION"),
    ("Log frame", "crates/wal/src/frame.rs", "VERSION"),
    ("Log segment index", "crates/wal/src/index.rs", "VERSION"),
    ("Replica record", "replica/src/disk_store/meta.rs", "META_VERSION"),
    ("Replica label", "crates/meta/src/replica_label.rs", "VERSION_WITH_TRASH"),
    ("Snapshot label", "crates/meta/src/catalogue/model/snapshot.rs", "LABEL_VERSION"),
    ("Slot list", "crates/io/src/disk/extents/list.rs", "MAGIC"),
    ("Extent table", "crates/io/src/disk/extents/table.rs", "MAGIC"),
    (
        "Label of the marker of a striped",
        "replica/src/disk_store/state/earmarks.rs",
        "REVERT_MARKER_VERSION",
    ),
    (
        "Label of the marker of a restore",
        "crates/meta/src/catalogue/model/marker.rs",
        "LABEL_VERSION",
    ),
    ("Metadata store", "crates/meta/src/store.rs", "FORMAT"),
    ("Metadata store", "crates/meta/src/store/value.rs", "VERSION"),
    ("Metadata snapshot", "crates/meta/src/raft/snapshot.rs", "VERSION"),
    ("Catalogue export", "crates/meta/src/export.rs", "VERSION"),
    ("A node's `keys` file", "crates/trust/src/key_store.rs", "MAGIC"),
    ("A restricted node's", "crates/agent/src/identity.rs", "VERSION"),
    ("A node's `member` file", "crates/local/src/own_record.rs", "VERSION"),
    ("Objects in a backup target", "crates/backup/src/crypto.rs", "VERSION"),
    ("Wire frame", "crates/wire/src/frame.rs", "FRAME_VERSION"),
    ("Wire protocol", "crates/wire/src/peer.rs", "PROTOCOL_VERSION"),
    ("Message of the metadata group", "crates/meta/src/group/incarnation.rs", "VERSION"),
];

/// Reads a private constant from the source: a number, or the end of a magic string.
fn constant(file: &str, name: &str) -> u32 {
    let source = fs::read_to_string(root().join(file)).expect(file);
    let declaration = source.split_once(&format!("const {name}:")).expect(file).1;
    let value = declaration.split(['=', ';']).nth(1).unwrap().trim_matches([' ', '"']);
    let hex = value.rsplit_once('x').map(|(_, digits)| u32::from_str_radix(digits, 16));
    hex.unwrap_or_else(|| value.trim_start_matches(|it: char| !it.is_ascii_digit()).parse())
        .expect(file)
}

#[test]
fn the_table_of_format_versions_matches_the_constants() {
    let page = fs::read_to_string(root().join("docs/format.md")).unwrap();
    let lines = page.lines().skip_while(|line| !line.starts_with("| Format | Version |")).skip(2);
    let rows: Vec<_> = lines.map_while(|line| line.strip_prefix("| ")?.split_once(" | ")).collect();
    for (row, _) in &rows {
        assert!(FORMATS.iter().any(|it| row.starts_with(it.0)), "add {row:?} to FORMATS");
    }
    for (format, file, name) in FORMATS {
        let rows = rows.iter().filter(|(row, _)| row.starts_with(format));
        let newest =
            rows.map(|(_, rest)| rest.split(' ').next().unwrap().parse::<u32>().unwrap()).max();
        assert_eq!(newest, Some(constant(file, name)), "{format}: {name} in {file}");
    }
}
