//! Replica labels. Each replica stores its volume's catalogue record, and reports it to a catalogue
//! that was restored from an older backup.

use holdfast_meta::{Catalogue, Incarnation, LabelReport, LifecyclePhase, ReplicaLabel, StripeRef};
use holdfast_replica::VolumeReport;

/// The next step for a replica's label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LabelAction {
    /// Store this label with the replica.
    Write(ReplicaLabel),
    /// Send this report to the catalogue, whose record of the volume is unconfirmed.
    Report(LabelReport),
}

/// What a replica reports about itself.
#[must_use]
pub fn label_report(held: &VolumeReport) -> LabelReport {
    LabelReport {
        stripe: held.stripe,
        replica: held.replica,
        history: held.history,
        promised: held.promised,
        blocks: held.blocks,
        replica_label: ReplicaLabel::from_bytes(&held.replica_label),
    }
}

/// The next step for the label of `held`, or `None` if it needs none. A newer label is never
/// overwritten, because this node's catalogue may lag after a restart.
#[must_use]
pub fn label_action(
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    held: &VolumeReport,
    incarnation: Incarnation,
) -> Option<LabelAction> {
    if stripe.volume.phase != LifecyclePhase::Active {
        return None;
    }
    if let Some(unconfirmed) = catalogue.unconfirmed_stripe(stripe.id) {
        let is_reported = unconfirmed.reported.contains(&held.replica);
        return (!is_reported).then(|| LabelAction::Report(label_report(held)));
    }
    stripe.set.all().find(|member| member.replica == held.replica)?;
    let label = ReplicaLabel::of(catalogue, stripe, incarnation)?;
    let stored = ReplicaLabel::from_bytes(&held.replica_label);
    // A move into or out of the trash does not change the rank.
    let order = |it: &ReplicaLabel| (it.rank(), it.lineage.trash_version);
    let is_current = stored.is_some_and(|stored| stored == label || order(&stored) > order(&label));
    (!is_current).then_some(LabelAction::Write(label))
}
