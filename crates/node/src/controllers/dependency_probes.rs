//! Uses the dependencies that an idle node would not, so that a hung one becomes a condition
//! before it is needed (ADR 0108).

use crate::storage::disks;
use holdfast_io::{
    net::names,
    waits::{Dependency, Wait},
};
use std::{path::PathBuf, time::Duration};
use tokio::{task::spawn_blocking, time::sleep};

/// With the time after which a wait is overdue, this stays well below 30 s.
const INTERVAL: Duration = Duration::from_secs(10);

/// Probes the name servers until it is dropped.
pub(crate) async fn name_servers() {
    loop {
        sleep(INTERVAL).await;
        names::probe();
    }
}

/// Probes the file system of `dir` until it is dropped.
pub(crate) async fn directory(dependency: Dependency, dir: PathBuf) {
    loop {
        sleep(INTERVAL).await;
        let dir = dir.clone();
        let touch = move || {
            let _wait = Wait::begin(dependency, dir.display());
            disks::touch(&dir)
        };
        // The data directory monitor and the store report errors.
        let _ = spawn_blocking(touch).await;
    }
}
