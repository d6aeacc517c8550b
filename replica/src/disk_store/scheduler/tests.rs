//! Shares and the background rate, in simulated time.

use super::{
    DriveScheduler, PassActivity,
    background::{RATE_MIN, SLOWDOWN_MAX_PERCENT},
    meter::{Direction, Queue},
};
use holdfast_types::StripeId;
use holdfast_wire::ClientLoad;

const MIB: u64 = 1 << 20;

fn load(weight: u32, depth: u32) -> ClientLoad {
    ClientLoad { weight, depth, slowdown_percent: 100, has_background: false, wants_report: false }
}

fn report(disk: &mut DriveScheduler, volume: usize, load: ClientLoad, now_ms: u64) -> Option<u32> {
    disk.report(StripeId::from_u128(volume as u128), load, now_ms).depth
}

#[test]
fn the_stripes_of_a_volume_have_one_weight_and_do_not_limit_each_other() {
    let stripe = |disk: &mut DriveScheduler, index, depth, now_ms| {
        let id = StripeId::from_u128(7 << 64).on(holdfast_types::StripePlace { index, count: 4 });
        disk.report(id, load(100, depth), now_ms).depth
    };
    let disk = &mut DriveScheduler::default();
    assert_eq!([stripe(disk, 0, 100, 0), stripe(disk, 1, 3200, 0)], [None; 2]);
    assert_eq!([0, 1, 2, 3].map(|index| stripe(disk, index, 3200, 10)), [None; 4]);
    assert_eq!(report(disk, 1, load(100, 3200), 10), None);
    assert_eq!([0, 1, 2, 3].map(|index| stripe(disk, index, 3200, 20)), [Some(800); 4]);
    // The only stripe that stays busy gets the whole share.
    stripe(disk, 2, 6400, 60);
    assert_eq!(stripe(disk, 2, 6400, 70), Some(3200));
}

#[test]
fn a_volume_is_limited_only_where_it_crowds_out_another() {
    type Case<'a> = (&'a [(u32, u32)], &'a [Option<u32>]);
    let cases: [Case<'_>; 6] = [
        (&[(100, 12_800)], &[None]),
        (&[(100, 12_800), (100, 100)], &[Some(200), None]),
        (&[(100, 12_800), (100, 10)], &[Some(2000), None]),
        (&[(100, 3200), (100, 2800)], &[None, None]),
        (&[(100, 12_000), (300, 12_000), (200, 400)], &[Some(200), Some(600), None]),
        (&[(100, 12_000), (300, 12_000)], &[Some(4000), None]),
    ];
    for (loads, expected) in cases {
        let mut disk = DriveScheduler::default();
        let mut round = || -> Vec<_> {
            let each = loads.iter().enumerate();
            each.map(|(at, (weight, depth))| report(&mut disk, at, load(*weight, *depth), 0))
                .collect()
        };
        round();
        assert_eq!(round(), expected, "{loads:?}");
    }
}

#[test]
fn a_share_ends_when_the_other_volume_stops_or_deepens() {
    let mut disk = DriveScheduler::default();
    report(&mut disk, 0, load(100, 100), 0);
    assert_eq!(
        report(&mut disk, 0, load(100, 12_800), 20),
        None,
        "a volume's own earlier report is ignored"
    );
    report(&mut disk, 1, load(100, 100), 20);
    assert_eq!(report(&mut disk, 0, load(100, 12_800), 40), Some(200));
    disk.tick(300, true, PassActivity::default());
    assert_eq!(report(&mut disk, 0, load(100, 12_800), 300), None);
}

#[test]
fn a_deep_volumes_share_grows_until_a_light_volume_slows_down() {
    for (harmless, expected) in [(200, 200..=400), (1200, 500..=1400), (10_000, 3200..=3200)] {
        let (mut disk, mut share) = (DriveScheduler::default(), 0);
        for now_ms in (0..20_000).step_by(100) {
            let slowdown_percent = if share > harmless { 200 } else { 100 };
            report(&mut disk, 0, ClientLoad { slowdown_percent, ..load(100, 100) }, now_ms);
            share = report(&mut disk, 1, load(100, 12_800), now_ms).unwrap();
            disk.tick(now_ms, true, PassActivity::default());
            match now_ms {
                10_100 => assert_eq!(share, 200, "a probe"),
                5000..10_000 => assert!(expected.contains(&share), "{share} for {harmless}"),
                _ => {}
            }
        }
    }
}

