//! A single-threaded executor with virtual time. The seed decides which ready task runs next, and
//! killing a process drops its tasks at whatever await point they have reached.

use crate::rng::SimRng;
use futures_util::{FutureExt as _, future::BoxFuture};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Wake, Waker},
};
use tokio::sync::oneshot;

/// A group of tasks that crash together.
pub(super) type Process = u64;
/// The process of the scenario itself and of requests in transit. It never crashes.
pub(super) const WORLD: Process = 0;
/// The wall-clock time at which a run starts.
pub(super) const START_MS: u64 = 1_800_000_000_000;

/// A task's process and its own number.
type TaskId = (Process, u64);

pub(super) struct Executor {
    state: Mutex<State>,
    ready: Arc<Mutex<BTreeSet<TaskId>>>,
}

struct State {
    now_ms: u64,
    rng: SimRng,
    serial: u64,
    tasks: BTreeMap<TaskId, BoxFuture<'static, ()>>,
    timers: BTreeMap<(u64, u64), oneshot::Sender<()>>,
    killed: BTreeSet<Process>,
}

struct TaskWaker(TaskId, Arc<Mutex<BTreeSet<TaskId>>>);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        lock(&self.1).insert(self.0);
    }
}

impl Executor {
    pub(super) fn new(rng: SimRng) -> Self {
        let (tasks, timers, killed) = Default::default();
        let state = State { now_ms: START_MS, rng, serial: 0, tasks, timers, killed };
        Self { state: Mutex::new(state), ready: Arc::default() }
    }

    /// The true time, which no clock step changes.
    pub(super) fn now_ms(&self) -> u64 {
        lock(&self.state).now_ms
    }

    pub(super) fn within(&self, range: Range<u64>) -> u64 {
        lock(&self.state).rng.within(range)
    }

    pub(super) fn percent(&self, percent: u32) -> bool {
        lock(&self.state).rng.percent(percent)
    }

    pub(super) fn pick<T>(&self, choices: impl IntoIterator<Item = T>) -> Option<T> {
        let mut choices: Vec<_> = choices.into_iter().collect();
        let count = choices.len() as u64;
        (count > 0).then(|| choices.swap_remove(self.within(0..count) as usize))
    }

    /// A positive number that has not been returned before.
    pub(super) fn serial(&self) -> u64 {
        let mut state = lock(&self.state);
        state.serial += 1;
        state.serial
    }

    pub(super) fn spawn(&self, process: Process, task: impl Future + Send + 'static) {
        let id = (process, self.serial());
        lock(&self.state).tasks.insert(id, Box::pin(task.map(drop)));
        lock(&self.ready).insert(id);
    }

    /// Kills `process`, so that none of its tasks is polled again.
    pub(super) fn kill(&self, process: Process) {
        lock(&self.state).killed.insert(process);
    }

    /// Yields at least once, even for zero milliseconds.
    pub(super) fn sleep(&self, ms: u64) -> BoxFuture<'static, ()> {
        let ((fire, fired), key) = (oneshot::channel(), (self.now_ms() + ms, self.serial()));
        lock(&self.state).timers.insert(key, fire);
        Box::pin(fired.map(drop))
    }

    pub(super) fn pause(&self, ms: Range<u64>) -> BoxFuture<'static, ()> {
        self.sleep(self.within(ms))
    }

    /// Polls one task, or advances the time to the next timers. Returns `false` if neither exists.
    pub(super) fn step(&self) -> bool {
        let Some(id) = self.pick(lock(&self.ready).iter().copied()) else {
            let mut state = lock(&self.state);
            let Some((&(due_ms, _), _)) = state.timers.first_key_value() else { return false };
            state.now_ms = due_ms;
            while let Some(timer) = state.timers.first_entry().filter(|it| it.key().0 == due_ms) {
                let _ = timer.remove().send(());
            }
            return true;
        };
        lock(&self.ready).remove(&id);
        let Some(mut task) = lock(&self.state).tasks.remove(&id) else { return true };
        let is_killed = lock(&self.state).killed.contains(&id.0);
        let waker = Waker::from(Arc::new(TaskWaker(id, self.ready.clone())));
        if !is_killed && task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            lock(&self.state).tasks.insert(id, task);
        }
        true
    }

    /// Drops all tasks, whose references would otherwise keep the executor alive.
    pub(super) fn clear(&self) {
        let tasks = std::mem::take(&mut lock(&self.state).tasks);
        drop(tasks);
    }
}

/// Runs a future that waits for nothing outside itself.
///
/// # Panics
/// The future does not complete.
pub fn run_now<T>(future: impl Future<Output = T>) -> T {
    let (mut future, mut cx) = (pin!(future), Context::from_waker(Waker::noop()));
    for _ in 0..1_000_000 {
        if let Poll::Ready(output) = future.as_mut().poll(&mut cx) {
            return output;
        }
    }
    panic!("a future that has nothing to wait for does not complete")
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
