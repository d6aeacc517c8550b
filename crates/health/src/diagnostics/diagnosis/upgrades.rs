//! Notes that name each volume for which an upgrade changes something (ADR 0104).

use super::{Component, Draft, Report};
use holdfast_api::types::{Cause, Severity};
use holdfast_calendar::Cron;
use holdfast_cluster::peer::Subject;
use holdfast_types::{VolumeId, advice};

/// A change that has not been applied to a volume yet.
#[derive(Clone, Debug)]
pub(crate) struct ChangeEvidence {
    pub(crate) id: VolumeId,
    pub(crate) name: String,
    pub(crate) change: UpgradeChange,
}

#[derive(Clone, Debug)]
pub(crate) enum UpgradeChange {
    /// A write needs `copies` now, and `minimum` from feature level 7 on.
    Minimum { copies: u8, minimum: u8 },
    /// The namespace has the identifiers that release 0.6 derived from the volume alone.
    NvmeIdentifiers { awaits_level: bool },
    /// The `stored` expression would get another meaning if it were set again.
    Cron { schedule: String, stored: String, in_force: String },
}

pub(super) fn changes(report: &mut Report<'_>) {
    let evidence = report.evidence;
    for ChangeEvidence { id, name, change } in &evidence.changes {
        let (category, summary, remedy) = match change {
            UpgradeChange::Minimum { copies, minimum } if copies == minimum => {
                let earlier = minimum / 2 + 1;
                let lower = advice::set_minimum(name, &earlier, id, minimum);
                (
                    "minimums that are stricter than in release 0.6".to_owned(),
                    format!(
                        "The minimum of volume {name} makes each write wait for {minimum} copies, \
                         as in release 0.7. Earlier releases waited for {earlier}."
                    ),
                    format!("To write with {earlier}, run `{lower}`."),
                )
            }
            UpgradeChange::Minimum { copies, minimum } => (
                "minimums that become stricter".to_owned(),
                format!(
                    "From feature level 7 on, the minimum of volume {name} makes each write wait \
                     for {minimum} copies instead of {copies}."
                ),
                format!(
                    "To keep writing with {copies}, run `{set_minimum}`.",
                    set_minimum = advice::set_minimum(&name, &copies, id, minimum)
                ),
            ),
            UpgradeChange::NvmeIdentifiers { awaits_level } => (
                "NVMe identifiers that change".to_owned(),
                format!(
                    "The NVMe namespace of volume {name} gets a new UUID and NGUID at its next \
                     attachment{}.",
                    if *awaits_level { " from feature level 7 on" } else { "" }
                ),
                "On its NVMe hosts, replace paths such as `/dev/disk/by-id/nvme-uuid.…` with \
                 `/dev/disk/by-id/nvme-Holdfast_SERIAL`."
                    .to_owned(),
            ),
            UpgradeChange::Cron { schedule, stored, in_force } => (
                format!("volumes whose {schedule} is ambiguous"),
                format!(
                    "The {schedule} of volume {name} runs every day, but its cron expression \
                     `{stored}` means fewer days in release 0.7, and if it is set again."
                ),
                format!(
                    "Set it with `{in_force}` for every day, or with `{}` for fewer days and so \
                     a longer history, also in any script or class that creates it.",
                    Cron::with_plain_wildcards(stored)
                ),
            ),
        };
        let draft = Draft::new(Cause::Upgrade, Severity::Info, Component::Cluster, summary);
        report.add_about(Subject::Volume(*id), name, draft.category(&category).remedy(remedy));
    }
}
