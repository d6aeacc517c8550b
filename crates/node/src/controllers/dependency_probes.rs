//! Uses the dependencies that an idle node would not, so that a hung one becomes a condition
//! before it is needed (ADR 0108).

use holdfast_cluster::runner::{Controller, Next, Schedule};
use holdfast_io::{
    net::names,
    waits::{Dependency, Wait},
};
use holdfast_local::disks;
use std::{path::PathBuf, time::Duration};
use tokio::task::spawn_blocking;

/// With the time after which a wait is overdue, this stays well below 30 s.
const INTERVAL: Duration = Duration::from_secs(10);

/// One dependency. Each has its own controller, because a probe may hang.
pub(crate) enum DependencyProbe {
    NameServers,
    /// The file system of a directory.
    Directory(Dependency, PathBuf),
}

impl Controller for DependencyProbe {
    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL)
    }

    async fn pass(&mut self) -> Next {
        let Self::Directory(dependency, dir) = self else {
            names::probe();
            return Next::Idle;
        };
        let (dependency, dir) = (*dependency, dir.clone());
        let touch = move || {
            let _wait = Wait::begin(dependency, dir.display());
            disks::touch(&dir)
        };
        // The data directory monitor and the store report errors.
        let _ = spawn_blocking(touch).await;
        Next::Idle
    }
}