/// Runs two background tasks for 20 s beside a client whose slowdown is a function of their rate in
/// MiB/s. Returns their mean rate and the largest transfer, both over the last 15 s.
fn background_beside(slowdown_percent: impl Fn(u64) -> u64) -> (u64, usize) {
    let (mut disk, mut bytes, mut largest, mut recent) = (DriveScheduler::default(), [0, 0], 0, 0);
    report(&mut disk, 0, load(100, 80), 0);
    let mut grants = [(); 2].map(|()| disk.background.grant(4 << 20));
    for now_ms in 0..20_000 {
        if now_ms % 100 == 0 {
            let percent = slowdown_percent(std::mem::take(&mut recent) * 10 / MIB) as u32;
            report(&mut disk, 0, ClientLoad { slowdown_percent: percent, ..load(100, 80) }, now_ms);
            disk.tick(now_ms, true, PassActivity::default());
        }
        disk.background.advance(now_ms);
        for (grant, bytes) in grants.iter_mut().zip(&mut bytes) {
            if disk.background.is_due(*grant) {
                recent += grant.bytes as u64;
                if now_ms >= 5000 {
                    (*bytes, largest) = (*bytes + grant.bytes as u64, largest.max(grant.bytes));
                }
                *grant = disk.background.grant(4 << 20);
            }
        }
    }
    assert!(bytes[0].abs_diff(bytes[1]) * 3 < bytes[0], "a task starves: {bytes:?}");
    ((bytes[0] + bytes[1]) / 15 / MIB, largest)
}

#[test]
fn background_work_takes_what_clients_leave_and_at_least_its_minimum() {
    for (left, normal) in [(200, 1), (1000, 1), (1000, 3)] {
        let (rate, _) =
            background_beside(|rate| normal * (100 + (SLOWDOWN_MAX_PERCENT - 100) * rate / left));
        assert!((left * 7 / 10..=left * 12 / 10).contains(&rate), "{rate} MiB/s of {left}");
    }
    let (rate, largest) = background_beside(|rate| if rate > 18 { 1000 } else { 100 });
    assert!((RATE_MIN / MIB..24).contains(&rate) && largest == 64 << 10, "{rate}, {largest}");
}

#[test]
fn the_minimum_holds_on_a_disk_that_takes_20_ms_for_each_transfer() {
    let (mut disk, mut bytes) = (DriveScheduler::default(), 0);
    for now_ms in (0..10_000).step_by(20) {
        disk.tick(now_ms, true, PassActivity::default());
        bytes += disk.background.grant(4 << 20).bytes as u64;
    }
    assert!(bytes.abs_diff(10 * RATE_MIN) < 3 * MIB, "{bytes}");
}

#[test]
fn background_work_is_unlimited_only_without_clients() {
    let mut disk = DriveScheduler::default();
    let backup = ClientLoad { has_background: true, ..load(100, 0) };
    for (now_ms, reported, has_requests, rate) in [
        (0, None, false, None),
        (100, None, true, Some(RATE_MIN)),
        (200, Some(backup), true, None),
        (300, Some(load(100, 80)), true, Some(RATE_MIN)),
        (1300, None, false, None),
    ] {
        reported.map(|load| report(&mut disk, 0, load, now_ms));
        disk.tick(now_ms, has_requests, PassActivity::default());
        assert_eq!(disk.background.rate(), rate, "at {now_ms} ms");
    }
}

#[test]
fn the_background_rate_drops_periodically_to_probe_latency() {
    let (mut disk, mut probes) = (DriveScheduler::default(), Vec::new());
    for now_ms in (0..25_000).step_by(100) {
        report(&mut disk, 0, ClientLoad { has_background: true, ..load(100, 80) }, now_ms);
        disk.tick(now_ms, true, PassActivity::default());
        probes.extend((disk.background.rate() == Some(RATE_MIN)).then_some(now_ms / 100));
    }
    assert_eq!(probes, [0, 1, 2, 3, 100, 101, 102, 103, 200, 201, 202, 203]);
}

#[test]
fn paced_volumes_take_turns_by_weight_and_keep_their_own_order() {
    let (mut disk, volume) = (DriveScheduler::default(), |nth| StripeId::from_u128(nth).volume());
    disk.report(volume(2).first_stripe(), load(200, 100), 0);
    let mut records = [(1, 0), (1, 1), (1, 2), (2, 0), (2, 1), (2, 2), (2, 3), (3, 0)].into();
    disk.order(&mut records, |(nth, _)| (volume(*nth), 8192));
    assert_eq!(records, [(1, 0), (2, 0), (3, 0), (2, 1), (1, 1), (2, 2), (2, 3), (1, 2)]);
}

