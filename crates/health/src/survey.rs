//! The periodic health survey. It tracks when conditions began, detects stalled tasks, records
//! events, and caches cluster-wide metrics so that a scrape queries no other node (ADR 0072).

mod provisioning;
mod tasks;

use crate::{
    context::HealthContext,
    diagnostics::{
        api::ask,
        history::{self, Tasks},
    },
    metrics::Survey,
    view::ClusterView,
};
use holdfast_cluster::{
    QUORUM_SILENT_MS_MAX, REPORT_MAX, Scope, SummedStatus,
    peer::{DiagnosticsQuery, DiagnosticsResponse, NodeReport, QueryError},
    runner::{self, Controller, Next, Schedule},
};
use holdfast_local::space::SpaceReport;
use holdfast_types::{DiskId, NodeId};
use std::time::{Duration, Instant};

/// How often a node copies the leader's history or, if it surveys, looks for failures.
const TICK: Duration = Duration::from_secs(1);
/// Compute nodes copy the history less often, because there may be hundreds of them.
const COMPUTE_TICK: Duration = Duration::from_secs(10);
/// The shortest pause between two surveys, unless a node or a disk has failed or returned.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// The pause after a survey, for each volume of the cluster and for each that it has examined. The
/// average cost of surveys therefore does not depend on the number of volumes.
const PAUSE_PER_VOLUME: Duration = Duration::from_millis(5);
const PAUSE_PER_EXAMINED: Duration = Duration::from_millis(15);
/// How often engines are sampled for idleness, so that the result does not depend on scrapes.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

struct Surveyor<'a> {
    context: &'a HealthContext,
    leads: bool,
    due: Instant,
    /// The nodes and disks that worked at the last survey.
    surveyed: Vec<(NodeId, Vec<DiskId>)>,
    /// When this node last advanced the history, or copied it.
    updated: Instant,
}

impl Controller for Surveyor<'_> {
    fn schedule(&self) -> Schedule {
        let cluster = &self.context.cluster;
        let tick = if cluster.meta.is_compute() { COMPUTE_TICK } else { TICK };
        Schedule::every(tick).starting_now().in_either_role(&cluster.leadership)
    }

    fn leadership_changed(&mut self, leads: bool) {
        self.leads = leads;
    }

    async fn pass(&mut self) -> Next {
        let (context, reports) = (self.context, self.context.reports_for_cluster(self.leads).await);
        if !reports {
            context.metrics.publish(None);
            // A node surveys for itself only if the leader's release keeps no history.
            if context.copy_history().await {
                (self.surveyed, self.updated) = (Vec::new(), Instant::now());
                return Next::Idle;
            }
        }
        let working = context.working_disks().await;
        if working != self.surveyed || Instant::now() >= self.due {
            let elapsed = std::mem::replace(&mut self.updated, Instant::now()).elapsed();
            let pause = Box::pin(context.survey(reports, elapsed)).await;
            (self.due, self.surveyed) = (Instant::now() + pause.max(PAUSE_MIN), working);
        }
        Next::Idle
    }
}

struct IdleSampler<'a>(&'a HealthContext);

impl Controller for IdleSampler<'_> {
    fn schedule(&self) -> Schedule {
        Schedule::every(IDLE_INTERVAL)
    }

    async fn pass(&mut self) -> Next {
        let HealthContext { cluster, metrics, .. } = self.0;
        if let Ok(shard) = cluster.shard.status().await {
            metrics.track_idle(&SummedStatus::of(shard), &cluster.catalogue());
        }
        Next::Idle
    }
}

impl HealthContext {
    /// Runs until it is dropped.
    pub async fn run_surveys(&self) {
        let (due, updated) = (Instant::now(), Instant::now());
        let surveyor = Surveyor { context: self, leads: false, due, surveyed: Vec::new(), updated };
        tokio::join!(runner::run(surveyor), runner::run(IdleSampler(self)));
    }

    /// The nodes that respond, each with its disks that work.
    async fn working_disks(&self) -> Vec<(NodeId, Vec<DiskId>)> {
        let working = |report: NodeReport| {
            report.disks.iter().filter(|it| it.failure.is_none()).map(|it| it.disk).collect()
        };
        self.cluster.summaries().await.into_iter().map(|(node, it)| (node, working(it))).collect()
    }

    /// Copies the leader's health history. Returns `false` if the leader's release keeps none.
    async fn copy_history(&self) -> bool {
        let Some(leader) = self.cluster.meta.status().leader else { return true };
        let history = &self.diagnostics.history;
        let query = DiagnosticsQuery::History { known_ms: history.borrow().at_ms };
        match ask(&self.cluster, leader, query, REPORT_MAX).await {
            Ok(DiagnosticsResponse::History(Some(newer))) => {
                history.send_replace(history::inherited(newer, leader).into());
            }
            Err(QueryError::Unsupported(_)) => return false,
            _ => {}
        }
        true
    }

    /// Observes the cluster, and returns the pause before the next survey.
    async fn survey(&self, reports: bool, elapsed: Duration) -> Duration {
        let scope = Scope::everything(self.cluster.node_ids().into_iter().filter(|_| reports));
        let (view, spaces) =
            tokio::join!(ClusterView::of_health(self, &[]), self.cluster.disk_space(&scope));
        // Discard the survey if this node cannot even query itself, as happens during a shutdown.
        if !view.evidence.is_up(self.cluster.me.id) {
            return PAUSE_MIN;
        }
        let blockers = self.cluster.meta.level_blockers().await;
        let shortfalls = provisioning::shortfalls(&self.cluster).await;
        let tasks = tasks::unfinished(&self.cluster, &view, &blockers, shortfalls);
        self.record(view, tasks, reports.then_some(spaces), elapsed)
    }

    /// Advances the history, whose age is `elapsed`. A node that reports for the cluster has measured
    /// the `spaces`, and also records the events and metrics.
    fn record(
        &self,
        mut view: ClusterView,
        tasks: Tasks,
        spaces: Option<Vec<SpaceReport>>,
        elapsed: Duration,
    ) -> Duration {
        view.evidence.task_names = view.task_names(tasks.keys().map(|(subject, _)| subject), None);
        let (conditions, events) = history::advance(&mut view.evidence, tasks, elapsed);
        self.diagnostics.history.send_replace(view.evidence.history.clone());
        if let Some(spaces) = spaces {
            events.into_iter().for_each(|event| self.cluster.events.record(event));
            self.metrics.publish(Some(Survey::new(&view, spaces, conditions)));
        }
        PAUSE_PER_VOLUME * view.catalogue.volume_count() as u32
            + PAUSE_PER_EXAMINED * view.evidence.volumes.len() as u32
    }

    /// Whether this node publishes cluster-wide events and metrics. The leader does, and so does
    /// any storage node that has lost contact with it, because volume health matters most when a
    /// majority is down.
    async fn reports_for_cluster(&self, leads: bool) -> bool {
        let meta = self.cluster.meta.status();
        match meta.leader {
            _ if meta.cluster.is_none() || self.cluster.meta.is_compute() => false,
            Some(_) if leads => true,
            Some(leader) => {
                self.cluster.silent_ms(leader).await.is_some_and(|ms| ms > QUORUM_SILENT_MS_MAX)
            }
            None => true,
        }
    }
}
