//! The command line.

use holdfast_sim::{plan::Trim, runs::Scenario};

const USAGE: &str = "\
usage: holdfast-sim [SCENARIO]... [--seeds N] [--from S] [--threads T]
                    [--no-shrink] [--keep-going]
       holdfast-sim [SCENARIO]... --replay SEED [LIMIT]... [--trace | --tail LINES]
       holdfast-sim SCENARIO --shrink SEED
       holdfast-sim [SCENARIO]... --hashes [--seeds N] [--from S]

SCENARIO is replica, every-cut, epochs, cluster, full-disks, scrubs, forgery, nvme, stripes, calm, divided, capped or paced.
By default, all scenarios run.
LIMIT trims the seed's plan: --only 3,7,12 (the steps to keep, or `none`), --until N (turns,
or milliseconds of faults), --volumes N or --clients N.
The first failing seed ends the run (unless --keep-going) and is shrunk (unless --no-shrink).
The exit code is 1 if an invariant is violated or a coverage minimum is missed.";

/// The default number of seeds per scenario.
const SEEDS: u64 = 100;
/// The default number of seeds with `--hashes`.
const SEEDS_HASHED: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subcommand {
    Run,
    Replay(u64),
    Shrink(u64),
    Hashes,
}

pub(super) struct Options {
    pub(super) what: Subcommand,
    pub(super) seeds: u64,
    pub(super) start: u64,
    pub(super) threads: usize,
    pub(super) shrink: bool,
    pub(super) keep_going: bool,
    pub(super) trace: bool,
    pub(super) tail: Option<usize>,
    pub(super) trim: Trim,
    pub(super) scenarios: Vec<Scenario>,
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text:?} is not a number"))
}

fn numbers(text: &str) -> Result<Vec<usize>, String> {
    match text {
        "none" => Ok(Vec::new()),
        text => text.split(',').map(|text| Ok(number(text)? as usize)).collect(),
    }
}

/// Parses the arguments that follow the program name.
pub(super) fn parse(mut args: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut options = Options {
        what: Subcommand::Run,
        seeds: SEEDS,
        start: 0,
        threads: std::thread::available_parallelism().map_or(1, usize::from),
        shrink: true,
        keep_going: false,
        trace: false,
        tail: None,
        trim: Trim::default(),
        scenarios: Vec::new(),
    };
    let mut seeds = None;
    while let Some(name) = args.next() {
        let mut value = || args.next().ok_or_else(|| format!("{name} needs a value"));
        match name.as_str() {
            "--seeds" => seeds = Some(number(&value()?)?),
            "--from" => options.start = number(&value()?)?,
            "--threads" => options.threads = number(&value()?)?.clamp(1, 64) as usize,
            "--no-shrink" => options.shrink = false,
            "--keep-going" => options.keep_going = true,
            "--replay" => options.what = Subcommand::Replay(number(&value()?)?),
            "--shrink" => options.what = Subcommand::Shrink(number(&value()?)?),
            "--hashes" => options.what = Subcommand::Hashes,
            "--trace" => options.trace = true,
            "--tail" => options.tail = Some(number(&value()?)?.max(1) as usize),
            "--only" => options.trim.only = Some(numbers(&value()?)?),
            "--until" => options.trim.until = Some(number(&value()?)?),
            "--volumes" => options.trim.volumes = Some(number(&value()?)? as usize),
            "--clients" => options.trim.clients = Some(number(&value()?)? as usize),
            other => match Scenario::named(other) {
                Some(scenario) => options.scenarios.push(scenario),
                None => return Err(format!("unknown argument {other:?}\n{USAGE}")),
            },
        }
    }
    options.seeds = seeds.unwrap_or(match options.what {
        Subcommand::Hashes => SEEDS_HASHED,
        Subcommand::Run | Subcommand::Replay(_) | Subcommand::Shrink(_) => SEEDS,
    });
    if options.scenarios.is_empty() {
        options.scenarios = Scenario::ALL.to_vec();
    }
    Ok(options)
}
