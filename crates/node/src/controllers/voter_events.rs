//! Records an event when the voters of the metadata group change.

use holdfast_cluster::{
    Cluster, name_of,
    runner::{Controller, Next, Schedule},
};
use holdfast_types::NodeId;

/// Every node follows the voters, and only the leader records the event, so that it appears once.
pub(crate) struct VoterEvents {
    cluster: Cluster,
    known: Vec<NodeId>,
    leads: bool,
}

impl VoterEvents {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self { cluster, known: Vec::new(), leads: false }
    }
}

impl Controller for VoterEvents {
    fn schedule(&self) -> Schedule {
        Schedule::on_change(self.cluster.meta.watch_status())
            .in_either_role(&self.cluster.leadership)
    }

    fn leadership_changed(&mut self, leads: bool) {
        self.leads = leads;
    }

    async fn pass(&mut self) -> Next {
        let (cluster, now) = (&self.cluster, self.cluster.meta.watch_status().borrow().clone());
        if !now.changing && self.known != now.voters {
            let is_news = !std::mem::replace(&mut self.known, now.voters).is_empty();
            if is_news && self.leads {
                let names = Vec::from_iter(self.known.iter().map(|id| name_of(cluster, *id)));
                let names = names.join(", ");
                cluster.events.record(format!("metadata group: the voters are now {names}"));
            }
        }
        Next::Idle
    }
}
