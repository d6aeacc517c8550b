//! Records which node each machine runs, and which machines have lost their data. This module does
//! no I/O.
//!
//! The controller lists the members in the founder's ConfigMap. A machine that starts without data
//! and finds its name there reports that node as reinstalled, and waits until the controller has
//! removed it. The report names the old id, so it can never apply to the machine's new node.

use crate::founder::Record;
use holdfast_api::types::NodeStatus;

/// The prefix of the keys that map a node id to its machine's name.
const MEMBER: &str = "member.";
/// The prefix of the keys that mark a node id as having lost its data.
const REINSTALLED: &str = "reinstalled.";

/// The ConfigMap's data, of which this type changes only its own keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Roster(pub(crate) Record);

impl Roster {
    /// Whether the node has run on a Kubernetes machine.
    pub(super) fn has(&self, id: &str) -> bool {
        self.0.contains_key(&format!("{MEMBER}{id}"))
    }

    pub(super) fn is_reinstalled(&self, id: &str) -> bool {
        self.0.contains_key(&format!("{REINSTALLED}{id}"))
    }

    /// Lists the members that run on machines, and drops removed nodes. Returns true after a change.
    pub(super) fn follow(
        &mut self,
        nodes: &[NodeStatus],
        is_machine: impl Fn(&str) -> bool,
    ) -> bool {
        let before = self.0.clone();
        self.0.retain(|key, _| {
            let id = key.strip_prefix(MEMBER).or_else(|| key.strip_prefix(REINSTALLED));
            id.is_none_or(|id| nodes.iter().any(|node| node.id == id))
        });
        for node in nodes {
            if is_machine(&node.name) || self.has(&node.id) {
                self.0.insert(format!("{MEMBER}{}", node.id), node.name.clone());
            }
        }
        self.0 != before
    }

    /// Notes that the machine `name` starts, and returns the old node for whose removal it must
    /// wait. A machine whose data is back, as after a failed mount, withdraws its report.
    pub(crate) fn report(&mut self, name: &str, has_data: bool) -> Option<String> {
        let mut of_machine = self.0.iter().filter(|(_, machine)| *machine == name);
        let id = of_machine.find_map(|(key, _)| key.strip_prefix(MEMBER))?.to_owned();
        let key = format!("{REINSTALLED}{id}");
        if has_data {
            self.0.remove(&key);
            return None;
        }
        self.0.insert(key, "true".to_owned());
        Some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures::storage, *};

    #[test]
    fn a_reinstalled_machine_waits_until_its_old_node_is_removed() {
        let mut nodes = storage("abc", "", []).nodes;
        let mut roster = Roster([("founder".to_owned(), "a".to_owned())].into());
        assert_eq!(roster.report("a", false), None);
        assert!(roster.follow(&nodes, |name| name != "c"));
        assert!(!roster.follow(&nodes, |_| false), "a deleted Node object changes nothing");
        assert_eq!(["id-a", "id-b", "id-c"].map(|id| roster.has(id)), [true, true, false]);
        assert_eq!(roster.report("a", false).as_deref(), Some("id-a"));
        assert!(roster.is_reinstalled("id-a") && !roster.is_reinstalled("id-b"));
        nodes.remove(0);
        roster.follow(&nodes, |_| false);
        assert_eq!(roster.report("a", false), None);
        assert_eq!(roster.0.keys().collect::<Vec<_>>(), ["founder", "member.id-b"]);
    }

    #[test]
    fn a_machine_whose_data_is_back_withdraws_its_report() {
        let mut roster = Roster::default();
        roster.follow(&storage("a", "", []).nodes, |_| true);
        roster.report("a", false);
        assert_eq!(roster.report("a", true), None);
        assert!(!roster.is_reinstalled("id-a"));
    }
}
