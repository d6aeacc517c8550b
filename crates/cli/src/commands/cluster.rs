//! `holdfast cluster export`, `holdfast cluster defaults` and `holdfast cluster raise-level`

use super::show;
use crate::{
    args::{ApiArgs, Output},
    failure::Failure,
    print::{print, remark},
};
use holdfast_api::types::{FeatureLevelStatus, RaiseLevel, SetDefaults, VolumeDefaults};
use holdfast_io::crashsafe;
use std::{path::Path, process::ExitCode};

/// Exports the catalogue to `file` or to standard output.
pub(crate) async fn export(file: Option<&Path>, api: &ApiArgs) -> Result<ExitCode, Failure> {
    let export = api.client().await?.export_cluster().await?;
    if let Some(stale) = &export.stale {
        remark(&format!("the export may be out of date: {stale}"));
    }
    write_output(file, &export.text)
}

/// Writes `text` to `file`, or to standard output if `file` is absent or `-`.
pub(super) fn write_output(file: Option<&Path>, text: &str) -> Result<ExitCode, Failure> {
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
    Ok(ExitCode::SUCCESS)
}

/// Shows the defaults for volumes, after setting those that are given.
pub(crate) async fn defaults(
    (replicas, min_replicas): (Option<u8>, Option<u8>),
    trash_s: Option<u64>,
    overcommit_percent: Option<u32>,
    api: &ApiArgs,
    output: Output,
) -> Result<ExitCode, Failure> {
    let client = api.client().await?;
    if trash_s.is_some() {
        // A node of an earlier release would ignore the field.
        client.deleted_volumes().await.map_err(super::deletion::needs_trash)?;
    }
    let set = SetDefaults { replicas, min_replicas, trash_s, overcommit_percent };
    let defaults = match set == SetDefaults::default() {
        true => client.defaults().await?,
        false => client.set_defaults(&set).await?,
    };
    if overcommit_percent.is_some_and(|it| it != defaults.overcommit_percent.unwrap_or(0)) {
        return Err("the node has ignored --overcommit; upgrade it first".to_owned().into());
    }
    if replicas.is_some_and(|it| it != defaults.replicas.unwrap_or(0)) {
        return Err("the node has ignored --replicas; upgrade it first".to_owned().into());
    }
    show(&defaults, output, |it: &VolumeDefaults| {
        let trash = match it.trash_s {
            None => String::new(),
            Some(0) => "deleted volumes do not go to the trash\n".to_owned(),
            Some(keep_s) => {
                format!("deleted volumes stay in the trash for {}\n", super::duration(keep_s))
            }
        };
        let limit = it.overcommit_percent.map_or_else(String::new, |percent| {
            format!("each disk takes replicas of up to {percent} % of its capacity\n")
        });
        let count = it
            .replicas
            .map_or_else(String::new, |it| format!("new volumes get a replica count of {it}\n"));
        format!(
            "new volumes with three or more replicas get a minimum of {}\n{trash}{limit}{count}",
            it.min_replicas
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn raise_level(
    without: Vec<String>,
    api: &ApiArgs,
    output: Output,
) -> Result<ExitCode, Failure> {
    let level = api.client().await?.raise_level(&RaiseLevel { without }).await?;
    show(&level, output, feature_level)?;
    Ok(ExitCode::SUCCESS)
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
