//! Verifies one backup, a stored volume or a whole target, and records the damage.

use super::{
    Opened, failed, invalid,
    stored::{not_found, stored_volume},
};
use holdfast_api::types::{BackupVerified, ErrorBody, StoredVerified, VerifyStored};
use holdfast_backup::{Check, Checked, Error, Image, Reading, Timeline};
use holdfast_meta::TargetName;
use holdfast_types::VolumeId;

pub async fn backup(opened: &Opened<'_>, text: &str) -> Result<BackupVerified, ErrorBody> {
    let (stored, backup) = opened.find_only_backup(text).await?;
    let repository = stored.timeline.repository();
    let image = Image::open(repository, (&backup).into()).await.map_err(failed)?;
    let verified = image.verify().await.map_err(failed)?;
    if let Some(reading) = follow_up(verified.problems.is_empty(), &stored.timeline) {
        let check = Check { reading, ..Check::default() };
        opened.backups.check_or_log(&opened.name, repository.id(), check).await;
    }
    let data_bytes = verified.data_bytes.min(backup.size_bytes);
    Ok(BackupVerified { data_bytes, problems: verified.problems.into_iter().collect() })
}

/// What a check must read after the verification of one backup has met damage. The verification skips
/// the other backups and the rest of each damaged leaf, so a check determines the full damage.
fn follow_up(is_intact: bool, timeline: &Timeline) -> Option<Reading> {
    match is_intact {
        true => (!timeline.problems().is_empty()).then_some(Reading::Suspects),
        false => Some(Reading::All),
    }
}

pub async fn stored(
    opened: &Opened<'_>,
    request: VerifyStored,
) -> Result<Vec<StoredVerified>, ErrorBody> {
    let Opened { backups, name: target, .. } = opened;
    if request.accept_data_loss {
        opened.writable()?;
    }
    let check = plan(&request)?;
    let Some(volume) = &request.volume else {
        opened.target.check().await.map_err(failed)?;
        let mut all = Vec::new();
        for id in backups.repositories(target).await.map_err(failed)? {
            let checked = backups.check(target, id, check.clone()).await;
            if !checked.as_ref().is_ok_and(is_vacant) {
                all.push(describe(target, id, checked));
            }
        }
        return Ok(all);
    };
    let id = find(opened, volume).await?;
    let checked = backups.check(target, id, check).await.map_err(failed)?;
    if checked.root == 0 {
        return Err(not_found(target, &format!("volume {volume}")));
    }
    if request.accept_data_loss {
        backups.note(volume, format!("the loss of its damaged data in {target} is accepted"));
    }
    Ok(vec![describe(target, id, Ok(checked))])
}

/// The check of each stored volume.
fn plan(request: &VerifyStored) -> Result<Check, ErrorBody> {
    if request.accept_data_loss && request.volume.is_none() {
        return Err(invalid("name the volume whose loss you accept"));
    }
    let reading = if request.quick { Reading::Suspects } else { Reading::All };
    Ok(Check { reading, accept_loss: request.accept_data_loss, ..Check::default() })
}

/// Whether a stored volume is known to have nothing left to restore.
fn is_vacant(checked: &Checked) -> bool {
    checked.timeline.root.is_empty() && checked.timeline.uncertainty().is_none()
}

fn describe(target: &TargetName, id: VolumeId, checked: Result<Checked, Error>) -> StoredVerified {
    let data_bytes = checked.as_ref().map_or(0, |it| it.data_bytes);
    let timeline = checked.map(|it| it.timeline.main_line());
    StoredVerified { volume: stored_volume(target.as_str(), id, timeline.as_ref()), data_bytes }
}

/// Resolves a name or id to a stored volume, even one whose objects have all been lost.
async fn find(opened: &Opened<'_>, volume: &str) -> Result<VolumeId, ErrorBody> {
    let catalogue = opened.cluster.catalogue();
    let record = catalogue.find_volume(volume).and_then(|it| it.backup_check(&opened.name));
    if let Some(id) = volume.parse().ok().or(record.map(|it| it.repository)) {
        return Ok(id);
    }
    let stored = opened.find(volume, |_| true).await?;
    opened.check_rename(volume, &stored, None, None).await?;
    Ok(stored.timeline.repository().id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_accepted_only_for_a_named_volume() {
        for (volume, quick, accept_data_loss, expected) in [
            (None, true, false, Some((Reading::Suspects, false))),
            (Some("db"), false, true, Some((Reading::All, true))),
            (None, false, true, None),
        ] {
            let request =
                VerifyStored { volume: volume.map(str::to_owned), quick, accept_data_loss };
            assert_eq!(plan(&request).ok().map(|it| (it.reading, it.accept_loss)), expected);
        }
    }
}
