//! Seeded histories of one machine, whose media are wiped, hidden and returned between its starts, and
//! whose node crashes between any two durable steps. The catalogue is the real one.

use super::*;
use holdfast_meta::{DiskSpec, FillLimits, NewVolume, NodeSpec, ReplicaMember, TrashChange};
use holdfast_types::{HistoryId, ReplicaId, VolumeId};

const SEEDS: u64 = 500;
const ME: NodeId = NodeId::from_u128(1);
const LIMITS: FillLimits = FillLimits { nearly_full: 50, full: 60 };

struct Medium {
    path: PathBuf,
    is_declared: bool,
    /// The disk whose data the medium really has.
    holds: Option<DriveId>,
    /// What an inspection finds instead of that.
    obstacle: Option<Contents>,
    known: DriveId,
    first: Drive,
    is_open: bool,
}

#[derive(Default)]
struct World {
    random: u64,
    catalogue: Catalogue,
    media: Vec<Medium>,
    placement: PlacementConfig,
    /// The volumes that no step may take out of the catalogue.
    kept: Vec<VolumeId>,
    ids: u128,
    steps: BTreeSet<&'static str>,
}

fn tags(tag: &str) -> Tags {
    [tag.parse().unwrap()].into()
}

impl World {
    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % bound
    }

    fn apply(&mut self, command: Command) {
        self.catalogue.apply(&command).unwrap();
    }

    fn with_node() -> Self {
        let (mut world, (zone, peer, api, nbd)) = (Self::default(), Default::default());
        world.apply(Command::PutNode(NodeSpec { id: ME, name: "n1".into(), zone, peer, api, nbd }));
        world
    }

    fn new_drive(&mut self) -> DriveId {
        self.ids += 1;
        DriveId::from_u128(0x100 + self.ids)
    }

    fn register(&mut self, drive: DriveId, path: &Path, capacity_bytes: u64) {
        let (id, path) = (drive.first_part(), path.display().to_string());
        self.apply(Command::PutDisk(DiskSpec { id, node: ME, path, capacity_bytes }));
    }

    fn tag(&mut self, drive: DriveId, tag: &str) {
        let (owner, add, remove) = (TagOwner::Disk(drive), tags(tag), Tags::new());
        self.apply(Command::ChangeTags { owner, add, remove });
    }

    fn new(seed: u64) -> Self {
        let mut world = Self { random: seed, ..Self::with_node() };
        for index in 0..=world.below(3) {
            let (drive, path) = (world.new_drive(), PathBuf::from(format!("/d{index}")));
            world.register(drive, &path, 1 << 40);
            world.tag(drive, &format!("own{index}"));
            let declaration = world.below(3);
            match declaration {
                1 => world.tag(drive, EPHEMERAL_TAG),
                2 => drop(world.placement.disk_tags.insert(path.clone(), tags(EPHEMERAL_TAG))),
                _ => {}
            }
            (0..world.below(3)).for_each(|_| world.add_volume(drive));
            let limits = (world.below(2) == 0).then_some(LIMITS);
            world.apply(Command::SetFillLimits { drive, limits });
            let draining = world.below(4) == 0;
            world.apply(Command::DrainDisk { drive, draining });
            world.media.push(Medium {
                path,
                is_declared: declaration > 0,
                holds: Some(drive),
                obstacle: None,
                known: drive,
                first: world.catalogue.drive(drive).unwrap().clone(),
                is_open: true,
            });
        }
        world
    }

    /// Adds a volume with one replica, which is live, in the trash, or held there.
    fn add_volume(&mut self, drive: DriveId) {
        self.ids += 1;
        let (id, replica) = (VolumeId::from_u128(self.ids), ReplicaId::from_u128(self.ids));
        self.apply(Command::create(NewVolume {
            id,
            name: format!("v{}", self.ids).parse().unwrap(),
            size_bytes: 1 << 20,
            logical_block_bytes: 512,
            history: HistoryId::from_u128(9),
            members: vec![ReplicaMember {
                replica,
                node: ME,
                disk: drive.first_part(),
                ready: true,
            }],
            replicas: 1,
            min_replicas: 1,
        }));
        let kind = self.below(3);
        if kind > 0 {
            self.apply(Command::Trash(TrashChange::Put { volume: id, now_s: 0, keep_s: 60 }));
        }
        if kind == 2 {
            self.apply(Command::Trash(TrashChange::SetTerm(id, None)));
        }
        self.kept.push(id);
    }

    /// Starts the node, which opens what it finds.
    fn start(&mut self) {
        for medium in &mut self.media {
            medium.is_open = medium.obstacle.is_none() && medium.holds.is_some();
            medium.known = medium.holds.filter(|_| medium.is_open).unwrap_or(medium.known);
        }
    }

    fn disturb(&mut self) {
        use Contents::{Foreign, Missing, Unreadable};
        for index in 0..self.media.len() {
            let (is_wiped, obstacle) = (self.below(3) == 0, self.below(6) as usize);
            let medium = &mut self.media[index];
            // A new disk that lacks its predecessor's declaration is like any durable disk.
            let is_inheriting = self.catalogue.drives().any(awaits_replacement);
            medium.holds = medium.holds.filter(|_| !is_wiped || is_inheriting);
            medium.obstacle = [Foreign, Missing, Unreadable].get(obstacle).copied();
        }
    }

    fn observe(&self) -> Observation {
        let mut seen =
            Observation { me: ME, placement: self.placement.clone(), ..Default::default() };
        for it in &self.media {
            if it.is_open {
                seen.open.insert(it.known, it.path.clone());
            } else {
                let contents =
                    it.obstacle.or(it.holds.map(Contents::Disk)).or(Some(Contents::Empty));
                let place =
                    UnopenedPath { known: Some(it.known), contents, device_capacity_bytes: None };
                seen.unopened.insert(it.path.clone(), place);
            }
        }
        seen
    }

    /// Runs one pass, and crashes before the durable change for which `fuel` has run out.
    fn pass(&mut self, fuel: &mut u64) -> bool {
        let (seen, catalogue) = (self.observe(), self.catalogue.clone());
        let mut burn = || fuel.checked_sub(1).map(|left| *fuel = left).is_some();
        let steps = plan(&catalogue, &seen);
        for step in &steps {
            let name = match *step {
                Step::Format(old) if burn() => self.format(old),
                Step::Remove(_) => "remove",
                _ => "other",
            };
            self.steps.insert(name);
            step.commands(&catalogue)
                .into_iter()
                .take_while(|_| burn())
                .for_each(|it| self.apply(it));
            self.check_safety();
        }
        let mut unregistered = seen.open;
        unregistered.retain(|drive, _| catalogue.drive(*drive).is_none());
        for (drive, path) in unregistered.iter().take_while(|_| burn()) {
            self.register(*drive, path, 1 << 40);
        }
        !steps.is_empty() || !unregistered.is_empty()
    }

    fn format(&mut self, old: DriveId) -> &'static str {
        let (new, path) = (self.new_drive(), self.catalogue.drive(old).unwrap().path.clone());
        let medium = self.media.iter_mut().find(|it| it.path == Path::new(&path)).unwrap();
        assert!(medium.is_declared && medium.holds.is_none() && medium.obstacle.is_none());
        (medium.holds, medium.known, medium.is_open) = (Some(new), new, true);
        "format"
    }

    fn check_safety(&self) {
        for medium in &self.media {
            let (first, catalogue) = (medium.first.id, &self.catalogue);
            assert!(
                medium.holds.is_none_or(|it| !is_wiped(catalogue, it)),
                "an intact disk is marked"
            );
            if medium.holds == Some(first) || !medium.is_declared {
                assert_eq!(catalogue.drive(first), Some(&medium.first));
                assert!(
                    catalogue.volumes_on_drive(first).all(|it| it.phase == LifecyclePhase::Active)
                );
            }
        }
        for volume in self.kept.iter().map(|id| self.catalogue.volume(*id).unwrap()) {
            assert_eq!(volume.phase, LifecyclePhase::Active);
            assert!(volume.copies().all(|it| self.catalogue.drive(it.disk.drive()).is_some()));
        }
    }

    fn check_outcome(&self) {
        for medium in self.media.iter().filter(|it| it.is_declared) {
            let (first, now) = (&medium.first, self.catalogue.drive(medium.known).unwrap());
            assert!(medium.is_open, "a wiped disk has not rejoined");
            assert_eq!(
                (&now.added_tags, now.fill_limits, now.draining),
                (&first.added_tags, first.fill_limits, first.draining)
            );
        }
        for drive in self.catalogue.drives().filter(|it| is_wiped(&self.catalogue, it.id)) {
            let mut users = self.catalogue.volumes_on_drive(drive.id);
            assert!(
                users.any(|it| self.kept.contains(&it.id)),
                "a wiped disk stays without a reason"
            );
        }
    }
}

