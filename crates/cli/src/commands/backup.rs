//! `holdfast backup …`, and the commands that restore, protect and follow volumes.

mod access;
mod drill;
mod offline;
mod protection;
mod restore;
pub(super) mod summary;
mod tables;
mod verify;
mod wait;

pub(crate) use protection::standby;
pub(super) use protection::{protect, protection, unprotect};
pub(super) use restore::restore;

use super::{counted, schedule, show, unless_gone};
use crate::{
    args::{ApiArgs, BackupCommand, BackupCreateArgs, Output, TargetAddArgs, TargetCommand, time},
    failure::Failure,
    print::remark,
};
use holdfast_api::{
    client::{Client, ClientError},
    types::{
        AddBackupTarget, BackupStatus, CollectGarbage, CreateBackup, PurgeStoredVolume, Reason,
        StoredVolume, Transfer, TransferKind, VerifyStored, VolumeFilter,
    },
};
use holdfast_meta::ScheduleAction;
use holdfast_types::{advice, size};
use serde::Serialize;
use std::{process::ExitCode, slice};

/// A stored volume and the name of its target, or the target's URL if there is no cluster.
#[derive(Serialize)]
struct Listed {
    target: String,
    #[serde(flatten)]
    volume: StoredVolume,
}

/// Runs a subcommand.
pub(crate) async fn run(command: &BackupCommand) -> Result<ExitCode, Failure> {
    match command {
        BackupCommand::Target(command) => target(command).await?,
        BackupCommand::Restore(args) => return restore(args).await,
        BackupCommand::Create(args) => {
            super::delays::explained(&args.call.api, Box::pin(create(args))).await?;
        }
        BackupCommand::List { volume, from, url, key_file, output, store, api } => {
            let volume = volume.as_ref().map(ToString::to_string);
            let found = match url.as_ref().zip(key_file.as_ref()) {
                Some((url, key_file)) => offline::list(url, key_file, store, volume).await?,
                None => return list(api, from.as_deref(), volume, output.output).await,
            };
            return show_listing(&found, Vec::new(), output.output);
        }
        BackupCommand::Show(args) => {
            let (client, target) = connect(&args.call.api, args.from.from.as_deref()).await?;
            let found = client.backup(&target, &args.backup.to_string()).await?;
            show(&found, args.call.output, tables::backup)?;
        }
        BackupCommand::Status { volume, call } => {
            let filter = VolumeFilter { volume: volume.as_ref().map(ToString::to_string) };
            let found = call.client().await?.transfers(filter).await?;
            show(&found, call.output, |found| tables::transfers(found))?;
        }
        BackupCommand::Verify { source, quick, accept_data_loss, from, call } => {
            let volume = source.as_ref().map(ToString::to_string);
            let request =
                VerifyStored { volume, quick: *quick, accept_data_loss: *accept_data_loss };
            return verify::run(source.as_ref(), request, from, call).await;
        }
        BackupCommand::Delete { backups, if_running, from, api } => {
            let (client, target) = connect(api, from.from.as_deref()).await?;
            for backup in backups {
                if *if_running {
                    let found = client.backup(&target, &backup.to_string()).await;
                    let Some(found) = unless_gone(found, &[Reason::NoBackup])? else { continue };
                    if found.complete {
                        return Err(format!("backup {backup} is complete, so it was kept").into());
                    }
                }
                let deleted = client.delete_backup(&target, &backup.to_string()).await;
                unless_gone(deleted, &[Reason::NoBackup])?;
            }
        }
        BackupCommand::Purge { id, cluster, force, from, call } => {
            let (client, target) = connect(&call.api, from.from.as_deref()).await?;
            let purge =
                PurgeStoredVolume { id: id.to_string(), cluster: cluster.clone(), force: *force };
            let purged = client.purge_stored_volume(&target, &purge).await?;
            let backups = counted(purged.backups.len() as u64, "backup");
            show(&purged, call.output, |_| format!("deleted stored volume {id} with {backups}\n"))?;
        }
        BackupCommand::Collect { from, grace, call } => {
            let (client, target) = connect(&call.api, from.from.as_deref()).await?;
            let collect = CollectGarbage { grace_s: grace.map(|it| it.as_secs()) };
            let done = client.collect_garbage(&target, &collect).await?;
            show(&done, call.output, |it| {
                format!("deleted {} ({})\n", counted(it.objects, "object"), size::show(it.bytes))
            })?;
            return Ok(report(&done.problems));
        }
        BackupCommand::Schedule(command) => {
            schedule::run(ScheduleAction::Backup, command, |it| (it.to.to.as_deref(), it.keep))
                .await?
        }
        BackupCommand::Drill(command) => drill::run(command).await?,
        BackupCommand::Export(args) => offline::export(args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a client, and the name of the given target or else of the cluster's only one.
pub(crate) async fn connect(
    api: &ApiArgs,
    given: Option<&str>,
) -> Result<(Client, String), Failure> {
    let client = api.client().await?;
    let mut names = targets(&client, given).await?;
    if names.len() > 1 {
        let names = names.join(", ");
        return Err(Failure::usage(format!(
            "the cluster has several backup targets ({names}); name one with --to or --from"
        )));
    }
    Ok((client, names.remove(0)))
}

/// The given target, or else all of them. The result is not empty.
async fn targets(client: &Client, given: Option<&str>) -> Result<Vec<String>, Failure> {
    if let Some(name) = given {
        return Ok(vec![name.to_owned()]);
    }
    let names: Vec<_> = client.backup_targets().await?.into_iter().map(|it| it.name).collect();
    if names.is_empty() {
        let message = "the cluster has no backup target; add one with `holdfast backup target add`";
        return Err(message.into());
    }
    Ok(names)
}

/// Prints each problem, and returns the exit code.
fn report(problems: &[String]) -> ExitCode {
    problems.iter().for_each(|problem| remark(problem));
    if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn target(command: &TargetCommand) -> Result<(), Failure> {
    match command {
        TargetCommand::Add(args) => add_target(args).await,
        TargetCommand::List(call) => {
            let found = call.client().await?.backup_targets().await?;
            show(&found, call.output, |found| tables::targets(found))
        }
        TargetCommand::Remove { name, api } => {
            let removed = api.client().await?.remove_backup_target(name).await;
            unless_gone(removed, &[Reason::NoTarget]).map(drop)
        }
    }
}

async fn add_target(args: &TargetAddArgs) -> Result<(), Failure> {
    let add = AddBackupTarget {
        name: args.name.clone(),
        rate_bytes: args.rate,
        grace_s: args.grace.map(|it| it.as_secs()),
        read_only: args.read_only,
        ..access::read(&args.url, &args.key_file, &args.store)?
    };
    let added = args.api.client().await?.add_backup_target(&add).await?;
    let file = args.key_file.display();
    remark(&format!("keep a copy of {file} outside the cluster; no restore works without it"));
    if access::is_temporary(&add) {
        remark(
            "these credentials are temporary, and backups and protection stop when they expire; \
             add the target again before then, with a permanent key or with --node-credentials",
        );
    }
    if added.wrapped_by.is_none() {
        remark(
            "the nodes have no --wrapping-key, so the catalogue and its exports reveal this key",
        );
    }
    show(&added, args.output.output, |it| tables::targets(slice::from_ref(it)))
}

async fn create(args: &BackupCreateArgs) -> Result<(), Failure> {
    let (mut client, target) = connect(&args.call.api, args.to.to.as_deref()).await?;
    let create = CreateBackup {
        sources: args.sources.iter().map(ToString::to_string).collect(),
        group: args.group.clone(),
        name: args.name.clone(),
        full: args.full,
        fork: args.fork,
    };
    let asked_ms = summary::now_ms();
    let mut backups = client.expecting(args.only.expect()).create_backup(&target, &create).await?;
    let is_old = |it: &&BackupStatus| it.completed_ms.is_some_and(|ms| ms < asked_ms);
    for old in backups.iter().filter(is_old) {
        let (name, taken) = (tables::full_name(old), time::show(old.taken_ms));
        remark(&format!("backup {name} exists since {taken}, so no new one was made"));
    }
    // Wait again until every backup is complete, because a stale node may not list its transfer
    // yet.
    while !args.no_wait && backups.iter().any(|it| !it.complete) {
        let running = backups.iter().filter(|it| !it.complete);
        let names: Vec<_> = running.map(|it| format!("{}@{}", it.volume_id, it.name)).collect();
        let is_ours = |it: &Transfer| {
            let is = |backup: &BackupStatus| {
                it.volume == backup.volume && it.backup.as_ref() == Some(&backup.name)
            };
            it.kind == TransferKind::Backup && it.target == target && backups.iter().any(is)
        };
        let advice = format!(
            "the backup continues in the background, and is retried after errors; see `holdfast \
             backup status`, or cancel it with `{}`",
            advice::cancel_backups(&names, &target)
        );
        wait::until_done(&args.call.api, &mut client, "backup", is_ours, &advice).await?;
        for backup in &mut backups {
            *backup = completed(&client, backup).await?;
        }
    }
    show(&backups, args.call.output, |it| tables::backups(it.iter()))
}

/// Fetches a backup whose transfer has ended, or explains why there is none.
async fn completed(client: &Client, started: &BackupStatus) -> Result<BackupStatus, Failure> {
    let (id, target) = (format!("{}@{}", started.volume_id, started.name), &started.target);
    match client.backup(target, &id).await {
        Err(ClientError::Refused(error)) if error.reason == Reason::NoBackup => {
            let volume = client.volume(&started.volume).await.ok();
            let cause = volume.and_then(|mut it| it.backups.errors.remove(target));
            let cause = cause.unwrap_or_else(|| "it was cancelled".to_owned());
            Err(format!("backup {} was not completed: {cause}", tables::full_name(started)).into())
        }
        found => Ok(found?),
    }
}

/// Lists the targets that answer, and reports those that do not.
async fn list(
    api: &ApiArgs,
    from: Option<&str>,
    volume: Option<String>,
    output: Output,
) -> Result<ExitCode, Failure> {
    let client = api.client().await?;
    let (mut found, mut problems) = (Vec::new(), Vec::new());
    for target in targets(&client, from).await? {
        match client.stored_volumes(&target, VolumeFilter { volume: volume.clone() }).await {
            Ok(all) => found
                .extend(all.into_iter().map(|volume| Listed { target: target.clone(), volume })),
            Err(error) if from.is_some() => return Err(error.into()),
            Err(error) => problems.push(format!("target {target}: {error}")),
        }
    }
    show_listing(&found, problems, output)
}

fn show_listing(
    found: &[Listed],
    mut problems: Vec<String>,
    output: Output,
) -> Result<ExitCode, Failure> {
    show(&found, output, |found| tables::listing(found))?;
    found.iter().filter_map(|it| it.volume.damage.first()).for_each(|damage| remark(damage));
    problems.extend(found.iter().filter_map(|it| it.volume.error.clone()));
    Ok(report(&problems))
}
