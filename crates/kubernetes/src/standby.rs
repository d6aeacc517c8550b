//! Overlaps the old and the new pod of a node, so that volumes wait for a process to restart and
//! not for Kubernetes to replace a pod.
//!
//! The new pod waits as a *standby* until the old node releases the data directory. The old pod
//! delays its stop until there is a standby. A standby shows itself to its predecessor and to the
//! kubelet only while it can prove that it could take over (ADR 0104).

use crate::{Error, node_dir::unless_missing};
use holdfast_api::{
    client::Client,
    standby::{Waiting, announce, is_locked},
};
use std::{
    fs::{self, File},
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};

/// The interval at which a lock is tested. It adds to the pause of the volumes.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time for one request to the standby's port, and for one to the running node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two proofs. The chart's readiness probe needs twice as long to succeed.
const PROOF_INTERVAL: Duration = Duration::from_secs(2);

/// Whether a standby could take over now.
#[derive(Debug)]
pub enum Proof {
    /// It has everything that its predecessor uses.
    Holds,
    /// It lacks something, which the text names.
    Fails(String),
    /// The check did not finish, for this reason.
    Unknown(String),
}

/// Why a standby has stopped waiting while its predecessor runs.
#[derive(Debug, thiserror::Error)]
pub enum StandbyError {
    /// It could not take over.
    #[error("this node does not replace the running one: {0}")]
    Unfit(String),
    /// A lock, the marker or the listener has failed.
    #[error("cannot wait as a standby: {0}")]
    Io(#[from] io::Error),
}

/// A node that starts when its predecessor has stopped.
#[derive(Clone, Debug)]
pub struct Standby {
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The address of the node's API. The standby answers the kubelet's `/healthz` probes there.
    pub api: SocketAddr,
    /// A file of this pod that exists while it waits, for its probes and hooks.
    pub marker: PathBuf,
}

impl Standby {
    /// Whether another node uses the data directory.
    ///
    /// # Errors
    /// The lock cannot be tested.
    pub fn has_predecessor(&self) -> io::Result<bool> {
        is_locked(&self.data_dir)
    }

    /// Returns when no other node uses the data directory. Meanwhile it calls `prove` repeatedly,
    /// because the predecessor can get new disks, keys and feature levels.
    ///
    /// # Errors
    /// The proof has failed, a lock cannot be tested, or the marker or the listener cannot be created.
    pub async fn wait(&self, prove: impl AsyncFnMut() -> Proof) -> Result<(), StandbyError> {
        // Without a predecessor, a refusal would only keep this machine's volumes unavailable.
        let waited = tokio::select! {
            biased;
            released = self.wait_for_release() => released.map_err(Into::into),
            Err(error) = self.stand_by(prove) => Err(error),
        };
        unless_missing(fs::remove_file(&self.marker))?;
        waited
    }

    async fn wait_for_release(&self) -> io::Result<()> {
        while self.has_predecessor()? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn stand_by(&self, mut prove: impl AsyncFnMut() -> Proof) -> Result<!, StandbyError> {
        // The kubelet runs no readiness probe before `/healthz` has answered.
        loop {
            match prove().await {
                Proof::Holds => break,
                Proof::Fails(cause) => return Err(StandbyError::Unfit(cause)),
                Proof::Unknown(cause) => tracing::warn!(cause, "cannot check the takeover yet"),
            }
            sleep(PROOF_INTERVAL).await;
        }
        let _announcement = loop {
            match announce(&self.data_dir) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
                announced => break announced?,
            }
            sleep(POLL_INTERVAL).await;
        };
        File::create(&self.marker)?;
        let listener = TcpListener::bind(self.api).await?;
        tracing::info!("waiting for the previous node on this machine to stop");
        let disproved = async {
            loop {
                sleep(PROOF_INTERVAL).await;
                // A predecessor that is stopping gives no answer. A failure must be seen twice,
                // because a check can coincide with the removal of a disk or the move of a log.
                if let Proof::Fails(_) = prove().await
                    && let Proof::Fails(cause) = prove().await
                {
                    return cause;
                }
            }
        };
        tokio::select! {
            cause = disproved => Err(StandbyError::Unfit(cause)),
            never = answer_probes(&listener) => never,
        }
    }
}

/// Waits until the node in `data_dir` has a standby. Returns immediately if no volume is in use on
/// this machine, as after a drain or during an uninstall.
///
/// # Errors
/// The node does not answer, or no standby appears within `limit`.
pub async fn await_standby(client: &Client, data_dir: &Path, limit: Duration) -> Result<(), Error> {
    let has_standby = || {
        Waiting::at(data_dir)
            .map(|it| it != Waiting::Nobody)
            .map_err(|error| Error::Other(error.to_string()))
    };
    if has_standby()? {
        return Ok(());
    }
    let status = timeout(REQUEST_TIMEOUT, client.status()).await;
    let status = status.map_err(|_| Error::Other("the node does not answer".to_owned()))??;
    let mut attachments = status.volumes.iter().filter_map(|volume| volume.attached.as_ref());
    if !attachments.any(|attached| attached.users.contains_key(&status.name)) {
        return Ok(());
    }
    let appears = async {
        while !has_standby()? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    let late = |_| Error::Other(format!("no standby has started within {limit:?}"));
    timeout(limit, appears).await.map_err(late)?
}

async fn answer_probes(listener: &TcpListener) -> ! {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(timeout(REQUEST_TIMEOUT, answer_probe(stream)))),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Closes the connection of any other client, which then tries another node.
async fn answer_probe(mut stream: TcpStream) -> io::Result<()> {
    const PROBE: &[u8] = b"GET /healthz ";
    let mut start = [0; PROBE.len()];
    stream.read_exact(&mut start).await?;
    if start == PROBE {
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            .await?;
        stream.shutdown().await?;
        // Closing with unread data would reset the connection.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    }
    Ok(())
}
