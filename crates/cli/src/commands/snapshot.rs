//! `holdfast snapshot …`

mod create;
mod delete;
mod hook;
mod tables;

use super::{device, schedule, show, unless_gone, volume::changed};
use crate::{
    args::{
        DataSource, DeviceAttachArgs, IoTimeout, KindArg, Output, SnapshotAttachArgs,
        SnapshotCommand, SnapshotRef,
    },
    failure::Failure,
    print::remark,
};
use holdfast_api::{
    client::{Client, ClientError},
    types::{
        AttachVolume, DiffQuery, Reason, SnapshotDetail, SnapshotDiff, SnapshotFilter,
        SnapshotStatus,
    },
};
use holdfast_device::Fs;
use holdfast_meta::ScheduleAction;
use holdfast_values::trim;

/// The refusals that mean that a snapshot does not exist.
const GONE: &[Reason] = &[Reason::NoSnapshot, Reason::NoVolume];
const WITH_USAGE: SnapshotDetail = SnapshotDetail { usage: true };

/// Runs a subcommand.
pub(crate) async fn run(command: &SnapshotCommand) -> Result<(), Failure> {
    match command {
        SnapshotCommand::Create(args) => create::run(args).await?,
        SnapshotCommand::List { volume, labels, usage, call } => {
            let client = call.client().await?;
            let volume = volume.as_ref().map(ToString::to_string);
            let filter = SnapshotFilter { volume: volume.clone(), ..SnapshotFilter::default() };
            let mut found = client.all_snapshots(filter).await?;
            if let Some(volume) = volume.filter(|_| found.is_empty()) {
                // A misspelt name is an error, not an empty list.
                let volume_id = Some(client.volume(&volume).await?.id);
                // Messages name a deleted volume by its id.
                let filter = SnapshotFilter { volume_id, ..SnapshotFilter::default() };
                found = client.all_snapshots(filter).await?;
            }
            for (key, value) in labels {
                super::labels::remark_doubtful(key, value);
                found.retain(|it| {
                    it.labels
                        .iter()
                        .any(|held| trim(held.0) == trim(key) && trim(held.1) == value.as_str())
                });
            }
            found.sort_by_cached_key(|it| {
                (it.volume.clone(), it.volume_id.clone(), it.lsn.is_none(), it.lsn)
            });
            if *usage {
                add_usage(&client, &mut found).await?;
            }
            let totals = match call.output {
                Output::Table if *usage => delete::totals(&client, &found, labels.is_empty()).await,
                _ => String::new(),
            };
            show(&found, call.output, |found| tables::snapshots(found, *usage) + &totals)?;
        }
        SnapshotCommand::Show { snapshot, group, call } => {
            let client = call.client().await?;
            if let Some(snapshot) = snapshot {
                let found = client.snapshot(snapshot.as_str(), WITH_USAGE).await?;
                show(&found, call.output, tables::snapshot)?;
            }
            if let Some(group) = group {
                let mut found = client.snapshot_group(group).await?;
                add_usage(&client, &mut found.snapshots).await?;
                show(&found, call.output, |found| tables::snapshots(&found.snapshots, true))?;
            }
        }
        SnapshotCommand::Delete { snapshots, group, dry_run: true, output, api } => {
            let (client, mut names) = (api.client().await?, snapshots.clone());
            if let Some(group) = group {
                names.extend(
                    client.snapshot_group(group).await?.snapshots.into_iter().map(|it| it.id),
                );
            }
            show(&delete::preview(&client, &names).await?, output.output, delete::describe)?;
        }
        SnapshotCommand::Delete { snapshots, group, api, .. } => {
            let client = api.client().await?;
            for snapshot in delete::expand(&client, snapshots).await? {
                unless_gone(client.delete_snapshot(&snapshot).await, GONE)?;
            }
            if let Some(group) = group {
                unless_gone(client.delete_snapshot_group(group).await, GONE)?;
            }
        }
        SnapshotCommand::Revert { snapshot, accept_data_loss, expect, call } => {
            let client = call.client().await?;
            let found = client.snapshot(snapshot.as_str(), SnapshotDetail::default()).await?;
            if !accept_data_loss && found.volume_deleted {
                let message = "the snapshot's volume was deleted; clone the snapshot instead \
                     (holdfast volume clone), or undelete the volume if it is in the trash";
                return Err(message.into());
            }
            if !accept_data_loss {
                let SnapshotStatus { volume, created, .. } = found;
                return Err(format!(
                    "reverting replaces the data of volume {volume} with its state at {created}; \
                     take a snapshot if you may need the current data, then repeat the command \
                     with --accept-data-loss"
                )
                .into());
            }
            let client = client.expecting(expect.expect());
            changed(client.revert_snapshot(&found.id).await?, call.output)?;
        }
        SnapshotCommand::Diff { first, second, call } => {
            let (base, target) = second.as_ref().map_or((None, first), |it| (Some(first), it));
            show(&diff(&call.client().await?, base, target).await?, call.output, tables::diff)?;
        }
        SnapshotCommand::Attach(args) => attach(args).await?,
        SnapshotCommand::Detach { snapshot, api } => {
            detach(&api.client().await?, snapshot.as_str()).await?;
        }
        SnapshotCommand::Schedule(command) => {
            schedule::run(ScheduleAction::Snapshot, command, |keep| (None, *keep)).await?
        }
    }
    Ok(())
}

