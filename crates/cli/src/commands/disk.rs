//! `holdfast disk …`

use super::{
    drain::{self, DrainTarget},
    node::{report_missing_tags, words},
    placement::{moves, warn_of_cost},
    show, unless_gone,
};
use crate::{
    args::{ApiArgs, CallArgs, DiskLimitsArgs, Output, OutputArg, TagList, values},
    failure::Failure,
    print::remark,
    table::{Table, or_blank},
};
use clap::Subcommand;
use holdfast_api::{
    client::Client,
    types::{
        AddDisk, Cause, ChangeTags, Condition, DiskFullness, DiskStatus, Reason, SetDiskLimits,
    },
};
use holdfast_io::signature::Fingerprint;
use holdfast_types::{DriveId, size, text::printable};
use std::{
    path::{PathBuf, absolute},
    slice,
};

/// `holdfast disk …`
#[derive(Debug, Subcommand)]
pub(crate) enum DiskCommand {
    /// List the disks of all nodes.
    ///
    /// CAPACITY is the sum of USED, FREE and OTHER, which is other files on the file system and the
    /// reserves for metadata. USE is USED as a share of USED plus FREE. SNAPSHOTS is the part of USED
    /// that only snapshots hold.
    List(CallArgs),
    /// Add a disk to a node.
    Add {
        /// A directory or raw block device on that node. An empty device is formatted, and a device
        /// with other data is refused.
        path: PathBuf,
        /// The node's name or id [default: the contacted node]
        #[arg(long)]
        node: Option<String>,
        /// Maximum space for data on the disk, such as 100GiB [default: all]
        #[arg(long, value_name = "SIZE", value_parser = values::size)]
        capacity: Option<u64>,
        /// Format the device even though it is not empty. The error that refuses the device shows
        /// the fingerprint of its contents.
        #[arg(long, value_name = "FINGERPRINT")]
        overwrite: Option<Fingerprint>,
        /// Take over the disk of a permanently lost node, and put its replicas back into service.
        /// If that node returns with a copy of the disk, the copy is not used. The disk of a removed
        /// node is registered again, and loses only the replicas that no volume needs.
        #[arg(long, conflicts_with = "overwrite")]
        take_over: bool,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Tag a disk. Volumes can require tags for their replicas.
    Tag {
        /// The disk's id, its path, or NODE:PATH.
        disk: String,
        /// Tags, such as ssd or room-2.
        #[arg(value_name = "TAG", required = true)]
        tags: Vec<TagList>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Remove tags from a disk. Replicas of volumes that require them move away.
    Untag {
        /// The disk's id, its path, or NODE:PATH.
        disk: String,
        /// The tags to remove.
        #[arg(value_name = "TAG", required = true)]
        tags: Vec<TagList>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Set the usage at which a disk gets no new replicas, and at which its replicas move away.
    Limits(DiskLimitsArgs),
    /// Move a disk's replicas to other disks, of the same node or others, while their volumes are in use.
    ///
    /// The command shows progress, and fails if a replica cannot move. The disk keeps draining after a
    /// failure or an interruption, until `holdfast disk undrain`.
    Drain {
        /// The disk's id, its path, or NODE:PATH.
        disk: String,
        /// Start the drain and return immediately.
        #[arg(long)]
        no_wait: bool,
        /// Show what would move and what cannot, without changing anything.
        #[arg(long, alias = "preview", conflicts_with = "no_wait")]
        dry_run: bool,
        #[command(flatten)]
        output: OutputArg,
        /// The released spelling of `disk undrain`.
        #[arg(long, hide = true, conflicts_with_all = ["no_wait", "dry_run"])]
        cancel: bool,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Stop draining a disk. It keeps its remaining replicas and accepts new ones.
    Undrain {
        /// The disk's id, its path, or NODE:PATH.
        disk: String,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Remove a disk from its node. It must have no voting replicas.
    Remove {
        /// The disk's id, its path, or NODE:PATH.
        disk: String,
        /// Refuse to remove a disk that has not failed, is not missing, and is not being drained.
        #[arg(long)]
        if_retired: bool,
        #[command(flatten)]
        api: ApiArgs,
    },
}

/// Runs a subcommand.
pub(crate) async fn run(command: &DiskCommand) -> Result<(), Failure> {
    match command {
        DiskCommand::List(call) => {
            let client = call.client().await?;
            let found = client.disks().await?;
            let health = match call.output {
                // Earlier releases lack this operation.
                Output::Table => client.health_summary().await.ok(),
                Output::Json => None,
            };
            let conditions = health.map(|it| it.conditions).unwrap_or_default();
            show(&found, call.output, |found| disks_with(found, &conditions))?;
        }
        DiskCommand::Add { path, node, capacity, overwrite, take_over, call } => {
            // The path must be absolute, because the node has another working directory.
            let path = absolute(path)
                .map_err(|error| format!("{} is not a valid path: {error}", path.display()))?;
            let Some(path) = path.to_str() else {
                return Err(format!("{} is not valid UTF-8", path.display()).into());
            };
            let add = AddDisk {
                node: node.clone(),
                path: path.to_owned(),
                capacity_bytes: *capacity,
                overwrite: overwrite.map(|fingerprint| fingerprint.to_string()),
                take_over: *take_over,
            };
            let added = call.client().await?.add_disk(&add).await?;
            show(&added, call.output, |added| disks(slice::from_ref(added)))?;
        }
        DiskCommand::Tag { disk, tags, api } => {
            let change = ChangeTags { add: words(tags), remove: Vec::new() };
            let (client, disk) = &select(api, disk).await?;
            client.tag_disk(disk, &change).await?;
        }
        DiskCommand::Untag { disk, tags, api } => {
            let change = ChangeTags { add: Vec::new(), remove: words(tags) };
            let (client, disk) = &select(api, disk).await?;
            let before = client.disks().await?.into_iter().find(|it| it.id == *disk);
            unless_gone(client.tag_disk(disk, &change).await, gone(disk))?;
            if let Some(before) = before {
                report_missing_tags(&format!("disk {disk}"), &before.tags, &change);
            }
        }
        DiskCommand::Limits(args) => {
            let set = SetDiskLimits { nearly_full: args.nearly_full, full: args.full };
            let (client, disk) = &select(&args.call.api, &args.disk).await?;
            let disk = client.set_disk_limits(disk, &set).await?;
            show(&disk, args.call.output, |disk| disks(slice::from_ref(disk)))?;
        }
        DiskCommand::Drain { disk, dry_run: true, output, api, .. } => {
            let (client, disk) = &select(api, disk).await?;
            let plan = client.preview_disk_drain(disk).await?;
            show(&plan, output.output, moves)?;
        }
        DiskCommand::Undrain { disk, api } | DiskCommand::Drain { disk, cancel: true, api, .. } => {
            let (client, disk) = &select(api, disk).await?;
            unless_gone(client.cancel_disk_drain(disk).await, gone(disk))?;
        }
        DiskCommand::Drain { disk, no_wait, api, .. } => {
            let (client, disk) = &select(api, disk).await?;
            warn_of_cost(client.preview_disk_drain(disk).await.ok());
            let disk = client.drain_disk(disk).await?;
            if !no_wait {
                drain::wait(client, DrainTarget::Disk(&disk.id)).await?;
            }
        }
        DiskCommand::Remove { disk, if_retired, api } => {
            let (client, disk) = &select(api, disk).await?;
            let before = client.disks().await?.into_iter().find(|it| it.id == *disk);
            if *if_retired && before.as_ref().is_some_and(|it| it.failure.is_none() && !it.draining)
            {
                return Err(format!("disk {disk} is in service, so it was not removed").into());
            }
            if unless_gone(client.remove_disk(disk).await, gone(disk))?.is_some() {
                let location =
                    before.map(|it| format!(" ({} on {})", printable(&it.path), it.node));
                remark(&format!(
                    "removed disk {disk}{}; before its node restarts, set that node's --disk to \
                     the disks that remain",
                    location.unwrap_or_default()
                ));
            }
        }
    }
    Ok(())
}

/// Returns a client, and the id of the disk that `name` means. Messages call a disk `PATH on NODE`.
async fn select(api: &ApiArgs, name: &str) -> Result<(Client, String), Failure> {
    let client = api.client().await?;
    let mut named =
        if name.parse::<DriveId>().is_ok() { Vec::new() } else { client.disks().await? };
    named.retain(|DiskStatus { node, path, .. }| {
        [path.clone(), format!("{node}:{path}"), format!("{path} on {node}")]
            .iter()
            .any(|it| it == name)
    });
    if named.len() > 1 {
        let all: Vec<_> = named.iter().map(|it| format!("{} (on {})", it.id, it.node)).collect();
        return Err(format!(
            "several disks have that path; give one of these ids: {}",
            all.join(", ")
        )
        .into());
    }
    Ok((client, named.pop().map_or_else(|| name.to_owned(), |it| it.id)))
}

/// The reasons that mean that `disk` is gone. A path or a shortened id stays an error: that disk may well exist.
fn gone(disk: &str) -> &'static [Reason] {
    if disk.parse::<DriveId>().is_ok() { &[Reason::NoDisk] } else { &[] }
}

/// A row for each disk.
fn disks(disks: &[DiskStatus]) -> String {
    disks_with(disks, &[])
}

/// A row for each disk. If `conditions` name slow disks, a last column marks them.
pub(super) fn disks_with(disks: &[DiskStatus], conditions: &[Condition]) -> String {
    let is_slow = |disk: &DiskStatus| {
        let mut problems = conditions.iter().filter(|it| it.is_problem());
        problems.any(|it| it.cause == Cause::SlowDisk && it.subject.name == disk.id)
    };
    let state = |disk: &DiskStatus| match (&disk.failure, &disk.backend, disk.fullness) {
        (Some(_), _, _) => "FAILED",
        (None, None, _) => "unknown",
        _ if disk.draining => "draining",
        (None, Some(_), DiskFullness::Room) => "healthy",
        (None, Some(_), DiskFullness::NearlyFull) => "NEARLY FULL",
        (None, Some(_), DiskFullness::Full) => "FULL",
    };
    let mut text = Table::of(disks)
        .text("NODE", |it| &it.node)
        .text("PATH", |it| &it.path)
        .text("STATE", state)
        .size("CAPACITY", |it| it.capacity_bytes)
        .size("USED", |it| it.used_bytes)
        .size("FREE", |it| it.available_bytes.or(it.free_bytes))
        .size("OTHER", |it| it.other_bytes)
        .number("USE", |it| or_blank(it.used_percent.map(|percent| format!("{percent} %"))))
        .size("SNAPSHOTS", |it| it.snapshot_bytes)
        .unless_empty()
        .number("REPLICAS", |it| it.replicas)
        .number("SHARDS", |it| or_blank(it.shards))
        .unless_empty()
        .text("TAGS", |it| it.tags.join(","))
        .text("DISK I/O", |it| or_blank(&it.backend))
        .text("ID", |it| &it.id)
        .text("CONDITION", |it| if is_slow(it) { "SLOW" } else { "" })
        .unless_empty()
        .to_string();
    for disk in disks {
        for note in disk.failure.iter().chain(&warning(disk)).chain(&disk.space_warning) {
            text += &format!("{} on {}: {}\n", printable(&disk.path), disk.node, printable(note));
        }
    }
    text
}

/// Returns a warning for a disk that is filling up, with the consequence and a remedy.
fn warning(disk: &DiskStatus) -> Option<String> {
    let limits = disk.limits?;
    let trash = disk.trash_bytes.map_or_else(String::new, |bytes| {
        format!(
            "the trash holds {}, so purge it (holdfast volume list --deleted, holdfast volume \
             purge), or else ",
            size::show(bytes)
        )
    });
    let help = format!("{trash}add disks or nodes, or delete volumes or discard unused blocks");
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
