//! The disk store's modules are layers: state is below the handlers, and those are below the calls.

use holdfast_testkit::layers::upward_imports;
use std::path::Path;

/// From the lowest layer to the highest.
const LAYERS: [&str; 16] = [
    "token",
    "api",
    "meta",
    "state",
    "scheduler",
    "read",
    "control",
    "rebuild",
    "snapshot",
    "apply",
    "write",
    "replay",
    "DiskStore",
    "handlers",
    "calls",
    "turn",
];

#[test]
fn every_module_imports_only_from_lower_layers() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/disk_store");
    assert_eq!(upward_imports(&dir, "../disk_store.rs", "disk_store::", &LAYERS).unwrap(), [""; 0]);
}
