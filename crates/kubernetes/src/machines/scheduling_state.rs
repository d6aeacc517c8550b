//! Decides a node's scheduling state in Holdfast from its machine's situation. This module does no I/O.

use holdfast_api::types::{NodeDuty, NodeStatus};

/// The tag of the nodes whose scheduling state the controller has changed, and may therefore change
/// back. It is kept in the catalogue because it must outlive the Node object.
pub(super) const TAG: &str = "kubernetes-maintenance";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Situation {
    InService,
    /// The machine is cordoned and still has its guard.
    Cordoned,
    /// The machine is cordoned, and volumes cannot tolerate its loss.
    Needed,
    /// The machine may be turned off at any moment.
    Drained,
    /// The machine was deleted or reinstalled.
    Departed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Tag,
    Set(NodeDuty),
    Untag,
}

/// The changes, in order. A state that an operator has set is left alone.
pub(super) fn changes(node: &NodeStatus, situation: Situation) -> Vec<Change> {
    let is_ours = node.tags.iter().any(|tag| tag == TAG);
    let wanted = match situation {
        Situation::Needed | Situation::Departed => NodeDuty::Draining,
        Situation::Drained => NodeDuty::Cordoned,
        // Stay cordoned, or a local replica would return to a pod that is still on the machine.
        Situation::Cordoned if is_ours => NodeDuty::Cordoned,
        Situation::Cordoned | Situation::InService => NodeDuty::Full,
    };
    match (is_ours, node.duty) {
        // The tag is removed one pass after the state is restored, so that a late write by the
        // other controller is still corrected.
        (true, NodeDuty::Full) if wanted == NodeDuty::Full => vec![Change::Untag],
        (_, now) if now == wanted => Vec::new(),
        // An operator drains the node of a drained machine in order to remove it.
        (_, NodeDuty::Draining) if situation == Situation::Drained => Vec::new(),
        (true, _) => vec![Change::Set(wanted)],
        (false, NodeDuty::Full) => vec![Change::Tag, Change::Set(wanted)],
        (false, _) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures::storage, Change::*, Situation::*, *};

    #[test]
    fn a_needed_node_is_emptied_and_later_returned_to_service() {
        let mut node = storage("a", "", []).nodes.remove(0);
        assert_eq!(changes(&node, Cordoned), []);
        assert_eq!(changes(&node, Drained), [Tag, Set(NodeDuty::Cordoned)]);
        assert_eq!(changes(&node, Needed), [Tag, Set(NodeDuty::Draining)]);
        (node.tags, node.duty) = (vec![TAG.to_owned()], NodeDuty::Draining);
        assert_eq!(changes(&node, Departed), []);
        assert_eq!(changes(&node, Drained), []);
        assert_eq!(changes(&node, Cordoned), [Set(NodeDuty::Cordoned)]);
        assert_eq!(changes(&node, InService), [Set(NodeDuty::Full)]);
        node.duty = NodeDuty::Full;
        assert_eq!(changes(&node, InService), [Untag]);
    }

    #[test]
    fn a_state_that_an_operator_set_is_kept() {
        let mut node = storage("a", "", []).nodes.remove(0);
        for duty in [NodeDuty::Cordoned, NodeDuty::Draining] {
            node.duty = duty;
            for situation in [InService, Cordoned, Needed, Drained, Departed] {
                assert_eq!(changes(&node, situation), [], "{duty:?} {situation:?}");
            }
        }
    }
}
