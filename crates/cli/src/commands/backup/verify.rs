//! `holdfast backup verify`.

use super::{connect, report, tables};
use crate::{
    args::{BackupRef, CallArgs, FromArg},
    commands::{counted, show},
    failure::Failure,
};
use holdfast_api::types::{StoredVerified, VerifyStored};
use holdfast_types::{size, text::printable};
use std::process::ExitCode;

/// Verifies one backup, a stored volume or a whole target.
pub(super) async fn run(
    source: Option<&BackupRef>,
    request: VerifyStored,
    from: &FromArg,
    call: &CallArgs,
) -> Result<ExitCode, Failure> {
    let backup = source.filter(|it| it.backup.is_some());
    if backup.is_some() && (request.quick || request.accept_data_loss) {
        let message = "--quick and --accept-data-loss apply to a volume; leave out @BACKUP";
        return Err(Failure::usage(message));
    }
    let (client, target) = connect(&call.api, from.from.as_deref()).await?;
    if let Some(name) = backup {
        let verified = client.verify_backup(&target, &name.to_string()).await?;
        let verdict = verdict(&verified.problems, verified.data_bytes);
        show(&verified, call.output, |_| format!("backup {name} {verdict}\n"))?;
        return Ok(report(&verified.problems));
    }
    let all = client.verify_stored(&target, &request).await?;
    show(&all, call.output, |all| match all.is_empty() {
        true => format!("target {target} has no volumes\n"),
        false => all.iter().map(describe).collect(),
    })?;
    let problems =
        all.into_iter().flat_map(|it| it.volume.damage.into_iter().chain(it.volume.error));
    Ok(report(&problems.collect::<Vec<_>>()))
}

fn verdict(problems: &[String], data_bytes: u64) -> String {
    let state = match problems.len() as u64 {
        0 => "is intact".to_owned(),
        count => format!("is DAMAGED, with {}", counted(count, "problem")),
    };
    format!("{state}; {} verified", size::show(data_bytes))
}

fn describe(StoredVerified { volume, data_bytes }: &StoredVerified) -> String {
    let name = match volume.settings.name.as_str() {
        "" => volume.id.clone(),
        name => format!("{name} ({})", volume.id),
    };
    let mut lines = vec![match volume.error {
        Some(_) => format!("volume {name} was NOT VERIFIED"),
        None => format!("volume {name} {}", verdict(&volume.damage, *data_bytes)),
    }];
    let damaged = volume.backups.iter().filter(|it| it.damaged);
    lines.extend(damaged.map(|it| format!("  damaged     {}", tables::full_name(it))));
    lines.extend(volume.restorable.iter().map(|it| format!("  restorable  {}", tables::span(it))));
    lines.iter().map(|line| format!("{}\n", printable(line))).collect()
}
