//! Narrows a timeline to the states of one line. Readers use such a view, whereas writers, checks
//! and the collector need everything that a repository holds.

use crate::{Backup, Repository, Result, Root, Timeline, root::Run};
use holdfast_types::VolumeId;
use std::sync::Arc;

impl Repository {
    /// Reads the states of the line that has this repository's id.
    ///
    /// # Errors
    /// The store fails, or the key is wrong.
    pub async fn line(&self) -> Result<Timeline> {
        let own = self.timeline().await?.main_line();
        let Some(parent) = own.root.lines.parent else { return Ok(own) };
        let earlier = self.target.repository(parent).timeline().await?.left_by(&own);
        Ok(match earlier.filter(|it| !it.root.is_empty()) {
            Some(earlier) if own.root.is_empty() && own.uncertainty().is_none() => earlier,
            earlier => Timeline { earlier: earlier.map(Box::new), ..own },
        })
    }
}

impl Timeline {
    /// The id under which users know these states.
    #[must_use]
    pub fn id(&self) -> VolumeId {
        self.line
    }

    /// The repository that holds the objects of these states.
    #[must_use]
    pub fn repository(&self) -> &Repository {
        &self.repository
    }

    /// The states that the line has left in another repository, if any, and then `self`.
    pub fn sections(&self) -> impl Iterator<Item = &Self> {
        self.earlier.as_deref().into_iter().chain([self])
    }

    /// The newest of the [`Self::sections`] that satisfies `has`, or else `self`.
    #[must_use]
    pub fn section(&self, has: impl Fn(&Self) -> bool) -> &Self {
        self.earlier.as_deref().filter(|it| !has(self) && has(it)).unwrap_or(self)
    }

    /// Leaves out the states of the lines that have left the repository.
    #[must_use]
    pub fn main_line(self) -> Self {
        let whole = self.root.clone();
        let others = &whole.lines.others;
        if others.is_empty() {
            return self;
        }
        let own_part = |run: &Run| {
            let ends = others.iter().filter_map(|it| it.shared_runs.get(&run.id));
            let head = ends.min_by_key(|it| it.next).copied().unwrap_or(run.head);
            let is_own = others.iter().all(|it| !it.runs.contains(&run.id));
            (is_own && run.start.next <= head.next).then(|| Run { head, ..run.clone() })
        };
        self.narrow(|backup| whole.is_on_main_line(backup.id), own_part)
    }

    /// The states that the line of `own` has left in this repository.
    fn left_by(self, own: &Self) -> Option<Self> {
        let whole = self.root.clone();
        let line = whole.lines.others.iter().find(|it| it.id == own.line)?;
        let is_shared = |run: &Run| line.shared_runs.contains_key(&run.id);
        let is_shared_base = |backup: &Backup| {
            whole.is_on_main_line(backup.id)
                && whole.runs.iter().any(|run| is_shared(run) && run.has_base(backup))
        };
        let mut view = self.narrow(
            |backup| line.backups.contains(&backup.id) || is_shared_base(backup),
            |run| (line.runs.contains(&run.id) || is_shared(run)).then(|| run.clone()),
        );
        let root = Arc::make_mut(&mut view.root);
        root.superseded.clear();
        (root.owner, root.settings) = (own.root.owner, own.root.settings.clone());
        root.lines = own.root.lines.clone();
        Some(Self { line: own.line, ..view })
    }

    fn narrow(self, has: impl Fn(&Backup) -> bool, part: impl Fn(&Run) -> Option<Run>) -> Self {
        let mut root = Root::clone(&self.root);
        root.backups.retain(has);
        root.runs = root.runs.iter().filter_map(&part).collect();
        let runs = self.runs.iter().filter_map(&part).collect();
        Self { root: Arc::new(root), runs, ..self }
    }
}
