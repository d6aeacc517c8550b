//! What is to be done about a node. Pure.
//!
//! ```text
//! lost ─▶ marked "leaving" ─▶ volumes shut out ─▶ out of service, pods deleted ─▶ marked "left" ─▶ back ─▶ no mark
//! ```

/// How pods are made to leave a lost node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionMethod {
    /// It is marked out of service, so that Kubernetes takes all its volumes away at once. As nobody shuts it out of
    /// other drivers' volumes, one that has such is dealt with by [`Self::Pods`].
    OutOfService,
    /// The same, whatever else it has.
    OutOfServiceAlways,
    /// Only its pods with volumes of ours are deleted, and those volumes' attachments.
    Pods,
}

/// What Holdfast and the kubelet say of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeLiveness {
    Alive,
    Unsure,
    Lost,
}

/// Our taint, which keeps new pods away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailoverTaint {
    Leaving,
    Left,
}

/// What Kubernetes knows of a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ObservedNode {
    pub(super) mark: Option<FailoverTaint>,
    /// Volumes of ours are attached to it.
    pub(super) has_ours: bool,
    /// Those of other drivers are.
    pub(super) has_others: bool,
    /// Pods there use ours.
    pub(super) has_pods: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailoverStep {
    Mark(FailoverTaint),
    ShutOut,
    OutOfService,
    DeletePods,
    DeleteAttachments,
    Unmark,
}

impl FailoverStep {
    /// For the log.
    pub(super) fn done(self) -> &'static str {
        match self {
            Self::Mark(FailoverTaint::Leaving) => {
                "the node is lost; marked it so that it gets no new pods"
            }
            Self::ShutOut => "fenced the node from its volumes",
            Self::OutOfService => "marked the node as out of service",
            Self::DeletePods => "deleted the node's pods that use volumes",
            Self::DeleteAttachments => {
                "deleted the node's volume attachments; the node stays in service (--lost-nodes)"
            }
            Self::Mark(FailoverTaint::Left) => {
                "failover is complete; waiting for the node to return"
            }
            Self::Unmark => "the node is back and can run pods again",
        }
    }
}

/// The next steps, in order. After them the node is looked at again.
pub(super) fn plan(
    sight: &ObservedNode,
    life: NodeLiveness,
    means: EvictionMethod,
) -> Vec<FailoverStep> {
    let left = FailoverStep::Mark(FailoverTaint::Left);
    match (sight.mark, life) {
        (None, NodeLiveness::Lost) if sight.has_ours => {
            vec![FailoverStep::Mark(FailoverTaint::Leaving)]
        }
        // Also if it is back by now: its pods may have devices that fail.
        (Some(FailoverTaint::Leaving), _) => match (means, sight.has_others) {
            (EvictionMethod::OutOfService, false) | (EvictionMethod::OutOfServiceAlways, _)
                if life != NodeLiveness::Alive =>
            {
                vec![
                    FailoverStep::ShutOut,
                    FailoverStep::OutOfService,
                    FailoverStep::DeletePods,
                    left,
                ]
            }
            _ => vec![
                FailoverStep::ShutOut,
                FailoverStep::DeletePods,
                FailoverStep::DeleteAttachments,
                left,
            ],
        },
        // No new pod is to find an old attachment. Pods that are there now bear any taint, and have new ones.
        (Some(FailoverTaint::Left), NodeLiveness::Alive) if !sight.has_ours || sight.has_pods => {
            vec![FailoverStep::Unmark]
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_taken_from_a_node_that_may_live_or_may_still_write() {
        let used = ObservedNode { has_ours: true, has_pods: true, ..ObservedNode::default() };
        for means in
            [EvictionMethod::OutOfService, EvictionMethod::OutOfServiceAlways, EvictionMethod::Pods]
        {
            assert_eq!(plan(&ObservedNode::default(), NodeLiveness::Lost, means), []);
            for life in [NodeLiveness::Alive, NodeLiveness::Unsure, NodeLiveness::Lost] {
                assert_eq!(plan(&used, life, means).is_empty(), life != NodeLiveness::Lost);
                let leaving =
                    ObservedNode { mark: Some(FailoverTaint::Leaving), has_others: true, ..used };
                let steps = plan(&leaving, life, means);
                assert!(
                    steps[0] == FailoverStep::ShutOut && steps.contains(&FailoverStep::DeletePods)
                );
                let asked =
                    means == EvictionMethod::OutOfServiceAlways && life != NodeLiveness::Alive;
                assert_eq!(steps.contains(&FailoverStep::OutOfService), asked);
            }
        }
    }

    #[test]
    fn a_node_gets_pods_again_when_it_is_back_and_its_attachments_are_gone() {
        let left = ObservedNode { mark: Some(FailoverTaint::Left), ..ObservedNode::default() };
        assert_eq!(plan(&left, NodeLiveness::Alive, EvictionMethod::Pods), [FailoverStep::Unmark]);
        assert_eq!(plan(&left, NodeLiveness::Unsure, EvictionMethod::Pods), []);
        assert_eq!(
            plan(
                &ObservedNode { has_ours: true, ..left },
                NodeLiveness::Alive,
                EvictionMethod::Pods
            ),
            []
        );
    }
}
