//! Scattered blocks go from the WAL to their slots in log order.

use super::{
    super::DiskStoreOptions,
    rig::{MIB, TestStore, Writer, options},
};
use holdfast_io::Op;
use holdfast_types::{SLOT_BLOCKS, StripeId};

const VOLUME: StripeId = StripeId::from_u128(1);
const BLOCKS: u64 = 16 * SLOT_BLOCKS as u64;

/// Returns a volume with applied data and scattered writes above it that are not cached, and the
/// value of each block. The first write is overwritten, and its value is 1000.
fn scattered(seed: u64) -> (TestStore, Writer, Vec<u64>) {
    let mut rig =
        TestStore::with(seed, 64 * MIB, DiskStoreOptions { payload_cache_bytes: 0, ..options() });
    rig.create(VOLUME, BLOCKS);
    let mut writer = Writer::start(&mut rig, VOLUME, 1);
    let mut values: Vec<u64> = (1..=BLOCKS).collect();
    for start in (0..BLOCKS).step_by(SLOT_BLOCKS) {
        writer.write(&mut rig, start, SLOT_BLOCKS as u64, 1 + start);
    }
    writer.apply_all(&mut rig);
    for nth in 0..80 {
        let (start, count, value) = (nth % 70 * 37 % (BLOCKS - 1), 1 + nth % 2, 1000 + 2 * nth);
        writer.write(&mut rig, start, count, value);
        (0..count).for_each(|i| values[(start + i) as usize] = value + i);
    }
    writer.commit_all(&mut rig);
    rig.settle();
    (rig, writer, values)
}

fn read_all(rig: &mut TestStore, writer: &Writer) -> Vec<u64> {
    (0..BLOCKS).step_by(64).flat_map(|start| writer.read(rig, start, 64)).collect()
}

#[test]
fn reads_and_power_cuts_in_the_middle_of_a_pass_see_the_newest_blocks() {
    let mut mid_pass = 0;
    for turns in 0.. {
        let (mut rig, writer, values) = scattered(turns);
        rig.disk_store.drain();
        (0..turns).for_each(|_| rig.turn());
        if rig.disk_store.is_drained() {
            break;
        }
        mid_pass += u64::from(!rig.disk_store.apply_pass.readback.is_empty());
        if turns % 2 == 0 {
            assert_eq!(read_all(&mut rig, &writer), values, "read in turn {turns}");
        }
        rig.crash();
        let writer = Writer::serve(&mut rig, VOLUME, 2);
        rig.drain();
        assert_eq!(read_all(&mut rig, &writer), values, "cut in turn {turns}");
    }
    assert!(mid_pass > 2, "{mid_pass} power cuts happened during the read-back");
}

#[test]
fn a_damaged_block_fails_the_disk_unless_it_was_overwritten() {
    for (value, fails) in [(1000_u64, false), (1100, true)] {
        let (mut rig, _, _) = scattered(1);
        let is_it = |block: &[u8]| block.starts_with(&value.to_le_bytes());
        assert_eq!(rig.disk.damage("wal", is_it), 1);
        rig.drain();
        assert_eq!(rig.disk_store.failure().is_some(), fails, "damage in {value}");
    }
}

#[test]
fn first_writes_and_sequential_writes_share_their_reads_and_take_no_extra_space() {
    for stride in [1, 17] {
        let options =
            DiskStoreOptions { payload_cache_bytes: 0, unapplied_bytes_max: 16 * MIB, ..options() };
        let mut rig = TestStore::with_log(1, 64 * MIB, 16, options);
        rig.create(VOLUME, 64 * stride);
        let mut writer = Writer::start(&mut rig, VOLUME, 1);
        for nth in 0..64 {
            writer.commit_write(&mut rig, nth * stride, 1, 1 + nth);
            rig.settle();
        }
        let (mut reads, available) = (0, rig.disk_store.storage.available());
        rig.watch_drain(|store, op| {
            reads += u64::from(matches!(op, Op::Read { .. }));
            assert!(store.storage.available() + 8 >= available, "slots count twice");
        });
        assert!((2..=8).contains(&reads), "{reads} reads for a stride of {stride}");
        rig.crash();
        let writer = Writer::serve(&mut rig, VOLUME, 2);
        (0..64).for_each(|nth| assert_eq!(writer.read(&mut rig, nth * stride, 1), [1 + nth]));
    }
}
