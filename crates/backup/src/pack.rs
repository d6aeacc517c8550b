//! Packs: large objects that are a plain concatenation of frames, one for each chunk.
//!
//! Each upload attempt encrypts its chunks with a key of its own, and a chunk's nonce is the start
//! of its hash. The hash covers the address and the plaintext, so a nonce repeats only for an
//! identical frame, and a chunk decrypts only under the reference that was made for it.

use crate::{
    Repository, Result,
    crypto::{Cipher, Hash, prefix},
    error::Invalid,
};
use bytes::{Buf as _, BufMut as _, Bytes};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use std::ops::Range;

/// The limit on the plaintext of a frame of data.
pub(crate) const PLAIN_BYTES_MAX: usize = crate::SLOT as usize;
/// Allows for zstd's worst-case expansion and for the authentication tag.
pub(crate) const FRAME_BYTES_MAX: u32 = PLAIN_BYTES_MAX as u32 + 1024;
/// The limit on any chunk, sealed or not. The largest is a table of deltas, with under 300 KiB.
const CHUNK_BYTES_MAX: u32 = 512 << 10;
/// Unneeded bytes between two chunks are downloaded up to this size, to save a request.
const GAP_BYTES_MAX: u64 = 512 << 10;
/// The maximum number of concurrent requests for one set of chunks.
const GETS_MAX: usize = 8;

/// Names a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PackId {
    /// The writer's attempt, a random number.
    pub(crate) attempt: u64,
    pub(crate) number: u32,
}

impl PackId {
    fn file_name(self) -> String {
        format!("{:016x}-{:08x}", self.attempt, self.number)
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (attempt, number) = name.split_once('-')?;
        let attempt = u64::from_str_radix(attempt, 16).ok()?;
        let id = Self { attempt, number: u32::from_str_radix(number, 16).ok()? };
        (id.file_name() == name).then_some(id)
    }
}

/// Where a chunk is, and what it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChunkRef {
    pub(crate) pack: PackId,
    pub(crate) offset: u32,
    pub(crate) len: u32,
    pub(crate) hash: Hash,
}

impl ChunkRef {
    pub(crate) fn range(&self) -> Range<u64> {
        self.offset.into()..u64::from(self.offset) + u64::from(self.len)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.pack.attempt);
        [self.pack.number, self.offset, self.len].into_iter().for_each(|it| out.put_u32_le(it));
        out.put_slice(&self.hash);
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Result<Self, Invalid> {
        let pack = PackId { attempt: bytes.try_get_u64_le()?, number: bytes.try_get_u32_le()? };
        let (offset, len) = (bytes.try_get_u32_le()?, bytes.try_get_u32_le()?);
        let hash = bytes.try_get_u128_le()?.to_le_bytes();
        let is_valid = (1..=CHUNK_BYTES_MAX).contains(&len);
        is_valid.then_some(Self { pack, offset, len, hash }).ok_or(Invalid::MALFORMED)
    }
}

impl Serialize for ChunkRef {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        serializer.serialize_str(&hex::encode(bytes))
    }
}

impl<'de> Deserialize<'de> for ChunkRef {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = hex::decode(String::deserialize(deserializer)?).map_err(D::Error::custom)?;
        Self::decode(&mut &bytes[..]).map_err(|_| D::Error::custom("invalid chunk reference"))
    }
}

/// Chunks that were sealed together, and go into one pack.
#[derive(Default)]
pub(crate) struct Frames {
    bytes: Vec<u8>,
    /// The hash and the length of each frame.
    chunks: Vec<(Hash, u32)>,
}

impl Frames {
    pub(crate) fn with_capacity(chunks: usize) -> Self {
        Self { bytes: Vec::with_capacity(chunks * FRAME_BYTES_MAX as usize), chunks: Vec::new() }
    }

    /// Seals a chunk, and returns its number among these frames.
    pub(crate) fn push(&mut self, cipher: &Cipher, hash: Hash, plain: &[u8]) -> usize {
        self.chunks.push((hash, cipher.seal(prefix(&hash), plain, &mut self.bytes)));
        self.chunks.len() - 1
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.len() as u64
    }
}

/// A pack that is being filled, or is ready for its upload.
pub(crate) struct Pack {
    pub(crate) id: PackId,
    pub(crate) parts: Vec<Bytes>,
    bytes: usize,
}

impl Pack {
    pub(crate) fn new(id: PackId) -> Self {
        Self { id, parts: Vec::new(), bytes: 0 }
    }