/// The drive completes one write and nine reads in every 10 ms.
#[test]
fn reads_raise_no_peak_and_explain_few_writes_only_if_they_queue() {
    for (reads, recent) in [(0, 90..=110), (4, 900..=1100)] {
        let mut disk = DriveScheduler::default();
        for now_ms in 1..=5000 {
            let direction = if now_ms % 10 == 0 { Direction::Write } else { Direction::ClientRead };
            disk.meter.completed(4096, direction);
            disk.meter.sample(now_ms, Queue { operations: 4 + reads, reads, ..Queue::default() });
            if now_ms % 100 == 0 {
                disk.tick(now_ms, true, PassActivity::default());
            }
        }
        let report = disk.meter.report(disk.others, 2);
        assert!(recent.contains(&report.recent.requests_per_s), "{report:?}");
        assert!((90..=110).contains(&report.peak.requests_per_s), "{report:?}");
    }
}

/// A cgroup lets a tenth of a second's reads pass at once, and then none. A slow CPU spreads them out.
#[test]
fn a_cap_that_is_refilled_in_steps_shows_in_every_report_until_the_load_ends() {
    for passing_ms in [10, 30, 50] {
        let mut disk = DriveScheduler::default();
        for now_ms in 1..=4000 {
            let (is_loaded, is_passing) = (now_ms <= 3000, now_ms % 100 < passing_ms);
            for _ in 0..if is_loaded && is_passing { 300 / passing_ms } else { 0 } {
                disk.meter.completed(4096, Direction::ClientRead);
            }
            let reads = if is_loaded && !is_passing { 16 } else { 0 };
            disk.meter.sample(now_ms, Queue { operations: reads, reads, ..Queue::default() });
            if now_ms % 100 == 0 {
                disk.tick(now_ms, true, PassActivity::default());
            }
            let delay_us = disk.describe().read_delay_us;
            let is_due = (1000..=3000).contains(&now_ms);
            assert!(!is_due || delay_us >= 1000, "{passing_ms}: {delay_us} µs at {now_ms} ms");
        }
        assert_eq!(disk.describe().read_delay_us, 0, "{passing_ms}");
    }
}

#[test]
fn no_report_overflows() {
    let mut disk = DriveScheduler::default();
    for (volume, value) in [u32::MAX, 0, 1, u32::MAX].into_iter().enumerate() {
        let extreme = ClientLoad { slowdown_percent: u32::MAX, ..load(value, u32::MAX) };
        report(&mut disk, volume, ClientLoad { has_background: true, ..extreme }, 0);
        disk.tick(0, true, PassActivity::default());
    }
    assert_eq!(disk.background.rate(), Some(RATE_MIN));
}

#[test]
fn the_parts_of_a_drive_share_weights_the_background_rate_and_the_apply_depth() {
    let (mut first, mut second) = (DriveScheduler::default(), DriveScheduler::default());
    second.join(first.drive.clone(), 1);
    assert_eq!(report(&mut first, 0, load(1000, 3200), 0), None);
    assert_eq!(report(&mut second, 1, load(100, 3200), 0), Some(320));
    let depth_alone = first.apply_depth_max();
    for now_ms in [100, 200] {
        for part in [&mut first, &mut second] {
            part.background.grant(4 << 20);
            part.tick(now_ms, true, PassActivity { is_applying: true, ..PassActivity::default() });
        }
    }
    assert_eq!([first.background.rate(), second.background.rate()], [Some(RATE_MIN / 2); 2]);
    assert_eq!(second.apply_depth_max(), depth_alone / 2);
    second.tick(2000, false, PassActivity::default());
    assert_eq!((second.background.rate(), second.apply_depth_max()), (None, depth_alone));
}

#[test]
fn a_light_neighbour_does_not_starve_a_volume_behind_an_apply_pass() {
    let shares = [0, 4, 64].map(|depth| {
        let disk = &mut DriveScheduler::default();
        disk.tick(0, true, PassActivity { depth, ..PassActivity::default() });
        report(disk, 1, load(100, 100), 0);
        report(disk, 2, load(100, 25_600), 0)
    });
    assert_eq!(shares, [200, 200, 1600].map(Some));
}
