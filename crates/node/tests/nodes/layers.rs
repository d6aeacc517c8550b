//! The structure of the daemon's crates (ADR 0129 and ADR 0131).

use holdfast_testkit::layers::upward_imports;
use std::path::{Path, PathBuf};

pub(crate) const CRATES: [&str; 8] =
    ["local", "cluster", "volumes", "protect", "serving", "health", "agent", "node"];

fn sources(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(name).join("src")
}

#[test]
fn every_module_imports_only_from_lower_layers() {
    let cluster = ["uri", "ready", "peer", "member", "changes", "security", "api"];
    let node = ["controllers", "context", "api", "peer_service", "recover", "startup", "successor"];
    for (name, layers) in [("cluster", cluster), ("node", node)] {
        assert_eq!(upward_imports(&sources(name), "lib.rs", "crate::", &layers).unwrap(), [""; 0]);
    }
}

/// The files below `dir`, each with its text up to its tests.
fn product_text(dir: &Path) -> Vec<(PathBuf, String)> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| {
        if path.is_dir() {
            return product_text(&path);
        }
        let text = std::fs::read_to_string(&path).unwrap();
        vec![(path, text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned())]
    };
    paths.filter(|path| path.file_stem().unwrap() != "tests").flat_map(read).collect()
}

/// The files of the daemon, each with its code without comments and white space.
fn product_code() -> Vec<(PathBuf, String)> {
    let code = |text: String| {
        let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        lines.flat_map(str::split_whitespace).collect()
    };
    let files = CRATES.iter().flat_map(|name| product_text(&sources(name)));
    files.map(|(path, text)| (path, code(text))).collect()
}

#[test]
fn no_crate_outgrows_its_reader() {
    for name in CRATES {
        let lines: usize = product_text(&sources(name)).iter().map(|it| it.1.lines().count()).sum();
        assert!((1..=15_000).contains(&lines), "{name} has {lines} lines; split it");
    }
}

/// The runner does both for them.
#[test]
fn no_controller_sleeps_or_asks_who_leads() {
    const FORBIDDEN: [&str; 6] =
        ["sleep", "interval(", "interval_at", "Interval", ".leader==", ".leader!="];
    let homes = [
        "volumes/src",
        "protect/src",
        "serving/src/attachments",
        "node/src/controllers",
        "cluster/src/security/key_",
    ];
    let (mut files, mut found) = (product_code(), Vec::new());
    files.retain(|(path, code)| {
        code.contains("implControllerfor") && !path.to_str().unwrap().contains("/runner")
            || homes.iter().any(|home| path.to_str().unwrap().contains(home))
    });
    assert!(files.len() > 100);
    // One passes the system's clock on to `holdfast-backup`, and the other is a block device on a shard.
    files.retain(|(path, _)| !["host.rs", "restore_gate.rs"].iter().any(|it| path.ends_with(it)));
    for (path, code) in &files {
        // A removed node waits until it has left the group, which schedules nothing.
        let code = code.replace("!now.voters.contains(&me)&&now.leader!=Some(me)", "");
        found.extend(FORBIDDEN.iter().filter(|it| code.contains(**it)).map(|it| (path, it)));
    }
    assert_eq!(found, []);
}

#[test]
fn no_plan_performs_io() {
    let mut plans = product_code();
    plans.retain(|(path, _)| path.ends_with("plan.rs"));
    assert!(!plans.is_empty());
    plans.retain(|(_, code)| {
        ["asyncfn", "async{", "asyncmove", ":&Cluster,"].iter().any(|it| code.contains(it))
    });
    assert_eq!(Vec::from_iter(plans.iter().map(|(path, _)| path)), Vec::<&PathBuf>::new());
}
