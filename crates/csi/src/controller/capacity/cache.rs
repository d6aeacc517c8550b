//! Limits how often the reported capacity changes.
//!
//! external-provisioner asks about every node and class at each poll, and writes an object for each
//! answer that has changed. Its queue merges no duplicates, so it grows without end if answers change
//! faster than it may write. An answer therefore lasts longer, the more objects there are.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The average rate of writes that changing answers may cause. The chart allows eight times as many,
/// because classes with equal parameters count once here.
const UPDATES_PER_SECOND: usize = 25;
/// One list of members serves many calls of a poll, and a new member is still noticed at once.
const MEMBERS_LIFETIME: Duration = Duration::from_secs(1);
/// A class counts as deleted if its answer has been expired for this long, which is many polls.
const CLASS_IDLE_MAX: Duration = Duration::from_secs(600);

/// The parameters of a storage class.
pub(super) type Class = BTreeMap<String, String>;
/// The names of the cluster's nodes.
pub(super) type Members = Arc<BTreeSet<String>>;

/// The latest successful answers of the cluster. Clones share them.
#[derive(Clone, Default)]
pub(in crate::controller) struct Cache(Arc<Mutex<Answers>>);

impl Cache {
    pub(super) fn answers(&self) -> MutexGuard<'_, Answers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
pub(super) struct Answers {
    members: Option<(Instant, Members)>,
    classes: BTreeMap<Class, (Instant, (u64, u64))>,
}

impl Answers {
    /// This is zero in a small cluster, whose answers are thus always current.
    fn lifetime(&self) -> Duration {
        let nodes = self.members.as_ref().map_or(0, |(_, names)| names.len());
        Duration::from_secs((nodes * self.classes.len() / UPDATES_PER_SECOND) as u64)
    }

    pub(super) fn members(&self, now: Instant) -> Option<Members> {
        let (at, names) = self.members.as_ref()?;
        (now - *at < self.lifetime().min(MEMBERS_LIFETIME)).then(|| Arc::clone(names))
    }

    pub(super) fn set_members(&mut self, names: Members, now: Instant) {
        self.members = Some((now, names));
    }

    pub(super) fn room(&self, class: &Class, now: Instant) -> Option<(u64, u64)> {
        let (at, room) = self.classes.get(class)?;
        (now - *at < self.lifetime()).then_some(*room)
    }

    pub(super) fn set_room(&mut self, class: Class, room: (u64, u64), now: Instant) {
        let age_max = self.lifetime() + CLASS_IDLE_MAX;
        self.classes.retain(|_, (at, _)| now - *at < age_max);
        self.classes.insert(class, (now, room));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(number: usize) -> Class {
        [("tags".to_owned(), number.to_string())].into()
    }

    fn cluster(nodes: usize, classes: usize, now: Instant) -> Answers {
        let mut answers = Answers::default();
        answers.set_members(Arc::new((0..nodes).map(|it| it.to_string()).collect()), now);
        (0..classes).for_each(|it| answers.set_room(class(it), (0, 0), now));
        answers
    }

    #[test]
    fn the_rate_of_updates_does_not_grow_with_the_cluster() {
        const SECONDS: usize = 36_000;
        for (nodes, classes) in [(3, 1), (200, 3), (1280, 1), (1280, 50)] {
            let began = Instant::now();
            let (mut answers, mut updates) = (cluster(nodes, classes, began), 0);
            for second in (0..SECONDS as u64).step_by(15) {
                let now = began + Duration::from_secs(second);
                for class in (0..classes).map(class) {
                    if answers.room(&class, now).is_none() {
                        answers.set_room(class, (second, second), now);
                        updates += nodes;
                    }
                }
            }
            assert!((1..=UPDATES_PER_SECOND * SECONDS).contains(&updates), "{nodes}: {updates}");
        }
    }

    #[test]
    fn a_small_cluster_is_always_asked_and_a_large_one_lists_its_members_each_second() {
        let now = Instant::now();
        let (small, large) = (cluster(6, 4, now), cluster(200, 3, now));
        assert!(small.members(now).is_none() && small.room(&class(0), now).is_none());
        assert!(large.members(now).is_some() && large.members(now + MEMBERS_LIFETIME).is_none());
    }

    #[test]
    fn deleted_classes_stop_prolonging_the_answers() {
        let now = Instant::now();
        let mut answers = cluster(200, 3, now);
        answers.set_room(class(0), (0, 0), now + 2 * CLASS_IDLE_MAX);
        assert_eq!(answers.lifetime(), Duration::from_secs(8));
    }
}
