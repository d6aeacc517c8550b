//! Deletes everything that a repository holds (ADR 0068).

use crate::{Error, Repository, Result, Root, Timeline};

impl Timeline {
    /// The time of the owner's last backup, checkpoint or log object.
    #[must_use]
    pub fn last_written_ms(&self) -> u64 {
        let backups = self.root.backups.iter().map(|backup| backup.completed_ms);
        let writers = self.root.writers.iter().map(|writer| writer.updated_ms);
        let log = self.runs.iter().map(|run| run.head.time_ms);
        backups.chain(writers).chain(log).max().unwrap_or(0)
    }
}

impl Repository {
    /// Deletes all backups and restorable times in `seen`. The collector frees their objects after
    /// the grace period. Ownership is unchanged, so a volume that still exists can start a new
    /// series of backups.
    ///
    /// # Errors
    /// The store fails, or the repository has changed since `seen` was read.
    pub async fn purge(&self, seen: &Timeline) -> Result<()> {
        let now_ms = self.target.latest_ms();
        if let Some(parent) = seen.root.lines.parent {
            let purge = |root: &mut Root| {
                root.purge_line(self.id(), now_ms);
                Ok(())
            };
            self.target.repository(parent).update(purge).await?;
        }
        if seen.repository.id() != self.id() {
            return Ok(());
        }
        let purge = |root: &mut Root| {
            if *root != *seen.whole {
                let changed =
                    "a cluster has just written to the stored volume, so nothing was deleted";
                return Err(Error::Unusable(changed.to_owned()));
            }
            root.close_writers(|_| true);
            seen.runs.iter().for_each(|run| root.close_run(run));
            for backup in root.backups.iter_mut().filter(|it| seen.root.is_on_main_line(it.id)) {
                backup.deleted_ms.get_or_insert(now_ms);
            }
            root.accept_damage(now_ms);
            if root.is_empty() {
                root.keep_ms = 0;
            }
            Ok(())
        };
        self.update(purge).await?;
        if seen.runs.last().is_none_or(|run| run.closed) {
            return Ok(());
        }
        self.fence(seen.next_free).await
    }

    /// Takes the first free number of the log from `number` on. A live shipper does not read the root
    /// while it appends, and the conflict makes it do so.
    pub(crate) async fn fence(&self, mut number: u64) -> Result<()> {
        while !self.create_fence(number).await? {
            number += 1;
        }
        Ok(())
    }
}
