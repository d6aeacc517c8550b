//! `holdfast volume delete`, `undelete`, `purge`, `list --deleted`, `lock` and `unlock`.

mod purge;

use super::{duration, nothing_to_do, show, unless_gone, volume::changed};
use crate::{
    args::{ApiArgs, CallArgs, ExpectArgs, time, values::trash_time},
    failure::Failure,
    print::remark,
    table::{Table, or_blank},
};
use clap::{Args, Subcommand};
use holdfast_api::{
    client::ClientError,
    types::{
        DeletedVolume, Expect, ProtectionState, Reason, SetDeletionProtection, TrashVolume,
        UndeleteVolume,
    },
};
use holdfast_meta::VolumeName;
use holdfast_types::{VolumeId, advice};
use purge::PurgeArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum DeletionCommand {
    /// Delete a detached volume and its data, or move it to the trash.
    ///
    /// The volume's snapshots, clones and backups stay. Its name is free at once. A volume in
    /// the trash can be undeleted until its time is over or its space is needed.
    Delete {
        /// Name of the volume to delete. It must be detached and unlocked.
        name: VolumeName,
        /// Keep the volume in the trash for this long, such as 24h. With none, it is deleted for good
        /// [default: as in `holdfast cluster defaults`, and otherwise none]
        #[arg(long, value_name = "TIME", value_parser = trash_time)]
        trash: Option<u64>,
        /// Require this stay in the trash of the volume with this id, which rules out an undelete since
        #[arg(long, value_name = "N", requires = "trash")]
        if_stay: Option<u32>,
        /// Has no effect. Release 0.6 asked for confirmation on a terminal without it.
        #[arg(short, long, hide = true)]
        yes: bool,
        #[command(flatten)]
        expect: ExpectArgs,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Bring a volume back from the trash, with its data, snapshots, settings and schedules.
    Undelete {
        /// Name or id of the deleted volume, as `holdfast volume list --deleted` prints it.
        name: VolumeName,
        /// Give the volume this name [default: the name that it had]
        #[arg(long = "as", value_name = "NAME")]
        new_name: Option<VolumeName>,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Delete volumes that are in the trash for good, without asking for confirmation.
    ///
    /// The volumes' snapshots, clones and backups stay.
    Purge(PurgeArgs),
    /// Turn on deletion protection: the cluster refuses to delete the volume.
    ///
    /// The volume can still be written and reverted, and its snapshots can be deleted.
    Lock(LockArgs),
    /// Turn off a volume's deletion protection.
    Unlock(LockArgs),
}

#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// Name of the volume whose deletion protection changes.
    name: VolumeName,
    #[command(flatten)]
    expect: ExpectArgs,
    #[command(flatten)]
    call: CallArgs,
}

pub(super) async fn run(command: &DeletionCommand) -> Result<(), Failure> {
    match command {
        DeletionCommand::Delete { name, trash, if_stay, yes: _, expect, api } => {
            if let Some(stay) = if_stay {
                require_stay(name.as_str(), *stay, api).await?;
            }
            delete(name.as_str(), *trash, expect.expect(), api).await
        }
        DeletionCommand::Undelete { name, new_name, call } => {
            let wanted = UndeleteVolume { name: new_name.as_ref().map(ToString::to_string) };
            let undeleted = call.client().await?.undelete_volume(name.as_str(), &wanted).await;
            changed(undeleted.map_err(needs_trash)?, call.output)
        }
        DeletionCommand::Purge(args) => purge::run(args).await,
        DeletionCommand::Lock(args) | DeletionCommand::Unlock(args) => {
            let enabled = matches!(command, DeletionCommand::Lock(_));
            let (name, set) = (args.name.as_str(), SetDeletionProtection { enabled });
            let client = args.call.client().await?.expecting(args.expect.expect());
            changed(client.set_deletion_protection(name, &set).await?, args.call.output)
        }
    }
}

async fn require_stay(id: &str, stay: u32, api: &ApiArgs) -> Result<(), Failure> {
    let trash = api.client().await?.trash().await?;
    if trash.iter().any(|it| it.id == id && it.stay == Some(stay)) {
        return Ok(());
    }
    Err(format!(
        "precondition failed: {id} is not the id of a volume in the trash, or that volume has \
         been deleted again or got a new time; see `holdfast volume list --deleted`"
    )
    .into())
}

async fn delete(
    name: &str,
    trash_s: Option<u64>,
    expect: Expect,
    api: &ApiArgs,
) -> Result<(), Failure> {
    let client = api.client().await?;
    // The trash only affects the messages, so a failure to list it does not stop the deletion.
    let trashed = match trash_s {
        Some(_) => client.trash().await.unwrap_or_default(),
        None => Vec::new(),
    };
    // With an id, the API succeeds silently if that volume is gone. Check first, to tell the user.
    let gone = match &expect.if_id {
        Some(id) if id == name && trashed.iter().any(|it| it.id == *id) => None,
        Some(id) => client.volumes().await?.iter().all(|it| it.id != *id).then(|| id.clone()),
        None => None,
    };
    let keep_s = match trash_s {
        None => client.defaults().await.ok().and_then(|it| it.trash_s),
        given => given,
    };
    let protection = match keep_s {
        Some(1..) => client.protection(name).await.ok(),
        _ => None,
    };
    let client = client.expecting(expect);
    let answer = match trash_s {
        None => client.delete_volume(name).await,
        Some(0) => client.delete_volume_for_good(name).await,
        keep_s => client.trash_volume(name, &TrashVolume { keep_s }).await.map_err(needs_trash),
    };
    let is_missing = match &answer {
        Err(ClientError::Refused(error)) => error.reason == Reason::NoVolume,
        other => other.is_ok() && gone.is_some(),
    };
    let is_id = name.parse::<VolumeId>().is_ok() && trashed.iter().all(|it| it.name != name);
    if is_missing && is_id && matches!(trash_s, Some(1..)) {
        return Err(format!(
            "there is no volume {name} in the trash, so it cannot get a new time; see `holdfast \
             events` for purged volumes"
        )
        .into());
    }
    let is_deleted = unless_gone(answer, &[Reason::NoVolume])?.is_some();
    if !is_deleted || gone.is_some() {
        for DeletedVolume { id, stay, .. } in trashed.iter().filter(|it| it.name == name) {
            remark(&format!(
                "a volume {name} is in the trash, and is left as it is; to change that, run \
                 `{purge}` or `{set_trash_time}{if_stay}`",
                if_stay = advice::Argument::<advice::Stay>::quoted(stay),
                set_trash_time = advice::set_trash_time(&id),
                purge = advice::purge(&id, stay)
            ));
        }
    }
    if let Some(id) = gone {
        nothing_to_do(&format!("there is no volume {name} with the id {id}"));
    } else if is_deleted && let Some(keep_s @ 1..) = keep_s {
        let trash = client.trash().await;
        let own = trash.iter().flatten().rfind(|it| it.name == name || it.id == name);
        // A volume that was deleted before does not go to the trash.
        if trash.is_ok() && own.is_none() {
            return Ok(());
        }
        remark(&format!(
            "volume {name} stays in the trash for {}, unless its space is needed; \
             `{undelete}` brings it back",
            duration(keep_s),
            undelete = advice::undelete(own.map_or("ID", |it| it.id.as_str()))
        ));
        if let Some(protection) = protection.filter(|it| it.state != ProtectionState::Idle) {
            remark(&format!(
                "target {} may lack the last writes of {name}, so the trash may have their only copy",
                protection.target
            ));
        }
    }
    Ok(())
}

/// Explains the answer of a node that does not know the trash's operations.
pub(super) fn needs_trash(mut error: ClientError) -> ClientError {
    if let ClientError::Refused(body) = &mut error
        && body.reason == Reason::NoPath
    {
        body.message = "the node runs a release that has no trash, so nothing was changed".into();
        (body.remedy, body.reason) = ("upgrade every node first".into(), Reason::OldRelease);
    }
    error
}

pub(super) async fn list(call: &CallArgs) -> Result<(), Failure> {
    let deleted = call.client().await?.trash().await?;
    show(&deleted, call.output, |it| table(it))?;
    if deleted.iter().any(|it| it.expires_ms.is_none()) {
        remark(
            "a volume is held after a cluster recovery or an interrupted undelete, and neither expires \
             nor gives way; undelete it, \
             purge it, or run `holdfast volume delete ID --trash TIME`",
        );
    }
    Ok(())
}

fn table(deleted: &[DeletedVolume]) -> String {
    Table::of(deleted)
        .text("VOLUME", |it| &it.name)
        .size("SIZE", |it| it.size_bytes)
        .size("USED", |it| it.used_bytes)
        .text("DELETED", |it| or_blank(it.deleted_ms.map(time::show)))
        .text("EXPIRES", |it| it.expires_ms.map_or_else(|| "held".to_owned(), time::show))
        .text("ID", |it| &it.id)
        .text("CLAIM", |it| or_blank(holdfast_kubernetes::last_claim(&it.labels)))
        .unless_empty()
        .text("REPLICAS", |it| or_blank(it.replicas))
        .unless_empty()
        .to_string()
}
