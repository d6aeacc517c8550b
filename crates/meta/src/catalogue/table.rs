//! A persistent ordered map: a clone takes constant time and shares its memory with the original.

use crate::record::Stored;
use immutable_chunkmap::map::{Map, NodeRef};
use std::{cmp::Ordering, sync::Arc};

/// The number of entries of one tree node. A change copies one node's entries and the path to it.
pub(super) const CHUNK_ENTRIES: usize = 16;

/// Records by id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table<K: Ord + Copy, V> {
    records: Map<K, Arc<V>, CHUNK_ENTRIES>,
    stored_bytes: usize,
    record_count: usize,
}

impl<K: Ord + Copy, V> Default for Table<K, V> {
    fn default() -> Self {
        Self { records: Map::new(), stored_bytes: 0, record_count: 0 }
    }
}

impl<K: Ord + Copy, V: Eq + Stored> Table<K, V> {
    pub(crate) fn get(&self, key: K) -> Option<&V> {
        self.records.get(&key).map(Arc::as_ref)
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// The number of stored records, to which the catalogue's limits apply.
    pub(crate) fn record_count(&self) -> usize {
        self.record_count
    }

    /// The size of all records in a snapshot of the tagged format.
    pub(crate) fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    /// All records, in the order of their keys.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.records.into_iter().map(|(_, value)| value.as_ref())
    }

    /// Inserts or replaces a record. Storing an equal record leaves the tree shared.
    pub(crate) fn put(&mut self, key: K, value: V) {
        if self.get(key) != Some(&value) {
            self.stored_bytes += value.stored_bytes();
            self.record_count += value.record_count();
            if let Some(old) = self.records.insert_cow(key, Arc::new(value)) {
                self.discount(&old);
            }
        }
    }

    pub(crate) fn remove(&mut self, key: K) {
        if let Some(old) = self.records.get(&key).cloned() {
            self.discount(&old);
            self.records.remove_cow(&key);
        }
    }

    fn discount(&mut self, old: &V) {
        self.stored_bytes -= old.stored_bytes();
        self.record_count -= old.record_count();
    }

    /// The records that differ between the two tables, in the order of their keys: the earlier
    /// version first, if there is one, and then the present version, if there is one.
    ///
    /// Subtrees that both tables share are skipped, so the cost follows the size of the change.
    /// Tables that share nothing, as after installing a snapshot, are compared record by record.
    pub(crate) fn differences<'a>(&'a self, earlier: &'a Self) -> Vec<&'a V> {
        let (mut old, mut new) = (Walk::new(earlier), Walk::new(self));
        let mut different = Vec::new();
        loop {
            let order = match (old.0.last(), new.0.last()) {
                (None, None) => return different,
                (Some(Pending::Subtree(a)), Some(Pending::Subtree(b))) => {
                    if a.identity() == b.identity() {
                        old.0.pop();
                        new.0.pop();
                    } else {
                        old.descend();
                        new.descend();
                    }
                    continue;
                }
                (Some(Pending::Subtree(_)), _) => {
                    old.descend();
                    continue;
                }
                (_, Some(Pending::Subtree(_))) => {
                    new.descend();
                    continue;
                }
                (Some(Pending::Entry(a, _)), Some(Pending::Entry(b, _))) => a.cmp(b),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
            };
            let before = order.is_le().then(|| old.entry()).flatten();
            let after = order.is_ge().then(|| new.entry()).flatten();
            // `Arc` compares the addresses first.
            if before != after {
                different.extend(before.into_iter().chain(after).map(Arc::as_ref));
            }
        }
    }
}

/// The rest of an in-order traversal, the next item last.
struct Walk<'a, K: Ord + Copy, V>(Vec<Pending<'a, K, V>>);

enum Pending<'a, K: Ord + Copy, V> {
    Subtree(NodeRef<'a, K, Arc<V>, CHUNK_ENTRIES>),
    Entry(K, &'a Arc<V>),
}

impl<'a, K: Ord + Copy, V> Walk<'a, K, V> {
    fn new(table: &'a Table<K, V>) -> Self {
        Self(table.records.root().map(Pending::Subtree).into_iter().collect())
    }

    /// Replaces the subtree that comes next by its children and entries.
    fn descend(&mut self) {
        let Some(Pending::Subtree(node)) = self.0.pop() else { return };
        self.0.extend(node.right().map(Pending::Subtree));
        let start = self.0.len();
        self.0.extend(node.pairs().map(|(key, value)| Pending::Entry(*key, value)));
        self.0[start..].reverse();
        self.0.extend(node.left().map(Pending::Subtree));
    }

    /// Takes the entry that comes next.
    fn entry(&mut self) -> Option<&'a Arc<V>> {
        match self.0.pop()? {
            Pending::Entry(_, value) => Some(value),
            Pending::Subtree(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::range::tests::{COMPARISONS, Counted};
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;
    use std::collections::BTreeMap;

    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    struct Row {
        id: u32,
    }
    crate::record::fields!(Row { required: { 1 => id, } optional: {} });

    #[test]
    fn differences_equal_those_of_plain_maps() {
        for seed in 0..10 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut versions = vec![(Table::default(), BTreeMap::new())];
            for round in 0..40 {
                let (mut table, mut plain) = versions[round].clone();
                let removals = if round < 25 { 0.2 } else { 0.9 };
                for _ in 0..1 << rng.random_range(0..9) {
                    let key: u32 = rng.random_range(0..1000);
                    if rng.random_bool(removals) {
                        table.remove(key);
                        plain.remove(&key);
                    } else {
                        let value = Row { id: 3 * key + rng.random_range(0..3) };
                        table.put(key, value);
                        plain.insert(key, value);
                    }
                }
                assert!(table.values().eq(plain.values()), "seed {seed}");
                let (old_table, old) = &versions[rng.random_range(0..=round)];
                let both = (0..1000).map(|key| [old.get(&key), plain.get(&key)]);
                let expected: Vec<_> = both.filter(|[a, b]| a != b).flatten().flatten().collect();
                assert_eq!(table.differences(old_table), expected, "seed {seed}");
                versions.push((table, plain));
            }
        }
    }

    #[test]
    fn finding_one_change_skips_the_shared_subtrees() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut table = Table::default();
        (0..20_000).for_each(|_| table.put(Counted(rng.random()), Row { id: 0 }));
        for _ in 0..500 {
            let earlier = table.clone();
            table.put(Counted(rng.random()), Row { id: 1 });
            COMPARISONS.set(0);
            assert_eq!(table.differences(&earlier), [&Row { id: 1 }]);
            assert!(COMPARISONS.get() < 1000, "{} comparisons", COMPARISONS.get());
        }
    }
}
