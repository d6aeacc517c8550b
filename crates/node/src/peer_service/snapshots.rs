//! Answers queries about snapshots from this node's engines and replicas.

use super::reports::{AnswerError, disk_of, slot_checksums};
use holdfast_cluster::{
    Cluster,
    peer::{SnapshotQuery, SnapshotResponse, SpaceQuery, SpaceResponse},
};
use holdfast_engine::scrub::DIGEST_SLOTS;
use holdfast_replica::ReadError;
use holdfast_types::StripeId;
use holdfast_wire::Refusal;
use std::time::Instant;

pub(super) async fn answer(
    cluster: &Cluster,
    stripe: StripeId,
    query: SnapshotQuery,
) -> Result<SnapshotResponse, AnswerError> {
    let shard = &cluster.shard;
    let disk = async |replica| disk_of(cluster, stripe, replica).await.map(|held| held.disk);
    let read = match query {
        SnapshotQuery::Action { epoch, action } => {
            // On the wire, the first stripe stands for the whole volume.
            Ok(SnapshotResponse::Action(match stripe.is_first() {
                true => shard.snapshot_action(stripe.volume(), epoch, action).await,
                false => shard.stripe_snapshot_action(stripe, epoch, action).await,
            }))
        }
        SnapshotQuery::List { replica } => {
            Ok(SnapshotResponse::List(shard.snapshots(disk(replica).await?, stripe).await?))
        }
        SnapshotQuery::HasRoom { replica } => {
            let has_space = shard.has_space_for_snapshot(disk(replica).await?, stripe).await?;
            Ok(SnapshotResponse::HasRoom(has_space))
        }
        SnapshotQuery::Request { replica, request } => {
            let reply = shard.snapshot_request(disk(replica).await?, stripe, request).await?;
            reply.map(SnapshotResponse::Reply)
        }
        SnapshotQuery::Digest { replica, snapshot, above, from, count } => {
            let (disk, count) = (disk(replica).await?, count.min(DIGEST_SLOTS));
            let slots = shard.digest_snapshot(disk, stripe, (snapshot, above), from, count).await?;
            slots.map(|slots| SnapshotResponse::Digest(slots.iter().map(slot_checksums).collect()))
        }
    };
    match read {
        Err(ReadError::Refused(Refusal::NoSnapshot)) => Ok(SnapshotResponse::NoSnapshot),
        Err(ReadError::Corrupt { block }) => Ok(SnapshotResponse::Corrupt(block)),
        read => Ok(read?),
    }
}

pub(super) async fn space(
    cluster: &Cluster,
    query: SpaceQuery,
) -> Result<SpaceResponse, AnswerError> {
    let shard = &cluster.shard;
    Ok(match query {
        SpaceQuery::Layers => unreachable!("the node's state answers {query:?}"),
        SpaceQuery::Reserved(query) => super::reserved::answer(cluster, query).await?,
        SpaceQuery::Freed(disk, deletion) => {
            SpaceResponse::Bytes(Some(shard.preview_deletion(disk, deletion).await??))
        }
        SpaceQuery::MakeRoom(disk, room, volume) => {
            if cluster.catalogue().part(disk).is_some() {
                cluster.room_requests.lock().insert(disk, (room, volume, Instant::now()));
            }
            SpaceResponse::Bytes(None)
        }
        SpaceQuery::Written(disk, snapshot) => {
            let disks = shard.read_disks(move |it| it.written_bytes(snapshot)).await?;
            SpaceResponse::Bytes(disks.into_iter().find(|it| it.0 == disk).and_then(|it| it.1))
        }
    })
}
