//! Tests of an encrypted volume on real disks and sockets. The simulator tests forged blocks.

use super::{client::Client, node::MEMBER, rig::*, writes::work};
use holdfast_block::{BlockError, Op};
use holdfast_engine::{
    Encryption, VolumeKey,
    cipher::{Cipher, Salt},
    runtime::Shard,
};
use holdfast_types::{BlockNo, StripeId, block_crc};
use holdfast_wire::BlockAuth;
use std::{fs::File, io::Read as _};

const SECRET: &[u8; 16] = b"nobody may know!";
/// An unaligned offset, at which the largest request spans one additional block.
const AT: u64 = (4 << 20) + 512;
const LEN: usize = 32 << 20;

fn key() -> VolumeKey {
    VolumeKey::new(&std::array::from_fn(|i| i as u8))
}

async fn has_secret(shard: Shard) -> Result<bool, BlockError> {
    let read = Client::new(&shard, VOLUME).read(AT, LEN as u64).await?;
    Ok(read == SECRET.repeat(LEN / SECRET.len()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_engine_with_the_key_sees_what_was_written() {
    let mut cluster = Cluster::new(MEMBER, Encryption::Key(key())).await;
    cluster.down(2).await;
    cluster.attach(0).await.unwrap();
    cluster.shard(0).resize(VOLUME.volume(), 1 << 18).await.unwrap();
    let write = |shard| async move {
        let client = Client::new(&shard, VOLUME);
        client.call(Op::Discard { offset: 0, len: 1 << 30 }).await.unwrap();
        client.write(AT, &SECRET.repeat(LEN / SECRET.len())).await.unwrap();
        work(shard, 1, 60).await;
    };
    cluster.on(0, write).await;
    cluster.shard(0).detach(VOLUME.volume()).await.unwrap();

    cluster.encryption = Encryption::Plain;
    let refused = cluster.attach(0).await.unwrap_err().to_string();
    assert!(refused.contains("whether the volume is encrypted"), "{refused}");

    // The third replica catches up while the engine lacks the key.
    cluster.encryption = Encryption::Locked;
    cluster.up(2).await;
    cluster.attach(1).await.unwrap();
    assert_eq!(cluster.on(1, has_secret).await, Err(BlockError::Io));
    cluster.assert_identical(1).await;
    cluster.shard(1).detach(VOLUME.volume()).await.unwrap();

    // An engine without a local replica reads the data over the network.
    cluster.encryption = Encryption::Key(key());
    cluster.down(0).await;
    cluster.replace_disk(0);
    cluster.up(0).await;
    cluster.attach(0).await.unwrap();
    assert_eq!(cluster.on(0, has_secret).await, Ok(true));
    for name in ["data", "wal"] {
        let mut file = File::open(cluster.dirs[1].path().join(name)).unwrap();
        let mut piece = vec![0; 1 << 20];
        while file.read_exact(&mut piece).is_ok() {
            assert!(!piece.as_chunks().0.contains(SECRET), "{name} contains plaintext");
        }
    }
}

fn block_auth(hex: &str) -> BlockAuth {
    BlockAuth(std::array::from_fn(|i| u8::from_str_radix(&hex[2 * i..][..2], 16).unwrap()))
}

/// The expected values were computed with OpenSSL, following `docs/format/records.md`.
#[test]
fn the_stored_form_of_a_block_is_pinned() {
    let (block, mut data) = (BlockNo::new(5), SECRET.repeat(256));
    let mut cipher = Cipher::new(key(), VOLUME, Salt([9; 12]));
    let first = cipher.encrypt(block, &mut data);
    assert_eq!(
        first,
        block_auth("0909090909090909090909090100000000000000c2426a97a0d1398296dd124a4bcd2f74")
    );
    assert_eq!(block_crc(&data), 0x6049_61d2);
    assert!(!cipher.decrypt(BlockNo::new(6), &first, &mut data.clone()));
    let mut other = Cipher::new(key(), StripeId::from_u128(8), Salt([9; 12]));
    assert!(!other.decrypt(block, &first, &mut data.clone()));
    assert!(cipher.decrypt(block, &first, &mut data) && data == SECRET.repeat(256));

    let of_next_key =
        block_auth("0909090909090909090909090000001000000000f0c1dc084b491255a765257f41ba5502");
    assert!(cipher.decrypt(block, &of_next_key, &mut []));
    assert_eq!(format!("{:?}", Encryption::Key(key())), "Key(VolumeKey(..))");
}
