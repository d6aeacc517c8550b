//! Applies the changes in a backup target to a standby, until that is promoted.

use super::{
    Task,
    plan::{self, Round, wants_promotion},
    standby::stage,
};
use crate::backups::{RETRY_FIRST, RETRY_MAX};
use holdfast_backup::{Follower, Repository, Result, Root};
use holdfast_cluster::runner::{self, Controller, Next, Schedule};
use holdfast_local::clock::format_time;
use holdfast_meta::Volume;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::Notify;

/// How often a standby looks for the next log object.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Task<'_> {
    /// Returns the root object once a promotion has made the standby the owner of the backups.
    pub(super) async fn follow(
        &self,
        repository: &Repository,
        follower: &mut Follower<'_>,
    ) -> Arc<Root> {
        // Other changes of the volume must not cause a poll, for which providers charge.
        let (asked, wants_flush) = (&Arc::new(Notify::new()), &AtomicBool::new(false));
        let flushes = async {
            loop {
                self.transfer.flush.notified().await;
                wants_flush.store(true, Relaxed);
                asked.notify_one();
            }
        };
        let promotions = async {
            let mut touched = self.touched.clone();
            for is_wanted in [false, true].into_iter().cycle() {
                let changed = |it: &Volume| (wants_promotion(it) == is_wanted).then_some(());
                self.engine.wait_for(&mut touched, changed).await;
                if is_wanted {
                    asked.notify_one();
                }
            }
        };
        let mut following =
            Following { task: self, repository, follower, asked, wants_flush, root: None };
        tokio::select! {
            _ = runner::drive(&mut following) => {}
            () = flushes => {}
            () = promotions => {}
        }
        following.root.unwrap_or_else(|| unreachable!("only a promotion ends the following"))
    }
}

struct Following<'a, 'f> {
    task: &'a Task<'a>,
    repository: &'a Repository,
    follower: &'a mut Follower<'f>,
    asked: &'a Arc<Notify>,
    wants_flush: &'a AtomicBool,
    root: Option<Arc<Root>>,
}

impl Controller for Following<'_, '_> {
    fn schedule(&self) -> Schedule {
        let polls = Schedule::every(POLL_INTERVAL).starting_now().or_on_signal(self.asked);
        polls.with_backoff(RETRY_FIRST, RETRY_MAX).retrying_on_change()
    }

    async fn pass(&mut self) -> Next {
        let before = (self.follower.is_ahead(), self.follower.future_ms().is_some());
        let result = self.task.check(self.advance().await);
        self.task.report(self.follower.stored());
        self.note_news(before);
        let Some(root) = result else { return Next::Failed };
        self.root = root;
        if self.root.is_some() { Next::Stop } else { Next::Idle }
    }
}

impl Following<'_, '_> {
    /// Returns the root if the standby owns the backups afterwards.
    async fn advance(&mut self) -> Result<Option<Arc<Root>>> {
        let (task, engine, follower) = (self.task, self.task.engine, &mut *self.follower);
        let is_flushing = self.wants_flush.swap(false, Relaxed);
        if is_flushing {
            follower.forget_root();
        }
        let is_promoted = engine.find(|it| Some(wants_promotion(it))) == Some(true);
        let round =
            plan::round(is_promoted, is_flushing, follower.state().is_none(), task.is_marked);
        if let Round::Poll { needs_turn, records_position } = round {
            let turn = engine.backups.downloads.wait(task.inflow.target.as_str());
            let _turn = if needs_turn { Some(turn.await) } else { None };
            if follower.poll(engine.backups.owner(engine.volume)).await? {
                if records_position {
                    task.advance(stage(follower.stored())).await?;
                }
                return Ok(None);
            }
        }
        // The marker, an internal snapshot, is deleted before clients may write. While it exists, an
        // interrupted promotion can safely resume.
        if round == Round::TakeOver || task.is_marked {
            task.take_over(self.repository, follower).await?;
        }
        self.repository.root().await.map(Some)
    }

    fn note_news(&self, (was_ahead, was_misdated): (bool, bool)) {
        let (engine, target, follower) =
            (self.task.engine, &self.task.inflow.target, &*self.follower);
        if let Some(held) = follower.state().filter(|_| follower.is_ahead() && !was_ahead) {
            engine.note(format!(
                "{target} no longer has the state of {}, so the standby keeps it until a newer one \
                 arrives",
                format_time(held.time_ms)
            ));
        }
        if let Some(date_ms) = follower.future_ms().filter(|_| !was_misdated) {
            engine.note(format!(
                "its newest state in {target} is dated {}, which is in the future, so the standby \
                 reports an older time; check the clocks of both clusters",
                format_time(date_ms)
            ));
        }
    }
}
