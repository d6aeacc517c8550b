//! `holdfast cluster …`

use super::show;
use crate::{
    args::{ApiArgs, CallArgs, ClusterCommand},
    failure::Failure,
    print::{print, remark},
    table::or_blank,
};
use holdfast_api::types::{FeatureLevelStatus, RaiseLevel, SetDefaults, VolumeDefaults};
use holdfast_io::crashsafe;
use holdfast_node::recover::SearchPaths;
use std::path::Path;

pub(crate) async fn run(command: ClusterCommand) -> Result<(), Failure> {
    match command {
        ClusterCommand::Keys(command) => super::keys::run(command).await,
        ClusterCommand::Export { file, api } => export(file.as_deref(), &api).await,
        ClusterCommand::Defaults { replicas, min_replicas, trash, overcommit, call } => {
            let (trash_s, overcommit_percent) = (trash, overcommit);
            defaults(SetDefaults { replicas, min_replicas, trash_s, overcommit_percent }, &call)
                .await
        }
        ClusterCommand::RaiseLevel { without, call } => {
            let level = call.client().await?.raise_level(&RaiseLevel { without }).await?;
            show(&level, call.output, feature_level)
        }
        ClusterCommand::Recover { dir, from, disk, wal_disk, majority_is_lost } => {
            let (file, disks, log_disk) = (from.as_deref(), &disk[..], wal_disk.as_deref());
            let search_paths = SearchPaths { file, disks, log_disk };
            crate::recover::run(&dir.data_dir, search_paths, majority_is_lost).await
        }
    }
}

/// Exports the catalogue to `file` or to standard output.
async fn export(file: Option<&Path>, api: &ApiArgs) -> Result<(), Failure> {
    let export = api.client().await?.export_cluster().await?;
    if let Some(stale) = &export.stale {
        remark(&format!("the export may be out of date: {stale}"));
    }
    write_output(file, &export.text)
}

/// Writes `text` to `file`, or to standard output if `file` is absent or `-`.
pub(super) fn write_output(file: Option<&Path>, text: &str) -> Result<(), Failure> {
    let file = file.filter(|file| *file != "-");
    if let Some(file) = file.filter(|file| !holdfast_image::is_plain_name(file)) {
        remark(&format!(
            "{} gets plain JSON, although its name suggests otherwise",
            file.display()
        ));
    }
    match file {
        None => print(|out| out.write_all(text.as_bytes()))?,
        // A pipe or a device is written to, and not replaced.
        Some(file) if file.exists() && !file.is_file() => std::fs::write(file, text)
            .map_err(|error| format!("cannot write {}: {error}", file.display()))?,
        Some(file) => {
            crashsafe::atomic_write(file, text.as_bytes()).map_err(|error| error.to_string())?
        }
    }
    Ok(())
}

/// Shows the defaults for volumes, after setting those that are given.
async fn defaults(set: SetDefaults, call: &CallArgs) -> Result<(), Failure> {
    let SetDefaults { replicas, trash_s, overcommit_percent, .. } = set;
    let client = call.client().await?;
    if trash_s.is_some() {
        // A node of an earlier release would ignore the field.
        client.deleted_volumes().await.map_err(super::deletion::needs_trash)?;
    }
    let defaults = match set == SetDefaults::default() {
        true => client.defaults().await?,
        false => client.set_defaults(&set).await?,
    };
    if overcommit_percent.is_some_and(|it| it != defaults.overcommit_percent.unwrap_or(0)) {
        return Err("the node has ignored --overcommit; upgrade it first".into());
    }
    if replicas.is_some_and(|it| it != defaults.replicas.unwrap_or(0)) {
        return Err("the node has ignored --replicas; upgrade it first".into());
    }
    show(&defaults, call.output, |it: &VolumeDefaults| {
        let trash = match it.trash_s {
            None => String::new(),
            Some(0) => "deleted volumes do not go to the trash\n".to_owned(),
            Some(keep_s) => {
                format!("deleted volumes stay in the trash for {}\n", super::duration(keep_s))
            }
        };
        let limit = or_blank(it.overcommit_percent.map(|percent| {
            format!("each disk takes replicas of up to {percent} % of its capacity\n")
        }));
        let count =
            or_blank(it.replicas.map(|it| format!("new volumes get a replica count of {it}\n")));
        format!(
            "new volumes with three or more replicas get a minimum of {}\n{trash}{limit}{count}",
            it.min_replicas
        )
    })
}

/// The line that states the level, and what keeps it from rising.
pub(super) fn feature_level(level: &FeatureLevelStatus) -> String {
    let FeatureLevelStatus { current, newest, waits_for } = level;
    if waits_for.is_empty() {
        return format!("feature level {current}\n");
    }
    let waits_for = super::status::listed(waits_for);
    format!("feature level {current}; level {newest} is waiting: {waits_for}\n")
}
