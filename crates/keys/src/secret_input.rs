//! Secrets in variables and files, read so that they are wiped after use.

use holdfast_io::text;
use holdfast_io::waits::{self, Dependency};
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// The limit fits a system's entire CA bundle. A larger file indicates a wrong path.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The read timeout, so that a hung network file system does not block the caller.
const READ_TIME: Duration = Duration::from_secs(5);

type Lookup = dyn Fn(&str) -> Option<String> + Send + Sync;

#[derive(Clone)]
pub(crate) struct Environment(pub(crate) Arc<Lookup>);

impl Environment {
    /// An empty variable counts as not set.
    pub(crate) fn get(&self, name: &str) -> Option<Zeroizing<String>> {
        self.0(name).map(Zeroizing::new).filter(|value| !value.is_empty())
    }
}

/// The text of a small file, as [`text::read`] decodes it.
pub(crate) async fn read(path: &Path) -> io::Result<Zeroizing<String>> {
    let (subject, path) = (path.display().to_string(), path.to_owned());
    let read =
        move || waits::bounded(Dependency::File, subject, READ_TIME, move || read_now(&path));
    tokio::task::spawn_blocking(read).await?
}

fn read_now(path: &Path) -> io::Result<Zeroizing<String>> {
    // A pipe would block, and could not be read a second time.
    let found = fs::metadata(path)?;
    if !found.is_file() || found.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("it is not a regular file of at most 1 MiB"));
    }
    text::read(path, FILE_BYTES_MAX)
}
