//! The results of measurements, which are stored as JSON and rendered as Markdown and SVG.

mod legacy;
mod plot;
mod table;

pub use table::Table;
pub(crate) use table::{BUSY_MARK, RATIO, busy_note, figure, median};

use holdfast_tests::{Error, Result};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;

/// The contents of an `outcome.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The measurements, in the order in which they are shown.
    pub measurements: Vec<Measurement>,
}

/// One run of a scenario.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Measurement {
    pub(crate) name: String,
    /// The arguments of `holdfast-bench` that repeat the run. Earlier releases did not store them.
    pub(crate) command: String,
    pub(crate) machine: Machine,
    /// The figures of every round.
    pub table: Table,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) host: String,
    pub(crate) file_system: String,
    pub(crate) commit: String,
}

impl Measurement {
    pub(crate) fn markdown(&self) -> String {
        let (table, file_system) = (self.table.markdown(), &self.machine.file_system);
        if self.command.is_empty() {
            return format!("{table}\nOn {file_system}.\n\n");
        }
        format!("{table}\nOn {file_system}: `holdfast-bench {}`\n", self.command)
    }
}

impl Report {
    /// Reads an `outcome.json` of this release or an earlier one.
    ///
    /// # Errors
    /// The file cannot be read or parsed.
    pub fn load(path: &Path) -> Result<Self> {
        let report = serde_json::from_str(&read(path)?).and_then(|json| {
            legacy::convert(&json).map_or_else(|| serde_json::from_value(json), Ok)
        });
        report.map_err(|error| {
            Error::Tool(format!("{} is not a benchmark outcome: {error}", path.display()))
        })
    }

    pub(crate) fn store(&self, path: &Path) -> Result<()> {
        let json = serde_json::to_string(self).map_err(|error| Error::Tool(error.to_string()))?;
        write(path, &(json + "\n"))
    }

    pub(crate) fn merge(&mut self, other: Self) -> Result<()> {
        self.measurements.extend(other.measurements);
        match self.measurements.windows(2).find(|pair| pair[0].machine != pair[1].machine) {
            Some([a, b]) => {
                Err(Error::Tool(format!("the runs differ: {:?} and {:?}", a.machine, b.machine)))
            }
            _ => Ok(()),
        }
    }

    /// Prints the tables, and writes `outcome.json`, `report.md` and the plots to `dir`.
    pub(crate) fn save(&self, dir: &Path) -> Result<()> {
        self.store(&dir.join("outcome.json"))?;
        let mut text = String::new();
        for (measurement, number) in self.measurements.iter().zip(1..) {
            let Measurement { name, machine, table, .. } = measurement;
            println!("{}", table.markdown());
            let Machine { commit, host, .. } = machine;
            text += &format!("# {name}\n\nThis run measured commit {commit} on {host}.\n\n");
            text += &measurement.markdown();
            if let Some(svg) = table.plot()? {
                write(&dir.join(format!("{name}-{number}.svg")), &svg)?;
                text += &format!("\n![Plot]({name}-{number}.svg)\n\n");
            }
        }
        write(&dir.join("report.md"), &text)
    }
}

pub(crate) fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).map_err(Error::io(format!("read {}", path.display())))
}

pub(crate) fn write(path: &Path, text: &str) -> Result<()> {
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    let written = created.and_then(|()| fs::write(path, text));
    written.map_err(Error::io(format!("write {}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_runs_of_one_machine_and_commit_are_merged() {
        let run = |host: &str, commit: &str| {
            let machine = Machine { host: host.into(), commit: commit.into(), ..<_>::default() };
            Report { measurements: vec![Measurement { machine, ..<_>::default() }] }
        };
        assert!(run("a", "1").merge(run("a", "1")).is_ok());
        assert!(run("a", "1").merge(run("a", "2")).is_err());
        assert!(run("a", "1").merge(run("b", "1")).is_err());
    }
}
