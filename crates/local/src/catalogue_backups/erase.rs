//! Erases the keys of deleted volumes from the catalogue backups. A backup may hold the only key of
//! a volume that a recovered group has forgotten, so a key is erased only when the volume's own
//! group confirms the deletion.

use super::list;
use holdfast_io::{crashsafe, text};
use holdfast_meta::{CatalogueExport, MetaGroup};
use holdfast_types::VolumeId;
use std::{
    collections::BTreeSet,
    error::Error,
    io,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::task::spawn_blocking;

/// The timeout for the read barrier that confirms that the local catalogue is current.
const CONFIRM_MAX: Duration = Duration::from_secs(2);

/// Erases the keys of deleted volumes from this node's copies of the catalogue.
#[derive(Default)]
pub struct KeyEraser {
    /// The volumes whose deletion is watched for; `None` before the copies were read.
    watched: Option<BTreeSet<VolumeId>>,
    has_failed: bool,
}

impl KeyEraser {
    /// Starts watching the encrypted volumes of an export that is about to be saved.
    pub fn note(&mut self, export: &CatalogueExport) {
        if let Some(watched) = &mut self.watched {
            watched.extend(export.catalogue().encrypted());
        }
    }

    /// Erases the keys of deleted volumes. Returns `false` if the pass must be retried soon.
    pub async fn run_pass(&mut self, meta: &MetaGroup, dir: &Path) -> bool {
        let present: BTreeSet<_> = meta.catalogue().borrow().encrypted().collect();
        if self.watched.as_ref().is_some_and(|watched| watched.is_subset(&present)) {
            return true;
        }
        let erased = erase(meta, dir.to_owned()).await;
        if let Err(error) = &erased
            && !self.has_failed
        {
            tracing::warn!(%error, "cannot erase keys of deleted volumes from copies of the catalogue; retrying");
        }
        self.has_failed = erased.is_err();
        self.watched = erased.ok().flatten();
        self.watched.is_some()
    }
}

/// Returns the volumes to keep watching, or `None` if the group could not confirm the catalogue.
async fn erase(
    meta: &MetaGroup,
    dir: PathBuf,
) -> Result<Option<BTreeSet<VolumeId>>, Box<dyn Error + Send + Sync>> {
    let copies = spawn_blocking(move || with_keys(&dir)).await??;
    if copies.is_empty() {
        return Ok(Some(BTreeSet::new()));
    }
    let confirmed = meta.read_barrier(CONFIRM_MAX).await.ok();
    let Some(present) = confirmed.and_then(|()| meta.export(String::new())) else {
        return Ok(None);
    };
    let deleted = copies.iter().flat_map(|(_, copy)| copy.deleted_by(&present)).collect();
    spawn_blocking(move || rewrite(copies, &deleted)).await??;
    Ok(Some(present.catalogue().encrypted().collect()))
}

/// Reads the copies that contain keys, oldest first. The newest copies are the evidence of a
/// deletion, so they must be rewritten last.
fn with_keys(dir: &Path) -> io::Result<Vec<(PathBuf, CatalogueExport)>> {
    let mut copies = Vec::new();
    for path in list(dir)?.into_iter().rev() {
        let text = text::decode(&std::fs::read(&path)?).unwrap_or_default();
        match CatalogueExport::from_text(&text) {
            Ok(copy) if copy.catalogue().encrypted_count() > 0 => copies.push((path, copy)),
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "skipping a copy of the catalogue while erasing keys")
            }
        }
    }
    Ok(copies)
}

fn rewrite(
    copies: Vec<(PathBuf, CatalogueExport)>,
    deleted: &BTreeSet<VolumeId>,
) -> io::Result<()> {
    for (path, mut copy) in copies {
        let mut has_changed = false;
        for volume in deleted {
            has_changed |= copy.erase(*volume);
        }
        if has_changed {
            crashsafe::atomic_write(&path, copy.to_text().as_bytes())?;
        }
    }
    Ok(())
}
