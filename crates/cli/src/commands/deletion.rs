//! `holdfast volume delete`, `lock` and `unlock`.

use super::{nothing_to_do, unless_gone, volume::changed};
use crate::{
    args::{ApiArgs, CallArgs, ExpectArgs},
    failure::Failure,
};
use clap::{Args, Subcommand};
use holdfast_api::{
    client::ClientError,
    types::{Expect, Reason, SetDeletionProtection},
};
use holdfast_meta::VolumeName;
use holdfast_types::size;
use std::io::{self, IsTerminal as _, Write as _};

#[derive(Debug, Subcommand)]
pub(crate) enum DeletionCommand {
    /// Delete a detached volume and its data. On a terminal, this asks for confirmation.
    ///
    /// The volume's snapshots, clones and backups stay.
    Delete {
        /// Name of the volume to delete. It must be detached and unlocked.
        name: VolumeName,
        /// Do not ask for confirmation.
        #[arg(short, long)]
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
        DeletionCommand::Delete { name, yes, expect, api } => {
            delete(name.as_str(), *yes, expect.expect(), api).await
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

async fn delete(name: &str, yes: bool, mut expect: Expect, api: &ApiArgs) -> Result<(), Failure> {
    let client = api.client().await?;
    // With an id, the API succeeds silently if that volume is gone. Check first, to tell the user.
    let gone = match &expect.if_id {
        Some(id) => client.volumes().await?.iter().all(|it| it.id != *id).then(|| id.clone()),
        None => None,
    };
    if !yes && io::stdin().is_terminal() && io::stderr().is_terminal() {
        let size = match client.volume(name).await {
            Ok(volume) => {
                // The user's confirmation must not apply to a volume that takes the name in the
                // meantime.
                expect.if_id.get_or_insert(volume.id);
                format!(" ({})", size::show(volume.size_bytes))
            }
            // The node's catalogue may lag, so only the deletion proves that the volume is gone.
            Err(ClientError::Refused(error)) if error.reason == Reason::NoVolume => String::new(),
            Err(error) => return Err(error.into()),
        };
        let answer = confirm(&format!("Permanently delete volume {name}{size} and its data?"));
        if !answer.map_err(|error| format!("cannot ask for confirmation: {error}; pass --yes"))? {
            return Err(format!("volume {name} was not deleted").into());
        }
    }
    unless_gone(client.expecting(expect).delete_volume(name).await, &[Reason::NoVolume])?;
    if let Some(id) = gone {
        nothing_to_do(&format!("there is no volume {name} with the id {id}"));
    }
    Ok(())
}

fn confirm(question: &str) -> io::Result<bool> {
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(&*answer.trim().to_lowercase(), "y" | "yes"))
}
