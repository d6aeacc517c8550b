//! Decides the next steps of a node's failover. This module does no I/O.
//!
//! ```text
//! lost ─▶ tainted "leaving" ─▶ fenced ─▶ pods deleted ─▶ detached ─▶ tainted "left" ─▶ back ─▶ untainted
//! ```

/// How pods are made to leave a lost node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionMethod {
    /// As [`Self::Pods`]. If the node has no volume that Holdfast cannot fence, it is also tainted
    /// as out of service, so that Kubernetes evicts its other pods.
    OutOfService,
    /// All pods with Holdfast volumes are deleted and the node is tainted as out of service, even
    /// if that gives other volumes a second writer.
    OutOfServiceAlways,
    /// Only pods whose volumes are all Holdfast's are deleted, and their volumes are detached.
    Pods,
}

/// A node's liveness, combined from Holdfast's view and the kubelet's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeLiveness {
    Alive,
    /// The kubelet renews its lease, but the Holdfast node is offline.
    KubeletOnly,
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
    /// The node has the out-of-service taint that Holdfast applied.
    pub(super) out_of_service: bool,
    /// Holdfast volumes that can fail over are attached to the node.
    pub(super) has_ours: bool,
    /// The node has volumes that Holdfast cannot fence.
    pub(super) has_others: bool,
    /// The node has pods that can fail over.
    pub(super) has_pods: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailoverStep {
    Mark(FailoverTaint),
    Fence,
    DeletePods,
    Detach,
    OutOfService,
    InService,
    Unmark,
}

impl FailoverStep {
    /// The log message for the completed step.
    pub(super) fn done(self) -> &'static str {
        match self {
            Self::Mark(FailoverTaint::Leaving) => {
                "the node is lost; tainted it so that it gets no new pods"
            }
            Self::Fence => "fenced the node from its volumes",
            Self::DeletePods => "deleted the node's pods that use Holdfast volumes",
            Self::Detach => "detached the volumes of those pods",
            Self::OutOfService => "tainted the node as out of service",
            Self::Mark(FailoverTaint::Left) => {
                "failover is complete; waiting for the node to return"
            }
            Self::InService => "the kubelet is back; removed the out-of-service taint",
            Self::Unmark => "the node is back and can run pods again",
        }
    }
}

/// The next steps, in order. After them the node is observed again.
pub(super) fn plan(
    node: &ObservedNode,
    liveness: NodeLiveness,
    method: EvictionMethod,
) -> Vec<FailoverStep> {
    use FailoverStep::{DeletePods, Detach, Fence, InService, Mark, OutOfService, Unmark};
    let has_kubelet = matches!(liveness, NodeLiveness::Alive | NodeLiveness::KubeletOnly);
    match (node.mark, liveness) {
        (None, NodeLiveness::Lost) if node.has_ours => vec![Mark(FailoverTaint::Leaving)],
        // This continues even if the node is back, because its pods may already be fenced.
        (Some(FailoverTaint::Leaving), _) => {
            let evicts_all = match method {
                EvictionMethod::OutOfService => !node.has_others,
                EvictionMethod::OutOfServiceAlways => true,
                EvictionMethod::Pods => false,
            };
            let mut steps = vec![Fence, DeletePods, Detach];
            // The taint comes after the deletion. Kubernetes evicts by name, so an eviction that
            // it had queued would hit a StatefulSet's replacement pod.
            steps.extend((evicts_all && !has_kubelet).then_some(OutOfService));
            steps.push(Mark(FailoverTaint::Left));
            steps
        }
        // A new pod must not find an old attachment. Pods that are there now tolerate the taint and
        // have new attachments.
        (Some(FailoverTaint::Left), NodeLiveness::Alive) if !node.has_ours || node.has_pods => {
            vec![Unmark]
        }
        // The taint evicts network plugins such as Flannel, without which the node pod cannot start.
        (Some(FailoverTaint::Left), _) if has_kubelet && node.out_of_service => vec![InService],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::{EvictionMethod as Method, FailoverStep::*, NodeLiveness::*, *};

    fn marked(mark: FailoverTaint) -> ObservedNode {
        ObservedNode { mark: Some(mark), ..ObservedNode::default() }
    }

    #[test]
    fn failover_starts_only_for_a_lost_node_and_fences_it_first() {
        let used = ObservedNode { has_ours: true, has_pods: true, ..ObservedNode::default() };
        for method in [Method::OutOfService, Method::OutOfServiceAlways, Method::Pods] {
            assert_eq!(plan(&ObservedNode::default(), Lost, method), []);
            for liveness in [Alive, KubeletOnly, Unsure, Lost] {
                assert_eq!(plan(&used, liveness, method).is_empty(), liveness != Lost);
                let leaving =
                    ObservedNode { mark: Some(FailoverTaint::Leaving), has_others: true, ..used };
                let steps = plan(&leaving, liveness, method);
                assert_eq!(steps[..3], [Fence, DeletePods, Detach]);
                let asked =
                    method == Method::OutOfServiceAlways && matches!(liveness, Unsure | Lost);
                assert_eq!(steps.contains(&OutOfService), asked);
            }
        }
    }

    #[test]
    fn the_evicting_taint_follows_the_deletion_and_ends_when_the_kubelet_returns() {
        assert_eq!(
            plan(&marked(FailoverTaint::Leaving), Lost, Method::OutOfService),
            [Fence, DeletePods, Detach, OutOfService, Mark(FailoverTaint::Left)]
        );
        let left = ObservedNode { out_of_service: true, ..marked(FailoverTaint::Left) };
        assert_eq!(plan(&left, Unsure, Method::OutOfService), []);
        assert_eq!(plan(&left, KubeletOnly, Method::OutOfService), [InService]);
        assert_eq!(plan(&marked(FailoverTaint::Left), KubeletOnly, Method::OutOfService), []);
    }

    #[test]
    fn a_node_gets_pods_again_when_it_is_back_and_its_attachments_are_gone() {
        let left = marked(FailoverTaint::Left);
        assert_eq!(plan(&left, Alive, Method::Pods), [Unmark]);
        assert_eq!(plan(&left, Unsure, Method::Pods), []);
        assert_eq!(plan(&ObservedNode { has_ours: true, ..left }, Alive, Method::Pods), []);
    }
}
