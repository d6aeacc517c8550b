//! Uses the dependencies that an idle node would not, so that a hung one becomes a condition
//! before it is needed (ADR 0108).

use holdfast_io::{
    net::names,
    waits::{Dependency, Wait},
};
use std::{fs::File, io, path::PathBuf, time::Duration};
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
        // Rewriting a timestamp reaches the device, but needs no file and no free space.
        let touch = move || -> io::Result<()> {
            let _wait = Wait::begin(dependency, dir.display());
            let dir = File::open(&dir)?;
            dir.set_modified(dir.metadata()?.modified()?)?;
            dir.sync_all()
        };
        // The data directory monitor and the store report errors.
        let _ = spawn_blocking(touch).await;
    }
}
