//! Finds the disks that hang, before a thread that others need touches them (ADR 0108).

use crate::{config::StoreConfig, error::NodeError};
use holdfast_replica::disk_ids_at;
use holdfast_types::mutant::{Mutant, active_in_process};
use std::{
    collections::BTreeSet,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

/// The start waits this long for all probes together. A disk that answers later is opened then.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// Makes the device behind a directory or a device file answer a flush. This call blocks.
pub fn touch(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    let found = file.metadata()?;
    if found.is_dir() {
        // Rewriting a timestamp reaches the device, but needs no file and no free space.
        file.set_modified(found.modified()?)?;
    }
    file.sync_all()
}

/// Blocks until the disk and the log disk answer. An error is an answer, which the open reports.
pub fn await_answer(path: &Path, store: &StoreConfig) {
    let _ = disk_ids_at(path);
    let _ = touch(path);
    if let Some(log_disk) = &store.log_disk {
        let _ = touch(&log_disk.path);
    }
}

/// Probes `paths` in parallel, and returns those that have not answered in time. This call blocks.
pub(super) fn silent_among(
    mut paths: BTreeSet<PathBuf>,
    store: &StoreConfig,
) -> Result<BTreeSet<PathBuf>, NodeError> {
    let (answered, answers) = mpsc::channel();
    for path in &paths {
        let (path, store, answered) = (path.clone(), store.clone(), answered.clone());
        let started = thread::Builder::new().name("probe".to_owned()).spawn(move || {
            await_answer(&path, &store);
            // The node may have started without the disk.
            let _ = answered.send(path);
        });
        started.map_err(|source| NodeError::System { what: "cannot start a thread", source })?;
    }
    drop(answered);
    let began = Instant::now();
    while let Ok(path) = answers.recv_timeout(ANSWER_MAX.saturating_sub(began.elapsed())) {
        paths.remove(&path);
    }
    if active_in_process(Mutant::HungDiskOpened) {
        paths.clear();
    }
    Ok(paths)
}

/// The error for a path that [`silent_among`] has returned.
pub(super) fn no_answer(store: &StoreConfig) -> io::Error {
    let subject = if store.log_disk.is_some() { "it or the log disk" } else { "it" };
    let message = format!(
        "{subject} did not answer within {ANSWER_MAX:?}; check the device and the kernel log"
    );
    io::Error::new(io::ErrorKind::TimedOut, message)
}
