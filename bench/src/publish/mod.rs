//! Measures the published figures, and writes each table into the manual as it finishes.

mod pages;
mod tables;

use crate::report::{Measurement, Report};
use clap::builder::PossibleValuesParser;
use holdfast_tests::{Error, Result, command, daemon};
use std::path::PathBuf;
use std::time::Instant;
use tables::{Published, TABLES};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

#[derive(clap::Args)]
pub(crate) struct PublishArgs {
    /// Measure only these tables, and keep the others
    #[arg(value_parser = PossibleValuesParser::new(TABLES.iter().map(|table| table.name)))]
    tables: Vec<String>,
    /// The commit and build profile of HOLDFAST_BIN, as the page shows them [default: HEAD]
    #[arg(long)]
    commit: Option<String>,
    /// Skip a table that is not expected to finish within this time from the start
    #[arg(long, default_value_t = 30)]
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
    let is_wanted = |name| args.tables.is_empty() || args.tables.iter().any(|it| it == name);
    for table in TABLES.iter().filter(|table| is_wanted(table.name)) {
        let elapsed_s = began.elapsed().as_secs();
        eprintln!("== {}, after {elapsed_s} s", table.name);
        let measured = match elapsed_s + table.minutes * 60 <= u64::from(args.minutes) * 60 {
            true => measure(table, args),
            false => Err(Error::Tool("too little time is left; see --minutes".to_owned())),
        };
        let saved = measured.and_then(|mut measured| {
            // Label all tables with one commit, because the binary stays the same even if the
            // checkout changes during the run.
            measured.machine.commit = commit.get_or_insert(measured.machine.commit).clone();
            report.measurements.retain(|old| old.name != table.name);
            report.measurements.push(measured);
            pages::update(&root, &report)
        });
        if let Err(error) = saved {
            eprintln!("{}: {error}", table.name);
            missing.push(table.name);
        }
    }
    eprintln!("== finished after {} s", began.elapsed().as_secs());
    match missing.join(" ").as_str() {
        "" => Ok(()),
        names => Err(Error::Tool(format!("some tables are unchanged; run `publish {names}`"))),
    }
}

/// Runs the table's command in a process of its own, so that a crash loses only that table.
fn measure(table: &Published, args: &PublishArgs) -> Result<Measurement> {
    let dir = table.dir.filter(|_| !args.smoke).map_or_else(|| args.dir.clone(), PathBuf::from);
    let (out, mut words) = (args.dir.join(table.name), table.command.split(' '));
    let mut bench = command!(std::env::current_exe().map_err(Error::io("find this program"))?);
    bench.env("HOLDFAST_BIN", daemon::binary()?).args(words.next());
    bench.arg("--dir").arg(dir).arg("--out").arg(&out).args(args.smoke.then_some("--smoke"));
    let status = bench.args(words).status().map_err(Error::io("run a measurement"))?;
    let report = status.success().then(|| Report::load(&out.join("outcome.json"))).transpose()?;
    let measured = report.and_then(|mut report| report.measurements.pop());
    let measured = measured.ok_or_else(|| Error::Tool(format!("the run failed with {status}")))?;
    let command = match table.dir {
        _ if args.smoke => table.command.replacen(' ', " --smoke ", 1),
        Some(dir) => table.command.replacen(' ', &format!(" --dir {dir} "), 1),
        None => table.command.to_owned(),
    };
    Ok(Measurement { name: table.name.to_owned(), command, ..measured })
}
