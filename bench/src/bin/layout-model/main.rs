//! Replays the traces of `bench/layout-traces` against models of several disk layouts, and prints
//! what each 4 KiB that a client writes costs one replica in steady state (ADR 0078).

mod device;
mod segments;
mod slots;
#[cfg(test)]
mod tests;

use device::{Device, Traffic};
use segments::Segments;
use slots::{Policy, Slots};
use std::{collections::VecDeque, ops::Range, process::ExitCode};

const BLOCK_BYTES: usize = 4096;
const SLOT_BLOCKS: usize = 16;
const LEAF_SLOTS: usize = 46;
/// The size of the traced volume, which starts fully allocated.
const BLOCKS: usize = (512 << 20) / BLOCK_BYTES;
/// The blocks per apply pass, scaled down from 100,000 blocks for a volume of 20 GiB.
const PASS_BLOCKS: usize = 2500;
/// A client at queue depth 32 fills frames of this size.
const FRAME_BLOCKS: usize = 32;
/// The warm-up and the measurement each write the volume's size more than seven times.
const PASSES: usize = 400;
const SNAPSHOTS_KEPT: usize = 4;

trait Layout {
    /// Applies writes whose frames have been counted, and writes a checkpoint.
    fn pass(&mut self, writes: &[Range<usize>], device: &mut Device);
    fn snapshot(&mut self);
    fn used_blocks(&self) -> usize;
    /// Returns the size of the head's map, which the map cache should hold.
    fn map_pages(&self) -> usize;
    /// Reads the whole volume, 64 KiB at a time.
    fn scan(&self, reads: &mut Traffic);
}

/// The address of a stored block, and the number of snapshots that preceded its write.
#[derive(Clone, Copy)]
struct Version {
    at: usize,
    birth: usize,
}

/// Keeps replaced data until the last snapshot that names it expires.
struct History<T> {
    now: usize,
    held: VecDeque<Vec<T>>,
    /// The data that the next checkpoint frees.
    unreferenced: Vec<T>,
}

impl<T> History<T> {
    fn new() -> Self {
        Self { now: 0, held: VecDeque::new(), unreferenced: Vec::new() }
    }

    fn retire(&mut self, birth: usize, data: T) {
        let holder = self.held.back_mut().filter(|_| birth < self.now);
        holder.unwrap_or(&mut self.unreferenced).push(data);
    }

    fn snapshot(&mut self) {
        self.now += 1;
        self.held.push_back(Vec::new());
        if self.held.len() > SNAPSHOTS_KEPT {
            self.unreferenced.extend(self.held.pop_front().into_iter().flatten());
        }
    }
}

fn leaf(block: usize) -> usize {
    block / SLOT_BLOCKS / LEAF_SLOTS
}

/// The totals of the measured passes.
#[derive(Default)]
struct Outcome {
    device: Device,
    client_blocks: usize,
    peak_blocks: usize,
    map_pages: usize,
    scans: Traffic,
    scanned_slots: usize,
}

/// Repeats `trace` as often as needed, with a snapshot every `interval` passes unless that is 0.
fn replay(mut layout: impl Layout, trace: &[Range<usize>], interval: usize) -> Outcome {
    let (mut trace, mut sum) = (trace.iter().cycle(), Outcome::default());
    for pass in 0..2 * PASSES {
        if pass == PASSES {
            sum = Outcome::default();
        }
        if pass.checked_rem(interval) == Some(0) {
            layout.snapshot();
        }
        let (mut writes, mut blocks) = (Vec::new(), 0);
        while blocks < PASS_BLOCKS
            && let Some(write) = trace.next()
        {
            blocks += write.len();
            writes.push(write.clone());
        }
        let frames = blocks / FRAME_BLOCKS;
        sum.device.writes.add(frames, frames + blocks);
        sum.device.flushes += frames;
        layout.pass(&writes, &mut sum.device);
        sum.client_blocks += blocks;
        sum.peak_blocks = sum.peak_blocks.max(layout.used_blocks());
        // A prime period samples different phases of the snapshot interval.
        if pass % 37 == 0 {
            layout.scan(&mut sum.scans);
            sum.scanned_slots += BLOCKS / SLOT_BLOCKS;
            sum.map_pages = sum.map_pages.max(layout.map_pages());
        }
    }
    sum
}

fn compare(name: &str, trace: &[Range<usize>], interval: usize) {
    println!("\n{name}, passes for each snapshot: {interval}");
    println!("{:32}      µs requests    read written   space    scan map MiB/GiB", "");
    let show = |design: &str, sum: Outcome| {
        let Device { reads, writes, .. } = &sum.device;
        print!("{design:32}{:8.1} ", sum.device.busy_us() / sum.client_blocks as f64);
        for (count, unit) in [
            (reads.requests + writes.requests, sum.client_blocks),
            (reads.blocks, sum.client_blocks),
            (writes.blocks, sum.client_blocks),
            (sum.peak_blocks, BLOCKS),
            (sum.scans.requests, sum.scanned_slots),
            (sum.map_pages * 1024, BLOCKS),
        ] {
            print!("{:8.2}", count as f64 / unit as f64);
        }
        println!();
        sum.peak_blocks
    };
    let slots = |design, redirects_max, redirects_unshared, hole_blocks_min| {
        let policy = Policy { redirects_max, redirects_unshared, hole_blocks_min };
        show(design, replay(Slots::new(policy), trace, interval))
    };
    slots("1 copy", 0, false, 1);
    slots("2 redirect shared, K=3", 3, false, 1);
    let used = slots("2 redirect shared, K=7", 7, false, 1);
    slots("2 redirect shared, K=11", 11, false, 1);
    slots("2 redirect shared, K=15", 15, false, 1);
    slots("2 K=7, holes of 2", 7, false, 2);
    slots("2 K=7, holes of 4", 7, false, 4);
    slots("3 redirect all, K=3", 3, true, 1);
    slots("3 redirect all, K=7", 7, true, 1);
    slots("3 K=15, holes of 4", 15, true, 4);
    let log = |design, used| show(design, replay(Segments::new(used * 5 / 4), trace, interval));
    let live = log("4 log, on the disk of 2 (K=7)", used);
    log("4 log, 80% live", live);
}

/// Converts lines of byte offsets and lengths to ranges of blocks.
fn parse(text: &str) -> Result<Vec<Range<usize>>, String> {
    let write = |line: &str| {
        let (offset, len) = line.split_once(' ')?;
        let (offset, len): (usize, usize) = (offset.parse().ok()?, len.parse().ok()?);
        let end = offset.checked_add(len)?.div_ceil(BLOCK_BYTES);
        (len > 0 && end <= BLOCKS).then_some(offset / BLOCK_BYTES..end)
    };
    let invalid = |line| format!("expected an offset and a length within 512 MiB, found {line:?}");
    text.trim_end().split('\n').map(|line| write(line).ok_or_else(|| invalid(line))).collect()
}

fn main() -> ExitCode {
    if std::env::args().len() < 2 {
        eprintln!("usage: layout-model TRACE...");
        return ExitCode::FAILURE;
    }
    for path in std::env::args().skip(1) {
        let text = std::fs::read_to_string(&path).map_err(|error| error.to_string());
        match text.and_then(|text| parse(&text)) {
            Ok(trace) => [0, 1, 10, 50].into_iter().for_each(|every| compare(&path, &trace, every)),
            Err(error) => {
                eprintln!("cannot read the trace {path}: {error}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}
