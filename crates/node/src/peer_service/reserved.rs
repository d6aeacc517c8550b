//! Answers claims of reserved space on this node's drives (ADR 0111).

use holdfast_cluster::{
    Cluster,
    peer::{ClaimState, ReservedQuery, SpaceClaim, SpaceResponse},
};
use holdfast_engine::runtime::ShardGone;
use holdfast_io::disk::KEEP_FREE_BYTES;
use holdfast_local::space::file_system_free_bytes;
use holdfast_replica::ClaimBalance;
use holdfast_types::DiskId;
use std::collections::BTreeMap;

type Balances = BTreeMap<DiskId, ClaimBalance>;

pub(super) async fn answer(
    cluster: &Cluster,
    query: ReservedQuery,
) -> Result<SpaceResponse, ShardGone> {
    let shard = &cluster.shard;
    Ok(match query {
        ReservedQuery::Claim(claim) => SpaceResponse::Claim(make(cluster, &claim).await?),
        ReservedQuery::Assess(claim, freed) => {
            let parts = balances(cluster, &claim, freed).await?;
            SpaceResponse::Claim(state_of(
                &claim,
                &parts,
                (returnable(&parts), growth_costs(&parts)),
            ))
        }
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
    let turns = cluster.claim_turns.lock().entry(claim.drive).or_default().clone();
    let _turn = turns.lock().await;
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
    if fits { assess(cluster, claim).await } else { Ok(state) }
}

async fn assess(cluster: &Cluster, claim: &SpaceClaim) -> Result<ClaimState, ShardGone> {
    let parts = balances(cluster, claim, BTreeMap::new()).await?;
    // The other parts return space only while a claim drains the drive. After that, only facts count.
    let is_made = parts.values().any(|it| it.is_made);
    Ok(state_of(claim, &parts, (if is_made { 0 } else { returnable(&parts) }, 0)))
}

/// The balance of each available part of the drive, after it has `freed` some bytes.
async fn balances(
    cluster: &Cluster,
    claim: &SpaceClaim,
    freed: BTreeMap<DiskId, u64>,
) -> Result<Balances, ShardGone> {
    let SpaceClaim { drive, purpose, parts } = claim.clone();
    let Some(path) = cluster.catalogue().drive(drive).map(|it| it.path.clone()) else {
        return Ok(Balances::new());
    };
    let Some(free_bytes) = file_system_free_bytes(path.into()).await else {
        return Ok(Balances::new());
    };
    let read = cluster.shard.read_disks(move |it| {
        let (part, free_bytes) = (it.disk_id(), free_bytes.saturating_sub(KEEP_FREE_BYTES));
        let sizes = parts.get(&part).map_or(&[][..], Vec::as_slice);
        let freed_bytes = freed.get(&part).copied().unwrap_or(0);
        (part.drive() == drive).then(|| it.claim_balance(purpose, sizes, free_bytes, freed_bytes))
    });
    Ok(read.await?.into_iter().filter_map(|(part, balance)| Some((part, balance?))).collect())
}

/// The state of `claim` if the drive `gains` and `loses` these bytes while it grows.
fn state_of(claim: &SpaceClaim, all: &Balances, (gains, loses): (u64, u64)) -> ClaimState {
    let parts = Vec::from_iter(claim.parts.keys().filter_map(|it| all.get(it)));
    let lacking: u64 = parts.iter().map(|it| it.lacking_bytes).sum();
    let growing = parts.iter().filter(|it| it.lacking_bytes > 0);
    let supply = growing.map(|it| it.growth_bytes).min().unwrap_or(0) + gains;
    if parts.len() < claim.parts.len() {
        ClaimState::Unknown
    } else if parts.iter().all(|it| it.is_withheld) {
        ClaimState::Held
    } else if lacking > 0 && lacking + loses > supply {
        let needed_bytes = parts.iter().map(|it| it.needed_bytes).sum();
        ClaimState::Short { needed_bytes, missing_bytes: lacking + loses - supply }
    } else {
        ClaimState::Growing
    }
}

fn returnable(parts: &Balances) -> u64 {
    parts.values().map(|it| it.returnable_bytes).sum()
}

/// The most that a drive loses while it grows. The part that grows last has no need to stay ahead.
fn growth_costs(parts: &Balances) -> u64 {
    let last = parts.values().map(|it| it.ahead_bytes).max().unwrap_or(0);
    parts.values().map(|it| it.overhead_bytes + it.ahead_bytes).sum::<u64>() - last
}
