//! Keeps a failing upload from holding more space than its checkpoint needs (ADR 0068).

use crate::{Contents, Repository, Root};

impl Contents {
    /// Returns how many packs of `attempt`, counted from the first, its checkpoint can refer to. A
    /// node is stored after its children, so the top node is in the last of those packs.
    pub(super) fn packs_of(&self, attempt: u64) -> u32 {
        let top = self.tree.filter(|top| top.pack.attempt == attempt);
        top.map_or(0, |top| top.pack.number.saturating_add(1))
    }
}

impl Root {
    /// Closes the writers whose parent backup is gone, because they would keep all of the parent's
    /// data from being collected. Their uploads start again.
    pub(crate) fn close_orphaned_writers(&mut self) {
        let trees: Vec<_> = self.backups.iter().map(|backup| backup.contents.tree).collect();
        self.close_writers(|writer| writer.parent.is_some() && !trees.contains(&writer.parent));
    }
}

/// Deletes the packs from `first` on of an attempt that can commit nothing more. No tree refers to
/// them (I17). If the deletion fails, the collector deletes them later.
pub(super) async fn delete(repository: &Repository, attempt: u64, first: u32) {
    let deleted = async {
        let listed = repository.list_packs(&format!("{attempt:016x}")).await?;
        let packs = listed.into_iter().map(|(pack, _)| pack);
        let unused = packs.filter(|pack| pack.attempt == attempt && pack.number >= first);
        let names = unused.map(|pack| repository.pack_name(pack)).collect();
        repository.target.delete(names).await
    };
    if let Err(error) = deleted.await {
        tracing::debug!(%error, "cannot delete the packs of a failed upload");
    }
}
