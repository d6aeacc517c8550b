//! Runs one campaign in the simulation, and reads its output.

use crate::daemon::{binary, build};
use crate::operate::Scenario;
use crate::{Error, Result};
use holdfast_types::mutant::{self, Mutant};
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// A failure's first words tell its kind. Later ones quote volumes, times and answers.
const KIND_WORDS: usize = 5;

/// A run that exceeds its plan by this many simulated seconds hangs. A campaign takes a fraction of that.
const HANG_S: u64 = 7200;

/// A program that is kept open, so that a build during a search does not replace it.
#[derive(Debug)]
struct Program(File);

impl Program {
    fn open(path: &Path) -> Result<Program> {
        File::open(path).map(Program).map_err(Error::io(format!("open {}", path.display())))
    }

    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}

/// The programs of a simulation.
#[derive(Debug)]
pub struct Simulator {
    simos: Program,
    harness: Program,
    daemon: Program,
    /// The deliberate bug that all nodes have.
    pub mutant: Option<Mutant>,
}

/// A finished campaign.
#[derive(Debug)]
pub struct Run {
    /// Its output and, after a failure, its journal and the nodes' logs and metadata.
    pub files: TempDir,
    /// What the harness and the simulation printed.
    pub output: String,
    /// Whether every check held.
    pub has_passed: bool,
}

impl Simulator {
    /// `harness` is `holdfast-verify`. The other programs are built, unless `$HOLDFAST_BIN` and
    /// `$HOLDFAST_SIMOS` name them.
    ///
    /// # Errors
    /// A build fails.
    pub fn new(harness: &Path) -> Result<Simulator> {
        let simos = std::env::var_os("HOLDFAST_SIMOS")
            .map_or_else(|| build("holdfast-simos"), |it| Ok(it.into()))?;
        Ok(Simulator {
            simos: Program::open(&simos)?,
            harness: Program::open(harness)?,
            daemon: Program::open(binary()?)?,
            mutant: None,
        })
    }

    /// Runs a campaign. The same scenario and the same programs give the same run.
    ///
    /// # Errors
    /// The simulation cannot be started.
    pub fn run(&self, scenario: &Scenario) -> Result<Run> {
        let inside = Scenario {
            previous: scenario.previous.as_ref().map(|_| "/opt/previous".into()),
            ..scenario.clone()
        };
        let mut arguments = inside.arguments();
        arguments.extend((!scenario.tenants.is_empty()).then(|| "--pairs".to_owned()));
        let seed = scenario.campaign.seed.rotate_left(32) ^ scenario.campaign.number;
        self.simulate(seed, HANG_S, scenario.previous.as_deref(), &arguments)
    }

    /// Runs the test without faults for a number of simulated minutes.
    ///
    /// # Errors
    /// The simulation cannot be started.
    pub fn run_calm(&self, seed: u64, minutes: u64) -> Result<Run> {
        // The nodes would rightly warn that io_uring is missing.
        let line = format!("--calm --seed {seed} --minutes {minutes} -- --backend threads");
        self.simulate(
            seed,
            60 * minutes + HANG_S,
            None,
            &Vec::from_iter(line.split(' ').map(str::to_owned)),
        )
    }

    fn simulate(
        &self,
        seed: u64,
        limit_s: u64,
        previous: Option<&Path>,
        arguments: &[String],
    ) -> Result<Run> {
        let files = TempDir::with_prefix("holdfast-simulation-")
            .map_err(Error::io("create a directory"))?;
        let mut command = Command::new(self.simos.path());
        command.arg(format!("--seed={seed}")).arg("--keep").arg(files.path());
        command.arg(format!("--provide=holdfast={}", self.daemon.path()));
        command.args(previous.map(|it| format!("--provide=previous={}", it.display())));
        command.arg(format!("--limit={limit_s}"));
        command.arg("--env=HOLDFAST_BIN=/opt/holdfast");
        command.args(std::env::var("HOLDFAST_LOG").map(|it| format!("--env=HOLDFAST_LOG={it}")));
        let mutant =
            self.mutant.map(|it| format!("{it:?}")).or(std::env::var(mutant::VARIABLE).ok());
        command.args(mutant.map(|it| format!("--env={}={it}", mutant::VARIABLE)));
        command.arg(self.harness.path()).args(arguments);

        let path = files.path().join("output.log");
        let mut run = || {
            let log = File::create(&path)?;
            let status = command.stdout(log.try_clone()?).stderr(log).status()?;
            Ok((status.success(), String::from_utf8_lossy(&fs::read(&path)?).into_owned()))
        };
        let (has_passed, output) = run().map_err(Error::io("run holdfast-simos"))?;
        Ok(Run { files, output, has_passed })
    }
}

impl Run {
    fn figure(&self, name: &str) -> Option<&str> {
        let summary = self.output.lines().rfind(|it| it.starts_with("simulated_s="))?;
        summary.split(' ').find_map(|it| it.strip_prefix(name)?.strip_prefix('='))
    }

    /// A hash of every system call of every process.
    #[must_use]
    pub fn digest(&self) -> Option<&str> {
        self.figure("digest")
    }

    /// The simulated seconds, and the CPU seconds that they took.
    #[must_use]
    pub fn seconds(&self) -> [f64; 2] {
        ["simulated_s", "cpu_s"]
            .map(|name| self.figure(name).and_then(|it| it.parse().ok()).unwrap_or_default())
    }

    /// The output without the table of pairs.
    #[must_use]
    pub fn report(&self) -> String {
        self.output.split_inclusive('\n').filter(|it| !it.starts_with("pair ")).collect()
    }

    /// The checks that have failed, in order.
    pub fn failures(&self) -> impl Iterator<Item = &str> {
        self.output
            .lines()
            .filter_map(|it| it.strip_prefix("FAILED ").or(it.strip_prefix("holdfast-simos: ")))
    }

    /// The first failure of this kind, with the steps that the harness has printed for it.
    #[must_use]
    pub fn story(&self, wanted: &str) -> Option<&str> {
        let failure = self.failures().find(|it| kind(it) == wanted)?;
        self.output[self.output.find(failure)?..].split("\n\n").next()
    }
}

/// What two failures of the same check have in common.
pub(super) fn kind(failure: &str) -> String {
    let words = failure.split(' ').skip(1).take(KIND_WORDS);
    words.filter(|it| !it.contains(|it: char| it.is_ascii_digit())).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::kind;

    #[test]
    fn the_kind_of_a_failure_ignores_its_tenant_and_its_numbers() {
        assert_eq!(
            kind("t1v2: Bytes: block 7 of t1v2 is old"),
            kind("t3v1: Bytes: block 90 of t3v1 is zero")
        );
        assert_ne!(
            kind("campaign: Progress: Late of status"),
            kind("campaign: Progress: Late of events")
        );
    }
}
