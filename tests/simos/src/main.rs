//! A deterministic, simulated Linux that runs unmodified programs in one process and on one thread.
//! `docs/development/simulation.md` describes it. The programs are called *guests*.

use std::process::ExitCode;

#[cfg(target_arch = "x86_64")]
mod agenda;
#[cfg(target_arch = "x86_64")]
mod command;
#[cfg(target_arch = "x86_64")]
mod fs;
#[cfg(target_arch = "x86_64")]
mod host;
#[cfg(target_arch = "x86_64")]
mod kernel;
#[cfg(target_arch = "x86_64")]
mod net;
#[cfg(target_arch = "x86_64")]
mod units;

/// The exit code for a failure of the simulation itself, as in timeout(1).
const OWN_FAILURE: u8 = 125;

fn main() -> ExitCode {
    #[cfg(target_arch = "x86_64")]
    let outcome = command::run();
    #[cfg(not(target_arch = "x86_64"))]
    let outcome: Result<u8, &str> = Err("the simulation runs only on x86-64");
    outcome.inspect_err(|error| eprintln!("holdfast-simos: {error}")).unwrap_or(OWN_FAILURE).into()
}
