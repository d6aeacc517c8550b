//! One change of a volume at a time, each to its end.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tonic::Status;

/// Volumes that something is done to. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct VolumeLocks(Arc<Mutex<BTreeSet<String>>>);

/// A volume's turn, until it is dropped.
struct VolumeGuard {
    turns: VolumeLocks,
    volume: String,
}

impl VolumeLocks {
    fn held(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does `work` on a volume to its end, also when the caller has left. While something else is done to the
    /// volume, the caller is to ask again.
    pub(crate) async fn take<T: Send + 'static>(
        &self,
        volume: &str,
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        if !self.held().insert(volume.to_owned()) {
            return Err(Status::aborted(format!("another operation is in progress on {volume}")));
        }
        let turn = VolumeGuard { turns: self.clone(), volume: volume.to_owned() };
        let done = tokio::spawn(async move {
            let _turn = turn;
            work.await
        });
        done.await.unwrap_or_else(|failed| Err(Status::internal(failed.to_string())))
    }
}

impl Drop for VolumeGuard {
    fn drop(&mut self) {
        self.turns.held().remove(&self.volume);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn work_goes_on_without_its_caller_and_keeps_others_out() {
        let turns = VolumeLocks::default();
        let (go, waits) = oneshot::channel::<()>();
        let (done, is_done) = oneshot::channel();
        let work = async move {
            let _ = waits.await;
            let _ = done.send(());
            Ok(())
        };
        let calling =
            tokio::time::timeout(std::time::Duration::from_millis(20), turns.take("db", work));
        assert!(calling.await.is_err(), "the caller has left");
        let refused = turns.take("db", async { Ok(()) }).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::Aborted);
        turns.take("other", async { Ok(()) }).await.unwrap();
        go.send(()).unwrap();
        is_done.await.unwrap();
        tokio::task::yield_now().await;
        turns.take("db", async { Ok(()) }).await.unwrap();
    }
}
