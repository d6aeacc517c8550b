//! Answers claims of reserved space on this node's drives (ADR 0111).

use holdfast_cluster::{
    Cluster,
    peer::{ClaimState, ReservedQuery, SpaceClaim, SpaceResponse},
};
use holdfast_engine::runtime::ShardGone;
use holdfast_local::space::file_system_free_bytes;

pub(super) async fn answer(
    cluster: &Cluster,
    query: ReservedQuery,
) -> Result<SpaceResponse, ShardGone> {
    let shard = &cluster.shard;
    Ok(match query {
        ReservedQuery::Claim(claim) => SpaceResponse::Claim(make(cluster, &claim).await?),
        ReservedQuery::Assess(claim) => SpaceResponse::Claim(assess(cluster, &claim).await?),
        ReservedQuery::Release(SpaceClaim { purpose, parts, .. }) => {
            for (part, sizes) in parts {
                shard.change_disk(part, move |it| it.release_claim(purpose, &sizes)).await?;
            }
            SpaceResponse::Bytes(None)
        }
        ReservedQuery::Shortfalls => {
            SpaceResponse::Shortfalls(shard.read_disks(|it| it.reservation_shortfall()).await?)
        }
    })
}

async fn make(cluster: &Cluster, claim: &SpaceClaim) -> Result<ClaimState, ShardGone> {
    // A claim that cannot fit must not take the free space from other volumes, even for a moment.
    let (state, purpose) = (assess(cluster, claim).await?, claim.purpose);
    let fits = matches!(state, ClaimState::Held | ClaimState::Growing);
    for (part, sizes) in claim.parts.clone() {
        let changed = cluster.shard.change_disk(part, move |it| match fits {
            true => it.claim_space(purpose, &sizes),
            false => it.settle_space(),
        });
        changed.await?;
    }
    // Only the second assessment counts the claims that were made concurrently.
    if fits { assess(cluster, claim).await } else { Ok(state) }
}

async fn assess(cluster: &Cluster, claim: &SpaceClaim) -> Result<ClaimState, ShardGone> {
    let Some(path) = cluster.catalogue().drive(claim.drive).map(|it| it.path.clone()) else {
        return Ok(ClaimState::Unknown);
    };
    let Some(free_bytes) = file_system_free_bytes(path.into()).await else {
        return Ok(ClaimState::Unknown);
    };
    let SpaceClaim { purpose, parts, .. } = claim.clone();
    let read = cluster.shard.read_disks(move |it| {
        Some(it.claim_balance(purpose, parts.get(&it.disk_id())?, free_bytes))
    });
    let balances: Vec<_> = read.await?.into_iter().filter_map(|it| it.1).collect();
    let lacking: u64 = balances.iter().map(|it| it.lacking_bytes).sum();
    let growing = balances.iter().filter(|it| it.lacking_bytes > 0);
    let growth = growing.map(|it| it.growth_bytes).min().unwrap_or(0);
    let needed_bytes = balances.iter().map(|it| it.needed_bytes).sum();
    Ok(if balances.len() < claim.parts.len() {
        ClaimState::Unknown
    } else if balances.iter().all(|it| it.is_withheld) {
        ClaimState::Held
    } else if lacking > growth {
        ClaimState::Short { needed_bytes, missing_bytes: lacking - growth }
    } else {
        ClaimState::Growing
    })
}
