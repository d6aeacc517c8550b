//! What nodes of earlier releases do not understand: a command that one of them cannot read would end
//! its part in the metadata group.

use crate::{
    cluster::{Cluster, REPORT_MAX, name_of},
    peer::{NodeReport, PeerQuery},
};

/// The first release whose metadata group knows of replicas that come and go, and of nodes' duties.
const FIRST_RELEASE_WITH_REPAIR: (u32, u32) = (0, 2);

/// Why a feature cannot be used yet.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unsupported {
    #[error("a node runs {0}")]
    Release(String),
    #[error("{0} is down or runs an earlier release")]
    Unconfirmed(String),
}

/// Whether all that answered know such commands; else which release does not.
pub(crate) fn all_support_repair<'a>(
    reports: impl IntoIterator<Item = &'a NodeReport>,
) -> Result<(), Unsupported> {
    let old =
        reports.into_iter().find(|report| release(&report.version) < FIRST_RELEASE_WITH_REPAIR);
    match old {
        Some(report) => Err(Unsupported::Release(report.version.clone())),
        None => Ok(()),
    }
}

/// Whether every registered node supports draining disks and moves within a node; else which one may not.
/// The version does not tell, and a node that is down may run any release, so each one has to confirm.
pub(crate) async fn all_support_disk_moves(cluster: &Cluster) -> Result<(), Unsupported> {
    if cluster.catalogue().uses_disk_moves() {
        return Ok(());
    }
    let answers = cluster.query_all(PeerQuery::DiskMoves, REPORT_MAX).await;
    match answers.into_iter().find(|(_, answer)| answer.is_err()) {
        Some((node, _)) => Err(Unsupported::Unconfirmed(name_of(cluster, node))),
        None => Ok(()),
    }
}

/// Major and minor number; what is none counts as the oldest.
fn release(version: &str) -> (u32, u32) {
    let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_release_understands_and_the_first_does_not() {
        assert!(release(env!("CARGO_PKG_VERSION")) >= FIRST_RELEASE_WITH_REPAIR);
        assert!(
            release("0.1.0") < FIRST_RELEASE_WITH_REPAIR
                && release("1.0.0-rc.1") >= FIRST_RELEASE_WITH_REPAIR
        );
        assert!(
            release("") < FIRST_RELEASE_WITH_REPAIR && release("x") < FIRST_RELEASE_WITH_REPAIR
        );
    }
}
