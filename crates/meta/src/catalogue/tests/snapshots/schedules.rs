//! Schedules and their retention.

use super::*;

pub(super) fn set(name: &str, interval_s: u64, keep: u32) -> SnapshotChange {
    let schedule = Some(Schedule { interval_s, keep, last_s: 0 });
    SnapshotChange::SetSchedule { volume: VOLUME, name: name.parse().unwrap(), schedule }
}

fn scheduled(catalogue: &mut Catalogue, n: u128, schedule: &str) {
    let (created_ms, name) = (n as u64 * 3_600_000, format!("s{n}"));
    take(
        catalogue,
        n,
        SnapshotLabel { schedule: named(schedule).name, created_ms, ..named(&name) },
    );
}

#[test]
fn intervals_are_counted_from_a_monday_at_midnight() {
    // Wednesday, 1 January 2025, 12:34:56 UTC.
    let due = |interval_s| Schedule { interval_s, keep: 1, last_s: 1_735_734_896 }.due_s();
    assert_eq!(
        [due(3600), due(86_400), due(604_800)],
        [1_735_736_400, 1_735_776_000, 1_736_121_600]
    );
}

#[test]
fn retention_deletes_only_the_oldest_snapshots_of_its_own_schedule() {
    let mut catalogue = sample();
    apply(&mut catalogue, set("hourly", 3600, 2));
    apply(&mut catalogue, set("daily", 86_400, 1));
    take(&mut catalogue, 1, named("manual"));
    scheduled(&mut catalogue, 2, "daily");
    (3..=5).for_each(|n| scheduled(&mut catalogue, n, "hourly"));
    assert_eq!(listed(&catalogue), ["demo@manual", "demo@s2", "demo@s4", "demo@s5"]);
    assert_eq!(demo(&catalogue).schedules.snapshots[&"hourly".parse().unwrap()].due_s(), 6 * 3600);

    let name = "hourly".parse().unwrap();
    apply(&mut catalogue, SnapshotChange::SetSchedule { volume: VOLUME, name, schedule: None });
    apply(&mut catalogue, set("hourly", 3600, 1));
    (6..=7).for_each(|n| scheduled(&mut catalogue, n, "hourly"));
    assert_eq!(listed(&catalogue), ["demo@manual", "demo@s2", "demo@s4", "demo@s5", "demo@s7"]);
}

#[test]
fn retention_skips_an_attached_snapshot_until_it_is_detached() {
    let mut catalogue = sample();
    apply(&mut catalogue, set("hourly", 3600, 1));
    scheduled(&mut catalogue, 1, "hourly");
    apply(&mut catalogue, clones::clone_of(1, "demo@s1", 1));
    let volume = clones::CLONE;
    catalogue
        .apply(&Command::Attach {
            volume,
            node: node_id(1),
            access: Access::Unnumbered { read_only: true },
        })
        .unwrap();
    scheduled(&mut catalogue, 2, "hourly");
    assert_eq!(listed(&catalogue), ["demo@s1", "demo@s2"]);
    catalogue.apply(&Command::Detach { volume }).unwrap();
    scheduled(&mut catalogue, 3, "hourly");
    assert_eq!(listed(&catalogue), ["demo@s3"]);
}

#[test]
fn from_level_7_only_a_frequent_schedule_expires_without_a_controller() {
    let [v6, v7] = [crate::FeatureLevel::V6, crate::FeatureLevel::V7];
    for (level, interval_s, kept) in [(v6, 3600, 1), (v7, 60, 1), (v7, 3600, 2)] {
        let mut catalogue = sample();
        catalogue.apply(&Command::RaiseFeatureLevel { level }).unwrap();
        apply(&mut catalogue, set("some", interval_s, 1));
        (1..=2).for_each(|n| scheduled(&mut catalogue, n, "some"));
        assert_eq!(listed(&catalogue).len(), kept, "{level:?}, every {interval_s} s");
    }
}

#[test]
fn a_schedule_that_could_not_work_is_refused() {
    let mut catalogue = sample();
    for invalid in
        [set("a", 0, 1), set("a", u64::MAX, 1), set("a", 60, 0), set(&"a".repeat(48), 60, 1)]
    {
        assert!(matches!(reject(&mut catalogue, &Command::Snapshot(invalid)), Rejected::Text(_)));
    }
    apply(&mut catalogue, set("a", 60, 1000));
    assert!(matches!(refuse(&mut catalogue, set("b", 60, 1)), Why::Limit(_)));
}

/// Sets `hourly` for `demo`, or else for the label `tier=gold`. A count of 0 removes it.
fn put(volume: Option<VolumeId>, keep: u32, daily: u32) -> Command {
    let selector = volume.is_none().then(|| ("tier".into(), "gold".into())).into_iter().collect();
    let options =
        crate::ScheduleOptions { selector, keep_periods: [daily, 0, 0], ..Default::default() };
    let schedule = Schedule { interval_s: 3600, keep, last_s: 0 };
    let spec =
        (keep > 0).then(|| Box::new(crate::ScheduleSpec { target: None, schedule, options }));
    let key = (crate::ScheduleAction::Snapshot, "hourly".parse().unwrap());
    Command::Backup(crate::BackupChange::PutSchedule { volume, key, spec })
}

fn label(key: &str, value: Option<&str>) -> Command {
    Command::LabelVolume { volume: VOLUME, changes: [(key.into(), value.map(Into::into))].into() }
}

#[test]
fn a_selector_follows_the_labels_and_yields_to_the_volume() {
    let mut catalogue = sample();
    for (command, keep) in [
        (put(None, 2, 0), None),
        (label("tier", Some("gold")), Some(2)),
        (put(None, 3, 0), Some(3)),
        (put(Some(VOLUME), 9, 0), Some(9)),
        (put(None, 4, 0), Some(9)),
        (put(Some(VOLUME), 0, 0), Some(4)),
        (label("tier", Some("tin")), None),
        (label("tier", Some("gold")), Some(4)),
        (put(None, 0, 0), None),
    ] {
        catalogue.apply(&command).unwrap();
        assert!(
            demo(&catalogue).all_schedules().map(|(_, it)| it.schedule.keep).eq(keep),
            "{command:?}"
        );
    }
    assert!(demo(&catalogue).schedules.options.is_empty());
    reject(&mut catalogue, &put(None, 1, 1000));
}

#[test]
fn the_count_is_not_applied_with_periods_or_after_a_recovery() {
    let recovered = label(crate::RECOVERED_LABEL, Some("1"));
    let counted = Command::Snapshot(set("hourly", 3600, 1));
    for (commands, kept) in [
        (vec![put(Some(VOLUME), 1, 2)], 3),
        (vec![put(Some(VOLUME), 1, 0)], 1),
        (vec![put(Some(VOLUME), 1, 0), recovered.clone()], 3),
        // At level 5, the result must equal that of release 0.5.
        (vec![counted, recovered], 1),
    ] {
        let mut catalogue = sample();
        commands.iter().for_each(|it| _ = catalogue.apply(it).unwrap());
        (1..=3).for_each(|n| scheduled(&mut catalogue, n, "hourly"));
        assert_eq!(listed(&catalogue).len(), kept, "{commands:?}");
    }
}
