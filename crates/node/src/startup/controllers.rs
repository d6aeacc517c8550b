//! Starts the controllers, each with the handles that it needs.

use super::tasks::Tasks;
use crate::{
    Config, DataDir,
    context::NodeContext,
    controllers::{
        attachments::{AttachmentHandles, AttachmentSupervisor},
        backups,
        data_dir_monitor::DataDirMonitor,
        dependency_probes,
        disk_monitor::DiskMonitor,
        earlier_minimum,
        reconcile::Reconciler,
        repair::RepairController,
        scrub, snapshots, trash, voter_events,
    },
    security::expiry,
    storage::catalogue_backups,
};
use holdfast_io::waits::Dependency;
use tokio::sync::watch;

/// `registered` turns true when the catalogue knows this node and its disks.
pub(super) fn spawn(
    tasks: &mut Tasks,
    node: &NodeContext,
    config: &Config,
    data: &DataDir,
    registered: watch::Sender<bool>,
) {
    let cluster = || node.cluster.clone();
    let attachments = AttachmentSupervisor::new(AttachmentHandles {
        cluster: cluster(),
        security: node.security.clone(),
        backups: node.backups.clone(),
        exports: node.exports.clone(),
        failures: node.attachments.clone(),
    });
    let (disks, placement) = (node.disks.clone(), node.placement.clone());
    tasks.spawn_fallible(Box::pin(attachments.run()));
    tasks.spawn_fallible(Box::pin(Reconciler::new(cluster(), disks, placement, registered).run()));
    tasks.spawn(scrub::run(cluster(), node.scrubs.clone(), config.timing.scrub));
    let disk_monitor = DiskMonitor {
        cluster: cluster(),
        disks: node.disks.clone(),
        known_disks: node.known_disks.clone(),
    };
    tasks.spawn(disk_monitor.run(config.store.clone()));
    let data_dir_monitor = DataDirMonitor {
        cluster: cluster(),
        security: node.security.clone(),
        added_disks: node.added_disks.clone(),
        known_disks: node.known_disks.clone(),
        fault: node.data_dir_fault.clone(),
    };
    tasks.spawn(data_dir_monitor.run(data));
    let tracker = cluster();
    tasks.spawn(async move { tracker.track_handovers().await });
    let reporter = cluster();
    tasks.spawn(async move { reporter.report_paths_to_engines().await });
    tasks.spawn(dependency_probes::name_servers());
    tasks.spawn(dependency_probes::directory(Dependency::DataDirectory, data.path.clone()));
    tasks.spawn(dependency_probes::directory(Dependency::MetadataStore, data.meta()));
    tasks.spawn(cluster().follow_clocks());
    tasks.spawn(cluster().follow_progress());
    tasks.spawn(earlier_minimum::run(cluster()));
    tasks.run(expiry::ExpiryWarnings::new(cluster()));
    tasks.spawn(snapshots::abandon::run(cluster()));
    tasks.spawn(node.diagnostics.usage.clone().record(node.cluster.shard.clone()));
    tasks.spawn(backups::checks::run(node.backups.clone()));
    // The remaining controllers are for storage nodes: they do the leader's work, or save state for
    // a cluster recovery.
    if config.is_compute {
        return;
    }
    tasks.spawn(node.diagnostics.paces.clone().record(cluster()));
    let leadership =
        crate::cluster::runner::Leadership::follow(&node.cluster.meta, node.cluster.me.id);
    tasks.run(RepairController::new(cluster(), leadership, node.rules));
    tasks.spawn(voter_events::run(cluster()));
    tasks.spawn(snapshots::leader::run(cluster()));
    tasks.spawn(trash::expiry::run(cluster()));
    tasks.spawn(trash::space::run(cluster(), node.rules.fill_limits));
    tasks.spawn(backups::detached::run(node.backups.clone()));
    tasks.spawn(backups::relink::run(node.backups.clone()));
    tasks.spawn(backups::drills::run(node.backups.clone()));
    tasks.spawn(backups::collector::run(node.backups.clone()));
    tasks.spawn(backups::settings::run(node.backups.clone()));
    let backups = catalogue_backups::run(node.cluster.meta.clone(), catalogue_backups::dir(data));
    tasks.spawn(backups);
}
