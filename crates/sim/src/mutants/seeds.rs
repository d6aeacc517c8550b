//! The record of a seed that catches each mutant. It spares the tests a search, which takes many
//! times as long as they do.

use holdfast_types::mutant::Mutant;
use std::{collections::BTreeMap, fs, io};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mutant-seeds.txt");

/// The recorded seeds, by the names of their mutants.
#[derive(Debug)]
pub struct Seeds(BTreeMap<String, u64>);

impl Seeds {
    /// Reads the record from the source tree.
    ///
    /// # Errors
    /// The file cannot be read, or a line is not a name and a number.
    pub fn load() -> io::Result<Self> {
        let parse = |line: &str| {
            let entry = line.split_once(' ');
            let entry = entry.and_then(|(name, seed)| Some((name.to_owned(), seed.parse().ok()?)));
            entry.ok_or_else(|| io::Error::other(format!("{line:?} is not a mutant and a seed")))
        };
        fs::read_to_string(PATH)?.lines().map(parse).collect::<io::Result<_>>().map(Self)
    }

    /// Returns the recorded seed of a mutant.
    #[must_use]
    pub fn of(&self, mutant: Mutant) -> Option<u64> {
        self.0.get(&format!("{mutant:?}")).copied()
    }

    /// Replaces the record in the source tree.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn store(seeds: impl IntoIterator<Item = (Mutant, u64)>) -> io::Result<()> {
        let lines = seeds.into_iter().map(|(mutant, seed)| format!("{mutant:?} {seed}\n"));
        let mut lines: Vec<String> = lines.collect();
        lines.sort();
        fs::write(PATH, lines.concat())
    }
}
