//! Shares large, reusable objects between threads.
//!
//! The runtime's blocking threads take jobs in turn, and live for as long as jobs keep coming. An
//! object for each thread would therefore add memory until every one of them had run a backup.

use parking_lot::Mutex;
use std::sync::LazyLock;

/// One object for each core, because only that many threads compute at once.
static IDLE_MAX: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

/// The objects that no thread is using.
pub(crate) struct Spares<T> {
    idle: Mutex<Vec<T>>,
    create: fn() -> T,
}

impl<T> Spares<T> {
    pub(crate) const fn new(create: fn() -> T) -> Self {
        Self { idle: Mutex::new(Vec::new()), create }
    }

    /// Lends an idle or a new object to `work`, which runs without the lock.
    pub(crate) fn lend<R>(&self, work: impl FnOnce(&mut T) -> R) -> R {
        let spare = self.idle.lock().pop();
        let mut object = spare.unwrap_or_else(self.create);
        let result = work(&mut object);
        let mut idle = self.idle.lock();
        if idle.len() < *IDLE_MAX {
            idle.push(object);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_share_an_object_and_a_burst_leaves_one_for_each_core() {
        static USES: Spares<u32> = Spares::new(u32::default);
        fn borrow_at_once(count: usize) {
            if count > 0 {
                USES.lend(|_| borrow_at_once(count - 1));
            }
        }
        for _ in 0..5 {
            std::thread::spawn(|| USES.lend(|uses| *uses += 1)).join().unwrap();
        }
        assert_eq!(*USES.idle.lock(), [5]);
        borrow_at_once(*IDLE_MAX + 3);
        assert_eq!(USES.idle.lock().len(), *IDLE_MAX);
    }
}
