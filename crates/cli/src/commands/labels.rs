//! `holdfast volume label`, and `holdfast volume confirm-settings`, which removes a label.

use super::{schedule, status::listed};
use crate::{args::ApiArgs, failure::Failure, print::remark};
use clap::Subcommand;
use holdfast_api::types::{ChangeLabels, VolumeStatus};
use holdfast_meta::{RECOVERED_LABEL, VolumeName};
use holdfast_values::label;
use std::collections::BTreeSet;

/// The subcommands of `holdfast volume` that change labels.
#[derive(Debug, Subcommand)]
pub(crate) enum LabelCommand {
    /// Set or remove a volume's labels, by which schedules can select it.
    Label {
        /// Name of the volume whose labels change.
        name: VolumeName,
        /// KEY=VALUE sets a label, and KEY- removes it.
        #[arg(value_name = "LABEL", required = true, value_parser = label::change)]
        changes: Vec<label::Change>,
        #[command(flatten)]
        only: crate::args::IfIdArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Confirm that volumes have the right schedules and protection after `cluster recover`.
    ///
    /// Their retention then also deletes snapshots, backups and log from before the recovery, and
    /// their settings replace those in the backup targets.
    ConfirmSettings {
        /// The volumes.
        #[arg(required_unless_present = "all")]
        names: Vec<VolumeName>,
        /// Confirm the settings of all volumes.
        #[arg(long, conflicts_with = "names")]
        all: bool,
        #[command(flatten)]
        api: ApiArgs,
    },
}

/// Warns of a label that was probably meant as several.
pub(super) fn remark_doubtful(key: &str, value: &str) {
    if let Some(notice) = label::notice(key, value) {
        remark(&notice);
    }
}

pub(super) async fn run(command: &LabelCommand) -> Result<(), Failure> {
    match command {
        LabelCommand::Label { name, changes, only, api } => {
            let client = api.client().await?;
            let held = client.volume(name.as_str()).await?.labels;
            let selectors = match changes.iter().any(label::Change::has_other_readings) {
                true => schedule::selectors(&client).await?,
                false => Vec::new(),
            };
            for typed in changes {
                let (key, value) = (&typed.clean.0, typed.clean.1.as_deref().unwrap_or_default());
                match typed.as_selected(&held, &selectors).len() {
                    1 => remark_doubtful(key, value),
                    count => remark(&format!(
                        "{key}={value} is set as {count} labels, because a schedule selects those"
                    )),
                }
            }
            let change = ChangeLabels { labels: label::resolve(changes, &held, &selectors) };
            client.expecting(only.expect()).label_volume(name.as_str(), &change).await?;
        }
        LabelCommand::ConfirmSettings { names, all, api } => {
            let client = api.client().await?;
            let mut names: Vec<_> = names.iter().map(ToString::to_string).collect();
            if *all {
                let volumes = client.volumes().await?.into_iter();
                names.extend(volumes.filter(is_unconfirmed).map(|it| it.name));
            }
            let change = ChangeLabels { labels: [(RECOVERED_LABEL.to_owned(), None)].into() };
            for name in names {
                client.label_volume(&name, &change).await?;
            }
        }
    }
    Ok(())
}

pub(super) fn is_unconfirmed(volume: &VolumeStatus) -> bool {
    volume.labels.contains_key(RECOVERED_LABEL)
}

/// Reminds the operator of the volumes whose settings are not confirmed.
pub(super) fn remark_unconfirmed<'a>(volumes: impl Iterator<Item = &'a String>) {
    let names = Vec::from_iter(volumes.cloned().collect::<BTreeSet<_>>());
    if !names.is_empty() {
        remark(&format!(
            "the settings of {} come from a recovered catalogue, so they expire nothing from before \
             the recovery and are not written to backup targets; check them, and run `holdfast \
             volume confirm-settings`",
            listed(&names)
        ));
    }
}
