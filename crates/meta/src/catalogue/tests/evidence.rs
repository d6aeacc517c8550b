//! Generated histories for the evidence of deletions (ADR 0122). A catalogue forks: one history writes
//! the disks, and the other, which was restored from an image, judges them.

use super::random::{RandomCommands, first_catalogue};
use super::*;
use crate::raft::{ReplicatedState, snapshot};
use crate::{FeatureLevel, Incarnation, ProgressChange, ReplicaLabel, TrashChange};
use holdfast_types::Lsn;
use rand::{RngExt, SeedableRng, seq::IteratorRandom};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;

const GROUP: Incarnation = Incarnation::FIRST;
const SEEDS: u64 = 30;

struct History {
    catalogue: Catalogue,
    commands: RandomCommands,
    rng: ChaCha8Rng,
}

impl History {
    fn after(catalogue: &Catalogue, seed: u64) -> Self {
        let (commands, rng) = (RandomCommands::new(seed), ChaCha8Rng::seed_from_u64(!seed));
        Self { catalogue: catalogue.clone(), commands, rng }
    }

    fn new(level: FeatureLevel, seed: u64) -> Self {
        let mut catalogue = first_catalogue();
        catalogue.apply(&Command::RaiseFeatureLevel { level }).unwrap();
        catalogue.apply(&Command::InitCluster { cluster: ClusterId::from_u128(1) }).unwrap();
        let mut history = Self::after(&catalogue, seed);
        (0..300).for_each(|_| history.step(|_| true));
        history
    }

    /// Applies a random command that `allows` accepts, and that needs no higher feature level.
    fn step(&mut self, allows: impl Fn(&Command) -> bool) {
        let command = match self.rng.random_range(0..8) {
            0 => self.commands.next_for_trash(&self.catalogue),
            1 => return self.drop_a_voter(),
            _ => self.commands.next(&self.catalogue),
        };
        // The generator makes up labels, which no replica of these histories has.
        let is_possible =
            !matches!(command, Command::Adopt { .. } | Command::ReportReplicas { .. });
        if is_possible
            && allows(&command)
            && command.minimum_level() <= self.catalogue.feature_level()
        {
            let _ = self.catalogue.apply(&command);
        }
    }

    /// Replaces a replica whose node is away.
    fn drop_a_voter(&mut self) {
        let Some(it) = self.catalogue.stripes().choose(&mut self.rng) else { return };
        let (stripe, epoch, generation) = (it.id, it.volume.epoch, it.set.generation);
        let mut members: Vec<_> = it.set.members.iter().map(|it| it.replica).collect();
        let Some(replica) = members.pop() else { return };
        let _ = self.catalogue.apply(&Command::ChangeSet { stripe, epoch, generation, members });
        let generation = generation.next();
        let _ = self.catalogue.apply(&Command::DropReplica { stripe, generation, replica });
    }

    /// The replicas of the active volumes, with current labels.
    fn replicas(&self) -> Vec<FoundReplica> {
        let mut found = Vec::new();
        for stripe in
            self.catalogue.stripes().filter(|it| it.volume.phase == LifecyclePhase::Active)
        {
            found.extend(stripe.set.all().map(|copy| FoundReplica {
                node: copy.node,
                disk: copy.disk,
                stripe: stripe.id,
                state: ReplicaState {
                    replica: copy.replica,
                    history: stripe.history,
                    last: Lsn::new(9),
                    last_epoch: stripe.volume.epoch,
                    commit: Lsn::new(9),
                    intact: copy.ready,
                },
                label: ReplicaLabel::of(&self.catalogue, stripe, GROUP),
                has_local_origin: false,
            }));
        }
        found
    }

    /// No voter answers, so only the catalogue's records can permit the deletion.
    fn verdict(&self, found: &FoundReplica) -> Result<(), RetainReason> {
        self.catalogue.may_destroy(GROUP, Destruction::Delete, found, &[])
    }

    fn is_orphan(&self, found: &FoundReplica) -> bool {
        self.catalogue.is_orphan(GROUP, found.stripe, &found.state, found.label.as_ref())
    }

    fn purge_all(&mut self) {
        for it in self.catalogue.trash().cloned().collect::<Vec<_>>() {
            let (volume, version) = (it.id, it.trash_version);
            let purge = TrashChange::Purge { volume, version, snapshots: Vec::new() };
            self.catalogue.apply(&Command::Trash(purge)).unwrap();
        }
    }

