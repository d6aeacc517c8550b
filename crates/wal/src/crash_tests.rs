//! Randomised tests with power loss and process kills at any point, including during recovery.
//! After each crash, the log is compared with what was appended, acknowledged and discarded.

use crate::{
    AppendError, Entry, EntryId, LogEndKind, Position, RecoverError, RecoveryStart, RingConfig,
    test_log::{Cut, Seen, TestLog},
};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;

/// The default number of scenarios, which `HOLDFAST_WAL_SEEDS` overrides.
const SEEDS: u64 = 40;
const CRASHES: usize = 12;
/// The limits on the steps between two crashes. The longest runs wrap around the ring.
const STEPS_MAX: [usize; 4] = [30, 100, 300, 1500];

/// An entry that was appended and not discarded.
#[derive(Clone, Debug)]
struct Item {
    meta: Vec<u8>,
    blocks: usize,
    external: bool,
    /// The position of the entry's frame, once that has been built.
    frame: Option<Position>,
}

struct Scenario {
    rng: ChaCha8Rng,
    rig: TestLog,
    /// Whether the same entry is written again after it was discarded, bit for bit.
    identical: bool,
    /// The entries that the log holds, from the start that the superblock records.
    items: Vec<Item>,
    /// The id of the first entry in `items`.
    first: u64,
    /// Entries logged since the log was created and not discarded.
    sequence: u64,
    nonce: u64,
    held: Vec<EntryId>,
    /// The recovery start point of the checkpoint in progress, and the id of the first entry after
    /// it.
    cut: Option<(RecoveryStart, u64)>,
    /// Whether entries may use the headroom.
    carries: bool,
    /// Percent of the steps that begin a checkpoint.
    eager: u32,
    checkpoints: u32,
    fulls: u32,
    /// The corrupted frames that a segment index recovered. `damaged` counts those reported
    /// instead.
    indexed: u32,
    damaged: u32,
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (segment_bytes, segments) = [(512 << 10, 6), (1 << 20, 4)][rng.random_range(0..2)];
        let mut rig = TestLog::with_config(RingConfig { segment_bytes, segments });
        rig.wal.set_window(rng.random_range(1..=6));
        rig.disk.rng = holdfast_types::Rng(seed);
        rig.wal.set_flushing(seed.is_multiple_of(3));
        Self {
            identical: rng.random(),
            eager: [0, 1, 5][rng.random_range(0..3)],
            rng,
            rig,
            items: Vec::new(),
            first: 1,
            sequence: 0,
            nonce: 0,
            held: Vec::new(),
            cut: None,
            carries: false,
            checkpoints: 0,
            fulls: 0,
            indexed: 0,
            damaged: 0,
        }
    }

    fn step(&mut self) {
        if self.rng.random_ratio(self.eager, 100) {
            self.checkpoint();
        }
        match self.rng.random_range(0..95) {
            0..40 => self.append(),
            40..60 => self.flush(),
            60..85 => self.complete(),
            _ => self.release(),
        }
        self.finish_checkpoint();
    }

    fn append(&mut self) {
        let shape = match self.identical {
            true => self.sequence.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32,
            false => self.rng.random_range(0..1 << 31),
        };
        let external = shape.is_multiple_of(5);
        let blocks = match shape % 7 {
            _ if external => 0,
            0..2 => 0,
            2..6 => 1 + (shape / 7 % 9) as usize,
            _ => 64,
        };
        self.nonce += 1;
        let nonce = if self.identical { 0 } else { self.nonce };
        let mut meta = self.sequence.to_le_bytes().to_vec();
        meta.extend_from_slice(&nonce.to_le_bytes());
        meta.resize(16 + (shape % 300) as usize, 0x5a);
        let (payload, crcs) = self.rig.payload(blocks, self.sequence as u8);
        let entry = Entry {
            meta: &meta,
            crcs: if blocks > 0 { &crcs } else { &[] },
            payload: (blocks > 0).then_some(payload),
            external,
        };
        // Sometimes the checkpoint is late, and appends continue in the reserved space.
        let taken = match self.carries {
            true => self.rig.wal.append_reserved(entry),
            false => self.rig.wal.append(entry),
        };
        match taken {
            Ok(id) => {
                assert_eq!(id.0, self.first + self.items.len() as u64);
                if external {
                    self.held.push(id);
                }
                self.items.push(Item { meta, blocks, external, frame: None });
                self.sequence += 1;
            }
            Err(AppendError::Full) => {
                self.fulls += 1;
                match (self.carries, self.rng.random_ratio(1, 4)) {
                    (true, true) => self.checkpoint(),
                    (true, false) => {}
                    (false, _) => self.carries = self.rng.random(),
                }
            }
            Err(error) => panic!("{error}"),
        }
    }

    fn flush(&mut self) {
        self.rig.flush();
        for placed in self.rig.placed.drain(..) {
            let index = (placed.entry.0 - self.first) as usize;
            self.items[index].frame = Some(placed.frame);
        }
    }

    fn complete(&mut self) {
        let pending = self.rig.disk.pending().len();
        if pending > 0 {
            let index = self.rng.random_range(0..pending);
            self.rig.end(index);
        }
    }

    fn release(&mut self) {
        if !self.held.is_empty() {
            let index = self.rng.random_range(0..self.held.len());
            let entry = self.held.swap_remove(index);
            self.rig.wal.release(entry);
        }
    }

    fn checkpoint(&mut self) {
        if self.cut.is_none() {
            let below = self.items.iter().filter(|item| item.frame.is_some()).count();
            let cut = self.rig.wal.cut();
            self.rig.wal.request_mark(cut.position);
            self.cut = Some((cut, self.first + below as u64));
        }
    }

    /// Advances the superblock's recovery start to the cut, once a recorded mark covers the cut.
    fn finish_checkpoint(&mut self) {
        let Some((cut, first)) = self.cut else { return };
        if self.rig.wal.recorded_mark() < cut.position {
            return;
        }
        let start = RecoveryStart { mark: self.rig.wal.durable_mark(), ..cut };
        self.rig.start = start;
        self.rig.wal.note_recorded(&start);
        self.rig.wal.recycle(start.position);
        self.items.drain(..(first - self.first) as usize);
        self.first = first;
        self.cut = None;
        self.carries = false;
        self.checkpoints += 1;
    }

    /// Kills the process or cuts the power, and then recovers the log and compares it with the
    /// model.
    fn crash(&mut self) {
        let acked = (self.rig.wal.durable().0 + 1).saturating_sub(self.first) as usize;
        let recorded = self.rig.wal.recorded_mark();
        let (overwritten, lost) = self.missing(acked, recorded);
        let missing = overwritten.into_iter().chain(lost.iter().cloned()).collect();
        let seen = Seen { missing, ..Seen::default() };
        match self.rng.random_range(0..4) {
            0 => self.rig.disk.kill_with_partial_writes(|| self.rng.random_ratio(3, 4)),
            _ => self.power_cut(),
        }
        let (seen, end) = loop {
            let fuse = self.rng.random_ratio(1, 3).then(|| self.rng.random_range(0..4));
            self.rig.disk.fuse = fuse;
            match self.rig.recover_with(seen.clone()) {
                Ok(found) => break found,
                Err(RecoverError::Disk(_)) if fuse.is_some() => self.power_cut(),
                Err(error) => panic!("{error}"),
            }
        };
        self.rig.disk.fuse = None;

        assert_eq!(end.end, LogEndKind::Tail, "{end}");
        let found = seen.metas.len();
        assert!(found >= acked, "{acked} entries were acknowledged, but {found} recovered: {end}");
        assert!(found <= self.items.len(), "discarded entries came back: {end}");
        let shown_lost = seen.metas.iter().find(|meta| lost.contains(meta));
        assert!(shown_lost.is_none(), "an entry was recovered without its data: {shown_lost:?}");
        for (index, item) in self.items[..found].iter().enumerate() {
            assert_eq!(seen.metas[index], item.meta, "entry {index} of {found}");
            let (at, bytes) = seen.payloads[index];
            assert_eq!(bytes as usize, item.blocks * 4096);
            let fill = item.meta[0];
            let from = self.rig.offset(at) as usize;
            let payload = &self.rig.disk.bytes(from..from + bytes as usize);
            assert!(payload.iter().all(|byte| *byte == fill), "payload of entry {index}");
        }
        self.sequence -= (self.items.len() - found) as u64;
        self.items.truncate(found);
        for (item, frame) in self.items.iter_mut().zip(&seen.frames) {
            item.frame = Some(*frame);
        }
        self.first = 1;
        self.held.clear();
        self.cut = None;
        self.carries = false;
    }

    fn power_cut(&mut self) {
        let cut = [Cut::Lost, Cut::Kept, Cut::Sectors, Cut::Blocks][self.rng.random_range(0..4)];
        self.rig.disk.cut_power(cut);
    }

    /// Picks external entries whose data recovery will not find. Below a recorded mark, the data
    /// may have been overwritten, and unreleased data may be lost.
    fn missing(&mut self, acked: usize, recorded: Position) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
        let (mut overwritten, mut lost) = (Vec::new(), Vec::new());
        for (index, item) in self.items.iter().enumerate() {
            let id = EntryId(self.first + index as u64);
            let in_flight = self.held.contains(&id);
            assert!(
                !(in_flight && index < acked),
                "an entry was acknowledged before its data was durable"
            );
            if !item.external || self.rng.random() {
                continue;
            }
            if item.frame.is_some_and(|frame| frame < recorded) {
                overwritten.push(item.meta.clone());
            } else if in_flight {
                lost.push(item.meta.clone());
            }
        }
        (overwritten, lost)
    }

    /// Corrupts a frame below the recorded mark. Recovery must report damage or use the index's
    /// copy.
    fn rot(&mut self) {
        let recorded = self.rig.wal.recorded_mark();
        let below: BTreeMap<_, _> = self
            .items
            .iter()
            .filter_map(|item| Some((item.frame.filter(|frame| *frame < recorded)?, item.blocks)))
            .collect();
        if below.is_empty() {
            return;
        }
        let chosen = self.rng.random_range(0..below.len());
        let Some((&frame, _)) = below.iter().nth(chosen) else { return };
        let byte = self.rng.random_range(0..4096);
        self.rig.disk.cut_power(Cut::Lost);
        self.rig.flip(self.rig.offset(frame) + byte);
        let (seen, end) = self.rig.recover().unwrap();
        if !end.is_suspect() && seen.frames.contains(&frame) {
            self.indexed += 1;
            return;
        }
        assert!(end.is_suspect(), "corruption at {frame} was not detected: {end}");
        assert_eq!(end.position, frame);
        assert!(self.rig.wal.is_damaged());
        self.damaged += 1;
    }
}

