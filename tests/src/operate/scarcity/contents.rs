//! The model of a volume whose writes may fail. This module performs no I/O.

use crate::operate::failure::{Checked, require};
use crate::operate::layout::MIB_BLOCKS;
use crate::operate::model;
use std::collections::BTreeMap;

/// The writes that the blocks of each written region may hold. A write covers a whole region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents(BTreeMap<usize, Vec<u32>>);

impl Contents {
    /// The number of regions that may hold data. Volumes are filled from their start.
    pub(super) fn regions(&self) -> usize {
        self.0.len()
    }

    /// Records a write that may reach any part of the region.
    pub(super) fn send(&mut self, region: usize, write: u32) {
        self.0.entry(region).or_insert_with(|| vec![0]).push(write);
    }

    pub(super) fn acknowledge(&mut self, region: usize, write: u32) {
        self.0.insert(region, vec![write]);
    }

    /// Whether a write has failed, or has had no answer.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.0.values().any(|it| it.len() > 1)
    }

    /// Whether an acknowledged write is certainly missing in `older`.
    pub(super) fn is_ahead_of(&self, older: &Contents) -> bool {
        self.0.iter().any(|(at, own)| own.iter().all(|it| !older.possible(*at).contains(it)))
    }

    pub(super) fn possible(&self, region: usize) -> &[u32] {
        self.0.get(&region).map_or(&[0], Vec::as_slice)
    }

    pub(super) fn check(&self, what: &str, block: usize, data: &[u8]) -> Checked {
        let possible = self.possible(block / MIB_BLOCKS);
        require!(
            possible.iter().any(|it| model::encode(*it, block..block + 1) == data),
            Bytes,
            "block {block} of {what} holds write {:?} instead of one of {possible:?}",
            data.first_chunk().map(|it| u32::from_le_bytes(*it))
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_may_be_missing_until_it_is_acknowledged() {
        let (empty, mut contents) = (Contents::default(), Contents::default());
        let holds = |it: &Contents, write| it.check("it", 0, &model::encode(write, 0..1)).is_ok();
        contents.send(0, 7);
        assert!(holds(&contents, 0) && holds(&contents, 7) && !contents.is_ahead_of(&empty));
        contents.acknowledge(0, 7);
        assert!(!holds(&contents, 0) && contents.is_ahead_of(&empty));
    }
}
