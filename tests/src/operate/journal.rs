//! The record of a campaign: its commands, its failures and its counts.

use super::failure::Failure;
use super::scenario::EVENT_TENANT;
use super::{DAY_S, Pairs, Scenario, coverage};
use crate::simulation::is_simulated;
use crate::{Error, Result};
use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::Instant;

/// A failure prints at most this many commands. The file has all of them.
const COMMANDS_SHOWN: usize = 50;
/// A failure without a tenant prints this many faults, and this many commands.
const STORY_LINES: usize = 8;
/// The shell functions that the commands use.
const FUNCTIONS: &str = r#"api() { curl --unix-socket "$1/api.sock" -X "$2" "http://localhost$3" --json "${4-}"; }
io() { qemu-io -f raw "nbd+unix:///$2?socket=$1/nbd.sock" "${@:3}"; }"#;

/// What the campaigns of a run have done.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// The successful requests, by operation id.
    pub operations: BTreeMap<&'static str, u64>,
    /// The comparisons and milestones, by name.
    pub checks: BTreeMap<&'static str, u64>,
    /// The injected faults.
    pub faults: u64,
    /// The simulated days.
    pub days: u64,
    /// What has met under lasting faults.
    pub pairs: Pairs,
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Totals { operations, checks, faults, days, pairs } = self;
        write!(f, "{pairs}")?;
        let (count, kinds) = (operations.values().sum::<u64>(), operations.len());
        let changes =
            operations.iter().filter(|(id, _)| !coverage::is_read(coverage::operation(id)));
        let changes: u64 = changes.map(|(_, count)| count).sum();
        writeln!(
            f,
            "so far: {days} simulated days, {faults} faults, {count} operations of {kinds} kinds, {changes} of them changes"
        )?;
        let checks: Vec<_> = checks.iter().map(|(name, count)| format!("{count} {name}")).collect();
        let all = holdfast_api::operations::all().map(|it| it.id);
        let missing: Vec<_> = all.filter(|id| !operations.contains_key(id)).collect();
        write!(f, "{}\noperations without a success: {missing:?}", checks.join(", "))
    }
}

/// The last faults, and the last commands whose path has a name that `failure` mentions.
fn story(lines: &[(Option<String>, String)], failure: &str) -> String {
    let words: BTreeSet<&str> =
        failure.split(|it: char| !it.is_alphanumeric() && it != '-').collect();
    // The fourth word of a request is `/v1/KIND/NAME...`.
    let is_related = |line: &str| {
        line.split(' ')
            .nth(3)
            .and_then(|path| path.split(['/', '@', '?']).nth(3))
            .is_some_and(|it| words.contains(it))
    };
    let last = |is_chosen: &dyn Fn(&str) -> bool| -> BTreeSet<usize> {
        (0..lines.len()).rev().filter(|at| is_chosen(&lines[*at].1)).take(STORY_LINES).collect()
    };
    let chosen = &last(&|it| it.starts_with("# fault")) | &last(&is_related);
    chosen.into_iter().flat_map(|at| [&lines[at].1, "\n"]).collect()
}

pub(super) struct Journal {
    file: File,
    began: Instant,
    rerun: String,
    /// Each line with the volume of its tenant, or with `None` if it concerns all tenants.
    lines: RefCell<Vec<(Option<String>, String)>>,
    failures: RefCell<Vec<String>>,
    totals: RefCell<Totals>,
    /// The requests whose refusal had a name that could not be shown, each with that name.
    pub(super) unshown: RefCell<BTreeSet<(String, String)>>,
    pub(super) advice: RefCell<Vec<super::advice::Advice>>,
}

impl Journal {
    pub(super) fn new(dir: &Path, scenario: &Scenario, totals: Totals) -> Result<Journal> {
        let world = if is_simulated() { " --simulate" } else { "" };
        let rerun = format!("holdfast-verify{world} {}", scenario.arguments().join(" "));
        let file =
            File::create(dir.join("commands.log")).map_err(Error::io("create the journal"))?;
        let (lines, failures, unshown) = Default::default();
        Ok(Journal {
            file,
            began: Instant::now(),
            rerun,
            lines,
            failures,
            unshown,
            advice: RefCell::default(),
            totals: totals.into(),
        })
    }

    /// Writes a line only to the file.
    pub(super) fn trace(&self, volume: Option<&str>, line: &str) {
        let line = format!("{:.3} {} {line}\n", jiff::Timestamp::now(), volume.unwrap_or("-"));
        // Write errors are ignored, because a failure prints its commands from memory.
        let _ = (&self.file).write_all(line.as_bytes());
    }

    /// Records a step that a reproduction needs.
    pub(super) fn record(&self, volume: Option<&str>, line: &str) {
        self.trace(volume, line);
        let line = format!("{line}  # {}", jiff::Timestamp::now().strftime("%T%.3f"));
        self.lines.borrow_mut().push((volume.map(str::to_owned), line));
    }

    pub(super) fn fault(&self, volume: Option<&str>, what: &str) {
        self.totals.borrow_mut().faults += 1;
        self.record(volume, &format!("# fault: {what}"));
    }

    pub(super) fn count(&self, check: &'static str) {
        *self.totals.borrow_mut().checks.entry(check).or_default() += 1;
    }

    pub(super) fn count_operation(&self, id: &'static str) {
        *self.totals.borrow_mut().operations.entry(id).or_default() += 1;
    }

    pub(super) fn pairs(&self) -> RefMut<'_, Pairs> {
        RefMut::map(self.totals.borrow_mut(), |it| &mut it.pairs)
    }

    /// Prints a failure, with the commands of the tenant (by number and volume) that found it.
    pub(super) fn fail(&self, tenant: Option<(u64, &str)>, failure: &Failure) {
        let (lines, volume) = (self.lines.borrow(), tenant.map(|it| it.1));
        let summary = format!("{}: {failure}", volume.unwrap_or("campaign"));
        self.trace(volume, &format!("FAILED {summary}"));
        // A simulated run repeats exactly only with all its tenants.
        let has_others = !is_simulated() && !self.rerun.contains("--tenant");
        let only = tenant.filter(|it| it.0 != EVENT_TENANT && has_others);
        let only = only.map(|it| format!(" --tenant {}", it.0)).unwrap_or_default();
        eprintln!("FAILED {summary}\nrepeat it with: {}{only}", self.rerun);
        self.failures.borrow_mut().push(summary);
        if tenant.is_some() {
            let since = lines.iter().skip_while(|(of, _)| of.as_deref() != volume);
            let own = since.filter(|(of, _)| of.is_none() || of.as_deref() == volume);
            let own: Vec<_> = own.map(|(_, line)| line.as_str()).collect();
            let omitted = own.len().saturating_sub(COMMANDS_SHOWN);
            eprintln!(
                "{FUNCTIONS}\n# {omitted} earlier lines are only in commands.log\n{}\n",
                own[omitted..].join("\n")
            );
        } else {
            eprintln!("{}", story(&lines, &failure.to_string()));
        }
    }

    pub(super) fn failures(&self) -> Vec<String> {
        self.failures.borrow().clone()
    }

    pub(super) fn totals(&self) -> Totals {
        let totals = self.totals.borrow().clone();
        Totals { days: totals.days + self.began.elapsed().as_secs() / DAY_S, ..totals }
    }
}
