//! The `/metrics` page (docs/monitoring.md, ADR 0072).
//!
//! A scrape asks no other node. Engines, replicas and disks count without locks, and are read with
//! a few messages to each shard. The series about the whole cluster come from the latest `Survey`,
//! which the metadata leader takes in the background.

mod backups;
mod cluster;
mod credentials;
mod disks;
mod group;
mod idle;
mod shards;
mod text;
mod volumes;

pub(crate) use cluster::Survey;

use crate::context::HealthContext;
use holdfast_cluster::SummedStatus;
use holdfast_engine::runtime::ShardGone;
use holdfast_local::{
    disks::DiskInventory,
    space::{self, SpaceReport},
};
use holdfast_meta::{Catalogue, FillLimits, MetaStatus};
use holdfast_serving::shard_exports;
use holdfast_types::{DriveId, NodeId, VolumeId};
use idle::IdleTracker;
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc, time::Instant};
use text::{
    MetricKind::{Counter, Gauge, Histogram},
    MetricsPage,
};

/// What the page needs to remember between scrapes.
#[derive(Default)]
pub struct Metrics {
    /// Present only while this node reports for the cluster.
    survey: Mutex<Option<Arc<Survey>>>,
    idle: Mutex<IdleTracker>,
}

/// Which series a page has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// A node with many engines omits the I/O and replica series of the idle ones.
    Default,
    /// Nothing is omitted.
    Full,
}

/// The state of this node at one scrape.
struct MetricSources {
    me: NodeId,
    shard: SummedStatus,
    /// The engines whose I/O and replica series are omitted.
    idle: BTreeSet<VolumeId>,
    spaces: Vec<SpaceReport<DriveId>>,
    disks: DiskInventory,
    fill_limits: FillLimits,
    meta: MetaStatus,
    catalogue: Arc<Catalogue>,
}

impl Metrics {
    /// Replaces the series about the whole cluster, or withdraws them.
    pub(crate) fn publish(&self, survey: Option<Survey>) {
        *self.survey.lock() = survey.map(Arc::new);
    }

    /// Notes which engines have completed requests, and returns those that the default page omits.
    pub(crate) fn track_idle(
        &self,
        shard: &SummedStatus,
        catalogue: &Catalogue,
    ) -> BTreeSet<VolumeId> {
        let engines = idle::samples(shard, catalogue);
        self.idle.lock().omitted(engines, Instant::now())
    }

    /// Renders the page.
    pub async fn page(&self, context: &HealthContext, detail: Detail) -> Result<String, ShardGone> {
        let (cluster, shards) = (&context.cluster, &context.cluster.shard);
        let status = shard_exports::with_connections(shards, shards.status().await?).await?;
        let (shard, catalogue) = (SummedStatus::of(status), cluster.catalogue());
        let idle = self.track_idle(&shard, &catalogue);
        let sources = MetricSources {
            me: cluster.me.id,
            shard,
            idle: if detail == Detail::Full { BTreeSet::new() } else { idle },
            spaces: space::of_drives(shards).await?,
            disks: context.diagnostics.disks.clone(),
            fill_limits: cluster.rules.fill_limits,
            meta: cluster.meta.status(),
            catalogue,
        };
        let mut page = MetricsPage::default();
        let about = [("version", env!("CARGO_PKG_VERSION")), ("node", &*cluster.me.name)];
        let help = "Build information of the running program.";
        page.gauge("holdfast_build_info", help).add(&about, 1);
        sources.volume_io(&mut page);
        sources.volume_states(&mut page);
        sources.replicas(&mut page);
        sources.rebuilds(&mut page);
        sources.disks(&mut page);
        let usage = shards.each(|shard| async move { shard.usage() }).await?;
        shards::write(&usage, &mut page);
        sources.leases(&mut page);
        sources.group(&mut page);
        sources.backups(cluster, &mut page);
        sources.protection(&context.serving.backups.registry.reports(None), &mut page);
        sources.drills(cluster, &mut page);
        let survey = self.survey.lock().clone();
        if let Some(survey) = survey {
            survey.write(&mut page);
            sources.credentials(&mut page);
        }
        let help = "Volumes that this node's control plane has examined, by the kind of work.";
        let mut work = page.family("holdfast_control_volumes_examined_total", Counter, help);
        cluster.work.totals().for_each(|(kind, volumes)| work.add(&[("work", kind)], volumes));
        Ok(page.0)
    }
}

impl MetricSources {
    /// The name of a volume, or the id of one that was deleted, whose name may be in use again.
    fn volume(&self, id: VolumeId) -> String {
        let volume = self.catalogue.volume(id).filter(|it| !it.is_retained());
        volume.map_or_else(|| id.to_string(), |it| it.name.to_string())
    }
}
