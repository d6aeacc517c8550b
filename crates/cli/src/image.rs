//! Copies disk images to and from volumes. `holdfast_image` opens and checks the files.
//!
//! `qemu-img` copies whatever can be accessed in any order, and this process copies raw streams.

mod convert;

use crate::progress::Progress;
use futures_util::{Stream, TryStreamExt as _, stream};
use holdfast_device::{SequentialClient, Source};
use holdfast_image::{CHUNK_BYTES, Contents, Format, Output, Writer, data_runs};
use holdfast_types::BLOCK_BYTES;
use std::{fs::File, io, pin::pin, thread};
use tokio::sync::{mpsc, oneshot};

/// The number of chunks that are queued between the stream's thread and the volume, so that both
/// can work concurrently.
const QUEUED_CHUNKS: usize = 2;

/// Copies an image to a volume of `size_bytes` that reads as zeroes.
pub(crate) async fn import(image: Contents, volume: &Source, size_bytes: u64) -> io::Result<()> {
    let mut image = match image {
        Contents::File(image) => return convert::import(&image, volume).await,
        Contents::Stream(image) => image,
    };
    let mut client = SequentialClient::connect(volume).await?;
    let (queue, mut chunks) = mpsc::channel(QUEUED_CHUNKS);
    let read = on_thread(move || {
        while image.next_chunk()?.is_some_and(|chunk| queue.blocking_send(chunk).is_ok()) {}
        Ok(())
    });
    let progress = Progress::new("importing");
    while let Some((offset, mut data)) = chunks.recv().await {
        data.resize(data.len().next_multiple_of(BLOCK_BYTES), 0);
        if offset + data.len() as u64 > size_bytes {
            return Err(io::Error::other(format!(
                "it needs a volume of more than {size_bytes} bytes; raise --size, or omit it"
            )));
        }
        for run in data_runs(&data) {
            client.write(offset + run.start as u64, &data[run]).await?;
        }
        progress.set_count(offset);
    }
    read.await
}

/// Copies a volume of `size_bytes` into an image.
pub(crate) async fn export(volume: &Source, size_bytes: u64, image: &Output) -> io::Result<()> {
    image.check_capacity(size_bytes)?;
    if image.format != Format::Raw || image.seekable().is_some() {
        return with_file(image, async |file| convert::export(volume, file, image.format).await)
            .await;
    }
    let start = (SequentialClient::connect(volume).await?, Progress::new("exporting"), 0);
    let pieces = stream::try_unfold(start, async |(mut client, mut progress, offset)| {
        if offset >= size_bytes {
            return Ok(None);
        }
        let mut data = vec![0; (size_bytes - offset).min(CHUNK_BYTES as u64) as usize];
        client.read(offset, &mut data).await?;
        progress.set_bytes(offset, Some(size_bytes));
        Ok(Some(((offset, data), (client, progress, offset + CHUNK_BYTES as u64))))
    });
    write(pieces, size_bytes, image.writer()?).await
}

/// Writes an image of a disk that consists of `pieces`, in address order, and otherwise of zeroes.
pub(crate) async fn export_pieces(
    pieces: impl Stream<Item = io::Result<(u64, Vec<u8>)>>,
    size_bytes: u64,
    image: &Output,
) -> io::Result<()> {
    image.check_capacity(size_bytes)?;
    if image.format == Format::Raw {
        return write(pieces, size_bytes, image.writer()?).await;
    }
    holdfast_image::qemu_img::check_installed()?;
    let raw = image.scratch()?;
    write(pieces, size_bytes, Writer::sparse(raw.try_clone()?)).await?;
    with_file(image, async move |file| convert::from_raw(&raw, file, image.format).await).await
}

/// Lets `fill` write the image in any order, through a temporary file if the destination is a stream.
async fn with_file(
    image: &Output,
    fill: impl AsyncFnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    if let Some(file) = image.seekable() {
        return fill(file).await;
    }
    let (file, writer) = (image.scratch()?, image.writer()?);
    fill(&file).await?;
    on_thread(move || writer.copy(file)).await
}

async fn write(
    pieces: impl Stream<Item = io::Result<(u64, Vec<u8>)>>,
    size_bytes: u64,
    mut writer: Writer,
) -> io::Result<()> {
    let (queue, mut queued) = mpsc::channel::<(u64, Vec<u8>)>(QUEUED_CHUNKS);
    let written = on_thread(move || {
        while let Some((offset, data)) = queued.blocking_recv() {
            writer.write(offset, &data)?;
        }
        Ok(writer)
    });
    let mut pieces = pin!(pieces);
    while let Some(piece) = pieces.try_next().await?
        && queue.send(piece).await.is_ok()
    {}
    drop(queue);
    // The image is finished here and not by the writer thread, which also sees the queue close
    // after a failure.
    let writer = written.await?;
    on_thread(move || writer.finish(size_bytes)).await
}

/// Starts work that a pipe can block for ever. With `spawn_blocking`, an interrupted command would
/// wait for it before it exits.
fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> impl Future<Output = io::Result<T>> {
    let (done, result) = oneshot::channel();
    let started = thread::Builder::new().spawn(move || done.send(work()));
    async {
        started?;
        result.await.map_err(io::Error::other)?
    }
}