fn seeds() -> u64 {
    std::env::var("HOLDFAST_WAL_SEEDS").ok().and_then(|n| n.parse().ok()).unwrap_or(SEEDS)
}

#[test]
fn after_any_crash_the_log_is_a_prefix_that_holds_all_that_was_acknowledged() {
    let (mut checkpoints, mut wrapped, mut kept, mut fulls) = (0, 0, 0, 0);
    let (mut indexed, mut damaged) = (0, 0);
    for seed in 0..seeds() {
        println!("seed {seed}");
        let mut scenario = Scenario::new(seed);
        for _ in 0..CRASHES {
            let steps_max = STEPS_MAX[scenario.rng.random_range(0..STEPS_MAX.len())];
            for _ in 0..scenario.rng.random_range(0..steps_max) {
                scenario.step();
            }
            scenario.crash();
            kept += scenario.items.len();
        }
        let wal = &scenario.rig.wal;
        wrapped += wal.cut().position.get() / wal.ring().config.ring_bytes();
        checkpoints += scenario.checkpoints;
        fulls += scenario.fulls;
        scenario.rot();
        indexed += scenario.indexed;
        damaged += scenario.damaged;
    }
    assert!(indexed > 0 && damaged > 0, "{indexed} recovered from an index, {damaged} reported");
    assert!(checkpoints as u64 > seeds(), "{checkpoints} checkpoints");
    assert!(wrapped > seeds() / 4, "the rings wrapped {wrapped} times");
    assert!(fulls > 0 && kept > 0);
}
