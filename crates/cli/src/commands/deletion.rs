//! `holdfast volume delete`, `lock` and `unlock`.

use super::{nothing_to_do, unless_gone, volume::changed};
use crate::{
    args::{ApiArgs, CallArgs, ExpectArgs},
    failure::Failure,
};
use clap::{Args, Subcommand};
use holdfast_api::types::{Expect, Reason, SetDeletionProtection};
use holdfast_meta::VolumeName;

#[derive(Debug, Subcommand)]
pub(crate) enum DeletionCommand {
    /// Delete a detached volume and its data.
    ///
    /// The volume's snapshots, clones and backups stay.
    Delete {
        /// Name of the volume to delete. It must be detached and unlocked.
        name: VolumeName,
        /// Has no effect. Release 0.6 asked for confirmation on a terminal without it.
        #[arg(short, long, hide = true)]
        yes: bool,
        #[command(flatten)]
        expect: ExpectArgs,
        #[command(flatten)]
        api: ApiArgs,
    },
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
        DeletionCommand::Delete { name, yes: _, expect, api } => {
            delete(name.as_str(), expect.expect(), api).await
        }
        DeletionCommand::Lock(args) | DeletionCommand::Unlock(args) => {
            let set =
                SetDeletionProtection { enabled: matches!(command, DeletionCommand::Lock(_)) };
            let client = args.call.client().await?.expecting(args.expect.expect());
            changed(
                client.set_deletion_protection(args.name.as_str(), &set).await?,
                args.call.output,
            )
        }
    }
}

async fn delete(name: &str, expect: Expect, api: &ApiArgs) -> Result<(), Failure> {
    let client = api.client().await?;
    // With an id, the API succeeds silently if that volume is gone. Check first, to tell the user.
    let gone = match &expect.if_id {
        Some(id) => client.volumes().await?.iter().all(|it| it.id != *id).then(|| id.clone()),
        None => None,
    };
    unless_gone(client.expecting(expect).delete_volume(name).await, &[Reason::NoVolume])?;
    if let Some(id) = gone {
        nothing_to_do(&format!("there is no volume {name} with the id {id}"));
    }
    Ok(())
}
