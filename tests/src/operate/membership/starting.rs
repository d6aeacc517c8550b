//! Checks that a node whose start is stuck says why, and gives no other answer (ADR 0117).

use super::machine::Machine;
use crate::operate::coverage;
use crate::operate::failure::{Checked, eventually, require};
use crate::operate::site::NONE;
use futures_util::future::try_join_all;
use holdfast_api::operation::{Needs, Operation};
use std::time::Duration;

/// The number of operations that are drawn for each stuck start.
const OPERATIONS: u32 = 16;
/// A burst would exceed the limit on connections that have sent no request yet.
const SPACING: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stuck {
    /// The node has never had a catalogue.
    New,
    /// It has been a member before.
    Member,
    Restricted,
}

impl Stuck {
    /// Whether the node must refuse the operation. Otherwise it must not give its start as a cause.
    fn refuses(self, operation: &Operation) -> bool {
        match operation.route.needs {
            Needs::Nothing => operation.id == "readyz",
            Needs::OwnState => self == Stuck::Restricted,
            Needs::Catalogue => self != Stuck::Member,
            Needs::Cluster => true,
        }
    }
}

impl Machine<'_> {
    /// The node's refusals, its reports and its `log` must all contain `reason`.
    pub(super) async fn check_starting(
        self,
        stuck: Stuck,
        reason: &str,
        log: impl Fn() -> String,
    ) -> Checked {
        let ask = async |id| match self.site.call_at(self.index, id, &[], NONE).await {
            Ok(answer) => answer.to_string(),
            Err(error) => error.explanation(),
        };
        let reports: &[&str] = match stuck {
            Stuck::Restricted => &["status", "readyz"],
            _ => &["create_volume", "status", "explain_cluster", "health_summary"],
        };
        for id in reports {
            eventually(async || {
                let said = ask(id).await;
                require!(
                    said.contains(reason),
                    Progress,
                    "{id} of a stuck start omits {reason}: {said}"
                );
                Ok(())
            })
            .await?;
        }
        eventually(async || {
            let log = log();
            // The audit lines only repeat the refusals above.
            let is_logged = log.lines().any(|it| it.contains(reason) && !it.contains(" audit: "));
            require!(is_logged, Progress, "a stuck start does not log {reason}: {log}");
            Ok(())
        })
        .await?;
        if stuck != Stuck::Restricted {
            // The probe needs no token.
            let probe = ask("readyz").await;
            require!(
                !probe.contains(reason),
                Truth,
                "the readiness probe reveals {reason}: {probe}"
            );
        }
        let all =
            Vec::from_iter(holdfast_api::operations::all().filter(|it| it.id != "join_cluster"));
        let drawn = (0..OPERATIONS).filter_map(|_| self.random.pick(&all).copied());
        let probes = ["healthz", "readyz"].map(coverage::operation);
        let checks = (0..).zip(drawn.chain(probes)).map(|(nth, operation)| async move {
            tokio::time::sleep(SPACING * nth).await;
            Box::pin(self.check_early_request(stuck, operation)).await
        });
        try_join_all(checks).await?;
        self.site.journal.count("stuck starts explained");
        Ok(())
    }

    async fn check_early_request(self, stuck: Stuck, operation: &'static Operation) -> Checked {
        let args = Vec::from_iter(coverage::parameters(operation).map(|_| "absent"));
        let answer = self.site.call_at(self.index, operation.id, &args, NONE).await;
        let error = answer.as_ref().err();
        let is_starting = error.is_some_and(|it| it.status == 503 && it.is("starting"));
        let is_forbidden = stuck == Stuck::Restricted && error.is_some_and(|it| it.status == 403);
        require!(
            is_forbidden || is_starting == stuck.refuses(operation),
            Truth,
            "{} on a starting node ({stuck:?}) answers {answer:?}",
            operation.id
        );
        Ok(())
    }
}
