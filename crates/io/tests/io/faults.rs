//! Tests the fault-injecting disk: reads see all writes, a kill preserves exactly the flushed data,
//! and failures occur as configured.

use crate::common::{BLOCK, Bench};
use holdfast_io::{
    BackendChoice, BufPool, DiskErrorKind, DiskWake, FaultConfig, FaultDisk, FileId, IoQueue, Op,
    OpResult, OpenMode, Token, open_disk,
};
use holdfast_types::Rng;
use std::{path::Path, time::Duration};
use tempfile::tempdir;

on_every_backend!(power_loss_discards_only_unflushed_writes, the_fault_disk_wakes_an_executor);

fn faulty(root: &Path, choice: BackendChoice, faults: &str) -> Bench {
    let pool = BufPool::new(1 << 20);
    let inner = open_disk(root, choice, std::slice::from_ref(&pool)).unwrap();
    let disk = Box::new(FaultDisk::new(inner, faults.parse().unwrap()).unwrap());
    Bench { disk, pool }
}

const BLOCKS: usize = 48;

/// A block's current value, and the values that it may have after a power loss.
#[derive(Clone, Debug)]
struct Block {
    live: u32,
    after_crash: Vec<u32>,
}

fn verify(bench: &mut Bench, file: FileId, mut check: impl FnMut(usize, u32)) {
    let all = bench.read(file, 0, BLOCKS * BLOCK);
    for (i, block) in all.chunks(BLOCK).enumerate() {
        let value = u32::from_le_bytes(block[..4].try_into().unwrap());
        assert!(block.chunks(4).all(|word| word == value.to_le_bytes()), "torn block {i}");
        check(i, value);
    }
}

/// Runs random batches of concurrent writes, durable writes and syncs. It then drops the disk with
/// a batch in flight, and compares the backing file with a model.
fn power_loss_discards_only_unflushed_writes(choice: BackendChoice) {
    let dir = tempdir().unwrap();
    let mut plain = Bench::open(dir.path(), choice);
    let file = plain.disk.open("data", OpenMode::CreateNew).unwrap();
    let zeroes = plain.pool.alloc_zeroed(BLOCKS * BLOCK).freeze();
    plain.write(file, 0, &zeroes, true);
    drop(plain);
    let mut model = vec![Block { live: 0, after_crash: vec![0] }; BLOCKS];
    let (mut rng, mut value) = (Rng(7), 0);
    for crash in 0..30 {
        let faults = if crash % 2 == 0 {
            "withhold".into()
        } else {
            format!("withhold,delay=4,seed={crash}")
        };
        let mut bench = faulty(dir.path(), choice, &faults);
        let file = bench.disk.open("data", OpenMode::Existing).unwrap();
        let batches = 1 + rng.below(12);
        for batch in 0..batches {
            let last = batch + 1 == batches;
            let mut ops = Vec::new();
            let before = model.clone();
            let (mut synced, mut at) = (false, 0);
            loop {
                at += rng.below(6) as usize;
                let len = 1 + rng.below(4) as usize;
                if at + len > BLOCKS {
                    break;
                }
                let durable = rng.below(3) == 0;
                let bufs = vec![bench.pattern(value, len)];
                ops.push(Op::Write { file, offset: (at * BLOCK) as u64, bufs, durable });
                for (i, block) in model[at..at + len].iter_mut().enumerate() {
                    block.live = value + i as u32;
                    if durable && !last {
                        block.after_crash = vec![block.live];
                    } else if durable {
                        block.after_crash.push(block.live);
                    }
                }
                value += len as u32;
                if !synced && rng.below(8) == 0 {
                    synced = true;
                    ops.push(Op::Sync { file });
                }
                at += len;
            }
            if synced {
                for (block, before) in model.iter_mut().zip(&before) {
                    let durable = block.after_crash != before.after_crash;
                    if last {
                        block.after_crash.extend([before.live, block.live]);
                    } else if !durable {
                        block.after_crash = vec![before.live, block.live];
                    }
                }
            }
            bench.submit(ops);
            if !last {
                assert!(bench.finish().iter().all(|completion| completion.result.is_ok()));
                verify(&mut bench, file, |i, value| assert_eq!(value, model[i].live, "block {i}"));
            }
        }
        drop(bench);
        let mut plain = Bench::open(dir.path(), choice);
        let file = plain.disk.open("data", OpenMode::Existing).unwrap();
        verify(&mut plain, file, |i, live| {
            assert!(model[i].after_crash.contains(&live), "block {i}: {live}, not {:?}", model[i]);
            model[i] = Block { live, after_crash: vec![live] };
        });
    }
}

fn the_fault_disk_wakes_an_executor(choice: BackendChoice) {
    for faults in ["withhold,delay=3", "slow-write=1/3,slow-sync=1/2,hold=3"] {
        an_executor_is_woken(choice, faults);
    }
}

