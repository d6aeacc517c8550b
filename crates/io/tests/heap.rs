//! Tests that freed memory returns to the kernel. The measurement needs a process of its own.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::hint::black_box;

fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let mut words = status.split_whitespace().skip_while(|word| *word != "RssAnon:");
    words.nth(1).unwrap().parse().unwrap()
}

#[test]
fn small_objects_do_not_pin_freed_buffers() {
    holdfast_io::heap::limit_freed_memory();
    let filled = |bytes: usize| black_box(vec![1_u8; bytes]);
    let before_kib = resident_kib();
    // By default, this makes glibc take all smaller buffers from an arena.
    drop(filled(2 << 20));
    let (large, small): (Vec<_>, Vec<_>) =
        (0..32).map(|_| (filled(1 << 20), filled(16 << 10))).unzip();
    drop(large);
    let kept_kib = resident_kib().saturating_sub(before_kib);
    assert!(kept_kib < 8 << 10, "{kept_kib} KiB are still resident");
    drop(small);
}
