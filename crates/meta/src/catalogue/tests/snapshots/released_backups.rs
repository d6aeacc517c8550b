//! Below feature level 7, backup commands have the outcomes and store the bytes of release 0.6.

use super::{
    backups::{put_target, view_id},
    *,
};
use crate::{
    BACKUP_LABEL, BackupChange as Change, BackupCheck, BackupJob, BackupKind, DrillChange,
    DrillSuccess, FeatureLevel, Incarnation, Inflow, InflowGuard, InflowStage, NewClone, Schedule,
    ScheduleAction, ScheduleOptions, ScheduleSpec, TargetName, Volume,
};
use holdfast_types::VolumeId;
use rand::{RngExt, SeedableRng, seq::IteratorRandom};
use rand_chacha::ChaCha8Rng;

/// The checksum that release 0.6 computes in the test below.
const RELEASED_CHECKSUM: u32 = 437_084_335;

/// Takes a snapshot, and begins a job from it.
fn begin_job(catalogue: &Catalogue, n: u128, job: BackupJob, is_own: bool) -> Vec<Command> {
    let labels = is_own.then(|| (BACKUP_LABEL.to_owned(), job.target.to_string()));
    let label = SnapshotLabel { labels: labels.into_iter().collect(), ..named(&format!("s{n}")) };
    let label = SnapshotLabel { created_ms: 1000 * n as u64, ..label };
    vec![
        Command::Snapshot(begin(n, label, &[1])),
        Command::Snapshot(SnapshotChange::Finish(vec![(id(n), Lsn::new(n as u64))])),
        Command::Backup(Change::Begin(vec![(view_of(catalogue, n), job)])),
    ]
}

fn view_of(catalogue: &Catalogue, n: u128) -> NewClone {
    let mut volume = demo(catalogue).summary();
    volume.name = crate::VolumeName::parse_with_snapshot(&format!("demo@s{n}")).unwrap();
    volume.id = view_id(n).first_stripe();
    volume.set.members = vec![ReplicaMember { replica: replica(100 + n), ..member(1) }];
    NewClone { snapshot: id(n), volume, rules: PlacementRules::default() }
}

/// The commands of step `n`.
fn step(rng: &mut ChaCha8Rng, catalogue: &Catalogue, n: u128) -> Vec<Command> {
    let target: TargetName = if rng.random_bool(0.7) { "store" } else { "other" }.parse().unwrap();
    let (volume, epoch, number) = (VOLUME, demo(catalogue).epoch, n as u64);
    let repository = if rng.random() { VOLUME } else { VolumeId::from_u128(9) };
    let (name, keep_s) = ("daily".parse().unwrap(), rng.random::<bool>().then_some(60));
    let stage = match rng.random() {
        true => InflowStage::Standby { position: format!("{{\"Backup\":{n}}}"), promote: false },
        false => InflowStage::Restore {
            point: "p".to_owned().into(),
            cursor: number % 7,
            done_bytes: number,
        },
    };
    let drill = |change| Change::Drill { volume, target: target.clone(), requested_ms: 7, change };
    let change = match rng.random_range(0..26) {
        0 | 1 => match put_target("file:///a") {
            Change::PutTarget(_, record) => Change::PutTarget(target, record),
            other => other,
        },
        2 => Change::RemoveTarget(target),
        3..=6 => {
            let kinds = [BackupKind::Manual, BackupKind::Base, BackupKind::Scheduled(name)];
            let (kind, name) = (kinds[n as usize % 3].clone(), format!("b{n}").parse().unwrap());
            let (group, started_ms) = (Vec::new(), 1000 * number);
            let job = BackupJob { id: number, target, name, kind, group, full: false, started_ms };
            return begin_job(catalogue, n, job, rng.random_bool(0.8));
        }
        7..=10 => {
            let jobs = catalogue.backup_jobs(volume, &target);
            let Some((view, job)) = jobs.into_iter().choose(rng) else { return Vec::new() };
            Change::End { view: view.id, job: job.id, is_complete: rng.random_bool(0.7) }
        }
        11 => Change::NoteError { volume, target, error: format!("error {n}") },
        12 => {
            let (root, damage) = (number, (number, keep_s.map(|_| "damage".to_owned())));
            let check = Box::new(BackupCheck { repository, root, damage, ..Default::default() });
            Change::NoteCheck { volume, target, check }
        }
        13 | 14 => {
            let actions = [ScheduleAction::Snapshot, ScheduleAction::Backup, ScheduleAction::Drill];
            let spec = keep_s.map(|interval_s| ScheduleSpec {
                target: (!n.is_multiple_of(3)).then_some(target),
                schedule: Schedule { interval_s, keep: 2, last_s: number },
                options: ScheduleOptions { keep_periods: [n as u32 % 2; 3], ..Default::default() },
            });
            let key = (actions[n as usize % 3], name);
            Change::PutSchedule { volume: Some(volume), key, spec: spec.map(Box::new) }
        }
        15 => Change::Protect { volume, protection: keep_s.map(|keep_s| (target, keep_s)) },
        16 => drill(DrillChange::Request(keep_s.map(|_| name))),
        17 => {
            let newest = catalogue.snapshots_of(volume).filter_map(Snapshot::lsn).max();
            let view = view_of(catalogue, newest.map_or(0, |it| it.get().into()));
            drill(DrillChange::Compare(Box::new(view), number))
        }
        18 => {
            drill(DrillChange::End(Some(keep_s.map(|_| DrillSuccess::default()).ok_or("e".into()))))
        }
        19 => Change::Demote { volume, target, repository },
        20 => Change::Advance { volume, epoch, stage },
        21 if rng.random() => Change::Promote(volume),
        21 => Change::SetGuard { volume, from: InflowGuard::Unmarked, to: InflowGuard::Marked },
        22 => Change::EndInflow { volume, epoch, keep_s },
        23 => Change::PromoteLocally { volume, epoch, repository },
        24 => Change::Relink { volume, target, repository, keep_s },
        _ => Change::FindInflow {
            volume,
            epoch,
            inflow: Inflow { target, repository, stage }.into(),
        },
    };
    vec![Command::Backup(change)]
}

#[test]
fn random_backup_commands_give_the_results_of_release_0_6() {
    let mut checksum = crc32fast::Hasher::new();
    for seed in 0..40 {
        let (mut rng, mut catalogue) = (ChaCha8Rng::seed_from_u64(seed), sample());
        catalogue.apply(&Command::RaiseFeatureLevel { level: FeatureLevel::V6 }).unwrap();
        for n in 1..=150 {
            if demo(&catalogue).phase == LifecyclePhase::Deleting {
                break;
            }
            if n == 120 && seed % 4 == 0 {
                catalogue = catalogue.restored(Incarnation::FIRST, Incarnation(5000));
            }
            let mut commands = step(&mut rng, &catalogue, n);
            commands.extend((n == 130).then_some(Command::DeleteVolume { volume: VOLUME }));
            for command in &commands {
                checksum.update(&holdfast_types::codec::encode(&catalogue.apply(command)));
            }
            for volume in catalogue.volumes().filter(|it| it.phase == LifecyclePhase::Active) {
                let mut bytes = Vec::new();
                volume.write_lowest(&mut bytes);
                assert_eq!(&Volume::read(&bytes).unwrap(), volume);
                checksum.update(&bytes);
            }
            checksum.update(listed(&catalogue).concat().as_bytes());
        }
    }
    assert_eq!(checksum.finalize(), RELEASED_CHECKSUM);
}
