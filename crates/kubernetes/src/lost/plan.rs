//! What is to be done about a node. Pure.
//!
//! ```text
//! lost ─▶ marked "leaving" ─▶ volumes shut out ─▶ out of service, pods deleted ─▶ marked "left" ─▶ back ─▶ no mark
//! ```

/// How pods are made to leave a lost node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Means {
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
pub(super) enum Life {
    There,
    Unsure,
    Lost,
}

/// Our taint, which keeps new pods away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    Leaving,
    Left,
}

/// What Kubernetes knows of a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sight {
    pub(super) mark: Option<Mark>,
    /// Volumes of ours are attached to it.
    pub(super) has_ours: bool,
    /// Those of other drivers are.
    pub(super) has_others: bool,
    /// Pods there use ours.
    pub(super) has_pods: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Mark(Mark),
    ShutOut,
    OutOfService,
    DeletePods,
    DeleteAttachments,
    Unmark,
}

impl Step {
    /// For the log.
    pub(super) fn done(self) -> &'static str {
        match self {
            Self::Mark(Mark::Leaving) => "the node is lost; marked it so that it gets no new pods",
            Self::ShutOut => "fenced the node from its volumes",
            Self::OutOfService => "marked the node as out of service",
            Self::DeletePods => "deleted the node's pods that use volumes",
            Self::DeleteAttachments => {
                "deleted the node's volume attachments; the node stays in service (--lost-nodes)"
            }
            Self::Mark(Mark::Left) => "failover is complete; waiting for the node to return",
            Self::Unmark => "the node is back and can run pods again",
        }
    }
}

/// The next steps, in order. After them the node is looked at again.
pub(super) fn plan(sight: &Sight, life: Life, means: Means) -> Vec<Step> {
    let left = Step::Mark(Mark::Left);
    match (sight.mark, life) {
        (None, Life::Lost) if sight.has_ours => vec![Step::Mark(Mark::Leaving)],
        // Also if it is back by now: its pods may have devices that fail.
        (Some(Mark::Leaving), _) => match (means, sight.has_others) {
            (Means::OutOfService, false) | (Means::OutOfServiceAlways, _)
                if life != Life::There =>
            {
                vec![Step::ShutOut, Step::OutOfService, Step::DeletePods, left]
            }
            _ => vec![Step::ShutOut, Step::DeletePods, Step::DeleteAttachments, left],
        },
        // No new pod is to find an old attachment. Pods that are there now bear any taint, and have new ones.
        (Some(Mark::Left), Life::There) if !sight.has_ours || sight.has_pods => vec![Step::Unmark],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_taken_from_a_node_that_may_live_or_may_still_write() {
        let used = Sight { has_ours: true, has_pods: true, ..Sight::default() };
        for means in [Means::OutOfService, Means::OutOfServiceAlways, Means::Pods] {
            assert_eq!(plan(&Sight::default(), Life::Lost, means), []);
            for life in [Life::There, Life::Unsure, Life::Lost] {
                assert_eq!(plan(&used, life, means).is_empty(), life != Life::Lost);
                let leaving = Sight { mark: Some(Mark::Leaving), has_others: true, ..used };
                let steps = plan(&leaving, life, means);
                assert!(steps[0] == Step::ShutOut && steps.contains(&Step::DeletePods));
                let asked = means == Means::OutOfServiceAlways && life != Life::There;
                assert_eq!(steps.contains(&Step::OutOfService), asked);
            }
        }
    }

    #[test]
    fn a_node_gets_pods_again_when_it_is_back_and_its_attachments_are_gone() {
        let left = Sight { mark: Some(Mark::Left), ..Sight::default() };
        assert_eq!(plan(&left, Life::There, Means::Pods), [Step::Unmark]);
        assert_eq!(plan(&left, Life::Unsure, Means::Pods), []);
        assert_eq!(plan(&Sight { has_ours: true, ..left }, Life::There, Means::Pods), []);
    }
}
