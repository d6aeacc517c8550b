//! `holdfast volume protect|protection|unprotect` and `holdfast standby …`

use super::{connect, tables};
use crate::{
    args::{ApiArgs, CallArgs, ProtectArgs, StandbyCommand},
    commands::{show, unless_gone, volume::changed},
    failure::Failure,
};
use holdfast_api::types::{
    PromoteStandby, ProtectVolume, Reason, RestoreVolume, TransferKind, VolumeFilter,
};

pub(crate) async fn protect(args: &ProtectArgs) -> Result<(), Failure> {
    let (client, target) = connect(&args.call.api, args.to.to.as_deref()).await?;
    let name = args.name.as_str();
    if args.if_unset && client.volume(name).await?.backups.protected_to.is_some() {
        return Err(format!(
            "precondition failed: volume {name} is protected, and is left as it is"
        )
        .into());
    }
    let protect = ProtectVolume { target, keep_s: args.keep.as_secs() };
    let status = client.expecting(args.only.expect()).protect_volume(name, &protect).await?;
    show(&status, args.call.output, tables::protection)
}

pub(crate) async fn protection(name: &str, call: &CallArgs) -> Result<(), Failure> {
    show(&call.client().await?.protection(name).await?, call.output, tables::protection)
}

pub(crate) async fn unprotect(name: &str, api: &ApiArgs) -> Result<(), Failure> {
    unless_gone(api.client().await?.unprotect_volume(name).await, &[Reason::NoVolume]).map(drop)
}

/// Runs a subcommand of `holdfast standby`.
pub(crate) async fn standby(command: &StandbyCommand) -> Result<(), Failure> {
    match command {
        StandbyCommand::Create {
            volume,
            from,
            name,
            overwrite,
            accept_data_loss,
            output,
            overrides,
            api,
        } => {
            let (client, target) = connect(api, from.from.as_deref()).await?;
            let request = RestoreVolume {
                source: volume.to_string(),
                name: name.as_ref().map(ToString::to_string),
                standby: true,
                overwrite: *overwrite,
                with_schedules: true,
                accept_data_loss: *accept_data_loss,
                ..overrides.request()
            };
            changed(client.restore_volume(&target, &request).await?, output.output)?;
        }
        StandbyCommand::List(call) => {
            let mut found = call.client().await?.transfers(VolumeFilter::default()).await?;
            found.retain(|it| it.kind == TransferKind::Standby);
            show(&found, call.output, |found| tables::transfers(found))?;
        }
        StandbyCommand::Promote { volume, dry_run, accept_data_loss, only, call } => {
            let promote = PromoteStandby { dry_run: *dry_run, accept_data_loss: *accept_data_loss };
            let client = call.client().await?.expecting(only.expect());
            let done = client.promote_standby(volume.as_str(), &promote).await?;
            show(&done, call.output, |it| match it.promoted {
                true => format!("volume {volume} is promoted: {}\n", it.summary),
                false => format!("volume {volume} is still a standby: {}\n", it.summary),
            })?;
        }
    }
    Ok(())
}
