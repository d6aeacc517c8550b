//! Entry points for fuzzing the parsers and readers of decrypted data. Random input would fail
//! authentication before it reached them.

use crate::{
    BLOCK, Key, Repository, SLOT,
    log::{self, FRAME_BLOCKS, Summary},
    pack::{ChunkRef, Frames, Pack, PackId},
    repository,
    tree::Node,
};
use bytes::{Buf as _, BufMut as _, Bytes};

/// The kinds of the items that [`forge`] takes.
const ROOT: u8 = 0;
const DATA: u8 = 1;
const NODE: u8 = 2;
const LOG: u8 = 3;
const KINDS: u8 = 4;
/// Sealing is slow, so a forged repository has few objects, and a log object few frames.
const ITEMS_MAX: usize = 16;
const FRAMES_MAX: u64 = 3;
/// The size of a node's entry, and the offsets of its pack number and length fields.
const ENTRY_BYTES: usize = 38;
const NUMBER_AT: usize = 10;
const LEN_AT: usize = 18;

/// Decodes `bytes` as each kind of plaintext and as an envelope. Returns how many of them succeed.
///
/// # Panics
/// A decoded value does not encode to bytes that decode to the same value.
#[must_use]
pub fn decode_all(bytes: &[u8]) -> usize {
    let node = Node::decode(bytes).inspect(|node| assert_eq!(node.encode(), bytes));
    let index = Summary::decode(bytes).and_then(|summary| {
        let encoded = summary.encode();
        assert_eq!(Summary::decode(&encoded), Ok(summary));
        log::decode_index(&summary, &bytes[encoded.len()..])
    });
    let mut frame = Vec::new();
    crate::crypto::compress(bytes, &mut frame);
    let roots = [repository::decode(bytes), repository::decode(&frame)];
    let envelope = Key::new(&[1; 32]).open("object", bytes);
    let others = [node.is_ok(), index.is_ok(), envelope.is_ok()];
    others.into_iter().chain(roots.map(|root| root.is_ok())).filter(|is_ok| *is_ok).count()
}

/// Seals arbitrary plaintexts with the repository's key, and returns the objects with their names.
///
/// `input` is a sequence of items: a kind, a 16-bit length and a plaintext. Each chunk gets a pack of
/// its own. The lengths of sealed frames cannot be guessed, so they are filled in: `@N` in a root, and
/// a node's reference to pack N with length 0, stand for the Nth chunk.
#[must_use]
pub fn forge(repository: &Repository, mut input: &[u8]) -> Vec<(String, Bytes)> {
    let (mut objects, mut chunks, mut log_objects) = (Vec::new(), Vec::<ChunkRef>::new(), 0);
    while objects.len() < ITEMS_MAX
        && let (Ok(kind), Ok(len)) = (input.try_get_u8(), input.try_get_u16_le())
    {
        let mut plain = input.copy_to_bytes(input.len().min(len.into())).to_vec();
        objects.push(match kind % KINDS {
            ROOT => forge_root(repository, &plain, &chunks),
            LOG => {
                log_objects += 1;
                forge_log_object(repository, log_objects - 1, plain)
            }
            kind => {
                if kind == DATA {
                    plain.resize(SLOT as usize, 0);
                }
                for entry in
                    plain.as_chunks_mut::<ENTRY_BYTES>().0.iter_mut().take_while(|_| kind == NODE)
                {
                    if let Some(chunk) = chunks.get(usize::from(entry[NUMBER_AT]))
                        && entry[LEN_AT..][..4] == [0; 4]
                    {
                        entry[LEN_AT..][..4].copy_from_slice(&chunk.len.to_le_bytes());
                    }
                }
                let mut frames = Frames::default();
                frames.push(&repository.pack_cipher(0), [0; 16], &plain);
                let mut pack = Pack::new(PackId { attempt: 0, number: chunks.len() as u32 });
                chunks.extend(pack.append(frames));
                (repository.pack_name(pack.id), pack.parts.concat().into())
            }
        });
    }
    objects
}

fn forge_root(repository: &Repository, plain: &[u8], chunks: &[ChunkRef]) -> (String, Bytes) {
    let mut json = String::from_utf8_lossy(plain).into_owned();
    for (number, chunk) in chunks.iter().enumerate() {
        json = json.replace(&format!("@{number:x}"), &serde_json::json!(chunk).to_string());
    }
    let (name, mut frame) = (repository.numbered("roots", 1), Vec::new());
    crate::crypto::compress(json.as_bytes(), &mut frame);
    let sealed = repository.target.key.seal(&name, [0; 16], &frame);
    (name, sealed.into())
}

