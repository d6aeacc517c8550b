//! The retention of a schedule that keeps a number of backups.

use crate::{Backup, Root, pack::ChunkRef};
use std::collections::BTreeSet;

impl Root {
    /// Deletes all but the newest `keep` intact backups of a schedule. A damaged backup never takes
    /// the place of an intact one, and is deleted once `keep` backups of any kind are newer.
    pub(crate) fn keep_newest(&mut self, own: &str, keep: u32, now_ms: u64) {
        let (mut newer, mut newer_intact) = (0, 0);
        let counted: BTreeSet<_> = self.main_line().map(|it| it.id).collect();
        let is_own = |it: &&mut Backup| counted.contains(&it.id) && it.schedule() == Some(own);
        for backup in self.backups.iter_mut().rev().filter(is_own) {
            let is_intact = !self.damage.backups.contains(&backup.id);
            let replacements = if is_intact { newer_intact } else { newer };
            if replacements >= keep.max(1) {
                backup.deleted_ms = Some(now_ms);
            }
            newer += 1;
            newer_intact += u32::from(is_intact);
        }
    }

    /// Marks the backups whose tree has this top node as damaged, until the next check.
    pub(crate) fn mark_damaged(&mut self, top: ChunkRef) {
        let live = self.backups.iter().filter(|it| it.deleted_ms.is_none());
        self.damage.backups.extend(live.filter(|it| it.contents.tree == Some(top)).map(|it| it.id));
    }
}
