//! Decides, in front of all operations, whether a starting node can serve a request (ADR 0117).

use holdfast_api::{
    operation::Needs,
    types::{ApiResult, ErrorBody},
};
use holdfast_cluster::{Cluster, PROPOSE_MAX, Stage};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a read waits for the end of the start. Its client gives up after ten seconds.
const READ_WAIT: Duration = Duration::from_secs(3);

pub(super) struct Readiness {
    cluster: Cluster,
    started: Instant,
    /// Whether the catalogue listed this node at the start. A new node's catalogue is empty or
    /// partial until the start ends.
    had_catalogue: bool,
}

impl Readiness {
    pub(super) fn new(cluster: Cluster) -> Self {
        let had_catalogue = cluster.catalogue().node(cluster.me.id).is_some();
        Self { cluster, started: Instant::now(), had_catalogue }
    }

    /// Does not wait, and leaves out the obstacle, which anonymous callers must not see.
    pub(super) fn check(&self, needs: Needs) -> ApiResult<()> {
        decide(self.cluster.start.stage(), self.had_catalogue, needs)
    }

    pub(super) async fn wait(&self, needs: Needs) -> ApiResult<()> {
        let deadline = match needs {
            Needs::Nothing => return Ok(()),
            Needs::Cluster => Instant::now() + PROPOSE_MAX,
            Needs::Catalogue if !self.had_catalogue => Instant::now() + READ_WAIT,
            // These are served anyway, so a node whose start is stuck answers them at once.
            Needs::Catalogue | Needs::OwnState => self.started + READ_WAIT,
        };
        let _ = timeout_at(deadline, self.cluster.start.until_up()).await;
        self.check(needs).map_err(|error| ErrorBody {
            message: self.cluster.with_start_obstacle(error.message),
            ..error
        })
    }
}

fn decide(stage: Stage, had_catalogue: bool, needs: Needs) -> ApiResult<()> {
    let (activity, remedy) = match stage {
        Stage::Up => return Ok(()),
        Stage::Enrolling => (
            "no node has accepted its join token yet",
            "check that --seed names a running node of the token's cluster",
        ),
        Stage::Joining => ("has not joined its cluster yet", "it keeps trying"),
        Stage::Formatting => ("is formatting its new disks", "try again"),
        Stage::Registering => ("has not registered with its cluster yet", "it keeps trying"),
        Stage::Securing => ("is creating the cluster's keys", "try again"),
    };
    match needs {
        Needs::Nothing | Needs::OwnState => Ok(()),
        Needs::Catalogue if had_catalogue => Ok(()),
        Needs::Catalogue | Needs::Cluster => Err(ErrorBody::starting(activity, remedy)),
    }
}

#[cfg(test)]
mod tests {
    use super::{Stage::*, decide};
    use holdfast_api::{operation::Method, operations};

    /// The process tests cannot hold a node in the stages that wait for no other node.
    #[test]
    fn no_stage_admits_a_change_or_lets_a_new_node_look_up_a_name() {
        for operation in operations::all().filter(|it| it.id != "join_cluster") {
            let route = operation.route;
            for stage in [Enrolling, Joining, Formatting, Registering, Securing, Up] {
                let serves = |had_catalogue| decide(stage, had_catalogue, route.needs).is_ok();
                let is_read = route.method == Method::Get;
                assert_eq!(serves(true), is_read || stage == Up, "{} at {stage:?}", operation.id);
                if !is_read || route.path.contains('{') {
                    assert_eq!(serves(false), stage == Up, "{} at {stage:?}", operation.id);
                }
            }
        }
    }
}