/// `plain` is a summary, followed by the changes of its index.
fn forge_log_object(repository: &Repository, number: u64, plain: Vec<u8>) -> (String, Bytes) {
    let (key, name) = (&repository.target.key, repository.log_name(number));
    let Ok(mut summary) = Summary::decode(&plain) else {
        return (name.clone(), key.seal(&name, [0; 16], &plain).into());
    };
    let (cipher, blocks) = (summary.cipher(key), u64::from(summary.data_blocks));
    let (mut index, mut frames, mut sealed_index) = (Vec::new(), Vec::new(), Vec::new());
    for frame in 0..blocks.div_ceil(FRAME_BLOCKS).min(FRAMES_MAX) {
        // Shorten the frame by the salt's first byte, so that the fuzzer can make it disagree with
        // the summary.
        let bytes = FRAME_BLOCKS.min(blocks - frame * FRAME_BLOCKS) * BLOCK;
        let data = vec![1; bytes as usize - usize::from(summary.salt[0])];
        index.put_u32_le(cipher.seal(log::nonce(frame + 1), &data, &mut frames));
    }
    index.put_slice(&plain[summary.encode().len()..]);
    let index_bytes = cipher.seal(log::nonce(0), &index, &mut sealed_index);
    if summary.index_bytes == 0 {
        summary.index_bytes = index_bytes;
    }
    let sealed = key.seal(&name, [0; 16], &summary.encode());
    (name, [sealed, sealed_index, frames].concat().into())
}

/// The kinds and plaintexts of a valid repository for [`forge`], with a base, a backup, an open writer
/// and two runs.
#[must_use]
pub fn sample() -> Vec<(u8, Vec<u8>)> {
    let node = |children: &[(u64, u32)]| {
        let mut node = Node::default();
        for &(index, number) in children {
            let pack = PackId { attempt: 0, number };
            node.set(index, Some(ChunkRef { pack, offset: 0, len: 0, hash: [0; 16] }));
        }
        (NODE, node.encode())
    };
    let log_object = |run, after_lsn: u64, data_blocks, changes: [[u64; 3]; 2]| {
        let (last_lsn, until_ms, size_bytes) = (after_lsn + 2, after_lsn + 12, 1 << 46);
        let summary =
            Summary { run, after_lsn, last_lsn, until_ms, size_bytes, ..Summary::default() };
        let mut plain = Summary { epoch: 1, data_blocks, ..summary }.encode();
        for (lsn, [first, count, position]) in (after_lsn + 1..).zip(changes) {
            [lsn, lsn + 10, first, count].into_iter().for_each(|it| plain.put_u64_le(it));
            plain.put_u32_le(position as u32);
        }
        (LOG, plain)
    };
    let id = serde_json::json!(holdfast_types::HistoryId::from_u128(1));
    let contents = r#"{"tree":@3,"chunks":2,"uploaded_bytes":9}"#;
    let backup = |lsn: u64, purpose: &str| {
        format!(
            r#"{{"id":{lsn},"name":"a","purpose":"{purpose}","group":[],"snapshot":{id},"history":{id},
"lsn":{lsn},"taken_ms":11,"completed_ms":12,"size_bytes":1048576,"contents":{contents}}}"#
        )
    };
    let run = |run: u64, start: u64, head: u64, closed: bool| {
        let [start, head] = [start, head].map(|next| {
            let (lsn, time_ms) = (2 * next, 2 * next + 10);
            format!(r#"{{"next":{next},"lsn":{lsn},"time_ms":{time_ms},"stopped":false}}"#)
        });
        format!(r#"{{"id":{run},"history":{id},"start":{start},"head":{head},"closed":{closed}}}"#)
    };
    let backups = [backup(1, "base"), backup(3, "base"), backup(2, "manual"), backup(7, "base")];
    let root = format!(
        r#"{{"owner":{{"cluster":{id},"volume":{id}}},"settings":null,"keep_ms":1799999999988,"epoch":1,
"log_floor":3,"garbage":1,"backups":[{}],"runs":[{},{}],"writers":[{{"backup":5,"attempt":6,"epoch":1,
"parent":@3,"contents":{contents},"next_slot":0,"updated_ms":1800000000000}}]}}"#,
        backups.join(","),
        run(1, 0, 3, true),
        run(2, 3, 3, false),
    );
    let discard = u64::from(u32::MAX);
    vec![
        (DATA, b"data".to_vec()),
        node(&[(0, 0), (2, 0)]),
        node(&[(0, 1)]),
        node(&[(0, 2)]),
        log_object(1, 0, 3, [[1, 2, 0], [40, 1, 2]]),
        log_object(1, 2, 20, [[30, 20, 0], [33, 2, discard]]),
        log_object(1, 4, 1, [[8, 100, discard], [9, 1, 0]]),
        log_object(2, 6, 1, [[0, 1 << 34, discard], [1 << 33, 1, 0]]),
        (ROOT, root.into_bytes()),
    ]
}
