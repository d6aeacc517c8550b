//! An NBD client with one request in flight, for commands that copy a volume in address order.

use crate::{Source, source::ConnectFailure};
use holdfast_frontend::nbd::{
    Mode,
    proto::{Errno, REQUEST_MAGIC, SIMPLE_REPLY_MAGIC, command},
};
use holdfast_io::net::Stream;
use std::{
    io,
    time::{Duration, Instant},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
/// `NBD_ESHUTDOWN`, with which a stopping node asks its clients to disconnect.
const SHUTDOWN: i32 = Errno::Shutdown as i32;

/// A connection to a volume. It resends a request after a reconnection without fencing the first
/// attempt, so the caller must write each block only once.
pub struct SequentialClient<'a> {
    source: &'a Source,
    stream: Stream,
}

impl<'a> SequentialClient<'a> {
    /// A copy survives a restart of the node that takes up to this long.
    pub const RECONNECT_MAX: Duration = Duration::from_secs(60);

    /// Connects, or fails with the node's reason.
    pub async fn connect(source: &'a Source) -> io::Result<Self> {
        let (stream, _) = source.connect(Mode::Simple).await.map_err(io::Error::other)?;
        Ok(Self { source, stream })
    }

    /// Reads whole blocks.
    pub async fn read(&mut self, offset: u64, data: &mut [u8]) -> io::Result<()> {
        self.request(command::READ, offset, &[], data).await
    }

    /// Writes whole blocks. They need no flush, because every acknowledged write is durable.
    pub async fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.request(command::WRITE, offset, data, &mut []).await
    }

    async fn request(
        &mut self,
        command: u16,
        offset: u64,
        sent: &[u8],
        received: &mut [u8],
    ) -> io::Result<()> {
        let length = ((sent.len() + received.len()) as u32).to_be_bytes();
        let (magic, command) = (REQUEST_MAGIC.to_be_bytes(), u32::from(command).to_be_bytes());
        let header = [&magic[..], &command, &[0; 8], &offset.to_be_bytes(), &length].concat();
        let mut lost_at = None;
        loop {
            let mut cause = match self.exchange(&header, sent, received).await {
                Ok(0) => return Ok(()),
                Ok(SHUTDOWN) => io::Error::from_raw_os_error(SHUTDOWN),
                Ok(errno) => {
                    let error = io::Error::from_raw_os_error(errno);
                    return Err(io::Error::other(format!(
                        "the volume failed at byte {offset}: {error}"
                    )));
                }
                Err(error) => error,
            };
            self.stream = loop {
                if lost_at.get_or_insert_with(Instant::now).elapsed() > Self::RECONNECT_MAX {
                    return Err(io::Error::other(format!(
                        "the connection to the volume was lost: {cause}"
                    )));
                }
                tokio::time::sleep(RECONNECT_PAUSE).await;
                match self.source.connect(Mode::Simple).await {
                    Ok((stream, _)) => break stream,
                    Err(ConnectFailure::Unavailable(why)) => cause = io::Error::other(why),
                    Err(ConnectFailure::AttachmentEnded(why)) => return Err(io::Error::other(why)),
                }
            };
        }
    }

    /// Returns the reply's error number.
    async fn exchange(
        &mut self,
        header: &[u8],
        sent: &[u8],
        received: &mut [u8],
    ) -> io::Result<i32> {
        self.stream.write_all(header).await?;
        self.stream.write_all(sent).await?;
        self.stream.flush().await?;
        if self.stream.read_u32().await? != SIMPLE_REPLY_MAGIC {
            return Err(io::Error::other("the server sent an invalid reply"));
        }
        let (errno, _cookie) = (self.stream.read_i32().await?, self.stream.read_u64().await?);
        if errno == 0 {
            self.stream.read_exact(received).await?;
        }
        Ok(errno)
    }
}
