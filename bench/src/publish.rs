//! Measures the published figures, and writes each table into the manual as it finishes.

mod pages;
mod tables;

use crate::report::{Measurement, Report};
use crate::subject::{OTHER_BIN, RunningPeer};
use crate::work_dir::WorkDir;
use clap::builder::{PossibleValue, PossibleValuesParser};
use holdfast_tests::{Error, Result, command, daemon, tools};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Instant;
use tables::{Published, TABLES};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// The commit of the previous release.
const PREVIOUS_COMMIT: &str = "3eae8c07";

#[derive(clap::Args)]
pub(crate) struct PublishArgs {
    /// Measure only these tables, and keep the others
    #[arg(value_parser = PossibleValuesParser::new(TABLES.iter().map(spellings)))]
    tables: Vec<String>,
    /// The commit and build profile of HOLDFAST_BIN, as the page shows them [default: HEAD]
    #[arg(long)]
    commit: Option<String>,
    /// The program of the previous release, for the table `peers` [default: built from the git history]
    #[arg(long, value_name = "PROGRAM")]
    previous: Option<PathBuf>,
    /// Add a server that already runs to the table `peers`, and overwrite the first GiB of its
    /// volume. May be repeated
    #[arg(long, value_name = "NAME=FIO_ARGUMENTS")]
    running: Vec<RunningPeer>,
    /// Skip a table that is not expected to finish within this time, not counting failed tables
    #[arg(long, default_value_t = 75)]
    minutes: u32,
    /// A directory on the disk to measure, which also receives each table's full report
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
    /// The checkout whose manual is rewritten [default: the one that this program was built in]
    #[arg(long)]
    root: Option<PathBuf>,
    /// Use tiny sizes, which only shows that the command works; --root should be a copy
    #[arg(long, requires = "root")]
    smoke: bool,
    /// Measure nothing, and rewrite the manual from the stored rounds
    #[arg(long, conflicts_with = "tables")]
    render_only: bool,
}

fn spellings(table: &Published) -> PossibleValue {
    PossibleValue::new(table.name).aliases(table.alias)
}

pub(crate) fn run(args: &PublishArgs) -> Result<()> {
    let root = args.root.clone().unwrap_or_else(|| ROOT.into());
    let mut report = Report::load(&root.join(pages::OUTCOME))?;
    // Render the pages first, so that a missing marker fails before the long measurements.
    pages::update(&root, &report)?;
    if args.render_only {
        return Ok(());
    }
    eprintln!("measuring {}", daemon::binary()?.display());
    let (began, mut missing, mut commit) = (Instant::now(), Vec::new(), args.commit.clone());
    let is_named =
        |table: &Published| args.tables.iter().any(|it| spellings(table).matches(it, false));
    let tables = || TABLES.iter().filter(|table| args.tables.is_empty() || is_named(table));
    if !args.running.is_empty() && !tables().any(|table| table.has_peers) {
        return Err(Error::Tool("--running needs the table `peers`; name it too".to_owned()));
    }
    let mut spent_s = 0;
    for table in tables() {
        eprintln!("== {}, after {} s", table.name, began.elapsed().as_secs());
        let started = Instant::now();
        let measured = match spent_s + table.minutes * 60 <= u64::from(args.minutes) * 60 {
            true => measure(table, args),
            false => Err(Error::Tool("too little time is left; see --minutes".to_owned())),
        };
        let saved = measured.and_then(|mut measured| {
            // Label all tables with one commit, because the binary stays the same even if the
            // checkout changes during the run.
            measured.machine.commit = commit.get_or_insert(measured.machine.commit).clone();
            let others = report.measurements.iter().filter(|old| old.name != table.name);
            let next = Report { measurements: others.cloned().chain([measured]).collect() };
            pages::update(&root, &next).map(|()| next)
        });
        match saved {
            Ok(next) => {
                report = next;
                spent_s += started.elapsed().as_secs();
            }
            Err(error) => {
                eprintln!("{}: {error}", table.name);
                missing.push(table.name);
            }
        }
    }
    eprintln!("== finished after {} s", began.elapsed().as_secs());
    match missing.join(" ").as_str() {
        "" => Ok(()),
        names => Err(Error::Tool(format!("some tables are unchanged; run `publish {names}`"))),
    }
}

/// Returns the previous release's program, which is built once unless `--previous` names it.
fn previous_release(args: &PublishArgs) -> Result<PathBuf> {
    if let Some(program) = &args.previous {
        return Ok(program.clone());
    }
    let mut build = command!(format!("{ROOT}/tests/earlier"), PREVIOUS_COMMIT, "release");
    Ok(tools::succeed(build.stderr(Stdio::inherit()))?.trim().into())
}

/// Runs the table's command in its own process and directory, so that a crash loses only that table.
fn measure(table: &Published, args: &PublishArgs) -> Result<Measurement> {
    let (out, mut words) = (args.dir.join(table.name), table.command.split(' '));
    let mut bench = command!(std::env::current_exe().map_err(Error::io("find this program"))?);
    bench.env("HOLDFAST_BIN", daemon::binary()?).args(words.next());
    bench.arg("--dir").arg(&out).arg("--out").arg(&out).args(args.smoke.then_some("--smoke"));
    if table.has_peers {
        bench.env(OTHER_BIN, previous_release(args)?);
        bench.args(args.running.iter().map(|peer| format!("--running={peer}")));
    }
    let status = bench.args(words).status().map_err(Error::io("run a measurement"))?;
    // Free the space that a crashed run has left. The next run of this table reports a failure.
    drop(WorkDir::take(&out));
    let report = status.success().then(|| Report::load(&out.join("outcome.json"))).transpose()?;
    let measured = report.and_then(|mut report| report.measurements.pop());
    let mut measured =
        measured.ok_or_else(|| Error::Tool(format!("the run failed with {status}")))?;
    if let Some(drives) = table.drives {
        drives.clone_into(&mut measured.machine.file_system);
    }
    let command = match args.smoke {
        true => table.command.replacen(' ', " --smoke ", 1),
        false => table.command.to_owned(),
    };
    Ok(Measurement { name: table.name.to_owned(), command, ..measured })
}
