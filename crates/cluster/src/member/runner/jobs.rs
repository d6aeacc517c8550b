//! The background work that a controller starts for single volumes, disks or targets.

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::{
    sync::Notify,
    task::{AbortHandle, JoinSet},
};

/// At most one task for each key, so that one that hangs delays no other and is not started twice.
/// Dropping the set cancels its tasks.
pub struct Jobs<K, T = ()> {
    tasks: JoinSet<()>,
    running: BTreeMap<K, AbortHandle>,
    results: Arc<Mutex<Vec<(K, T)>>>,
    ended: Arc<Notify>,
}

impl<K, T> Default for Jobs<K, T> {
    fn default() -> Self {
        let (tasks, running, results, ended) = Default::default();
        Self { tasks, running, results, ended }
    }
}

impl<K: Ord + Clone + Send + 'static, T: Send + 'static> Jobs<K, T> {
    /// Starts `job`, unless `key` has one that [`Self::collect`] has not returned yet.
    pub fn start(&mut self, key: K, job: impl Future<Output = T> + Send + 'static) {
        if self.contains(&key) {
            return;
        }
        let (own, results, ended) = (key.clone(), self.results.clone(), self.ended.clone());
        let task = job.map(move |result| {
            results.lock().push((own, result));
            ended.notify_one();
        });
        self.running.insert(key, self.tasks.spawn(task.boxed()));
    }

    /// Frees the keys of the jobs that have ended, and returns their results. One that has panicked has none.
    pub fn collect(&mut self) -> Vec<(K, T)> {
        while let Some(joined) = self.tasks.try_join_next() {
            if let Err(panic) = joined {
                self.running.retain(|_, task| task.id() != panic.id());
            }
        }
        let results = std::mem::take(&mut *self.results.lock());
        results.iter().for_each(|(key, _)| drop(self.running.remove(key)));
        results
    }

    pub fn contains(&self, key: &K) -> bool {
        self.running.contains_key(key)
    }

    /// The signal that a job has ended, for the controller's schedule.
    pub fn ended(&self) -> &Arc<Notify> {
        &self.ended
    }

    /// Forgets all jobs and their results, but lets them finish.
    pub fn detach_all(&mut self) {
        self.tasks.detach_all();
        (self.running, self.results) = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    #[tokio::test]
    async fn a_key_has_one_job_until_its_result_is_collected() {
        let mut jobs = Jobs::default();
        jobs.start("hung", pending());
        jobs.start("hung", ready(1));
        jobs.start("quick", ready(2));
        jobs.ended().notified().await;
        assert!(jobs.contains(&"quick"));
        assert_eq!(jobs.collect(), [("quick", 2)]);
        assert_eq!(["hung", "quick"].map(|key| jobs.contains(&key)), [true, false]);
    }
}
