//! The credentials with which `holdfast device` connects to the node on its own machine (ADR 0079).

use super::{HostAccess, auth::Secret};
use holdfast_io::{crashsafe, text};
use std::{io, net::SocketAddr, path::Path};
use uuid::Uuid;

/// The file in the node's data directory. It has one line: `ADDRESS HOST-ID SECRET`. The port
/// is 0 if the node no longer serves NVMe.
const FILE: &str = "nvme.local";

/// A host that may use every volume, because it can read the node's data directory.
#[derive(Clone)]
pub struct LocalHost {
    /// The address on which the node listens.
    pub address: SocketAddr,
    id: Uuid,
    secret: Secret,
}

impl LocalHost {
    /// Reads the credentials of the node in `data_dir`.
    ///
    /// # Errors
    /// The file is missing, unreadable or malformed, or the node does not serve NVMe.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        let listening = Some(Self::load(data_dir)?).filter(|host| host.address.port() != 0);
        listening.ok_or_else(|| io::Error::other("the node runs without --nvme"))
    }

    fn load(data_dir: &Path) -> io::Result<Self> {
        let line = text::read(&data_dir.join(FILE), text::SMALL_BYTES_MAX)?;
        Ok(Self::parse(line.split_whitespace()).ok_or(io::ErrorKind::InvalidData)?)
    }

    fn parse<'a>(mut words: impl Iterator<Item = &'a str>) -> Option<Self> {
        let (address, id) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(Self { address, id, secret: Secret::parse(words.next()?).ok()? })
    }

    /// Records the node's address. Existing credentials are kept, because persistent reservations
    /// are registered under the host id.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn publish(data_dir: &Path, address: SocketAddr) -> io::Result<Self> {
        let host = match Self::load(data_dir) {
            Ok(known) if known.address == address => return Ok(known),
            Ok(known) => Self { address, ..known },
            Err(_) => Self { address, id: Uuid::new_v4(), secret: Secret::random()? },
        };
        let line = format!("{address} {} {}\n", host.id, host.secret.encode());
        crashsafe::atomic_write(&data_dir.join(FILE), line.as_bytes()).map(|()| host)
    }

    /// Withdraws any recorded address, which another process may now own.
    ///
    /// # Errors
    /// The file can be neither written nor removed.
    pub fn withdraw(data_dir: &Path) -> io::Result<()> {
        let Ok(known) = Self::read(data_dir) else { return Ok(()) };
        let withdrawn = Self::publish(data_dir, SocketAddr::new(known.address.ip(), 0));
        withdrawn.map(drop).or_else(|_| std::fs::remove_file(data_dir.join(FILE)))
    }

    /// Returns the host's NQN.
    #[must_use]
    pub fn nqn(&self) -> String {
        format!("nqn.2014-08.org.nvmexpress:uuid:{}", self.id)
    }

    /// Returns what the host may use, once it has proven that it knows the secret.
    #[must_use]
    pub fn access(&self) -> HostAccess {
        HostAccess { secret: Some(self.secret.clone()), volumes: None, controller_secret: None }
    }

    /// Returns the credentials, including the secret, as options for `/dev/nvme-fabrics`.
    #[must_use]
    pub fn connect_options(&self) -> String {
        format!("hostnqn={},hostid={},dhchap_secret={}", self.nqn(), self.id, self.secret.encode())
    }
}
