//! One job for long: whether a server keeps its pace on an area that is much larger than what it may leave for later.

use crate::compare::{CompareOptions, SyscallCounting, VOLUME_STEP_BYTES, compare, free_bytes};
use crate::groups::fitting_area;
use crate::job;
use crate::outcome::{Outcome, Plan, Sustained};
use crate::subject::{SubjectKind, holdfast};
use holdfast_tests::{Error, Result};
use std::path::Path;

/// What to run.
#[derive(Clone, Debug)]
pub struct SustainOptions {
    /// How long, on each server.
    pub seconds: f64,
    /// On how much, if the disk has room for it.
    pub area_bytes: u64,
    /// The systems to measure.
    pub kinds: Vec<SubjectKind>,
    /// Further arguments for every Holdfast node.
    pub holdfast_args: Vec<String>,
    /// Whether to install what is missing.
    pub install: bool,
}

/// Runs [`job::sustained`] with data below `dir`, which has to be empty and is empty afterwards, on
/// one server after another, and tells `progress` of every step.
///
/// A server that fails does not end it: the outcome says so.
///
/// # Errors
/// When there is too little room, or files cannot be made or removed.
pub fn sustain(
    dir: &Path,
    ask: &SustainOptions,
    progress: &mut dyn FnMut(&str),
) -> Result<Outcome> {
    let free_bytes = free_bytes(dir)?;
    let log_bytes = holdfast::log_bytes(&ask.holdfast_args);
    let area_bytes =
        fitting_area(&ask.kinds, ask.area_bytes, VOLUME_STEP_BYTES, log_bytes, free_bytes);
    let (step_mib, free_mib) = (VOLUME_STEP_BYTES >> 20, free_bytes >> 20);
    let area_bytes = area_bytes.ok_or_else(|| {
        Error::Tool(format!(
            "the area has to be {step_mib} MiB at least and to fit the disk, which has {free_mib} MiB free: \
             choose another --area or --dir"
        ))
    })?;
    if area_bytes + VOLUME_STEP_BYTES <= ask.area_bytes {
        let mib = area_bytes >> 20;
        progress(&format!("the disk has {free_mib} MiB free: an area of {mib} MiB fits"));
    }
    let plan = Plan {
        rounds: 1,
        seconds: ask.seconds,
        area_bytes,
        logged_bytes: 0,
        seconds_max: ask.seconds,
        operations: None,
        holdfast_args: ask.holdfast_args.clone(),
    };
    let choice = CompareOptions {
        plan: plan.clone(),
        kinds: ask.kinds.clone(),
        jobs: vec![job::sustained()],
        syscalls: SyscallCounting::Never,
        alone: true,
        install: ask.install,
    };
    progress(&format!("{} s on each server, once it has written its area", ask.seconds));
    let outcome = compare(dir, &choice, progress)?;
    let sustained = outcome.blocks.into_iter().map(|block| Sustained { plan: plan.clone(), block });
    Ok(Outcome { sustained: sustained.collect(), blocks: Vec::new(), ..outcome })
}
