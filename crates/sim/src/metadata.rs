//! A model of the metadata group: one catalogue, to which the production [`Catalogue::apply`]
//! applies commands in order. Raft itself is tested in `holdfast_meta`. Here the group is a service
//! that may be slow or unavailable, and whose requests are idempotent.

use holdfast_meta::{Catalogue, Command, CommandOutcome, NodeSpec, Rejected};
use holdfast_types::NodeId;
use std::{collections::BTreeMap, rc::Rc};

/// Identifies a request, so that a retry gets the original result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MetadataRequestId(pub u64);

/// The outcome of a command, or the reason for its rejection.
pub type CommandResult = Result<CommandOutcome, Rejected>;

/// Returns the command that registers a node, with addresses derived from its name.
pub(crate) fn put_node(id: NodeId, name: String, zone: String) -> Command {
    let [peer, api, nbd] = ["peer", "api", "nbd"].map(|service| format!("{name}.{service}:1"));
    Command::PutNode(NodeSpec { id, name, zone, peer, api, nbd })
}

/// The simulated metadata group.
#[derive(Debug, Default)]
pub struct SimMetadata {
    catalogue: Rc<Catalogue>,
    answers: BTreeMap<MetadataRequestId, CommandResult>,
    away: bool,
}

impl SimMetadata {
    /// Applies a command, or returns its earlier result. Returns `None` while the group has no
    /// quorum.
    pub fn ask(&mut self, id: MetadataRequestId, command: &Command) -> Option<CommandResult> {
        if self.away {
            return None;
        }
        if let Some(answer) = self.answers.get(&id) {
            return Some(answer.clone());
        }
        let answer = Rc::make_mut(&mut self.catalogue).apply(command);
        self.answers.insert(id, answer.clone());
        Some(answer)
    }

    /// Returns the committed catalogue.
    #[must_use]
    pub fn catalogue(&self) -> &Rc<Catalogue> {
        &self.catalogue
    }

    /// Replaces the group with a new one that starts from `catalogue` and remembers no requests.
    pub fn replace(&mut self, catalogue: Catalogue) {
        self.catalogue = Rc::new(catalogue);
        self.answers.clear();
    }

    /// Whether the group has lost its quorum.
    #[must_use]
    pub fn is_away(&self) -> bool {
        self.away
    }

    /// Makes the group lose its quorum (`true`) or regain it (`false`).
    pub fn set_away(&mut self, away: bool) {
        self.away = away;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::ClusterId;

    #[test]
    fn a_retried_request_gets_the_first_result() {
        let mut metadata = SimMetadata::default();
        let init = |id| Command::InitCluster { cluster: ClusterId::from_u128(id) };
        metadata.set_away(true);
        assert_eq!(metadata.ask(MetadataRequestId(1), &init(1)), None);
        metadata.set_away(false);
        assert_eq!(metadata.ask(MetadataRequestId(2), &init(2)).map(|a| a.is_ok()), Some(true));
        let refused = metadata.ask(MetadataRequestId(1), &init(1));
        assert!(matches!(refused, Some(Err(_))));
        assert_eq!(metadata.ask(MetadataRequestId(1), &init(2)), refused);
    }
}
