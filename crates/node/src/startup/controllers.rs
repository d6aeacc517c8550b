//! Starts the controllers, each with the handles that it needs.

use super::tasks::Tasks;
use crate::{
    context::NodeContext,
    controllers::{
        catalogue_backups::CatalogueBackups, data_dir_monitor::DataDirMonitor,
        dependency_probes::DependencyProbe, disk_monitor::DiskMonitor, voter_events::VoterEvents,
        wiped_disks::WipedDisks,
    },
};
use holdfast_cluster::{
    ClockReader, PathReports, ProgressRecords, handovers::HandoverTracker, security::expiry,
};
use holdfast_io::waits::Dependency;
use holdfast_local::{DataDir, catalogue_backups};
use holdfast_protect::{backups, snapshots};
use holdfast_serving::attachments::AttachmentSupervisor;
use holdfast_volumes::{
    earlier_minimum::EarlierMinimum, reconcile::Reconciler, repair::RepairController,
    scrub::Scrubber, trash,
};
use tokio::sync::watch;

/// `registered` turns true when the catalogue knows this node and its disks.
pub(super) fn spawn(
    tasks: &mut Tasks,
    node: &NodeContext,
    data: &DataDir,
    registered: watch::Sender<bool>,
) {
    let config = &node.config;
    let (cluster, transfers) = (|| node.cluster.clone(), || node.serving.backups.clone());
    let (disks, placement) = (node.disks.clone(), config.placement.clone());
    tasks.run(AttachmentSupervisor::new(node.serving.clone()));
    tasks.spawn_fallible(Box::pin(Reconciler::new(cluster(), disks, placement, registered).run()));
    tasks.run(Scrubber::new(cluster(), node.scrubs.clone(), config.timing.scrub));
    tasks.run(node.scrubs.clone());
    let disk_monitor = DiskMonitor {
        cluster: cluster(),
        disks: node.disks.clone(),
        known_disks: node.known_disks.clone(),
    };
    tasks.run(disk_monitor.start(config.store.clone()));
    let data_dir_monitor = DataDirMonitor {
        cluster: cluster(),
        security: node.security.clone(),
        added_disks: node.added_disks.clone(),
        known_disks: node.known_disks.clone(),
        fault: node.data_dir_fault.clone(),
        path: data.path.clone(),
        identity: data.identity,
    };
    tasks.run(data_dir_monitor);
    tasks.run(HandoverTracker::new(cluster()));
    tasks.run(PathReports(cluster()));
    tasks.run(DependencyProbe::NameServers);
    tasks.run(DependencyProbe::Directory(Dependency::DataDirectory, data.path.clone()));
    tasks.run(DependencyProbe::Directory(Dependency::MetadataStore, data.meta()));
    tasks.run(ClockReader::new(cluster()));
    tasks.run(ProgressRecords(cluster()));
    tasks.run(EarlierMinimum(cluster()));
    tasks.run(snapshots::abandon::Abandoner::new(cluster()));
    tasks.run(node.health.diagnostics.usage.clone().reader(node.cluster.shard.clone()));
    tasks.run(backups::witness::WitnessReports(transfers()));
    tasks.run(backups::checks::SuspectChecks::new(transfers()));
    // The remaining controllers are for storage nodes: they replace wiped disks, do the leader's
    // work, or save state for a cluster recovery.
    if config.is_compute {
        return;
    }
    tasks.run(WipedDisks::new(cluster(), node.disks.clone(), node.known_disks.clone(), config));
    tasks.run(node.health.diagnostics.paces.clone().reader(cluster()));
    tasks.run(RepairController::new(cluster()));
    tasks.run(VoterEvents::new(cluster()));
    tasks.run(expiry::ExpiryWarnings::new(cluster()));
    tasks.run(snapshots::leader::Scheduler::new(cluster()));
    tasks.run(snapshots::leftovers::Sweeper::new(cluster()));
    tasks.run(trash::expiry::Expiry::new(cluster()));
    tasks.spawn(trash::space::run(cluster()));
    tasks.run(backups::checks::DailyChecks::new(transfers()));
    tasks.run(backups::collector::Collector::new(transfers()));
    tasks.run(backups::detached::FinalStates::new(transfers()));
    tasks.run(backups::drills::Drills::new(transfers()));
    tasks.run(backups::listings::Listings::new(transfers()));
    tasks.run(backups::namesakes::Namesakes::new(transfers()));
    tasks.run(backups::reachability::Reachability::new(transfers()));
    tasks.run(backups::relink::Relinker::new(transfers()));
    tasks.run(backups::settings::SettingsWriter::new(transfers()));
    tasks.run(CatalogueBackups::new(node.cluster.meta.clone(), catalogue_backups::dir(data)));
}