async fn add_usage(client: &Client, snapshots: &mut [SnapshotStatus]) -> Result<(), Failure> {
    for snapshot in snapshots {
        match client.snapshot(&snapshot.id, WITH_USAGE).await {
            // A schedule may delete snapshots while they are listed.
            Err(ClientError::Refused(error)) if error.reason == Reason::NoSnapshot => {}
            found => *snapshot = found?,
        }
    }
    Ok(())
}

/// Fetches all pages, and joins the ranges that a page boundary has split.
async fn diff(
    client: &Client,
    base: Option<&SnapshotRef>,
    target: &SnapshotRef,
) -> Result<SnapshotDiff, Failure> {
    if base.is_some_and(|base| base.volume() != target.volume()) {
        return Err(Failure::usage("both snapshots must be of the same volume"));
    }
    let mut all = SnapshotDiff { next_offset: Some(0), ..SnapshotDiff::default() };
    while let Some(offset) = all.next_offset {
        let query = DiffQuery { base: base.map(ToString::to_string), offset, limit: None };
        let page = client.diff_snapshot(target.as_str(), query).await?;
        for range in page.ranges {
            match all.ranges.last_mut() {
                Some(last) if range.offset <= last.offset + last.length => {
                    last.length = range.offset + range.length - last.offset;
                }
                _ => all.ranges.push(range),
            }
        }
        all = SnapshotDiff { ranges: all.ranges, ..page };
    }
    Ok(all)
}

async fn attach(args: &SnapshotAttachArgs) -> Result<(), Failure> {
    let (client, name) = (args.call.client().await?, args.snapshot.as_str());
    if !args.device && args.mount.is_none() {
        let attach = AttachVolume { node: args.node.clone(), read_only: true };
        return changed(client.attach_snapshot(name, &attach).await?, args.call.output);
    }
    let is_first = holdfast_device::find(name).is_none()
        && client.snapshot(name, SnapshotDetail::default()).await?.attached.is_none();
    let device = DeviceAttachArgs {
        only: crate::args::IfIdArg::default(),
        name: DataSource::Snapshot(args.snapshot.clone()),
        mount: args.mount.clone(),
        certificates: args.certificates.clone(),
        fs: Fs::Ext4,
        atomic_pages: false,
        mount_options: None,
        take_over: false,
        read_only: true,
        fail_after: IoTimeout(None),
        kind: KindArg::Auto,
        supervise: false,
        api: args.call.api.clone(),
    };
    let attached = device::attach_and_show(&device, args.call.output).await;
    // After a failure, remove the export that this command created. It would keep users and
    // schedules from deleting the snapshot.
    if attached.is_err()
        && is_first
        && let Err(error) = detach(&client, name).await
    {
        remark(&format!("snapshot {name} may still be attached: {error}"));
    }
    attached
}

async fn detach(client: &Client, name: &str) -> Result<(), Failure> {
    if holdfast_device::find(name).is_some() {
        holdfast_device::detach(name, false)?;
    }
    unless_gone(client.detach_snapshot(name).await, GONE).map(drop)
}
