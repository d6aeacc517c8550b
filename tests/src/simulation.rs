//! The test's side of the simulated world, which `docs/development/simulation.md` describes.
//!
//! Only the code that builds machines and injects faults asks in which world it runs.

mod run;
mod search;
mod shrink;

pub use run::{Run, Simulator};
pub use search::Search;

use crate::{Error, Result};
use std::path::Path;
use std::sync::LazyLock;

/// `tests/simos/src/kernel/control.rs` lists the commands that this device takes.
const CONTROL: &str = "/dev/simos";

/// Whether this process runs inside `holdfast-simos`.
#[must_use]
pub fn is_simulated() -> bool {
    static IS_SIMULATED: LazyLock<bool> = LazyLock::new(|| Path::new(CONTROL).exists());
    *IS_SIMULATED
}

/// Sends the simulation a command.
pub(crate) fn control(command: &str) -> Result<()> {
    if !is_simulated() {
        return Err(Error::Tool(format!("only the simulation can do this: {command}")));
    }
    std::fs::write(CONTROL, command).map_err(Error::io(command))
}