#[test]
fn only_a_wiped_ephemeral_disk_is_replaced_and_it_keeps_its_settings() {
    let mut steps = BTreeSet::new();
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..4 {
            world.disturb();
            world.start();
            let mut fuel = world.below(12);
            while world.pass(&mut fuel) && fuel > 0 {}
        }
        world.media.iter_mut().for_each(|it| it.obstacle = None);
        world.start();
        let mut fuel = u64::MAX;
        assert!((0..20).any(|_| !world.pass(&mut fuel)), "the steps do not end");
        world.check_outcome();
        steps.append(&mut world.steps);
    }
    assert_eq!(steps, ["format", "other", "remove"].into());
}

/// A node whose one disk at `/dev/a` is ephemeral and has not opened.
fn without_disk() -> (World, Observation, DriveId) {
    let mut world = World::with_node();
    let old = world.new_drive();
    world.register(old, Path::new("/dev/a"), 1 << 40);
    let placement = PlacementConfig { tags: tags(EPHEMERAL_TAG), ..PlacementConfig::default() };
    (world, Observation { me: ME, placement, ..Observation::default() }, old)
}

#[test]
fn a_disk_that_turns_up_at_another_path_is_not_wiped() {
    let (mut world, mut seen, old) = without_disk();
    let holding = |contents| UnopenedPath {
        known: Some(old),
        contents: Some(contents),
        device_capacity_bytes: Some(1 << 40),
    };
    seen.unopened.insert("/dev/a".into(), holding(Contents::Empty));
    assert_eq!(plan(&world.catalogue, &seen), [Step::Mark(old)]);
    seen.unopened.insert("/dev/b".into(), holding(Contents::Disk(old)));
    assert_eq!(plan(&world.catalogue, &seen), []);

    Step::Mark(old).commands(&world.catalogue).into_iter().for_each(|it| world.apply(it));
    assert_eq!(plan(&world.catalogue, &seen), []);
    seen.open.insert(old, "/dev/b".into());
    assert_eq!(plan(&world.catalogue, &seen), [Step::Unmark(old)]);
}

