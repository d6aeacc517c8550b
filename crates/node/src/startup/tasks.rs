//! The long-running tasks of a node.

use holdfast_cluster::{
    peer::until_stopped,
    runner::{self, Controller},
};
use holdfast_local::NodeError;
use holdfast_meta::BoxFuture;
use tokio::{sync::watch, task::JoinSet};

/// A set of tasks, in which any failure is fatal for the node.
#[derive(Default)]
pub(super) struct Tasks(pub(super) JoinSet<Result<(), NodeError>>);

impl Tasks {
    /// The future is boxed, because tokio compiles its task code again for each type of future.
    pub(super) fn spawn_fallible(&mut self, task: BoxFuture<'static, Result<(), NodeError>>) {
        self.0.spawn(task);
    }

    pub(super) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_fallible(Box::pin(async {
            task.await;
            Ok(())
        }));
    }

    pub(super) fn run(&mut self, controller: impl Controller + 'static) {
        self.spawn_fallible(Box::pin(async { runner::run(controller).await.map_or(Ok(()), Err) }));
    }

    /// Runs `task` until it ends or the node stops.
    pub(super) fn spawn_until(
        &mut self,
        stopped: &watch::Receiver<bool>,
        task: impl Future + Send + 'static,
    ) {
        let stopped = until_stopped(stopped.clone());
        self.spawn(async {
            tokio::select! {
                () = stopped => {}
                _ = task => {}
            }
        });
    }

    /// Waits for the first task that fails or panics, and ignores tasks that succeed.
    pub(super) async fn first_failure(&mut self) -> NodeError {
        loop {
            match self.0.join_next().await {
                Some(Ok(Err(error))) => return error,
                Some(Ok(Ok(()))) => {}
                Some(Err(panic)) => return panic.into(),
                None => std::future::pending().await,
            }
        }
    }
}
