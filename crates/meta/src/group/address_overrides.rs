//! Where members are found when that is not where the group lists them.
//!
//! Members are known by id. Their addresses are in the replicated membership, which takes a majority
//! to change; when a majority has moved, it has to be found first. So what is learnt of members'
//! whereabouts counts here at once, until nobody answers there or the group lists something newer.

use holdfast_types::NodeId;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Members that have moved.
#[derive(Debug, Default)]
pub(crate) struct AddressOverrides {
    moved: Mutex<BTreeMap<NodeId, AddressOverride>>,
}

#[derive(Debug)]
struct AddressOverride {
    /// Where the group listed it when it was found.
    from: String,
    to: String,
}

impl AddressOverrides {
    /// Where `node` is, which the group lists at `listed`.
    pub(crate) fn of(&self, node: NodeId, listed: &str) -> String {
        match self.moved().get(&node) {
            Some(moved) if moved.from == listed => moved.to.clone(),
            _ => listed.to_owned(),
        }
    }

    /// `node`, which the group lists at `listed`, was found `at` an address. Whether that is news.
    pub(crate) fn found(&self, node: NodeId, listed: &str, at: &str) -> bool {
        if self.of(node, listed) == at {
            return false;
        }
        let mut moved = self.moved();
        if listed == at {
            moved.remove(&node);
        } else {
            moved.insert(node, AddressOverride { from: listed.to_owned(), to: at.to_owned() });
        }
        true
    }

    /// `node` does not answer `at` an address: the next attempt begins where it is listed.
    pub(crate) fn lost(&self, node: NodeId, at: &str) {
        let mut moved = self.moved();
        if moved.get(&node).is_some_and(|moved| moved.to == at) {
            moved.remove(&node);
        }
    }

    fn moved(&self) -> MutexGuard<'_, BTreeMap<NodeId, AddressOverride>> {
        self.moved.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_found_counts_until_it_is_lost_or_the_group_lists_something_newer() {
        let (places, node) = (AddressOverrides::default(), NodeId::from_u128(1));
        assert_eq!(places.of(node, "a"), "a");
        assert!(places.found(node, "a", "b"));
        assert!(!places.found(node, "a", "b"), "known");
        assert_eq!(places.of(node, "a"), "b");
        assert_eq!(places.of(node, "c"), "c", "listed anew");
        assert!(places.found(node, "a", "a"), "it came back");
        assert_eq!(places.of(node, "a"), "a");
        places.found(node, "a", "b");
        places.lost(node, "x");
        assert_eq!(places.of(node, "a"), "b");
        places.lost(node, "b");
        assert_eq!(places.of(node, "a"), "a");
    }
}
