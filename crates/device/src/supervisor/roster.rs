//! The supervisors of this machine, and which of them leads.
//!
//! | file | |
//! |---|---|
//! | `.supervisor-ID.lock` | locked until the supervisor is told to stop |
//! | `.supervisor-ID.sock` | its socket |
//! | `.keeper.sock` | a symbolic link to the socket that clients use |
//!
//! An id is the supervisor's start time, and the newest one that holds its lock leads. A legacy
//! supervisor, which cannot hand over, locks `.keeper.lock` and listens on `.keeper.sock` itself.
//! Its socket is preserved as a hard link under the id [`LEGACY`].

use crate::{
    Error,
    registry::{self, Lock, file},
};
use std::{
    fs, io,
    os::unix::{
        fs::{FileTypeExt as _, symlink},
        net::{UnixListener, UnixStream},
    },
    path::PathBuf,
};

/// The id that stands for a legacy supervisor.
pub(super) const LEGACY: u64 = 0;
/// The registry name of the socket that clients use. The dot keeps it distinct from volume names.
const PUBLIC: &str = ".keeper";
const PREFIX: &str = ".supervisor-";

fn name(id: u64) -> String {
    format!("{PREFIX}{id}")
}

pub(super) fn socket_of(id: u64) -> PathBuf {
    file(&name(id), "sock")
}

pub(super) fn public_socket() -> PathBuf {
    file(PUBLIC, "sock")
}

fn ids() -> impl Iterator<Item = u64> {
    registry::names_with(".lock").into_iter().filter_map(|it| it.strip_prefix(PREFIX)?.parse().ok())
}

/// Returns the newest supervisor that is not stopping. It is never the legacy one.
pub(super) fn leader() -> Option<u64> {
    ids().filter(|&id| registry::lives(&name(id))).max()
}

pub(super) fn has_legacy() -> bool {
    registry::lives(PUBLIC)
}

/// Registers a new supervisor, and removes the files of those that have exited.
pub(super) fn join() -> Result<(u64, Lock, UnixListener), Error> {
    let _turn = Lock::turn(PUBLIC)?;
    let join = || {
        let id = registry::uptime_ns()?;
        let listener = registry::listen(&name(id))?;
        // Retry, because a process that tests the lock holds it briefly.
        let lock = loop {
            if let Some(lock) = Lock::helper(&name(id))? {
                break lock;
            }
        };
        link(id)?;
        for gone in ids().filter(|&it| it != id && UnixStream::connect(socket_of(it)).is_err()) {
            let _ = fs::remove_file(socket_of(gone));
            let _ = fs::remove_file(file(&name(gone), "lock"));
        }
        Ok((id, lock, listener))
    };
    join().map_err(Error::system("register the device supervisor"))
}

/// Directs clients to the leader, or to `fallback` if there is none.
pub(super) fn direct_clients(fallback: u64) -> Result<(), Error> {
    let _turn = Lock::turn(PUBLIC)?;
    link(leader().unwrap_or(fallback)).map_err(Error::system("link the device supervisor's socket"))
}

/// Replaces the public socket atomically, so that no client finds it missing.
fn link(id: u64) -> io::Result<()> {
    // Relative, because containers mount the directory at different paths.
    let target = PathBuf::from(format!("{}.sock", name(id)));
    let (public, new) = (public_socket(), file(PUBLIC, "link"));
    if fs::read_link(&public).is_ok_and(|current| current == target) {
        return Ok(());
    }
    if fs::symlink_metadata(&public).is_ok_and(|it| it.file_type().is_socket()) {
        let _ = fs::remove_file(socket_of(LEGACY));
        fs::hard_link(&public, socket_of(LEGACY))?;
    }
    let _ = fs::remove_file(&new);
    symlink(target, &new)?;
    fs::rename(new, public)
}
