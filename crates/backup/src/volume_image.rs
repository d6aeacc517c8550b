//! Reads an unchanging volume for a [`Hydrator`](crate::Hydrator), in place of a stored image.

use crate::{
    Blocks, Host, Result, SLOT,
    blocks::{allocated_slots, byte_range, runs},
    hydrator::Original,
    image::{Decoded, Fetched},
};
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::{BoxFuture, try_join_all},
    stream::{self, BoxStream},
};
use std::{ops::Range, sync::Arc};

/// The slots whose allocation is listed at once (1 GiB).
const LISTED_SLOTS: u64 = 1 << 14;
/// The slots that are read at once (1 MiB). The data may share a connection with control messages.
const READ_SLOTS: u64 = 16;

/// The contents of a volume that nothing writes to.
pub struct VolumeImage {
    /// The access to the volume.
    pub blocks: Arc<dyn Blocks>,
    /// The volume's size.
    pub size_bytes: u64,
    /// An estimate of its data, for progress reports.
    pub data_bytes: u64,
    /// The clock.
    pub host: Arc<dyn Host>,
}

fn pieces(slots: &[u64]) -> Vec<Fetched> {
    slots.chunk_by(|a, b| a / READ_SLOTS == b / READ_SLOTS).map(Fetched::unread).collect()
}

impl Original for VolumeImage {
    fn host(&self) -> &dyn Host {
        &*self.host
    }

    fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    fn data_slots(&self, slots: Range<u64>) -> BoxFuture<'_, Result<Vec<u64>>> {
        Box::pin(allocated_slots(&*self.blocks, slots, self.size_bytes))
    }

    fn pieces<'a>(&'a self, slots: &'a [u64]) -> BoxFuture<'a, Result<Vec<Fetched>>> {
        Box::pin(std::future::ready(Ok(pieces(slots))))
    }

    fn pieces_from(&self, first: u64) -> BoxStream<'_, Result<Fetched>> {
        stream::iter((first..self.size_bytes.div_ceil(SLOT)).step_by(LISTED_SLOTS as usize))
            .then(|start| self.data_slots(start..start + LISTED_SLOTS))
            .map_ok(|slots| stream::iter(pieces(&slots)).map(Ok))
            .try_flatten()
            .boxed()
    }

    fn read(&self, piece: Fetched) -> BoxFuture<'_, Result<Decoded>> {
        let read = move |run: Range<u64>| async move {
            let data = self.blocks.read(byte_range(&run, self.size_bytes)).await?;
            Ok((run, data.into()))
        };
        Box::pin(try_join_all(runs(&piece.slots()).into_iter().map(read)))
    }
}
