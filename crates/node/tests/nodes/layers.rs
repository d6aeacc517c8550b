//! The crate's top-level modules are layers, and imports go in one direction (ADR 0047).

use holdfast_testkit::layers::upward_imports;
use std::path::Path;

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
