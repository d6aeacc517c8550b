//! Verifies one backup, a stored volume or a whole target, and records the damage.

use super::{
    Opened, failed, invalid,
    stored::{not_found, stored_volume},
};
use holdfast_api::types::{BackupVerified, ErrorBody, StoredVerified, VerifyStored};
use holdfast_backup::{Check, Checked, Image, Reading};
use holdfast_types::VolumeId;

pub async fn backup(opened: &Opened<'_>, text: &str) -> Result<BackupVerified, ErrorBody> {
    let (stored, backup) = opened.find_only_backup(text).await?;
    let image = Image::open(&stored.repository, (&backup).into()).await.map_err(failed)?;
    let verified = image.verify().await.map_err(failed)?;
    let is_intact = verified.problems.is_empty();
    if !is_intact || !stored.timeline.problems().is_empty() {
        // The verification skipped the other backups and the rest of each damaged leaf, so a check
        // determines the full damage.
        let reading = if is_intact { Reading::Suspects } else { Reading::All };
        let check = Check { reading, ..Check::default() };
        opened.context.check_or_log(&opened.name, stored.repository.id(), check).await;
    }
    let data_bytes = verified.data_bytes.min(backup.size_bytes);
    Ok(BackupVerified { data_bytes, problems: verified.problems.into_iter().collect() })
}

pub async fn stored(
    opened: &Opened<'_>,
    request: VerifyStored,
) -> Result<Vec<StoredVerified>, ErrorBody> {
    let (context, target) = (opened.context, &opened.name);
    let VerifyStored { volume, quick, accept_data_loss: accept_loss } = request;
    if accept_loss {
        opened.writable()?;
    }
    let ids = match &volume {
        Some(volume) => vec![find(opened, volume).await?],
        None if accept_loss => return Err(invalid("name the volume whose loss you accept")),
        None => {
            opened.target.check().await.map_err(failed)?;
            context.repositories(target).await.map_err(failed)?
        }
    };
    let (reading, mut all) = (if quick { Reading::Suspects } else { Reading::All }, Vec::new());
    for id in ids {
        let checked =
            context.check(target, id, Check { reading, accept_loss, ..Check::default() }).await;
        if let Some(volume) = &volume {
            if checked.as_ref().map_err(|error| failed(error.clone()))?.root == 0 {
                return Err(not_found(target, &format!("volume {volume}")));
            }
            if accept_loss {
                context.cluster.events.record(format!(
                    "volume {volume}: the loss of its damaged data in {target} is accepted"
                ));
            }
        } else if checked
            .as_ref()
            .is_ok_and(|it| it.timeline.root.is_empty() && it.timeline.uncertainty().is_none())
        {
            continue;
        }
        let checked = checked.map(|it| Checked { timeline: it.timeline.main_line(), ..it });
        all.push(StoredVerified {
            volume: stored_volume(target.as_str(), id, checked.as_ref().map(|it| &it.timeline)),
            data_bytes: checked.map_or(0, |it| it.data_bytes),
        });
    }
    Ok(all)
}

/// Resolves a name or id to a stored volume, even one whose objects have all been lost.
async fn find(opened: &Opened<'_>, volume: &str) -> Result<VolumeId, ErrorBody> {
    let catalogue = opened.context.cluster.catalogue();
    let record = catalogue.find_volume(volume).and_then(|it| it.backup_check(&opened.name));
    match volume.parse().ok().or(record.map(|it| it.repository)) {
        Some(id) => Ok(id),
        None => {
            let stored = opened.find(volume, |_| true).await?;
            opened.check_rename(volume, &stored, None, None).await?;
            Ok(stored.repository.id())
        }
    }
}