#[test]
fn an_empty_device_of_another_size_is_neither_marked_nor_formatted() {
    let (mut world, mut seen, old) = without_disk();
    for step in [Step::Mark(old), Step::Format(old)] {
        for (bytes, expected) in [(1 << 39, vec![]), (1 << 41, vec![]), (1 << 40, vec![step])] {
            let place = UnopenedPath {
                known: Some(old),
                contents: Some(Contents::Empty),
                device_capacity_bytes: Some(bytes),
            };
            seen.unopened.insert("/dev/a".into(), place);
            assert_eq!(plan(&world.catalogue, &seen), expected);
        }
        step.commands(&world.catalogue).into_iter().for_each(|it| world.apply(it));
    }
}

#[test]
fn a_vanished_device_is_wiped_only_if_a_new_one_of_its_size_takes_its_place() {
    type Change = fn(&mut Observation);
    let cases: [(u64, Change, bool); 6] = [
        (1 << 40, |_| {}, true),
        (1 << 39, |_| {}, false),
        (1 << 40, |it| it.vanished.clear(), false),
        (1 << 40, |it| it.new_paths.clear(), false),
        (1 << 40, |it| it.placement.tags.clear(), false),
        (1 << 40, |it| _ = it.unopened.insert("/dev/a".into(), UnopenedPath::default()), false),
    ];
    for (number, (capacity_bytes, change, is_wipe)) in cases.into_iter().enumerate() {
        let (mut world, mut seen, old) = without_disk();
        let (new, path) = (world.new_drive(), PathBuf::from("/dev/b"));
        world.register(new, &path, capacity_bytes);
        (seen.open, seen.new_paths) = ([(new, path.clone())].into(), [path].into());
        seen.vanished.insert(old);
        change(&mut seen);
        let expected = Vec::from_iter(is_wipe.then_some(Step::HandOver { old, new: Some(new) }));
        assert_eq!(plan(&world.catalogue, &seen), expected, "case {number}");
    }
}
