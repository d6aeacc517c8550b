//! Keeps a backup from referring to chunks that the store has lost.
//!
//! Reading every node of a tree would make a small backup of a large volume slow. A tree is
//! therefore walked only if the listing of the packs differs from a listing that is known to have
//! contained all of the tree's packs.

use super::{Job, plan};
use crate::{
    Contents, Error, Progress, Result, check::trees::Inventory, pack::ChunkRef, root::Writer,
};
use holdfast_types::mutant::{Mutant, active_in_process};

impl Job<'_> {
    /// Returns the writer to continue with. If the starting tree is damaged, the writer starts from
    /// an empty tree, reads all data, and uploads the chunks that the parent backup lacks. `known`
    /// is the root's inventory.
    pub(super) async fn checked_writer(
        &self,
        known: Option<(ChunkRef, u64)>,
        progress: &Progress,
    ) -> Result<Writer> {
        let (writer, tree) = (self.writer.clone(), self.writer.contents.tree);
        if tree.is_none_or(|top| known == Some((top, self.inventory.digest()))) {
            return Ok(writer);
        }
        // Report the transfer's size first, because the tree walk can be slow.
        plan::start_progress(self, progress).await?;
        Ok(match self.inventory.has_tree(self.repository, tree).await? {
            true => writer,
            false => Writer { since: None, contents: Contents::default(), next_slot: 0, ..writer },
        })
    }

    /// Checks that nothing of the finished tree was lost during the upload. Returns the root's next
    /// inventory.
    pub(super) async fn confirm(&self, contents: Contents) -> Result<Option<(ChunkRef, u64)>> {
        let Self { repository, writer, .. } = *self;
        // This check would repair the damage that the mutant causes, and hide it from the
        // simulation.
        if active_in_process(Mutant::NeededPackCollected) {
            return Ok(None);
        }
        let now = Inventory::list(repository, &repository.root().await?.damage.packs).await?;
        let added_bytes = contents.uploaded_bytes - writer.contents.uploaded_bytes;
        let added = Inventory::weight(writer.attempt, added_bytes);
        if now.digest() != self.inventory.digest().wrapping_add(added)
            && !now.has_tree(repository, contents.tree).await?
        {
            // If this writer was closed, the collector may have deleted its packs. Report that as a
            // cancellation and not as a store failure.
            if repository.root().await?.writers.iter().all(|it| it.attempt != writer.attempt) {
                return Err(Error::Superseded);
            }
            let cause = "it has lost objects of this backup during the upload".to_owned();
            let packs = repository.target.url_of(&repository.directory("packs"));
            return Err(Error::unreachable(packs, cause));
        }
        Ok(contents.tree.map(|top| (top, now.digest())))
    }
}
