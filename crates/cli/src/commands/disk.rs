//! `holdfast disk …`

use super::{
    drain::{self, DrainTarget},
    node::{name_missing_tags, words},
    placement::moves,
    show, unless_gone,
};
use crate::{
    args::{DiskCommand, Output},
    failure::Failure,
    size,
    table::Table,
};
use holdfast_api::types::{AddDisk, ChangeTags, DiskFullness, DiskStatus, Reason, SetDiskLimits};
use holdfast_types::{DiskId, text::printable};
use std::{path::absolute, process::ExitCode, slice};

/// Asks, and shows the disks.
pub(crate) async fn run(command: &DiskCommand) -> Result<ExitCode, Failure> {
    match command {
        DiskCommand::List { api, output } => {
            show(&api.client().await?.disks().await?, output.output, |found| disks(found))?;
        }
        DiskCommand::Add { path, capacity, overwrite, take_over, api, output } => {
            // The node has a working directory of its own.
            let path = absolute(path)
                .map_err(|error| format!("{} is not a valid path: {error}", path.display()))?;
            let Some(path) = path.to_str() else {
                return Err(format!("{} is not valid UTF-8", path.display()).into());
            };
            let add = AddDisk {
                path: path.to_owned(),
                capacity_bytes: *capacity,
                overwrite: overwrite.map(|fingerprint| fingerprint.to_string()),
                take_over: *take_over,
            };
            let added = api.client().await?.add_disk(&add).await?;
            show(&added, output.output, |added| disks(slice::from_ref(added)))?;
        }
        DiskCommand::Tag { disk, tags, api } => {
            let change = ChangeTags { add: words(tags), remove: Vec::new() };
            api.client().await?.tag_disk(disk, &change).await?;
        }
        DiskCommand::Untag { disk, tags, api } => {
            let change = ChangeTags { add: Vec::new(), remove: words(tags) };
            let client = api.client().await?;
            let before = client.disks().await?.into_iter().find(|it| it.id == *disk);
            unless_gone(client.tag_disk(disk, &change).await, gone(disk))?;
            if let Some(before) = before {
                name_missing_tags(&format!("disk {disk}"), &before.tags, &change);
            }
        }
        DiskCommand::Limits(args) => {
            let set = SetDiskLimits { nearly_full: args.nearly_full, full: args.full };
            let client = args.api.client().await?;
            let disk = client.set_disk_limits(&args.disk, &set).await?;
            show(&disk, args.output.output, |disk| disks(slice::from_ref(disk)))?;
        }
        DiskCommand::Drain { disk, preview: true, api, .. } => {
            let plan = api.client().await?.preview_disk_drain(disk).await?;
            show(&plan, Output::Table, moves)?;
        }
        DiskCommand::Drain { disk, cancel: true, api, .. } => {
            unless_gone(api.client().await?.cancel_disk_drain(disk).await, gone(disk))?;
        }
        DiskCommand::Drain { disk, no_wait, api, .. } => {
            let client = api.client().await?;
            let disk = client.drain_disk(disk).await?;
            if !no_wait {
                drain::wait(&client, DrainTarget::Disk(&disk.id)).await?;
            }
        }
        DiskCommand::Remove { disk, api } => {
            unless_gone(api.client().await?.remove_disk(disk).await, gone(disk))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The reasons that mean that `disk` is gone. A path or a shortened id stays an error: that disk may well exist.
fn gone(disk: &str) -> &'static [Reason] {
    if disk.parse::<DiskId>().is_ok() { &[Reason::NoDisk] } else { &[] }
}

/// A row for each disk.
pub(super) fn disks(disks: &[DiskStatus]) -> String {
    let headings =
        ["NODE", "PATH", "STATE", "FREE", "CAPACITY", "USED", "REPLICAS", "TAGS", "DISK I/O", "ID"];
    let mut table = Table::new(&headings, &[3, 4, 5, 6]);
    for disk in disks {
        let state = match (&disk.failure, &disk.backend, disk.fullness) {
            (Some(_), _, _) => "FAILED",
            (None, None, _) => "unknown",
            _ if disk.draining => "draining",
            (None, Some(_), DiskFullness::Room) => "healthy",
            (None, Some(_), DiskFullness::NearlyFull) => "NEARLY FULL",
            (None, Some(_), DiskFullness::Full) => "FULL",
        };
        table.row([
            disk.node.clone(),
            disk.path.clone(),
            state.to_owned(),
            disk.available_bytes.or(disk.free_bytes).map(size::show).unwrap_or_default(),
            size::show(disk.capacity_bytes),
            disk.used_percent.map(|percent| format!("{percent} %")).unwrap_or_default(),
            disk.replicas.to_string(),
            disk.tags.join(","),
            disk.backend.clone().unwrap_or_default(),
            disk.id.clone(),
        ]);
    }
    let mut text = table.to_string();
    for disk in disks {
        for note in disk.failure.clone().into_iter().chain(warning(disk)) {
            text += &format!("{} on {}: {}\n", printable(&disk.path), disk.node, printable(&note));
        }
    }
    text
}

/// What follows from how full a disk is, and what would help.
fn warning(disk: &DiskStatus) -> Option<String> {
    let limits = disk.limits?;
    let help = "add disks or nodes, or delete volumes or discard unused blocks";
    match disk.fullness {
        DiskFullness::Room => None,
        DiskFullness::NearlyFull => {
            let at = limits.nearly_full;
            Some(format!("nearly full ({at} %): it gets no new replicas; {help}"))
        }
        DiskFullness::Full => {
            let at = limits.full;
            Some(format!("full ({at} %): replicas move to disks with free space; {help}"))
        }
    }
}
