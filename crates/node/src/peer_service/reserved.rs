//! Answers claims of reserved space on this node's drives (ADR 0111).

use holdfast_cluster::{
    Cluster,
    peer::{ClaimState, ReservedQuery, SpaceClaim, SpaceResponse},
};
use holdfast_engine::runtime::ShardGone;
use holdfast_local::space::file_system_free_bytes;
use holdfast_replica::ClaimBalance;

pub(super) async fn answer(
    cluster: &Cluster,
    query: ReservedQuery,
) -> Result<SpaceResponse, ShardGone> {
    let shard = &cluster.shard;
    Ok(match query {
        ReservedQuery::Claim(claim) => SpaceResponse::Claim(make(cluster, &claim).await?),
        ReservedQuery::Assess(claim) => assess(cluster, claim, growth_costs).await?,
        ReservedQuery::AssessAnyPart(claim) => assess(cluster, claim, costs_of_any_part).await?,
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
    let (state, purpose) = (state_of(&balances(cluster, claim).await?, 0), claim.purpose);
    let fits = matches!(state, ClaimState::Held | ClaimState::Growing);
    for (part, sizes) in claim.parts.clone() {
        let changed = cluster.shard.change_disk(part, move |it| match fits {
            true => it.claim_space(purpose, &sizes),
            false => it.settle_space(),
        });
        changed.await?;
    }
    // Only the second assessment counts the claims that were made concurrently.
    Ok(if fits { state_of(&balances(cluster, claim).await?, 0) } else { state })
}

async fn assess(
    cluster: &Cluster,
    mut claim: SpaceClaim,
    costs: fn(&[ClaimBalance]) -> u64,
) -> Result<SpaceResponse, ShardGone> {
    for part in claim.drive.parts() {
        claim.parts.entry(part).or_default();
    }
    let parts = balances(cluster, &claim).await?;
    Ok(SpaceResponse::Claim(state_of(&parts, costs(&parts))))
}

/// The balance of each part of the claim. The list is empty if one of them is unavailable.
async fn balances(cluster: &Cluster, claim: &SpaceClaim) -> Result<Vec<ClaimBalance>, ShardGone> {
    let Some(path) = cluster.catalogue().drive(claim.drive).map(|it| it.path.clone()) else {
        return Ok(Vec::new());
    };
    let Some(free_bytes) = file_system_free_bytes(path.into()).await else {
        return Ok(Vec::new());
    };
    let SpaceClaim { purpose, parts, .. } = claim.clone();
    let read = cluster.shard.read_disks(move |it| {
        Some(it.claim_balance(purpose, parts.get(&it.disk_id())?, free_bytes))
    });
    let balances: Vec<_> = read.await?.into_iter().filter_map(|it| it.1).collect();
    Ok(if balances.len() < claim.parts.len() { Vec::new() } else { balances })
}

fn state_of(parts: &[ClaimBalance], costs_bytes: u64) -> ClaimState {
    let lacking = parts.iter().map(|it| it.lacking_bytes).sum::<u64>() + costs_bytes;
    let growing = parts.iter().filter(|it| it.lacking_bytes > 0);
    let growth = growing.map(|it| it.growth_bytes).min().unwrap_or(0);
    let needed_bytes = parts.iter().map(|it| it.needed_bytes).sum();
    if parts.is_empty() {
        ClaimState::Unknown
    } else if parts.iter().all(|it| it.is_withheld) {
        ClaimState::Held
    } else if lacking > growth {
        ClaimState::Short { needed_bytes, missing_bytes: lacking - growth }
    } else {
        ClaimState::Growing
    }
}

/// The most that a drive loses while it grows. The part that grows last has no need to stay ahead.
fn growth_costs(parts: &[ClaimBalance]) -> u64 {
    let last = parts.iter().map(|it| it.ahead_bytes).max().unwrap_or(0);
    parts.iter().map(|it| it.overhead_bytes + it.ahead_bytes).sum::<u64>() - last
}

/// The same if the claim may fall on a single part, which cannot use the spare space of the others.
fn costs_of_any_part(parts: &[ClaimBalance]) -> u64 {
    let kept = parts.iter().map(|it| it.spare_bytes.max(it.ahead_bytes));
    let overhead: u64 = parts.iter().map(|it| it.overhead_bytes).sum();
    overhead + kept.clone().sum::<u64>() - kept.min().unwrap_or(0)
}