    /// Appends frames, and returns their references in order.
    pub(crate) fn append(&mut self, mut frames: Frames) -> Vec<ChunkRef> {
        let locate = |&(hash, len): &(Hash, u32)| {
            let offset = self.bytes as u32;
            self.bytes += len as usize;
            ChunkRef { pack: self.id, offset, len, hash }
        };
        let references: Vec<_> = frames.chunks.iter().map(locate).collect();
        // Release spare capacity. With compressible data, the buffers would otherwise use many
        // times the pack's size.
        if frames.bytes.len() < frames.bytes.capacity() / 2 {
            frames.bytes.shrink_to_fit();
        }
        self.parts.extend((!references.is_empty()).then(|| frames.bytes.into()));
        references
    }

    pub(crate) fn is_full(&self, bytes_max: usize) -> bool {
        self.bytes >= bytes_max
    }

    /// Returns this pack unless it is empty, and starts the next.
    pub(crate) fn take(&mut self) -> Option<Self> {
        let next = Self::new(PackId { number: self.id.number + 1, ..self.id });
        (self.bytes > 0).then(|| std::mem::replace(self, next))
    }
}

impl Repository {
    pub(crate) fn pack_name(&self, id: PackId) -> String {
        format!("{}/{}", self.directory("packs"), id.file_name())
    }

    /// Lists the ids and sizes of the packs whose names sort after `after`, in order.
    pub(crate) async fn list_packs(&self, after: &str) -> Result<Vec<(PackId, u64)>> {
        let listed = self.target.list(&self.directory("packs"), after).await?;
        Ok(listed.iter().filter_map(|(name, size)| Some((PackId::parse(name)?, *size))).collect())
    }

    pub(crate) fn pack_cipher(&self, attempt: u64) -> Cipher {
        self.target.key.cipher(b"pack", &[&self.id().to_bytes(), &attempt.to_le_bytes()])
    }

    /// Downloads the frames of `chunks`, with one request for neighbours in a pack.
    pub(crate) async fn fetch_frames(&self, chunks: &[ChunkRef]) -> Result<Vec<Bytes>> {
        let mut order: Vec<_> = chunks.iter().copied().enumerate().collect();
        order.sort_by_key(|(_, chunk)| (chunk.pack, chunk.offset));
        let is_near = |(_, a): &(usize, ChunkRef), (_, b): &(usize, ChunkRef)| {
            a.pack == b.pack && b.range().start <= a.range().end + GAP_BYTES_MAX
        };
        let groups: Vec<Vec<_>> = order.chunk_by(is_near).map(<[_]>::to_vec).collect();
        let fetch = |group: Vec<(usize, ChunkRef)>| async move {
            let first = group[0].1;
            let start = first.range().start;
            let end = group.iter().map(|(_, chunk)| chunk.range().end).fold(start, u64::max);
            let bytes = self.target.get_exact(&self.pack_name(first.pack), start..end).await?;
            let needed: u64 = group.iter().map(|(_, chunk)| u64::from(chunk.len)).sum();
            let frame = |(at, chunk): (usize, ChunkRef)| {
                let frame = bytes.slice((chunk.range().start - start) as usize..);
                let frame = frame.slice(..chunk.len as usize);
                // A slice would keep the gaps in memory too, so the frame is copied if they are
                // most of the download.
                (at, if 2 * needed < end - start { Bytes::copy_from_slice(&frame) } else { frame })
            };
            Ok(group.into_iter().map(frame).collect::<Vec<_>>())
        };
        let fetched = stream::iter(groups).map(fetch).buffered(GETS_MAX).boxed();
        let fetched: Result<Vec<_>> = fetched.try_concat().await;
        let mut frames = fetched?;
        frames.sort_by_key(|(at, _)| *at);
        Ok(frames.into_iter().map(|(_, frame)| frame).collect())
    }

    /// Appends the plaintext of a chunk's frame to `out`.
    pub(crate) fn open_chunk(
        &self,
        chunk: &ChunkRef,
        frame: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let cipher = self.pack_cipher(chunk.pack.attempt);
        let opened = cipher.open(prefix(&chunk.hash), frame, CHUNK_BYTES_MAX as usize, out);
        opened.map_err(|why| self.invalid_chunk(chunk, why))
    }

    pub(crate) fn invalid_chunk(&self, chunk: &ChunkRef, why: Invalid) -> crate::Error {
        self.target.invalid(&self.pack_name(chunk.pack), why)
    }
}