fn an_executor_is_woken(choice: BackendChoice, faults: &str) {
    let dir = tempdir().unwrap();
    let mut bench = faulty(dir.path(), choice, faults);
    let file = bench.disk.open("data", OpenMode::CreateNew).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let wake = DiskWake::new(&*bench.disk).unwrap().unwrap();
        let mut done = Vec::new();
        for round in 0..200u64 {
            let bufs = vec![bench.pattern(round as u32, 1)];
            let offset = round % 16 * BLOCK as u64;
            let mut queue = IoQueue::new();
            queue.push(Token(1), Op::Write { file, offset, bufs, durable: round % 4 == 0 });
            if round % 3 == 0 {
                queue.push(Token(2), Op::Sync { file });
            }
            let ops = queue.len();
            bench.disk.submit(&mut queue);
            while bench.disk.in_flight() > 0 {
                let woken = tokio::time::timeout(Duration::from_secs(20), wake.woken());
                woken.await.expect("the wake-up never arrived").unwrap();
                bench.disk.poll(&mut done);
            }
            assert_eq!(done.drain(..).filter(|c| c.result.is_ok()).count(), ops);
        }
    });
}

#[test]
fn configured_failures_are_injected() {
    let dir = tempdir().unwrap();
    let faults = "eio-write=2,enospc-allocate=1,eio-sync=1/1,eio-read=3";
    let mut bench = faulty(dir.path(), BackendChoice::Threads, faults);
    let file = bench.disk.open("data", OpenMode::CreateNew).unwrap();
    let write = |bench: &mut Bench| {
        let bufs = vec![bench.pattern(1, 1)];
        bench.disk.run(Op::Write { file, offset: 4096, bufs, durable: true })
    };
    assert!(write(&mut bench).is_ok());
    let error = write(&mut bench).unwrap_err();
    assert_eq!(error.kind, DiskErrorKind::Io);
    assert_eq!(
        error.to_string(),
        "write of 4096 bytes at 4096 in data failed: injected fault, write number 2"
    );
    assert!(matches!(write(&mut bench), Ok(OpResult::Written(_))));
    let allocate = Op::Allocate { file, offset: 0, len: 4096 };
    assert_eq!(bench.disk.run(allocate).unwrap_err().kind, DiskErrorKind::NoSpace);
    for _ in 0..3 {
        assert!(bench.disk.run(Op::Sync { file }).is_err());
    }
    let failed: Vec<bool> = (0..4).map(|_| bench.try_read(file, 0, 4096).is_err()).collect();
    assert_eq!(failed, [false, false, true, false]);
    assert!(bench.disk.describe().contains("injected faults (seed=0,eio-write=2"));
}

#[test]
fn slow_operations_complete_late_and_delay_no_others() {
    let dir = tempdir().unwrap();
    // Withheld writes complete on submission, so only the injected delay takes time.
    let faults = "withhold,slow-write=2..4,hold=20";
    let mut bench = faulty(dir.path(), BackendChoice::Threads, faults);
    let file = bench.disk.open("data", OpenMode::CreateNew).unwrap();
    let writes = (0..5).map(|at| {
        let bufs = vec![bench.pattern(at, 1)];
        Op::Write { file, offset: u64::from(at) * 4096, bufs, durable: false }
    });
    let writes: Vec<Op> = writes.collect();
    bench.submit(writes);
    let mut done = Vec::new();
    bench.disk.poll(&mut done);
    let at_once: Vec<u64> = done.iter().map(|completion| completion.token.0).collect();
    assert_eq!(at_once, [0, 3, 4]);
    assert_eq!(bench.disk.in_flight(), 2);
    let later: Vec<u64> = bench.finish().iter().map(|completion| completion.token.0).collect();
    assert_eq!(later, [1, 2]);
}

#[test]
fn withheld_writes_lengthen_a_file_and_give_their_buffers_back() {
    let dir = tempdir().unwrap();
    let mut bench = faulty(dir.path(), BackendChoice::Threads, "withhold");
    let file = bench.disk.open("data", OpenMode::CreateNew).unwrap();
    let bufs = vec![bench.pattern(1, 3)];
    let op = Op::Write { file, offset: 8192, bufs, durable: false };
    let Ok(OpResult::Written(mut bufs)) = bench.disk.run(op) else {
        panic!("the write returned an unexpected result")
    };
    assert!(bufs.pop().unwrap().try_into_mut().is_ok());
    assert_eq!(bench.disk.len(file).unwrap(), 20480);
    assert_eq!(std::fs::metadata(dir.path().join("data")).unwrap().len(), 0);
    bench.disk.run(Op::Sync { file }).unwrap();
    assert_eq!(std::fs::metadata(dir.path().join("data")).unwrap().len(), 20480);
    assert!(FaultConfig::parse("withheld").is_err());
}
