//! What a drive with caps delivers under load, across crashes, and to a light writer (ADR 0136).

use super::capped_rig::{CLOUD, CappedStore, Caps, Load};
use super::rig::MIB;

const HEAVY: Load = Load { depth: 256, blocks: 1 };
const LIGHT: Load = Load { depth: 1, blocks: 1 };

#[test]
fn a_crash_loop_keeps_most_of_the_write_rate() {
    for (seed, life_s) in [(1, 3.0), (2, 6.5)] {
        let mut store = CappedStore::new(seed, CLOUD, 256, 4 * MIB);
        store.run(HEAVY, 6.0);
        let steady = store.run(HEAVY, 20.0).writes as f64 / 20.0;
        for crash in 0..6 {
            store.restart();
            let life = store.run(HEAVY, life_s);
            let (rate, longest_ms) = (life.writes as f64 / life_s, life.percentile_us(100) / 1000);
            let what =
                format!("after crash {crash} of seed {seed}: {rate} of {steady}, {longest_ms} ms");
            assert!(rate >= 0.6 * steady && longest_ms < 500, "{what}");
        }
    }
}

/// The work that a crash would repeat is the part of the log below the cut of the running pass.
#[test]
fn a_restart_repeats_at_most_a_quarter_of_the_log() {
    let mut store = CappedStore::new(1, CLOUD, 128, 4 * MIB);
    for life_s in [14, 3, 9] {
        let mut most = 0;
        for _ in 0..life_s * 4 {
            store.run(HEAVY, 0.25);
            most = most.max(store.rig.disk_store.apply_pass.below().ring_bytes);
        }
        let log = store.rig.disk_store.journal.limits().ring_capacity;
        assert!((1..=log / 4).contains(&most), "a pass covers {most} of {log} bytes");
        store.restart();
    }
}

#[test]
fn more_load_does_not_lower_the_write_rate() {
    let rate = |depth| {
        let (mut store, load) =
            (CappedStore::new(depth, CLOUD, 64, 4 * MIB), Load { depth, blocks: 1 });
        store.run(load, 15.0);
        store.run(load, 15.0).writes / 15
    };
    let rates = [1, 4, 16, 64, 256, 1024].map(rate);
    let is_kept = |at: usize| rates[..at].iter().all(|lighter| rates[at] * 10 >= lighter * 9);
    assert!((0..rates.len()).all(is_kept) && rates[5] >= 2700, "{rates:?}");
}

#[test]
fn a_pass_keeps_the_queue_as_short_as_the_drive_allows() {
    for (latency_us, longest_us) in [(1000, 2500), (4000, 7000)] {
        let mut store = CappedStore::new(1, Caps { latency_us, ..CLOUD }, 160, 4 * MIB);
        store.run(HEAVY, 6.0);
        let rate = store.run(HEAVY, 6.0).writes / 6;
        store.rig.disk_store.drain();
        store.run(LIGHT, 0.5);
        let p99_us = store.run(LIGHT, 3.0).percentile_us(99);
        assert!(!store.rig.disk_store.apply_pass.is_idle());
        assert!(rate >= 2600 && p99_us <= longest_us, "{latency_us}: {rate} a second, {p99_us} µs");
    }
}

#[test]
fn sustained_large_writes_are_not_read_back() {
    for (blocks, rate_min) in [(4, 2400), (8, 1750)] {
        let mut store = CappedStore::new(1, CLOUD, 160, 24 * MIB);
        let load = Load { depth: 16, blocks };
        store.run(load, 12.0);
        let outcome = store.run(load, 6.0);
        let moved = outcome.moved_bytes as f64 / (outcome.writes * blocks * 4096) as f64;
        let rate = outcome.writes / 6;
        assert!(
            moved <= 2.2 && rate >= rate_min,
            "{blocks} blocks: {rate} a second, {moved} times their size"
        );
        // After a lull, a burst runs at the speed of the log again.
        store.run(Load { depth: 0, blocks }, 12.0);
        let burst = store.run(load, 0.4).writes * blocks * 4096;
        assert!(burst >= 36 * MIB, "a burst has {burst} bytes");
    }
}

/// The clients or the slowest replica may set a rate at which this store keeps up without hurrying.
#[test]
fn large_writes_that_keep_passes_running_are_not_read_back() {
    for (blocks, depth, latency_us) in [(4, 3, 2000), (8, 2, 2000), (4, 4, 4000)] {
        let mut store = CappedStore::new(1, Caps { latency_us, ..CLOUD }, 160, 24 * MIB);
        let load = Load { depth, blocks };
        store.run(load, 20.0);
        let outcome = store.run(load, 6.0);
        let percent = outcome.read_bytes * 100 / (outcome.writes * blocks * 4096);
        assert!(percent <= 5, "{load:?} at {latency_us} µs: {percent} % are read back");
    }
}

/// Another replica may limit the writer at any time, for example while its own backlog shrinks. A
/// lower depth has the same effect on this store.
#[test]
fn a_backlog_stays_cached_although_its_writer_slows_down_for_a_while() {
    for (blocks, fast_s, depth) in [(8, 4.0, 1), (8, 12.0, 1), (4, 8.0, 2)] {
        let mut store = CappedStore::new(1, CLOUD, 160, 24 * MIB);
        let load = Load { depth: 16, blocks };
        store.run(load, fast_s);
        store.run(Load { depth, blocks }, 12.0);
        store.run(load, 10.0);
        let outcome = store.run(load, 4.0);
        let moved = outcome.moved_bytes as f64 / (outcome.writes * blocks * 4096) as f64;
        assert!(moved <= 2.3, "{blocks} blocks, slow after {fast_s} s: {moved} times their size");
    }
}

#[test]
fn a_drive_reports_its_rate_its_pacing_and_a_stall() {
    let mut store = CappedStore::new(1, CLOUD, 96, 4 * MIB);
    store.run(LIGHT, 1.0);
    assert_eq!(store.report().paced_percent, 0);
    store.run(HEAVY, 12.0);
    let report = store.report();
    assert!((200..400).contains(&report.service_us) && report.paced_percent >= 50, "{report:?}");
    assert!((2700..=3100).contains(&report.recent.requests_per_s), "{report:?}");
    store.caps.latency_us = 60_000_000;
    store.run(HEAVY, 0.5);
    assert!(store.report().service_us >= 300_000, "{:?}", store.report());
}
