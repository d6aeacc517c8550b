//! Tests that the scaling benchmark produces all its curves and leaves no node running.

use holdfast_bench::outcome::Outcome;
use holdfast_testkit::Wait;
use holdfast_tests::processes;
use rustix::process::{Pid, Signal, kill_process};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

const WAIT: Wait = Wait::new(Duration::from_secs(60), 10);

fn bench(data: &Path, out: &Path) -> Command {
    let mut bench = Command::new(env!("CARGO_BIN_EXE_holdfast-bench"));
    bench.args(["scale", "--idle-volumes", "1", "--mapped-gib", "1", "--volume", "16MiB"]);
    bench.args(["--seconds", "0.2", "--dir"]).arg(data).arg("--out").arg(out);
    bench
}

#[test]
fn every_curve_has_its_points() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let out = dir.path().join("out");
    let said = bench(&dir.path().join("data"), &out).output().unwrap();
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    let json = std::fs::read_to_string(out.join("outcome.json")).unwrap();
    let scale = serde_json::from_str::<Outcome>(&json).unwrap().scale.unwrap();
    let points = |id: &str| {
        let curve = scale.curves.iter().find(|curve| curve.id == id).unwrap();
        curve.series.iter().map(|series| series.points.len()).collect::<Vec<_>>()
    };
    assert_eq!(points("idle-cpu"), [1]);
    assert_eq!(points("served-by-size"), [4, 4]);
    assert_eq!(points("served-by-mapped"), [1, 1]);
    assert_eq!(points("volumes-under-load"), [4, 4]);
}

/// The nodes must exit even if the benchmark is killed before it can clean up.
#[test]
fn nodes_exit_when_the_benchmark_is_killed() {
    for signal in [Signal::TERM, Signal::HUP, Signal::KILL] {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let data = dir.path().join("data");
        let mut bench =
            bench(&data, &dir.path().join("out")).stderr(Stdio::null()).spawn().unwrap();
        let nodes = data.canonicalize().unwrap_or(data).join("holdfast-bench-data");
        WAIT.until("three nodes", || processes::about(&nodes).unwrap().len() >= 3);
        kill_process(Pid::from_child(&bench), signal).unwrap();
        bench.wait().unwrap();
        WAIT.until("their end", || processes::about(&nodes).unwrap().is_empty());
    }
}
