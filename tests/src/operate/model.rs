//! The model of a volume: every state that it has had, and when it may have had it.

use super::failure::{Checked, Failure, require};
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::ops::Range;
use std::rc::Rc;

pub(super) const BLOCK_BYTES: usize = 4096;
/// A block repeats a stamp, which consists of the numbers of its write and of the block.
const STAMP_BYTES: usize = 8;
/// The blocks of a write whose number has this bit end with [`NOISE_BYTES`] that do not compress.
/// Their upload takes long enough for checkpoints.
pub(super) const NOISY: u32 = 1 << 31;
const NOISE_BYTES: usize = 1024;

/// The number of the write that each block holds, or 0 for zeroes.
pub(super) type Image = Rc<Vec<u32>>;

/// The Unix time, on the clock that the nodes use too unless theirs has jumped.
pub(super) fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().cast_unsigned()
}

pub(super) fn time(ms: u64) -> String {
    jiff::Timestamp::from_millisecond(ms.cast_signed()).unwrap_or_default().to_string()
}

pub(super) fn encode(write: u32, blocks: Range<usize>) -> Vec<u8> {
    let encode_block = |block| {
        let stamp = if write == 0 { 0 } else { (block as u64) << 32 | u64::from(write) };
        let mut data = stamp.to_le_bytes().repeat(BLOCK_BYTES / STAMP_BYTES);
        if write & NOISY != 0 {
            ChaCha8Rng::seed_from_u64(stamp).fill_bytes(&mut data[BLOCK_BYTES - NOISE_BYTES..]);
        }
        data
    };
    blocks.map(encode_block).collect::<Vec<_>>().concat()
}

pub(super) fn decode(what: &str, data: &[u8]) -> Checked<Image> {
    let mut image = Vec::new();
    for (block, bytes) in data.chunks(BLOCK_BYTES).enumerate() {
        let write = bytes.first_chunk().map_or(0, |it| u32::from_le_bytes(*it));
        require!(
            bytes == encode(write, block..block + 1),
            Bytes,
            "block {block} of {what} is torn, misplaced or foreign"
        );
        image.push(write);
    }
    Ok(image.into())
}

#[derive(Clone, Debug)]
struct State {
    image: Image,
    /// When the change that led to this state was sent.
    from_ms: u64,
    /// When the next change was acknowledged.
    until_ms: u64,
}

/// Consecutive states of a volume. Its tenant makes one change at a time, so they have one order.
#[derive(Clone, Debug, Default)]
pub(super) struct History(Vec<State>);

impl History {
    pub(super) fn of(image: Image) -> History {
        History(vec![State { image, from_ms: 0, until_ms: u64::MAX }])
    }

    pub(super) fn newest(&self) -> Image {
        self.0.last().map(|it| it.image.clone()).unwrap_or_default()
    }

    /// Adds the result of a change, which took effect at some time during `span_ms`.
    pub(super) fn push(&mut self, image: Image, span_ms: Range<u64>) {
        if let Some(last) = self.0.last_mut() {
            last.until_ms = span_ms.end;
        }
        self.0.push(State { image, from_ms: span_ms.start, until_ms: u64::MAX });
    }

    /// The states that the volume may have had between two times, both included.
    pub(super) fn between(&self, from_ms: u64, until_ms: u64) -> History {
        History(
            self.0
                .iter()
                .filter(|it| it.from_ms <= until_ms && from_ms <= it.until_ms)
                .cloned()
                .collect(),
        )
    }

    pub(super) fn since(&self, from_ms: u64) -> History {
        self.between(from_ms, u64::MAX)
    }

    /// Identifies the states that are possible at a time.
    pub(super) fn position(&self, at_ms: u64) -> (usize, usize) {
        (
            self.0.partition_point(|it| it.until_ms < at_ms),
            self.0.partition_point(|it| it.from_ms <= at_ms),
        )
    }

    /// Requires `found` to be one of the states. Zeroes at the end do not count, because a detached
    /// volume grows without an entry in its log.
    pub(super) fn check(&self, what: &str, found: &Image) -> Checked {
        let at = |image: &Image, block: usize| image.get(block).copied().unwrap_or(0);
        let differences = |state: &State| -> Vec<_> {
            let blocks = 0..found.len().max(state.image.len());
            blocks
                .map(|it| (it, at(found, it), at(&state.image, it)))
                .filter(|it| it.1 != it.2)
                .collect()
        };
        if self.0.iter().any(|it| it.image == *found) {
            return Ok(());
        }
        let nearest = self.0.iter().map(differences).min_by_key(Vec::len);
        let nearest =
            nearest.ok_or_else(|| Failure::Truth(format!("{what} has an impossible time")))?;
        let Some((block, held, expected)) = nearest.first() else { return Ok(()) };
        Err(Failure::Bytes(format!(
            "{what} differs in {} blocks from the nearest of {} possible states: block {block} holds write {held} instead of {expected}",
            nearest.len(),
            self.0.len()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_states_that_were_possible_at_a_time_are_accepted() {
        let mut history = History::of(vec![0, 0].into());
        history.push(vec![1, 0].into(), 10..20);
        history.push(vec![1, 2].into(), 30..40);
        let passes = |from, until, image: &[u32]| {
            history.between(from, until).check("it", &image.to_vec().into()).is_ok()
        };
        assert!(passes(15, 15, &[0, 0]) && passes(15, 15, &[1, 0]));
        assert!(!passes(21, 50, &[0, 0]), "an acknowledged write is missing");
        assert!(!passes(0, 29, &[1, 2]), "a later write is present");
        assert!(!passes(0, 50, &[0, 2]), "the writes are out of order");
        assert!(!passes(50, 50, &[1]), "the end is missing");
    }

    #[test]
    fn torn_and_misplaced_blocks_are_noticed() {
        let mut data = encode(7, 0..2);
        assert_eq!(*decode("it", &data).unwrap(), [7, 7]);
        assert!(decode("it", &data[BLOCK_BYTES..]).is_err());
        data[5000] ^= 1;
        assert!(decode("it", &data).is_err());
    }
}
