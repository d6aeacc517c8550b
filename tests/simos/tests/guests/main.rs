//! Each test starts this program again as a guest, and runs its checks there.
#![cfg(target_arch = "x86_64")]
#![allow(clippy::unwrap_used)]

mod faults;
mod like_linux;
mod replay;

use std::path::Path;
use std::process::{Command, Output};

const CONTROL: &str = "/dev/simos";

fn is_guest() -> bool {
    Path::new(CONTROL).exists()
}

/// The command that runs only the current test.
fn this_test() -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "--nocapture", std::thread::current().name().unwrap()]);
    command
}

fn simulate(seed: u64) -> Output {
    let (mut simos, test) = (Command::new(env!("CARGO_BIN_EXE_holdfast-simos")), this_test());
    simos
        .arg(format!("--seed={seed}"))
        .arg(test.get_program())
        .args(test.get_args())
        .output()
        .unwrap()
}

fn simulated(checks: fn()) {
    if is_guest() {
        return checks();
    }
    for seed in 1..=5 {
        let output = simulate(seed);
        let has_passed = output.status.success()
            && String::from_utf8_lossy(&output.stdout).contains(" 1 passed");
        assert!(has_passed, "seed {seed}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Also runs the checks on the real kernel, which shows that they expect the right behaviour.
fn in_both_worlds(checks: fn()) {
    checks();
    simulated(|| ());
}