    /// Unlists the replicas of deleted volumes as their nodes do, whether they keep them or not.
    fn unlist_all(&mut self, disks: &[FoundReplica]) {
        let deleting =
            self.catalogue.stripes().filter(|it| it.volume.phase != LifecyclePhase::Active);
        let listed: Vec<_> = deleting.map(|it| (it.id, it.set.clone())).collect();
        for (stripe, set) in listed {
            for &ReplicaMember { replica, .. } in set.all() {
                let found = disks.iter().find(|it| it.state.replica == replica);
                if found.is_some_and(|it| self.verdict(it) == Err(RetainReason::NewerLabel)) {
                    let replicas = Vec::new();
                    let gap = ProgressChange::Outdated { incarnation: GROUP, now_us: 1, replicas };
                    self.catalogue.apply(&Command::Progress(gap)).unwrap();
                }
                self.catalogue.apply(&Command::ReplicaGone { stripe, replica }).unwrap();
            }
        }
    }
}

#[test]
fn no_command_lets_a_restored_catalogue_destroy_what_was_created_or_undeleted_since() {
    let mut seen = BTreeMap::<_, u32>::new();
    let levels = [FeatureLevel::V8, FeatureLevel::V9];
    for (level, seed) in levels.into_iter().flat_map(|it| (0..SEEDS).map(move |seed| (it, seed))) {
        let mut lost = History::new(level, seed);
        let image = lost.catalogue.clone();
        for it in image.trash() {
            let name = format!("u{}", it.id).parse().unwrap();
            let undelete = TrashChange::Undelete { volume: it.id, name };
            lost.catalogue.apply(&Command::Trash(undelete)).unwrap();
        }
        (0..100).for_each(|_| lost.step(|_| true));
        let mut disks = lost.replicas();
        disks.retain(|it| image.volume(it.stripe.volume()).is_none_or(Volume::is_in_trash));

        let mut restored = History::after(&image, seed + SEEDS);
        for step in 0..120 {
            match step {
                40 => restored.purge_all(),
                80 => restored.unlist_all(&disks),
                // An operator who gives a volume a new term, or undeletes it, has decided anew.
                _ => restored.step(|it| {
                    !matches!(
                        it,
                        Command::Trash(TrashChange::Put { .. } | TrashChange::Undelete { .. })
                    )
                }),
            }
            for found in &disks {
                let verdict = restored.verdict(found);
                assert!(verdict.is_err(), "level {level}, seed {seed}, step {step}: {found:?}");
                let (now, id) = (&restored.catalogue, found.stripe.volume());
                let volume = lost.catalogue.volume(id).unwrap();
                // Level 8 cannot tell a purge that has missed an undelete, until it has a gap.
                if level == FeatureLevel::V9 || image.volume(id).is_none() {
                    assert!(
                        !now.has_deleted(&lost.catalogue, volume),
                        "seed {seed}: its key is erased"
                    );
                }
                if now.stripe(found.stripe).is_none() {
                    assert!(restored.is_orphan(found), "seed {seed}: it cannot be adopted");
                    let kind = match now.dropped.get(found.state.replica) {
                        Some(_) => "dropped",
                        None if now.has_returned(found.state.replica) => "unlisted",
                        None if found.state.intact => "unknown",
                        None => "damaged",
                    };
                    *seen.entry((level, kind)).or_default() += 1;
                }
            }
        }
    }
    assert_eq!(seen.len(), 8, "{seen:?}");
}

#[test]
fn a_deletion_covers_every_earlier_state_of_its_replicas_and_its_key() {
    let mut covered = 0;
    for seed in 0..SEEDS {
        let mut history = History::new(FeatureLevel::V9, seed);
        let (export, disks) = (history.catalogue.clone(), history.replicas());
        (0..200).for_each(|_| history.step(|_| true));
        history.purge_all();
        history.unlist_all(&disks);
        let now = &history.catalogue;
        assert_eq!(now.last_gap(GROUP), GROUP, "seed {seed}: a replica was kept");
        for found in disks.iter().filter(|it| now.stripe(it.stripe).is_none()) {
            let (id, replica) = (found.stripe.volume(), found.state.replica);
            assert!(now.has_deleted(&export, export.volume(id).unwrap()), "seed {seed}");
            assert!(!now.has_never_known(id), "seed {seed}");
            // The replicas of a removed node or disk stay.
            if now.dropped.get(replica).is_some() || now.has_returned(replica) {
                let verdict = history.verdict(found);
                assert!(matches!(verdict, Ok(()) | Err(RetainReason::NotOwned)), "seed {seed}");
                assert!(!history.is_orphan(found), "seed {seed}");
                covered += 1;
            }
        }
        assert!(now.has_never_known(VOLUME));
        let state = ReplicatedState { catalogue: Arc::new(now.clone()), ..Default::default() };
        assert_eq!(*snapshot::decode(&snapshot::encode(&state)).unwrap().catalogue, *now);
    }
    assert!(covered > SEEDS, "{covered}");
}
