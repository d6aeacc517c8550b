//! The command line: a subcommand for each scenario, and the commands that handle their results.

use crate::busy::BusyMeter;
use crate::options::Options;
use crate::report::{Measurement, Report, Table};
use crate::scenario::{SCENARIOS, Scenario};
use crate::work_dir::WorkDir;
use crate::{floor, machine, publish};
use clap::{CommandFactory as _, FromArgMatches as _, Parser};
use holdfast_tests::{Error, Result};
use std::path::PathBuf;

/// Benchmarks of Holdfast beside its peers. HOLDFAST_BIN names the program to measure, which is
/// otherwise built with this program's profile.
#[derive(Parser)]
#[command(name = "holdfast-bench")]
enum Cli {
    /// Measure every published figure, and rewrite docs/performance.md and the README
    Publish(publish::PublishArgs),
    /// Combine the outcomes of several runs on the same machine and commit
    Report {
        /// The `outcome.json` of each run
        #[arg(required = true)]
        outcomes: Vec<PathBuf>,
        /// The directory for the report
        #[arg(long, default_value = "target/bench")]
        out: PathBuf,
    },
    #[command(hide = true)]
    FloorNode(floor::NodeArgs),
    #[command(hide = true, long_flag = "janitor")]
    CleanUp { run: u32, dir: PathBuf },
}

/// Runs the command that the process's arguments select.
///
/// # Errors
/// A measurement fails, or its results cannot be saved.
pub fn run() -> Result<()> {
    let matches = Cli::command().subcommands(SCENARIOS.iter().map(Options::command)).get_matches();
    for scenario in SCENARIOS {
        if let Some(matches) = matches.subcommand_matches(scenario.name) {
            return measure(scenario, &Options::parse(scenario, matches)?);
        }
    }
    match Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()) {
        Cli::Publish(args) => publish::run(&args),
        Cli::Report { outcomes, out } => {
            let mut report = Report::default();
            outcomes.iter().try_for_each(|path| report.merge(Report::load(path)?))?;
            // Keep a copy of the file that is replaced. It may be an input in the old format, with
            // details that the conversion omits.
            let (replaced, kept) = (out.join("outcome.json"), out.join("outcome.original.json"));
            if replaced.exists() && !kept.exists() {
                std::fs::copy(replaced, kept).map_err(Error::io("keep the original outcome"))?;
            }
            report.save(&out)
        }
        Cli::CleanUp { run, dir } => holdfast_tests::janitor::watch(run, &dir),
        Cli::FloorNode(args) => floor::run_node(args).map_err(Error::io("run the floor")),
    }
}

/// Runs a scenario, and saves what it recorded even if it fails.
fn measure(scenario: &Scenario, options: &Options) -> Result<()> {
    let dir = WorkDir::take(&options.dir)?;
    // Build the daemon now, so that the build does not overlap with the measurement.
    holdfast_tests::daemon::binary()?;
    let machine = machine::describe(dir.path());
    let mut table = Table { meter: Some(BusyMeter::start()), ..Table::default() };
    let result = (scenario.run)(options, dir.path(), &mut table);
    table.notes.extend(result.as_ref().err().map(|error| format!("The run failed: {error}")));
    let command = std::env::args().skip(1).collect::<Vec<_>>().join(" ");
    let measurement = Measurement { name: scenario.name.to_owned(), command, machine, table };
    Report { measurements: vec![measurement] }.save(&options.out).and(result)
}
