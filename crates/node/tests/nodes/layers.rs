//! The crate's top-level modules are layers, and imports go in one direction (ADR 0047).

use holdfast_testkit::layers::upward_imports;
use std::path::{Path, PathBuf};

/// From the lowest layer to the highest.
const LAYERS: [&str; 19] = [
    "clock",
    "config",
    "error",
    "uri",
    "storage",
    "peer",
    "cluster",
    "security",
    "frontends",
    "controllers",
    "diagnostics",
    "context",
    "metrics",
    "api",
    "peer_service",
    "recover",
    "startup",
    "agent",
    "successor",
];

#[test]
fn every_module_imports_only_from_lower_layers() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    assert_eq!(upward_imports(&src, "lib.rs", "crate::", &LAYERS).unwrap(), [""; 0]);
}

/// The files below `dir`, each with its code up to its tests.
fn product_code(dir: &Path) -> Vec<(PathBuf, String)> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| {
        if path.is_dir() {
            return product_code(&path);
        }
        let text = std::fs::read_to_string(&path).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
        let code = code.filter(|line| !line.trim_start().starts_with("//"));
        vec![(path, code.flat_map(str::split_whitespace).collect())]
    };
    paths.filter(|path| !path.ends_with("tests.rs")).flat_map(read).collect()
}

/// The runner does both for them (ADR 0129).
#[test]
fn no_controller_sleeps_or_asks_who_leads() {
    const FORBIDDEN: [&str; 6] =
        ["sleep", "interval(", "interval_at", "Interval", ".leader==", ".leader!="];
    let controllers = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/controllers");
    let (files, mut found) = (product_code(&controllers), Vec::new());
    assert!(files.len() > 50);
    // That file only passes the system's clock on to `holdfast-backup`.
    for (path, code) in files.iter().filter(|(path, _)| !path.ends_with("backups/host.rs")) {
        // A removed node waits until it has left the group, which schedules nothing.
        let code = code.replace("!now.voters.contains(&me)&&now.leader!=Some(me)", "");
        found.extend(FORBIDDEN.iter().filter(|it| code.contains(**it)).map(|it| (path, it)));
    }
    assert_eq!(found, []);
}

#[test]
fn no_plan_performs_io() {
    let mut plans = product_code(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    plans.retain(|(path, _)| path.ends_with("plan.rs"));
    assert!(!plans.is_empty());
    plans.retain(|(_, code)| {
        ["asyncfn", "async{", "asyncmove", ":&Cluster,"].iter().any(|it| code.contains(it))
    });
    assert_eq!(Vec::from_iter(plans.iter().map(|(path, _)| path)), Vec::<&PathBuf>::new());
}
