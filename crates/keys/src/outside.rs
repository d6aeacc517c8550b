//! Secrets in variables and files, read so that they are wiped after use.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// Room for a system's whole bundle of authorities; more is a wrong path.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// A file on a share that hangs must not hold up whoever asked.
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

/// The text of a small file, without a byte order mark.
pub(crate) async fn read(path: &Path) -> io::Result<Zeroizing<String>> {
    let path = path.to_owned();
    tokio::time::timeout(READ_TIME, tokio::task::spawn_blocking(move || read_now(&path))).await??
}

fn read_now(path: &Path) -> io::Result<Zeroizing<String>> {
    // A pipe would block, and could not be read a second time.
    let found = fs::metadata(path)?;
    if !found.is_file() || found.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("it is no regular file of at most 1 MiB"));
    }
    // Large enough at once: growing would leave copies behind.
    let mut text = Zeroizing::new(String::with_capacity(found.len() as usize + 1));
    File::open(path)?.take(FILE_BYTES_MAX).read_to_string(&mut text)?;
    if text.starts_with('\u{feff}') {
        text.remove(0);
    }
    Ok(text)
}
